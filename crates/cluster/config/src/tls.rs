//! Kafka's `ssl.` settings, which are the same for a broker and a client, and the options of a JAAS
//! line.

use std::collections::BTreeMap;
use std::path::PathBuf;

use access::Secret;

use super::list;

/// Where keys or certificates are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyStoreSource {
    /// In a PEM or PKCS#12 file, which has this password.
    File(PathBuf, Secret),
    /// In this PEM text.
    Text(Secret),
}

/// One side of TLS connections.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsSettings {
    /// Its key and certificates.
    pub keystore: Option<KeyStoreSource>,
    /// `ssl.key.password`.
    pub key_password: Secret,
    /// The authorities that it trusts.
    pub truststore: Option<KeyStoreSource>,
    /// `ssl.enabled.protocols`; empty for all.
    pub versions: Vec<String>,
    /// `ssl.cipher.suites`; empty for all.
    pub suites: Vec<String>,
    /// Whether a server's certificate may be for any host.
    pub ignores_host: bool,
}

impl TlsSettings {
    /// Reads Kafka's `ssl.*` settings through `get`. PEM text in the settings wins over a file.
    pub fn read(get: impl Fn(&str) -> Option<String>) -> TlsSettings {
        let text = |name: &str| get(name).filter(|value| !value.is_empty());
        let secret = |name: &str| Secret::new(text(name).unwrap_or_default());
        let list = |name| {
            list::items(&text(name).unwrap_or_default())
                .map(str::to_owned)
                .collect()
        };
        let file = |store: &str| {
            let path = text(&format!("ssl.{store}.location"))?;
            Some(KeyStoreSource::File(
                path.into(),
                secret(&format!("ssl.{store}.password")),
            ))
        };
        let chain = text("ssl.keystore.certificate.chain").unwrap_or_default();
        let keys = text("ssl.keystore.key").map(|key| Secret::new(format!("{key}\n{chain}")));
        let trust = text("ssl.truststore.certificates").map(Secret::new);
        TlsSettings {
            keystore: keys.map(KeyStoreSource::Text).or_else(|| file("keystore")),
            key_password: secret("ssl.key.password"),
            truststore: trust
                .map(KeyStoreSource::Text)
                .or_else(|| file("truststore")),
            versions: list("ssl.enabled.protocols"),
            suites: list("ssl.cipher.suites"),
            ignores_host: get("ssl.endpoint.identification.algorithm")
                .is_some_and(|algorithm| algorithm.is_empty()),
        }
    }
}

/// Parses the options of a JAAS line such as `Module required name="value" other=word;`. A value
/// may be quoted, and a backslash escapes the next character.
#[must_use]
pub fn jaas_options(mut line: &str) -> BTreeMap<String, Secret> {
    let mut options = BTreeMap::new();
    while let Some((before, after)) = line.split_once('=') {
        let after = after.trim_start();
        let quote = after
            .chars()
            .next()
            .filter(|first| ['"', '\''].contains(first));
        let mut chars = after
            .get(usize::from(quote.is_some())..)
            .unwrap_or_default()
            .chars();
        let is_end = |next: &char| {
            quote.map_or(next.is_whitespace() || *next == ';', |quote| *next == quote)
        };
        let mut value = String::new();
        while let Some(next) = chars.next().filter(|next| !is_end(next)) {
            value.extend(if next == '\\' {
                chars.next()
            } else {
                Some(next)
            });
        }

        let name = before.split_whitespace().next_back().unwrap_or_default();
        options.insert(name.to_owned(), Secret::new(value));
        line = chars.as_str();
    }
    options
}
