//! Reads the configuration of Mosquitto: its listeners, its password files and its ACL files.
//!
//! A rule that Walser cannot express gets a note, and allows less here if that is possible.

mod settings;

use std::collections::BTreeSet;

use broker::access::{Acl, Action, Credential, NAMES, Resource, WILDCARD, principal_of};
use gateway::Accounts;

use self::settings::Limits;

/// The beginnings of options that say how Mosquitto stores, logs and runs.
const NEEDLESS: [&str; 11] = [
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
/// The prefixes of the options of bridges. They get no note of their own: one note covers a whole bridge, as one covers a certificate.
const OF_BRIDGES: [&str; 12] = [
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
const TLS: [&str; 6] = ["cafile", "capath", "certfile", "keyfile", "ciphers", "tls_version"];

/// The files that a configuration names.
pub trait Files {
    /// The text of a file.
    fn read(&mut self, path: &str) -> Result<String, String>;
    /// The paths of a folder's files that end in `.conf`, sorted.
    fn list(&mut self, folder: &str) -> Result<Vec<String>, String>;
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

/// The lines that say something, with their numbers.
fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let all = text.split("\r\n").flat_map(|it| it.split(['\n', '\r'])).map(str::trim);
    (1..).zip(all).filter(|(_, it)| !it.is_empty() && !it.starts_with('#'))
}

/// Reads a file, and fails on invalid UTF-8 outside comments. `files` has replaced such bytes with U+FFFD.
fn read(files: &mut dyn Files, path: &str) -> Result<String, String> {
    let text = files.read(path)?;
    let odd = lines(&text).find(|it| it.1.contains(char::REPLACEMENT_CHARACTER)).map(|it| it.0);
    odd.map_or(Ok(text), |number| Err(format!("line {number} of {path} is not UTF-8")))
}

fn first_word(line: &str) -> (&str, &str) {
    line.split_once(char::is_whitespace).map_or((line, ""), |(word, rest)| (word, rest.trim()))
}

/// Reads `mosquitto.conf` and what it names. A file that is missing is an error, because the rights could come out wider.
pub fn translate(text: &str, files: &mut dyn Files) -> Result<Translation, String> {
    let mut translation = Translation::default();
    let mut options = Options::default();
    let may_include = true;
    translation.read_options(text, &mut options, files, may_include)?;
    if lines(text).any(|(_, line)| first_word(line).0 == "pattern")
        || lines(text).all(|(_, line)| ["user", "topic"].contains(&first_word(line).0))
    {
        return Err(
            "this is empty or an ACL file; give the mosquitto.conf that names it".to_owned()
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
        translation.read_rules(path, &read(files, path)?, &users)?;
    }
    if options.acl_files.is_empty() && !options.has_plugin && !users.is_empty() {
        translation.notes.push(
            "there is no acl_file, so each of these users may read and write all MQTT names"
                .to_owned(),
        );
        users.iter().for_each(|user| translation.add_rules(user, "readwrite", "#"));
    }

    let has_rights =
        !options.password_files.is_empty() || !options.acl_files.is_empty() || options.has_plugin;
    let has_tls = options.listeners.iter().any(|(_, has_tls)| *has_tls);
    translation.needs_login =
        has_rights || has_tls || !(options.allows_anonymous || options.listeners.is_empty());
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
        translation.settings.push("allow.insecure.listeners=true".to_owned());
    }
    let addresses = Vec::from_iter(options.listeners.into_iter().map(|(address, _)| address));
    let listeners = settings::bindable(&addresses).join(",");
    translation.settings.insert(
        0,
        format!(
            "mqtt.listeners={}",
            if listeners.is_empty() { "127.0.0.1:1883" } else { &listeners }
        ),
    );
    Ok(translation)
}

impl Translation {
    /// Reads the options of one configuration file into `options`, and adds a note for each one that is left out.
    fn read_options(
        &mut self,
        text: &str,
        options: &mut Options,
        files: &mut dyn Files,
        may_include: bool,
    ) -> Result<(), String> {
        for (number, line) in lines(text) {
            let (name, value) = first_word(line);
            if !name.bytes().all(|it| it.is_ascii_alphanumeric() || b"_.-".contains(&it)) {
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
                "include_dir" if may_include => {
                    for path in files.list(value)? {
                        self.read_options(&read(files, &path)?, options, files, false)
                            .map_err(|it| format!("{path}: {it}"))?;
                    }
                }
                "password_file" => _ = options.password_files.insert(value.to_owned()),
                "acl_file" => _ = options.acl_files.insert(value.to_owned()),
                "allow_anonymous" => options.allows_anonymous |= value == "true",
                "certfile" => {
                    *options.listeners.last_mut().map_or(&mut options.has_tls, |it| &mut it.1) =
                        true;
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
                _ if NEEDLESS
                    .iter()
                    .chain(&OF_BRIDGES)
                    .chain(&TLS)
                    .any(|it| name.starts_with(it))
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

    /// Adds the users of a password file, and notes each line that is left out. Returns the names of the users.
    fn read_passwords(&mut self, path: &str, text: &str) -> Vec<String> {
        let mut names = BTreeSet::new();
        for (number, line) in lines(text) {
            let user = line.split_once(':').ok_or("it has no colon").and_then(|(name, hash)| {
                let name = name.trim();
                let hash = hash.split(':').next().unwrap_or_default().trim();
                Accounts::check_name(name)?;
                let credential = Credential::of_mosquitto(hash)?;
                names
                    .insert(name.to_owned())
                    .then(|| (name.to_owned(), credential))
                    .ok_or("an earlier line has its user")
            });
            match user {
                Ok(user) => self.accounts.users.push(user),
                Err(why) => self.notes.push(format!("line {number} of {path} is left out: {why}")),
            }
        }
        names.into_iter().collect()
    }

    /// Translates an ACL file. A line that cannot be read is an error, because it may be a denial, or begin the rules of another user.
    fn read_rules(&mut self, path: &str, text: &str, users: &[String]) -> Result<(), String> {
        let mut user = None;
        let has_users = lines(text).any(|it| first_word(it.1).0 == "user");
        for (number, line) in lines(text) {
            let (word, rest) = first_word(line);
            let (access, filter) = match first_word(rest) {
                (_, "") => ("readwrite", rest),
                both => both,
            };
            let is_rule = ["read", "write", "readwrite", "deny"].contains(&access)
                && names::is_filter(filter);

            let mut note = |text: &str| self.notes.push(format!("line {number} of {path} {text}"));
            match (word, user) {
                ("user", _) if !rest.is_empty() => user = Some(rest),
                _ if !is_rule || !["topic", "pattern"].contains(&word) => {
                    return Err(format!("line {number} of {path} is no ACL of Mosquitto"));
                }
                ("topic", None) => note("is left out: it is for anonymous clients"),
                ("topic", Some(name)) if Accounts::check_name(name).is_err() => {
                    note("is left out: its user's name has a meaning of its own here");
                }
                ("topic", Some(name)) if !filter.contains("%u") && !filter.contains("%c") => {
                    self.add_rules(name, access, filter);
                }
                ("pattern", _) if names::Pattern::is_valid(filter) => {
                    if access == "deny" && has_users {
                        note("counts for all users; in Mosquitto, a user's own ACLs come first");
                    }
                    self.add_rules(WILDCARD, access, filter);
                }
                ("pattern", _)
                    if !filter.contains("%c")
                        || names::Pattern::is_valid(&filter.replace("%u", "u")) =>
                {
                    note(
                        "has %u inside a level, so it counts only for the users of the password file",
                    );
                    // Mosquitto lets no pattern apply to a user with such a name.
                    let plain = users.iter().filter(|it| !it.contains(['+', '#', '/', '%']));
                    let filters = plain
                        .map(|it| (it, filter.replace("%u", it)))
                        .filter(|it| names::Pattern::is_valid(&it.1));
                    filters.for_each(|(name, filter)| self.add_rules(name, access, &filter));
                }
                _ if access == "deny" => {
                    note(
                        "has a placeholder that Walser cannot fill, so it denies that whole level",
                    );
                    let levels = filter
                        .split('/')
                        .map(|it| if it.contains("%u") || it.contains("%c") { "+" } else { it });
                    self.add_rules(
                        if word == "topic" { user.unwrap_or(WILDCARD) } else { WILDCARD },
                        access,
                        &Vec::from_iter(levels).join("/"),
                    );
                }
                _ => note("is left out: %c is only a whole level, and only in a pattern"),
            }
        }

        if self.accounts.rules.iter().any(|it| it.allows && it.principal == principal_of(WILDCARD))
        {
            self.notes.push(format!("the patterns of {path} count for every user of this broker, also for those of other protocols"));
        }

        self.fence_dollars();
        Ok(())
    }

    /// A leading wildcard covers names with `$` here, and not in Mosquitto. So this adds denials for `$SYS` and the other such names in the rules.
    fn fence_dollars(&mut self) {
        fn first(rule: &Acl) -> &str {
            rule.names().and_then(|it| it.split('/').next()).unwrap_or_default()
        }
        let allowing = self.accounts.rules.iter().filter(|it| it.allows);
        let everybody = principal_of(WILDCARD);
        let named = Vec::from_iter(allowing.clone().filter(|it| first(it).starts_with('$')));

        let mut denials = BTreeSet::new();
        let mut open = BTreeSet::new();
        for level in BTreeSet::from_iter(named.iter().map(|it| first(it)).chain(["$SYS"])) {
            let name = format!("{NAMES}{level}/#");
            for wide in allowing.clone().filter(|it| matches!(first(it), "#" | "+")) {
                let is_shared = |it: &Acl| {
                    it.principal == wide.principal
                        || [&it.principal, &wide.principal].contains(&&everybody)
                };
                let mut own = named
                    .iter()
                    .filter(|it| first(it) == level && it.action == wide.action && is_shared(it))
                    .peekable();
                if own.peek().is_none() {
                    denials.insert(Acl { name: name.clone(), allows: false, ..wide.clone() });
                } else if !own.any(|it| {
                    it.name == name && (it.principal == wide.principal || it.principal == everybody)
                }) {
                    open.insert(format!(
                        "a leading wildcard lets {} {} more below {level} than in Mosquitto",
                        wide.principal,
                        wide.action.name()
                    ));
                }
            }
        }

        let fenced = BTreeSet::from_iter(denials.iter().map(|it| &it.name));
        self.notes.extend(fenced.iter().map(|it| format!("users with a leading wildcard get a denial for {it}, which it does not cover in Mosquitto")));
        self.notes.extend(open);
        self.accounts.rules.extend(denials);
    }

    /// Adds the ACLs for one rule of Mosquitto. `access` is `read`, `write`, `readwrite` or `deny`.
    fn add_rules(&mut self, user: &str, access: &str, filter: &str) {
        let name = format!("{NAMES}{filter}");
        let allows = access != "deny";
        let actions = [Action::Read, Action::Write]
            .into_iter()
            .filter(|it| !allows || access.contains(it.name()));
        let rules = actions.map(|it| Acl {
            allows,
            ..Acl::allowing(&principal_of(user), it, Resource::topic(&name))
        });
        self.accounts.rules.extend(rules);
    }
}

#[cfg(test)]
mod tests;
