//! Turns the properties file of a Kafka client into TLS settings and credentials, for the command line and for mirrors.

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

pub use self::error::ClientSettingsError;
pub use self::file::ClientFile;
pub use self::registry::RegistryAccess;

/// Settings from the command line, which override those of the properties file.
#[derive(Debug, Default)]
pub struct ClientOverrides<'a> {
    /// The user.
    pub user: Option<&'a str>,
    /// The user's password. A file that names both the user and a password takes precedence.
    pub password: Option<Secret>,
    /// The file with the trusted certificate authorities.
    pub ca: Option<&'a Path>,
    /// The file with the client's certificate and key.
    pub cert: Option<&'a Path>,
}

/// Works out how to connect from a client's properties file and `overrides`. Reads the files for TLS.
///
/// Returns an `Env` whose connections use TLS if the settings ask for it, and the SASL credentials if there are any.
pub fn resolve(
    env: &Env,
    file: &ClientFile,
    overrides: ClientOverrides<'_>,
) -> Result<(Env, Option<Login>), ClientSettingsError> {
    let protocol = match file.get("security.protocol") {
        Some(name) => Security::named(name).ok_or_else(|| {
            file.unknown_value("security.protocol", "PLAINTEXT, SSL, SASL_PLAINTEXT and SASL_SSL")
        })?,
        None if overrides.user.is_some() => Security::SaslTls,
        None if overrides.ca.is_some() || overrides.cert.is_some() => Security::Tls,
        None => file.require_plaintext().map(|()| Security::Plaintext)?,
    };
    let login = protocol
        .has_sasl()
        .then(|| login(env, file, overrides.user, overrides.password))
        .transpose()?;
    if !protocol.has_tls() {
        return Ok((env.clone(), login));
    }

    let store = |path: Option<&Path>| path.map(|it| Store::File(it.to_owned(), Secret::default()));
    let tls = tls::settings(env, file, "")?;
    let tls = TlsSettings {
        trust: store(overrides.ca).or(tls.trust),
        keys: store(overrides.cert).or(tls.keys),
        ..tls
    };
    Ok((dial_with_tls(env, &tls).map_err(ClientSettingsError::Tls)?, login))
}

/// Builds the SASL credentials. A `user` from the command line overrides the user and password in `file`.
fn login(
    env: &Env,
    file: &ClientFile,
    user: Option<&str>,
    password: Option<Secret>,
) -> Result<Login, ClientSettingsError> {
    if user.is_none() {
        file.refuse_kerberos()?;
    }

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
    // A user named on the command line sends its own token, and not one from the file's OAuth client.
    if mechanism == Mechanism::OauthBearer && !is_given {
        return oauth::login(env, file, user, password);
    }

    let password = password.ok_or_else(|| ClientSettingsError::NoPassword(user.clone()))?;
    let is_token = file.jaas_option("tokenauth").is_some_and(|it| it == "true");
    Ok(Login { mechanism, user, password, is_token, tokens: None, extensions: Vec::new() })
}
