//! Turns the login options of a command into TLS and SASL. Options win over the properties file.

use std::path::PathBuf;

use broker::access::Secret;
use broker::config::{KeyStoreSource, TlsSettings};
use broker::security::dial_as_node;
use client::Login;
use env::Env;
use gateway::dialing::{self, ClientFile, ClientOverrides, ClientSettingsError};

use crate::cli::Credentials;
use crate::failure::Failure;

/// Resolves the authentication options and `--command-config`. Returns the `Env` to connect with,
/// whose network uses TLS if needed, and the SASL login if there is one.
pub(crate) fn resolve(
    credentials: &Credentials,
    password: Option<Secret>,
) -> Result<(Env, Option<Login>), Failure> {
    let overrides = ClientOverrides {
        user: credentials.user.as_deref(),
        password,
        ca: credentials.ca.as_deref(),
        cert: credentials.cert.as_deref(),
    };
    Ok(dialing::resolve_connection_settings(
        &Env::system(),
        &read_command_config(credentials)?,
        overrides,
    )?)
}

impl From<ClientSettingsError> for Failure {
    /// Converts an error in the client's TLS or SASL settings to a usage error.
    fn from(error: ClientSettingsError) -> Failure {
        match error {
            ClientSettingsError::File(reason) => Failure::usage(reason),
            ClientSettingsError::NoPassword(user) => Failure::usage(format!(
                "the user '{user}' needs a password; set WALSER_PASSWORD"
            )),
            ClientSettingsError::Tls(error) => error.into(),
        }
    }
}

/// Returns an `Env` whose connections authenticate as a cluster node, with the certificate
/// `--cert`. Without `--ca`, it trusts the `ca.pem` beside that file. Returns `None` without
/// `--cert`, or with `--user`.
pub(crate) fn node_certificate_env(credentials: &Credentials) -> Result<Option<Env>, Failure> {
    let (Some(cert), None) = (&credentials.cert, &credentials.user) else {
        return Ok(None);
    };
    let env = Env::system();
    let sibling_ca = Some(cert.with_file_name("ca.pem")).filter(|path| env.disk.exists(path));
    let store = |path: PathBuf| KeyStoreSource::File(path, Secret::default());
    let trust = credentials.ca.clone().or(sibling_ca).map(store);
    let tls = TlsSettings {
        truststore: trust,
        keystore: Some(store(cert.clone())),
        ..TlsSettings::default()
    };
    Ok(Some(dial_as_node(&env, &tls)?))
}

/// The password in the environment. There is no option for it, because other users can see a
/// command line.
pub(crate) fn password_from_env() -> Option<Secret> {
    std::env::var("WALSER_PASSWORD")
        .ok()
        .filter(|password| !password.is_empty())
        .map(Secret::new)
}

/// The settings in `--command-config`.
pub(crate) fn read_command_config(credentials: &Credentials) -> Result<ClientFile, Failure> {
    match &credentials.command_config {
        Some(path) => Ok(ClientFile::read(&Env::system(), path)?),
        None => Ok(ClientFile::default()),
    }
}
