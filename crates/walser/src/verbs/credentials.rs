//! Turns the login options of a command into TLS and SASL. Options win over the properties file.

use std::collections::BTreeMap;
use std::path::PathBuf;

use broker::Security;
use broker::access::scram::Mechanism;
use broker::access::{Hash, Secret};
use broker::config::{Store, TlsSettings, jaas_options, read_properties};
use broker::security::limits::STORE_BYTES_MAX;
use broker::security::{dial_as_node, dial_with_tls};
use client::Login;
use env::Env;

use crate::cli::Credentials;
use crate::failure::Failure;

/// The machine to connect with, and the login if there is one.
pub(crate) fn resolve(
    given: &Credentials,
    password: Option<Secret>,
) -> Result<(Env, Option<Login>), Failure> {
    let (env, file) = (Env::system(), properties(given)?);
    let unknown = |key: &str, name: &String| {
        Failure::usage(format!("{key}={name} is not one that Walser knows"))
    };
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
        let (user, password) = match (&given.user, jaas.remove("username")) {
            (None, Some(user)) => {
                (user.expose_text().to_owned(), jaas.remove("password").or(password))
            }
            (user, _) => (user.clone().unwrap_or_default(), password),
        };
        let password = password.ok_or_else(|| {
            Failure::usage(format!("the login of '{user}' needs a password; set WALSER_PASSWORD"))
        })?;
        login = Some(Login { mechanism, user, password, is_token });
    }
    if !protocol.has_tls() {
        return Ok((env, login));
    }
    let store =
        |path: &Option<PathBuf>| path.clone().map(|path| Store::File(path, Secret::default()));
    let tls = TlsSettings::read(|name| file.get(name).cloned());
    let tls = TlsSettings {
        trust: store(&given.ca).or(tls.trust),
        keys: store(&given.cert).or(tls.keys),
        ..tls
    };
    Ok((dial_with_tls(&env, &tls)?, login))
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
