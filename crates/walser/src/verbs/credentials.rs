//! Turns the login options of a command into TLS and SASL. Options win over the properties file.

use std::collections::BTreeMap;
use std::path::PathBuf;

use broker::access::Secret;
use broker::config::{Store, TlsSettings, read_properties};
use broker::security::dial_as_node;
use broker::security::limits::STORE_BYTES_MAX;
use client::Login;
use env::Env;
use gateway::dialing::{self, Given, Unusable};

use crate::cli::Credentials;
use crate::failure::Failure;

/// The machine to connect with, and the login if there is one.
pub(crate) fn resolve(
    given: &Credentials,
    password: Option<Secret>,
) -> Result<(Env, Option<Login>), Failure> {
    let (user, ca, cert) = (given.user.as_deref(), given.ca.as_deref(), given.cert.as_deref());
    let resolved =
        dialing::resolve(&Env::system(), &properties(given)?, Given { user, password, ca, cert });
    resolved.map_err(|error| match error {
        Unusable::Unknown(key, name) => {
            Failure::usage(format!("{key}={name} is not one that Walser knows"))
        }
        Unusable::NoPassword(user) => {
            Failure::usage(format!("the login of '{user}' needs a password; set WALSER_PASSWORD"))
        }
        Unusable::Tls(error) => error.into(),
    })
}

/// The machine that shows `--cert` as the certificate of a node. Without `--ca`, it trusts the `ca.pem` beside that.
pub(crate) fn as_node(given: &Credentials) -> Result<Option<Env>, Failure> {
    let Some(cert) = given.cert.as_ref().filter(|_| given.user.is_none()) else { return Ok(None) };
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
pub(crate) fn properties(given: &Credentials) -> Result<BTreeMap<String, String>, Failure> {
    let Some(path) = &given.command_config else { return Ok(BTreeMap::new()) };
    let shown = path.display().to_string();
    let bytes = Env::system()
        .disk
        .read(path, STORE_BYTES_MAX)
        .map_err(|error| Failure::usage(format!("cannot read {shown}: {error}")))?;
    read_properties(&shown, &bytes).map_err(|error| Failure::settings(&[error]))
}
