//! Turns the file of a Kafka client into TLS and a login, for the command line and for mirrors.

mod error;
mod file;
mod keys;
mod oauth;
mod providers;
mod registry;
#[cfg(test)]
mod tests;
mod tls;

use std::path::Path;

use broker::Security;
use broker::access::scram::Mechanism;
use broker::access::{Hash, Secret};
use broker::config::{Store, TlsSettings};
use broker::security::dial_with_tls;
use client::Login;
use env::Env;

pub use self::error::Unusable;
pub use self::file::ClientFile;
pub use self::registry::RegistryAccess;

/// What wins over the file.
#[derive(Debug, Default)]
pub struct Given<'a> {
    /// The user.
    pub user: Option<&'a str>,
    /// Its password, unless the file has both.
    pub password: Option<Secret>,
    /// The file with the authorities.
    pub ca: Option<&'a Path>,
    /// The file with the client's certificate and key.
    pub cert: Option<&'a Path>,
}

/// The machine to connect with, and the login if there is one. It reads the files for TLS.
pub fn resolve(
    env: &Env,
    file: &ClientFile,
    given: Given<'_>,
) -> Result<(Env, Option<Login>), Unusable> {
    let protocol = match file.get("security.protocol") {
        Some(name) => Security::named(name).ok_or_else(|| {
            file.unknown_value("security.protocol", "PLAINTEXT, SSL, SASL_PLAINTEXT and SASL_SSL")
        })?,
        None if given.user.is_some() => Security::SaslTls,
        None if given.ca.is_some() || given.cert.is_some() => Security::Tls,
        None => file.require_plaintext().map(|()| Security::Plaintext)?,
    };
    let login =
        protocol.has_sasl().then(|| login(env, file, given.user, given.password)).transpose()?;
    if !protocol.has_tls() {
        return Ok((env.clone(), login));
    }

    let store = |path: Option<&Path>| path.map(|it| Store::File(it.to_owned(), Secret::default()));
    let tls = tls::settings(env, file, "")?;
    let tls = TlsSettings {
        trust: store(given.ca).or(tls.trust),
        keys: store(given.cert).or(tls.keys),
        ..tls
    };
    Ok((dial_with_tls(env, &tls).map_err(Unusable::Tls)?, login))
}

fn login(
    env: &Env,
    file: &ClientFile,
    user: Option<&str>,
    password: Option<Secret>,
) -> Result<Login, Unusable> {
    let mechanism = match file.get("sasl.mechanism") {
        Some(name) => Mechanism::named(name).ok_or_else(|| {
            file.unknown_value(
                "sasl.mechanism",
                "PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 and OAUTHBEARER",
            )
        })?,
        None => Mechanism::Scram(Hash::Sha512),
    };
    file.check_handler()?;

    let is_given = user.is_some();
    let (user, password) = match user {
        Some(user) => (user.to_owned(), password),
        None => (file.user().unwrap_or_default(), file.password().or(password)),
    };
    // A user of the command line shows its own token, and not one of the file's client.
    if mechanism == Mechanism::OauthBearer && !is_given {
        return oauth::login(env, file, user, password);
    }

    let password = password.ok_or_else(|| Unusable::NoPassword(user.clone()))?;
    let is_token = file.jaas_option("tokenauth").is_some_and(|it| it == "true");
    Ok(Login { mechanism, user, password, is_token, tokens: None, extensions: Vec::new() })
}
