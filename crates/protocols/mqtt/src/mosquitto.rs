//! Reads the configuration of Mosquitto: its listeners, its password files and its ACL files.
//!
//! A rule that Walser cannot express gets a note, and allows less here if that is possible.

mod settings;

use std::collections::BTreeSet;

use broker::access::{Acl, Action, Credential, MQTT_ACL_PREFIX, Resource, WILDCARD, principal_of};
use gateway::Accounts;

use self::settings::Limits;

/// The beginnings of options that say how Mosquitto stores, logs and runs.
const IGNORED_OPTION_PREFIXES: [&str; 11] = [
    "autosave_",
    "connection_messages",
    "log_",
    "persistence",
    "pid_file",
    "websockets_",
    "sys_interval",
    "set_tcp_nodelay",
    "socket_domain",
    "per_listener_settings",
    "protocol",
];
/// The prefixes of the options of bridges. They get no note of their own: one note covers a whole
/// bridge, as one covers a certificate.
const BRIDGE_OPTION_PREFIXES: [&str; 12] = [
    "address",
    "bridge_",
    "cleansession",
    "keepalive_interval",
    "local_",
    "notification",
    "remote_",
    "restart_timeout",
    "round_robin",
    "start_type",
    "topic",
    "try_private",
];
const TLS_OPTIONS: [&str; 6] = [
    "cafile",
    "capath",
    "certfile",
    "keyfile",
    "ciphers",
    "tls_version",
];

/// The files that a configuration names.
pub trait Files {
    /// The text of a file.
    fn read(&mut self, path: &str) -> Result<String, String>;
    /// The paths of a directory's files that end in `.conf`, sorted.
    fn list(&mut self, directory: &str) -> Result<Vec<String>, String>;
}

/// What a configuration means here.
#[derive(Debug, Default)]
pub struct Translation {
    /// Its users and rules.
    pub accounts: Accounts,
    /// What to start a node with, as `NAME=VALUE`.
    pub settings: Vec<String>,
    /// Whether a node has to start with logins.
    pub needs_login: bool,
    /// The value of `mqtt.max.packet.bytes` among the settings.
    pub packet_bytes_max: Option<u32>,
    /// What is left out, or means something else.
    pub notes: Vec<String>,
}

/// Only the main configuration file can include others.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ConfigFile {
    Main,
    Included,
}

#[derive(Default)]
struct Options {
    /// Each with whether it has TLS.
    listeners: Vec<(String, bool)>,
    /// The default listener of Mosquitto 1, and whether it has TLS.
    port: Option<String>,
    host: Option<String>,
    has_tls: bool,
    password_files: BTreeSet<String>,
    acl_files: BTreeSet<String>,
    has_plugin: bool,
    allows_anonymous: bool,
    limits: Limits,
}

/// The lines that are neither empty nor comments, with their numbers.
fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let trimmed = text
        .split("\r\n")
        .flat_map(|part| part.split(['\n', '\r']))
        .map(str::trim);
    (1..)
        .zip(trimmed)
        .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

/// Reads a file, and fails on invalid UTF-8 outside comments. `files` has replaced such bytes with
/// U+FFFD.
fn read(files: &mut dyn Files, path: &str) -> Result<String, String> {
    let text = files.read(path)?;
    let invalid_line = lines(&text)
        .find(|(_, line)| line.contains(char::REPLACEMENT_CHARACTER))
        .map(|(number, _)| number);
    invalid_line.map_or(Ok(text), |number| {
        Err(format!("line {number} of {path} is not UTF-8"))
    })
}

fn first_word(line: &str) -> (&str, &str) {
    line.split_once(char::is_whitespace)
        .map_or((line, ""), |(word, rest)| (word, rest.trim()))
}

/// Translates `mosquitto.conf` and the files that it names. A missing file is an error, because the
/// permissions could come out wider.
pub fn translate(text: &str, files: &mut dyn Files) -> Result<Translation, String> {
    let mut translation = Translation::default();
    let mut options = Options::default();
    translation.read_options(text, &mut options, files, ConfigFile::Main)?;
    if lines(text).any(|(_, line)| first_word(line).0 == "pattern")
        || lines(text).all(|(_, line)| ["user", "topic"].contains(&first_word(line).0))
    {
        return Err(
            "this is empty or an ACL file; give the mosquitto.conf that names it".to_owned(),
        );
    }
    if options.port.is_some() || options.host.is_some() {
        let text = format!(
            "{} {}",
            options.port.as_deref().unwrap_or("1883"),
            options.host.as_deref().unwrap_or_default()
        );
        translation.add_listener(&text, &mut options);
        if let Some((_, has_tls)) = options.listeners.last_mut() {
            *has_tls |= options.has_tls;
        }
    }
    if options.acl_files.len() > 1 || options.password_files.len() > 1 {
        return Err("the listeners have different password or ACL files, and Walser has the same users on all; import a configuration with one of each".to_owned());
    }
    let mut users = Vec::new();
    for path in &options.password_files {
        users.extend(translation.read_passwords(path, &read(files, path)?));
    }
    for path in &options.acl_files {
        translation.read_acls(path, &read(files, path)?, &users)?;
    }
    if options.acl_files.is_empty() && !options.has_plugin && !users.is_empty() {
        translation.notes.push(
            "there is no acl_file, so each of these users may read and write all MQTT names"
                .to_owned(),
        );
        users
            .iter()
            .for_each(|user| translation.add_acls(user, "readwrite", "#"));
    }

    let has_access_control =
        !options.password_files.is_empty() || !options.acl_files.is_empty() || options.has_plugin;
    let has_tls = options.listeners.iter().any(|(_, has_tls)| *has_tls);
    translation.needs_login = has_access_control
        || has_tls
        || !(options.allows_anonymous || options.listeners.is_empty());
    if options.allows_anonymous && translation.needs_login {
        translation.notes.push(
            "anonymous clients are left out: a broker with authentication lets none in".to_owned(),
        );
    }

    translation.settings = options.limits.settings(&mut translation.notes);
    translation.packet_bytes_max = options.limits.packet_bytes();
    if options.listeners.iter().any(|(_, has_tls)| !has_tls)
        || (options.listeners.is_empty() && translation.needs_login)
    {
        translation.notes.push(if translation.needs_login {
            "a listener has no TLS, so anybody on the network can read its passwords".to_owned()
        } else {
            "as in Mosquitto, anybody who reaches a listener can read and write all MQTT names"
                .to_owned()
        });
        translation
            .settings
            .push("allow.insecure.listeners=true".to_owned());
    }
    let addresses = Vec::from_iter(options.listeners.into_iter().map(|(address, _)| address));
    let listeners = settings::bindable_addresses(&addresses).join(",");
    translation.settings.insert(
        0,
        format!(
            "mqtt.listeners={}",
            if listeners.is_empty() {
                "127.0.0.1:1883"
            } else {
                &listeners
            }
        ),
    );
    Ok(translation)
}

impl Translation {
    /// Reads the options of one configuration file into `options`, and adds a note for each one
    /// that is left out.
    fn read_options(
        &mut self,
        text: &str,
        options: &mut Options,
        files: &mut dyn Files,
        file: ConfigFile,
    ) -> Result<(), String> {
        for (number, line) in lines(text) {
            let (name, value) = first_word(line);
            if !name
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
            {
                return Err(format!("line {number} is no option of mosquitto.conf"));
            }

            match name {
                "port" => value.clone_into(options.port.get_or_insert_default()),
                "bind_address" => value.clone_into(options.host.get_or_insert_default()),
                "mount_point" => {
                    return Err(
                        "mount_point keeps the clients of a listener apart, which Walser cannot do"
                            .to_owned(),
                    );
                }
                "listener" => self.add_listener(value, options),
                "include_dir" if file == ConfigFile::Main => {
                    for path in files.list(value)? {
                        self.read_options(
                            &read(files, &path)?,
                            options,
                            files,
                            ConfigFile::Included,
                        )
                        .map_err(|error| format!("{path}: {error}"))?;
                    }
                }
                "password_file" => _ = options.password_files.insert(value.to_owned()),
                "acl_file" => _ = options.acl_files.insert(value.to_owned()),
                "allow_anonymous" => options.allows_anonymous |= value == "true",
                "certfile" => {
                    // The certificate belongs to the latest listener, or else to the default one.
                    match options.listeners.last_mut() {
                        Some((_, has_tls)) => *has_tls = true,
                        None => options.has_tls = true,
                    }
                    self.notes.push(format!("the certificate {value} is left out; devices that check it need it in ssl.keystore.location"));
                }
                "connection" => {
                    self.notes.push(format!(
                        "the bridge {value} is left out; let the other broker open it"
                    ));
                }
                "plugin" | "auth_plugin" | "global_plugin" => {
                    options.has_plugin = true;
                    self.notes
                        .push(format!("the plugin {value} is left out, with its users and ACLs; use 'walser user' and 'walser acl'"));
                }
                _ if options.limits.read(name, value) => {}
                _ if IGNORED_OPTION_PREFIXES
                    .iter()
                    .chain(&BRIDGE_OPTION_PREFIXES)
                    .chain(&TLS_OPTIONS)
                    .any(|prefix| name.starts_with(prefix))
                    || name == "user" => {}
                // Its value may be a secret.
                _ => self.notes.push(format!("the option {name} is left out")),
            }
        }
        Ok(())
    }

    /// Adds a listener without TLS. `text` has its port, and perhaps a host.
    fn add_listener(&mut self, text: &str, options: &mut Options) {
        let (port, host) = first_word(text);
        let address = match port.parse::<std::num::NonZeroU16>() {
            Ok(port) if host.contains(':') => format!("[{host}]:{port}"),
            Ok(port) => format!("{}:{port}", if host.is_empty() { "0.0.0.0" } else { host }),
            Err(_) => {
                return self.notes.push(format!(
                    "the listener '{text}' is left out, because it has no TCP port"
                ));
            }
        };
        options.listeners.push((address, false));
    }

    /// Adds the users of a Mosquitto password file, and adds a note for the operator about each
    /// line that is left out. Returns the names of the users.
    fn read_passwords(&mut self, path: &str, text: &str) -> Vec<String> {
        let mut names = BTreeSet::new();
        for (number, line) in lines(text) {
            let user = line
                .split_once(':')
                .ok_or("it has no colon")
                .and_then(|(name, hash)| {
                    let name = name.trim();
                    let hash = hash.split(':').next().unwrap_or_default().trim();
                    Accounts::check_name(name)?;
                    let credential = Credential::from_mosquitto_hash(hash)?;
                    names
                        .insert(name.to_owned())
                        .then(|| (name.to_owned(), credential))
                        .ok_or("an earlier line has its user")
                });
            match user {
                Ok(user) => self.accounts.users.push(user),
                Err(why) => self
                    .notes
                    .push(format!("line {number} of {path} is left out: {why}")),
            }
        }
        names.into_iter().collect()
    }

    /// Translates an ACL file. A line that cannot be read is an error, because it may be a denial,
    /// or begin the rules of another user.
    fn read_acls(&mut self, path: &str, text: &str, users: &[String]) -> Result<(), String> {
        let mut user = None;
        let has_users = lines(text).any(|(_, line)| matches!(first_word(line), ("user", _)));
        for (number, line) in lines(text) {
            let (word, rest) = first_word(line);
            let (access, filter) = match first_word(rest) {
                (_, "") => ("readwrite", rest),
                both => both,
            };
            let is_acl = ["read", "write", "readwrite", "deny"].contains(&access)
                && names::is_valid_filter(filter);

            let mut note = |text: &str| self.notes.push(format!("line {number} of {path} {text}"));
            match (word, user) {
                ("user", _) if !rest.is_empty() => user = Some(rest),
                _ if !is_acl || !["topic", "pattern"].contains(&word) => {
                    return Err(format!("line {number} of {path} is no ACL of Mosquitto"));
                }
                ("topic", None) => note("is left out: it is for anonymous clients"),
                ("topic", Some(name)) if Accounts::check_name(name).is_err() => {
                    note("is left out: its user's name has a meaning of its own here");
                }
                ("topic", Some(name)) if !filter.contains("%u") && !filter.contains("%c") => {
                    self.add_acls(name, access, filter);
                }
                ("pattern", _) if names::AclPattern::is_valid(filter) => {
                    if access == "deny" && has_users {
                        note("counts for all users; in Mosquitto, a user's own ACLs come first");
                    }
                    self.add_acls(WILDCARD, access, filter);
                }
                ("pattern", _)
                    if !filter.contains("%c")
                        || names::AclPattern::is_valid(&filter.replace("%u", "u")) =>
                {
                    note(
                        "has %u inside a level, so it counts only for the users of the password file",
                    );
                    // Mosquitto lets no pattern apply to a user with such a name.
                    let eligible_users = users
                        .iter()
                        .filter(|user| !user.contains(['+', '#', '/', '%']));
                    let filters = eligible_users
                        .map(|user| (user, filter.replace("%u", user)))
                        .filter(|(_, filter)| names::AclPattern::is_valid(filter));
                    filters.for_each(|(name, filter)| self.add_acls(name, access, &filter));
                }
                _ if access == "deny" => {
                    note(
                        "has a placeholder that Walser cannot fill, so it denies that whole level",
                    );
                    let levels = filter.split('/').map(|level| {
                        if level.contains("%u") || level.contains("%c") {
                            "+"
                        } else {
                            level
                        }
                    });
                    self.add_acls(
                        if word == "topic" {
                            user.unwrap_or(WILDCARD)
                        } else {
                            WILDCARD
                        },
                        access,
                        &Vec::from_iter(levels).join("/"),
                    );
                }
                _ => note("is left out: %c is only a whole level, and only in a pattern"),
            }
        }

        if self
            .accounts
            .rules
            .iter()
            .any(|acl| acl.allows && acl.principal == principal_of(WILDCARD))
        {
            self.notes.push(format!("the patterns of {path} count for every user of this broker, also for those of other protocols"));
        }

        self.deny_dollar_topics();
        Ok(())
    }

    /// Adds denials for `$SYS` and the other `$` topics in the ACLs, because a leading wildcard
    /// covers them in Walser but not in Mosquitto. Where an explicit ACL rules a denial out, it
    /// adds a note instead.
    fn deny_dollar_topics(&mut self) {
        fn first_level(acl: &Acl) -> &str {
            acl.mqtt_filter()
                .and_then(|pattern| pattern.split('/').next())
                .unwrap_or_default()
        }
        let allow_acls = self.accounts.rules.iter().filter(|acl| acl.allows);
        let everybody = principal_of(WILDCARD);
        let dollar_acls = Vec::from_iter(
            allow_acls
                .clone()
                .filter(|acl| first_level(acl).starts_with('$')),
        );

        let mut denials = BTreeSet::new();
        let mut warnings = BTreeSet::new();
        for level in BTreeSet::from_iter(
            dollar_acls
                .iter()
                .map(|acl| first_level(acl))
                .chain(["$SYS"]),
        ) {
            let name = format!("{MQTT_ACL_PREFIX}{level}/#");
            for wildcard_acl in allow_acls
                .clone()
                .filter(|acl| matches!(first_level(acl), "#" | "+"))
            {
                let has_common_principal = |acl: &Acl| {
                    acl.principal == wildcard_acl.principal
                        || [&acl.principal, &wildcard_acl.principal].contains(&&everybody)
                };
                let mut explicit_acls = dollar_acls
                    .iter()
                    .filter(|acl| {
                        first_level(acl) == level
                            && acl.action == wildcard_acl.action
                            && has_common_principal(acl)
                    })
                    .peekable();
                if explicit_acls.peek().is_none() {
                    denials.insert(Acl {
                        name: name.clone(),
                        allows: false,
                        ..wildcard_acl.clone()
                    });
                } else if !explicit_acls.any(|acl| {
                    acl.name == name
                        && (acl.principal == wildcard_acl.principal || acl.principal == everybody)
                }) {
                    warnings.insert(format!(
                        "a leading wildcard lets {} {} more below {level} than in Mosquitto",
                        wildcard_acl.principal,
                        wildcard_acl.action.name()
                    ));
                }
            }
        }

        let denied_resources = BTreeSet::from_iter(denials.iter().map(|acl| &acl.name));
        self.notes.extend(denied_resources.iter().map(|resource| format!("users with a leading wildcard get a denial for {resource}, which it does not cover in Mosquitto")));
        self.notes.extend(warnings);
        self.accounts.rules.extend(denials);
    }

    /// Adds the ACLs for one rule of Mosquitto. `access` is `read`, `write`, `readwrite` or `deny`.
    fn add_acls(&mut self, user: &str, access: &str, filter: &str) {
        let name = format!("{MQTT_ACL_PREFIX}{filter}");
        let allows = access != "deny";
        let actions = [Action::Read, Action::Write]
            .into_iter()
            .filter(|action| !allows || access.contains(action.name()));
        let acls = actions.map(|action| Acl {
            allows,
            ..Acl::allowing(&principal_of(user), action, Resource::topic(&name))
        });
        self.accounts.rules.extend(acls);
    }
}

#[cfg(test)]
mod tests;
