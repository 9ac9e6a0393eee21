//! Turns the properties of a Kafka client into TLS and a login, for the command line and for mirrors.

use std::collections::BTreeMap;
use std::path::Path;

use broker::Security;
use broker::access::scram::Mechanism;
use broker::access::{Hash, Secret};
use broker::config::{Store, TlsSettings, jaas_options};
use broker::security::{SetupError, dial_with_tls};
use client::Login;
use env::Env;

/// What wins over the properties.
#[derive(Debug, Default)]
pub struct Given<'a> {
    /// The user.
    pub user: Option<&'a str>,
    /// Its password, unless the properties have both.
    pub password: Option<Secret>,
    /// The file with the authorities.
    pub ca: Option<&'a Path>,
    /// The file with the client's certificate and key.
    pub cert: Option<&'a Path>,
}

/// Why properties cannot be used.
#[derive(Debug)]
pub enum Unusable {
    /// This setting has a value that Walser does not know.
    Unknown(&'static str, String),
    /// The login of this user has no password.
    NoPassword(String),
    /// A file for TLS cannot be used.
    Tls(SetupError),
}

/// The machine to connect with, and the login if there is one.
pub fn resolve(
    env: &Env,
    file: &BTreeMap<String, String>,
    given: Given<'_>,
) -> Result<(Env, Option<Login>), Unusable> {
    let unknown = |key, name: &String| Unusable::Unknown(key, name.clone());
    let protocol = match file.get("security.protocol") {
        Some(name) => Security::named(name).ok_or_else(|| unknown("security.protocol", name))?,
        None if given.user.is_some() => Security::SaslTls,
        None if given.ca.is_some() || given.cert.is_some() => Security::Tls,
        None => Security::Plaintext,
    };
    let mut login = None;
    if protocol.has_sasl() {
        let mechanism = match file.get("sasl.mechanism") {
            Some(name) => Mechanism::named(name).ok_or_else(|| unknown("sasl.mechanism", name))?,
            None => Mechanism::Scram(Hash::Sha512),
        };
        let mut jaas = jaas_options(file.get("sasl.jaas.config").map_or("", String::as_str));
        let is_token = jaas.get("tokenauth").is_some_and(|it| it.matches(b"true"));
        let (user, password) = match (given.user, jaas.remove("username")) {
            (None, Some(user)) => {
                (user.expose_text().to_owned(), jaas.remove("password").or(given.password))
            }
            (user, _) => (user.unwrap_or_default().to_owned(), given.password),
        };
        let password = password.ok_or_else(|| Unusable::NoPassword(user.clone()))?;
        login = Some(Login { mechanism, user, password, is_token });
    }
    if !protocol.has_tls() {
        return Ok((env.clone(), login));
    }
    let store = |path: Option<&Path>| path.map(|it| Store::File(it.to_owned(), Secret::default()));
    let tls = TlsSettings::read(|name| file.get(name).cloned());
    let tls = TlsSettings {
        trust: store(given.ca).or(tls.trust),
        keys: store(given.cert).or(tls.keys),
        ..tls
    };
    Ok((dial_with_tls(env, &tls).map_err(Unusable::Tls)?, login))
}
