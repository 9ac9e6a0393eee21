//! Turns the properties file of a Kafka client into TLS settings and credentials, for the command
//! line and for mirrors.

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

use broker::SecurityProtocol;
use broker::access::scram::Mechanism;
use broker::access::{ScramHash, Secret};
use broker::config::{KeyStoreSource, TlsSettings};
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

/// Resolves the connection settings from a client's properties file and `overrides`. Reads the
/// files for TLS.
///
/// Returns an `Env` whose connections use TLS if the settings require it, and the SASL credentials
/// if there are any.
pub fn resolve_connection_settings(
    env: &Env,
    file: &ClientFile,
    overrides: ClientOverrides<'_>,
) -> Result<(Env, Option<Login>), ClientSettingsError> {
    let protocol = match file.get("security.protocol") {
        Some(name) => SecurityProtocol::from_name(name).ok_or_else(|| {
            file.unsupported_value_error(
                "security.protocol",
                "PLAINTEXT, SSL, SASL_PLAINTEXT and SASL_SSL",
            )
        })?,
        None if overrides.user.is_some() => SecurityProtocol::SaslTls,
        None if overrides.ca.is_some() || overrides.cert.is_some() => SecurityProtocol::Tls,
        None => file
            .require_plaintext()
            .map(|()| SecurityProtocol::Plaintext)?,
    };
    let login = protocol
        .has_sasl()
        .then(|| sasl_credentials(env, file, overrides.user, overrides.password))
        .transpose()?;
    if !protocol.has_tls() {
        return Ok((env.clone(), login));
    }

    let file_store = |path: Option<&Path>| {
        path.map(|path| KeyStoreSource::File(path.to_owned(), Secret::default()))
    };
    let tls = tls::read_settings(env, file, "")?;
    let tls = TlsSettings {
        truststore: file_store(overrides.ca).or(tls.truststore),
        keystore: file_store(overrides.cert).or(tls.keystore),
        ..tls
    };
    Ok((
        dial_with_tls(env, &tls).map_err(ClientSettingsError::Tls)?,
        login,
    ))
}

/// Builds the SASL credentials. A `user` from the command line overrides the user and password in
/// `file`.
fn sasl_credentials(
    env: &Env,
    file: &ClientFile,
    user: Option<&str>,
    password: Option<Secret>,
) -> Result<Login, ClientSettingsError> {
    if user.is_none() {
        file.reject_kerberos()?;
    }

    let mechanism = match file.get("sasl.mechanism") {
        Some(name) => Mechanism::from_name(name).ok_or_else(|| {
            file.unsupported_value_error(
                "sasl.mechanism",
                "PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 and OAUTHBEARER",
            )
        })?,
        None => Mechanism::Scram(ScramHash::Sha512),
    };
    file.check_login_handler()?;

    let has_user_override = user.is_some();
    let (user, password) = match user {
        Some(user) => (user.to_owned(), password),
        None => (
            file.user().unwrap_or_default(),
            file.password().or(password),
        ),
    };
    // A user named on the command line sends its own token, and not one from the file's OAuth
    // client.
    if mechanism == Mechanism::OauthBearer && !has_user_override {
        return oauth::oauth_credentials(env, file, user, password);
    }

    let password = password.ok_or_else(|| ClientSettingsError::NoPassword(user.clone()))?;
    let is_delegation_token = file
        .jaas_option("tokenauth")
        .is_some_and(|value| value == "true");
    Ok(Login {
        mechanism,
        user,
        password,
        is_delegation_token,
        token_source: None,
        extensions: Vec::new(),
    })
}
