//! Turns the login options of a command into TLS and SASL. Options win over the properties file.

use std::path::PathBuf;

use broker::access::Secret;
use broker::config::{Store, TlsSettings};
use broker::security::dial_as_node;
use client::Login;
use env::Env;
use gateway::dialing::{self, ClientFile, ClientOverrides, ClientSettingsError};

use crate::cli::Credentials;
use crate::failure::Failure;

/// Returns the environment to connect with, which has TLS if it is needed, and the SASL login if there is one.
pub(crate) fn resolve(
    given: &Credentials,
    password: Option<Secret>,
) -> Result<(Env, Option<Login>), Failure> {
    let options = ClientOverrides {
        user: given.user.as_deref(),
        password,
        ca: given.ca.as_deref(),
        cert: given.cert.as_deref(),
    };
    Ok(dialing::resolve(&Env::system(), &file(given)?, options)?)
}

impl From<ClientSettingsError> for Failure {
    fn from(error: ClientSettingsError) -> Failure {
        match error {
            ClientSettingsError::File(reason) => Failure::usage(reason),
            ClientSettingsError::NoPassword(user) => {
                Failure::usage(format!("the user '{user}' needs a password; set WALSER_PASSWORD"))
            }
            ClientSettingsError::Tls(error) => error.into(),
        }
    }
}

/// An environment that presents `--cert` as the certificate of a node. Without `--ca`, it trusts the `ca.pem` beside that file. `None`
/// without `--cert`, or with `--user`.
pub(crate) fn as_node(given: &Credentials) -> Result<Option<Env>, Failure> {
    let (Some(cert), None) = (&given.cert, &given.user) else { return Ok(None) };
    let env = Env::system();
    let beside = Some(cert.with_file_name("ca.pem")).filter(|path| env.disk.exists(path));
    let store = |path: PathBuf| Store::File(path, Secret::default());
    let trust = given.ca.clone().or(beside).map(store);
    let tls = TlsSettings { trust, keys: Some(store(cert.clone())), ..TlsSettings::default() };
    Ok(Some(dial_as_node(&env, &tls)?))
}

/// The password in the environment. There is no option for it, because other users can see a command line.
pub(crate) fn password() -> Option<Secret> {
    std::env::var("WALSER_PASSWORD").ok().filter(|it| !it.is_empty()).map(Secret::new)
}

/// The settings in `--command-config`.
pub(crate) fn file(given: &Credentials) -> Result<ClientFile, Failure> {
    match &given.command_config {
        Some(path) => Ok(ClientFile::read(&Env::system(), path)?),
        None => Ok(ClientFile::default()),
    }
}
