//! The properties file of a Kafka client, with Java's or librdkafka's keys.

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::path::Path;

use broker::Security;
use broker::access::Secret;
use broker::config::{jaas_options, read_plain_properties, read_properties};
use broker::security::limits::STORE_BYTES_MAX;
use env::Env;

use super::error::ClientSettingsError;
use super::keys::{self, AllowedValues, Server};
use super::providers;

/// Parts of the keys whose values are secret.
const SECRET_KEYS: [&str; 7] = [
    ".jaas.config",
    ".user.info",
    ".auth.token",
    ".password",
    ".secret",
    ".keystore.key",
    ".key.pem",
];
/// The ends of the keys whose values errors quote.
const QUOTED_KEYS: [&str; 4] = [".servers", ".list", ".url", ".location"];
/// The longest value that an error calls unknown.
const WORD_BYTES_MAX: usize = 100;

/// The properties of a Kafka client. A setting that both the Java client and librdkafka have is stored under Java's key.
#[derive(Clone, Default)]
pub struct ClientFile {
    /// Its path, for errors.
    shown: String,
    entries: BTreeMap<String, String>,
}

impl ClientFile {
    /// Reads a file, and fills in what it takes from the environment and from other files.
    pub fn read(env: &Env, path: &Path) -> Result<ClientFile, ClientSettingsError> {
        let shown = path.display().to_string();
        let bytes = env
            .disk
            .read(path, STORE_BYTES_MAX)
            .map_err(|error| ClientSettingsError::File(format!("cannot read {shown}: {error}")))?;
        ClientFile::parse(env, shown, &bytes, &|name| std::env::var(name).ok())
    }

    /// Parses the bytes of a client's properties file. `variable` looks a name up in the environment.
    pub fn parse(
        env: &Env,
        shown: String,
        bytes: &[u8],
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> Result<ClientFile, ClientSettingsError> {
        let unreadable =
            |error: broker::config::ConfigError| ClientSettingsError::File(error.to_string());
        let plain = read_plain_properties(&shown, bytes)
            .ok()
            .filter(|it| keys::is_of_librdkafka(it.keys()));
        let written =
            plain.map_or_else(|| read_properties(&shown, bytes), Ok).map_err(unreadable)?;
        let mut file = ClientFile { shown, entries: BTreeMap::new() };

        for (key, value) in &written {
            // A stray backslash makes the next line a part of the value.
            if QUOTED_KEYS.iter().any(|end| key.ends_with(end)) && has_secret_key(value) {
                return Err(file.fault(format_args!("the line of {key} ends with a backslash")));
            }

            let name = keys::java_name(key);
            let value = if keys::is_read(&name) {
                providers::expand(env, value, &written, variable)
                    .map_err(|reason| file.fault(format_args!("{key} {reason}")))?
            } else {
                value.clone()
            };
            if file.entries.get(&name).is_some_and(|earlier| *earlier != value) {
                return Err(
                    file.fault(format_args!("{key} contradicts another name of the same setting"))
                );
            }
            file.entries.insert(name, value);
        }

        // librdkafka's word for the authorities of the operating system.
        file.entries
            .retain(|key, value| !(key.ends_with("ssl.truststore.location") && value == "probe"));
        file.check_keys(Server::Broker)?;
        Ok(file)
    }

    /// The value of a key, unless it is empty.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&str> {
        self.entry(key).filter(|value| !value.is_empty())
    }

    /// The value of a key, even an empty one.
    pub(super) fn entry(&self, key: &str) -> Option<&str> {
        self.entries.get(key).map(String::as_str)
    }

    /// Fails at the first security setting for `server` that Walser cannot honour.
    pub(super) fn check_keys(&self, server: Server) -> Result<(), ClientSettingsError> {
        for (key, value) in self.entries.iter().filter(|(_, value)| !value.is_empty()) {
            match keys::allowed(key, server) {
                AllowedValues::Only(only) if !value.eq_ignore_ascii_case(only) => {
                    return Err(self.unknown_value(key, &format!("only {only}")));
                }
                AllowedValues::Nothing(name) => {
                    return Err(self.fault(format_args!(
                        "Walser does not know the key {name:.100}, which is about security; correct or remove it"
                    )));
                }
                AllowedValues::Only(_) | AllowedValues::Anything => {}
            }
        }
        Ok(())
    }

    /// Refuses a file without `security.protocol` that names a protected protocol under another key.
    pub(super) fn require_plaintext(&self) -> Result<(), ClientSettingsError> {
        let is_protected =
            |value: &str| Security::named(value).is_some_and(|it| it != Security::Plaintext);
        let mut entries = self.entries.iter().filter(|(key, _)| !keys::is_ignored(key));
        match entries.find(|(_, value)| is_protected(value)) {
            None => Ok(()),
            Some((key, value)) => Err(self.fault(format_args!(
                "{key:.100} is {value}, but only the key security.protocol chooses the protocol"
            ))),
        }
    }

    /// Fails if the file is for Kerberos. That is the default of Kafka's clients, so such a file need not name its mechanism.
    pub(super) fn refuse_kerberos(&self) -> Result<(), ClientSettingsError> {
        let is_kerberos = match self.get("sasl.mechanism") {
            Some(mechanism) => mechanism.eq_ignore_ascii_case("GSSAPI"),
            None => {
                let has_module =
                    self.get("sasl.jaas.config").is_some_and(|it| it.contains("Krb5LoginModule"));
                has_module
                    || (self.user().is_none()
                        && self.entries.keys().any(|key| key.starts_with("sasl.kerberos.")))
            }
        };
        if is_kerberos {
            return Err(self.fault("the file is for Kerberos (GSSAPI), which Walser does not support; use SCRAM, PLAIN, OAUTHBEARER or a certificate"));
        }
        Ok(())
    }

    /// Fails if the file names a Java login callback handler whose behaviour Walser does not implement.
    pub(super) fn check_handler(&self) -> Result<(), ClientSettingsError> {
        const KEY: &str = "sasl.login.callback.handler.class";
        if self.get(KEY).is_none_or(keys::is_known_handler) {
            Ok(())
        } else {
            Err(self.unknown_value(KEY, "only what the OAuth handlers of Kafka and Strimzi do"))
        }
    }

    /// The options in `sasl.jaas.config`.
    pub(super) fn jaas_options(&self) -> BTreeMap<String, Secret> {
        jaas_options(self.get("sasl.jaas.config").unwrap_or_default())
    }

    pub(super) fn jaas_option(&self, name: &str) -> Option<String> {
        self.jaas_options().get(name).map(|value| value.expose_text().to_owned())
    }

    pub(super) fn user(&self) -> Option<String> {
        self.jaas_option("username").or_else(|| self.get("sasl.username").map(str::to_owned))
    }

    /// The password of [`ClientFile::user`].
    pub(super) fn password(&self) -> Option<Secret> {
        match self.jaas_option("username") {
            Some(_) => self.jaas_options().remove("password"),
            None => self.get("sasl.password").map(Secret::new),
        }
    }

    /// An error that names the file.
    pub fn fault(&self, reason: impl Display) -> ClientSettingsError {
        ClientSettingsError::File(format!("{}: {reason}", self.shown))
    }

    /// Builds the error for an unsupported value of `key`. `known` lists the supported values.
    ///
    /// The error quotes the value only if it is one word, because a stray backslash could have joined a line with a secret to it.
    pub(super) fn unknown_value(&self, key: &str, known: &str) -> ClientSettingsError {
        let value = self.get(key).unwrap_or_default();
        let is_word = value.len() <= WORD_BYTES_MAX
            && value.chars().all(|it| it.is_ascii_alphanumeric() || "._-".contains(it));
        let setting =
            if is_word { format!("{key}={value}") } else { format!("the value of {key}") };
        self.fault(format_args!("{setting} is not one that Walser knows; it has {known}"))
    }
}

/// Whether `text` contains the key of a secret setting, followed by a key-value separator.
fn has_secret_key(text: &str) -> bool {
    let is_separator = |it: char| it == '=' || it == ':' || it.is_whitespace();
    SECRET_KEYS
        .iter()
        .any(|key| text.split(key).skip(1).any(|after| after.starts_with(is_separator)))
}

impl fmt::Debug for ClientFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.shown)
    }
}
