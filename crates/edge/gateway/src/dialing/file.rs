//! The properties file of a Kafka client, with Java's or librdkafka's keys.

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::path::Path;

use broker::SecurityProtocol;
use broker::access::Secret;
use broker::config::{jaas_options, read_plain_properties, read_properties};
use broker::security::limits::STORE_BYTES_MAX;
use env::Env;

use super::error::ClientSettingsError;
use super::keys::{self, AllowedValues, Server};
use super::providers;

/// Substrings of the keys whose values are secret.
const SECRET_KEYS: [&str; 7] = [
    ".jaas.config",
    ".user.info",
    ".auth.token",
    ".password",
    ".secret",
    ".keystore.key",
    ".key.pem",
];
/// Suffixes of the keys whose values appear in error messages.
const QUOTED_KEYS: [&str; 4] = [".servers", ".list", ".url", ".location"];
/// The longest unsupported value that an error message quotes.
const WORD_BYTES_MAX: usize = 100;

/// The properties of a Kafka client. A setting that both the Java client and librdkafka have is
/// stored under Java's key.
#[derive(Clone, Default)]
pub struct ClientFile {
    /// Its path, for errors.
    display_path: String,
    entries: BTreeMap<String, String>,
}

impl ClientFile {
    /// Reads a properties file, and expands its references to environment variables and other
    /// files.
    pub fn read(env: &Env, path: &Path) -> Result<ClientFile, ClientSettingsError> {
        let display_path = path.display().to_string();
        let bytes = env.disk.read(path, STORE_BYTES_MAX).map_err(|error| {
            ClientSettingsError::File(format!("cannot read {display_path}: {error}"))
        })?;
        ClientFile::parse(env, display_path, &bytes, &|name| std::env::var(name).ok())
    }

    /// Parses the bytes of a client's properties file. `env_var` looks a name up in the
    /// environment.
    pub fn parse(
        env: &Env,
        display_path: String,
        bytes: &[u8],
        env_var: &dyn Fn(&str) -> Option<String>,
    ) -> Result<ClientFile, ClientSettingsError> {
        let to_settings_error =
            |error: broker::config::ConfigError| ClientSettingsError::File(error.to_string());
        // librdkafka's files have no escapes, so they are parsed without Java's rules.
        let librdkafka_properties = read_plain_properties(&display_path, bytes)
            .ok()
            .filter(|properties| keys::is_librdkafka_file(properties.keys()));
        let raw_properties = librdkafka_properties
            .map_or_else(|| read_properties(&display_path, bytes), Ok)
            .map_err(to_settings_error)?;
        let mut file = ClientFile {
            display_path,
            entries: BTreeMap::new(),
        };

        for (key, value) in &raw_properties {
            // A stray backslash makes the next line a part of the value. Error messages quote these
            // values, so that could reveal a secret.
            if QUOTED_KEYS.iter().any(|suffix| key.ends_with(suffix)) && has_secret_key(value) {
                return Err(file.error(format_args!("the line of {key} ends with a backslash")));
            }

            let name = keys::java_name(key);
            let value = if keys::is_used(&name) {
                providers::expand(env, value, &raw_properties, env_var)
                    .map_err(|reason| file.error(format_args!("{key} {reason}")))?
            } else {
                value.clone()
            };
            if file
                .entries
                .get(&name)
                .is_some_and(|earlier| *earlier != value)
            {
                return Err(file.error(format_args!(
                    "{key} contradicts another name of the same setting"
                )));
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
        self.get_raw(key).filter(|value| !value.is_empty())
    }

    /// The value of a key, even an empty one.
    pub(super) fn get_raw(&self, key: &str) -> Option<&str> {
        self.entries.get(key).map(String::as_str)
    }

    /// Fails at the first security setting for `server` that Walser cannot honour.
    pub(super) fn check_keys(&self, server: Server) -> Result<(), ClientSettingsError> {
        for (key, value) in self.entries.iter().filter(|(_, value)| !value.is_empty()) {
            match keys::allowed_values(key, server) {
                AllowedValues::Only(supported) if !value.eq_ignore_ascii_case(supported) => {
                    return Err(self.unsupported_value_error(key, &format!("only {supported}")));
                }
                AllowedValues::Nothing(name) => {
                    return Err(self.error(format_args!(
                        "Walser does not know the key {name:.100}, which is about security; correct or remove it"
                    )));
                }
                AllowedValues::Only(_) | AllowedValues::Anything => {}
            }
        }
        Ok(())
    }

    /// Fails if a key other than `security.protocol` names a TLS or SASL protocol. Call this if
    /// `security.protocol` is absent.
    pub(super) fn require_plaintext(&self) -> Result<(), ClientSettingsError> {
        let is_secure_protocol = |value: &str| {
            SecurityProtocol::from_name(value)
                .is_some_and(|protocol| protocol != SecurityProtocol::Plaintext)
        };
        let mut entries = self
            .entries
            .iter()
            .filter(|(key, _)| !keys::is_ignored(key));
        match entries.find(|(_, value)| is_secure_protocol(value)) {
            None => Ok(()),
            Some((key, value)) => Err(self.error(format_args!(
                "{key:.100} is {value}, but only the key security.protocol chooses the protocol"
            ))),
        }
    }

    /// Fails if the file is for Kerberos. That is the default of Kafka's clients, so such a file
    /// need not name its mechanism.
    pub(super) fn reject_kerberos(&self) -> Result<(), ClientSettingsError> {
        let is_kerberos = match self.get("sasl.mechanism") {
            Some(mechanism) => mechanism.eq_ignore_ascii_case("GSSAPI"),
            None => {
                let has_module = self
                    .get("sasl.jaas.config")
                    .is_some_and(|config| config.contains("Krb5LoginModule"));
                has_module
                    || (self.user().is_none()
                        && self
                            .entries
                            .keys()
                            .any(|key| key.starts_with("sasl.kerberos.")))
            }
        };
        if is_kerberos {
            return Err(self.error("the file is for Kerberos (GSSAPI), which Walser does not support; use SCRAM, PLAIN, OAUTHBEARER or a certificate"));
        }
        Ok(())
    }

    /// Fails if the file names a Java login callback handler whose behaviour Walser does not
    /// implement.
    pub(super) fn check_login_handler(&self) -> Result<(), ClientSettingsError> {
        const KEY: &str = "sasl.login.callback.handler.class";
        if self.get(KEY).is_none_or(keys::is_supported_login_handler) {
            Ok(())
        } else {
            Err(self.unsupported_value_error(
                KEY,
                "only what the OAuth handlers of Kafka and Strimzi do",
            ))
        }
    }

    /// The options in `sasl.jaas.config`.
    pub(super) fn jaas_options(&self) -> BTreeMap<String, Secret> {
        jaas_options(self.get("sasl.jaas.config").unwrap_or_default())
    }

    pub(super) fn jaas_option(&self, name: &str) -> Option<String> {
        self.jaas_options()
            .get(name)
            .map(|value| value.expose_text().to_owned())
    }

    pub(super) fn user(&self) -> Option<String> {
        self.jaas_option("username")
            .or_else(|| self.get("sasl.username").map(str::to_owned))
    }

    /// The password of [`ClientFile::user`].
    pub(super) fn password(&self) -> Option<Secret> {
        match self.jaas_option("username") {
            Some(_) => self.jaas_options().remove("password"),
            None => self.get("sasl.password").map(Secret::new),
        }
    }

    /// Builds an error whose message begins with the file's path.
    pub fn error(&self, reason: impl Display) -> ClientSettingsError {
        ClientSettingsError::File(format!("{}: {reason}", self.display_path))
    }

    /// Builds the error for an unsupported value of `key`. `supported` lists the supported values.
    ///
    /// The error quotes the value only if it is one word, because a stray backslash could have
    /// joined a line with a secret to it.
    pub(super) fn unsupported_value_error(
        &self,
        key: &str,
        supported: &str,
    ) -> ClientSettingsError {
        let value = self.get(key).unwrap_or_default();
        let is_word = value.len() <= WORD_BYTES_MAX
            && value
                .chars()
                .all(|character| character.is_ascii_alphanumeric() || "._-".contains(character));
        let setting = if is_word {
            format!("{key}={value}")
        } else {
            format!("the value of {key}")
        };
        self.error(format_args!(
            "{setting} is not one that Walser knows; it has {supported}"
        ))
    }
}

/// Whether `text` contains the key of a secret setting, followed by a key-value separator.
fn has_secret_key(text: &str) -> bool {
    let is_separator =
        |character: char| character == '=' || character == ':' || character.is_whitespace();
    SECRET_KEYS.iter().any(|key| {
        text.split(key)
            .skip(1)
            .any(|after| after.starts_with(is_separator))
    })
}

impl fmt::Debug for ClientFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.display_path)
    }
}
