//! Where a database is, from its URL and libpq's variables. No error repeats the URL, because it
//! may hold a password.

#[cfg(test)]
mod tests;
mod url;

use std::net::IpAddr;
use std::path::PathBuf;

use access::Secret;
use config::{KeyStoreSource, TlsSettings};
use tokio_postgres::Config;
use tokio_postgres::config::ChannelBinding;

use self::url::Settings;
use crate::error::OutboxError;

const DEFAULT_PORT: &str = "5432";

/// The environment variables that supply the settings that a URL lacks.
const ENV_VARIABLES: [(&str, &str); 7] = [
    ("channel_binding", "PGCHANNELBINDING"),
    ("dbname", "PGDATABASE"),
    ("host", "PGHOST"),
    ("password", "PGPASSWORD"),
    ("sslmode", "PGSSLMODE"),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("user", "PGUSER"),
];

/// Where a database is, and how to log in.
#[derive(Clone)]
pub struct DatabaseAddress {
    pub(crate) config: Config,
    /// Each as `HOST:PORT`. The first one that can write is used.
    pub(crate) servers: Vec<String>,
    /// `None` for a connection without TLS.
    pub(crate) tls: Option<TlsSettings>,
    /// The schema of the program's tables, if the URL names one.
    pub schema: Option<String>,
}

fn invalid(reason: impl Into<String>) -> OutboxError {
    OutboxError::Invalid(reason.into())
}

impl DatabaseAddress {
    /// Parses a PostgreSQL URL as libpq, JDBC or a framework writes it. Settings that it lacks come
    /// from libpq's environment variables, through `get_env`.
    ///
    /// Other users can see a command line, so a URL from there must have no password.
    pub fn parse(
        url: &str,
        is_from_command_line: bool,
        get_env: impl Fn(&str) -> Option<String>,
    ) -> Result<DatabaseAddress, OutboxError> {
        let mut settings = url::parse_url(url).map_err(invalid)?;
        if is_from_command_line && settings.contains_key("password") {
            return Err(invalid(
                "other users can see a password on the command line; \
                 set PGPASSWORD, or put the whole URL into WALSER_OUTBOX_URL",
            ));
        }
        for (name, variable_name) in ENV_VARIABLES {
            if !settings.contains_key(name) {
                settings.extend(get_env(variable_name).map(|value| (name, value)));
            }
        }

        let hosts = hosts_and_ports(&settings, get_env("PGPORT").as_deref())?;
        let is_local = hosts.iter().all(|(host, _)| is_loopback(host));
        let format_server = |(host, port): (&str, u16)| {
            if host.contains(':') {
                format!("[{host}]:{port}")
            } else {
                format!("{host}:{port}")
            }
        };
        Ok(DatabaseAddress {
            config: driver_config(&settings)?,
            servers: hosts.into_iter().map(format_server).collect(),
            tls: tls_settings(&settings, is_local)?,
            schema: schema_name(&settings),
        })
    }
}

/// Builds the PostgreSQL driver's configuration from the settings of a URL.
fn driver_config(settings: &Settings) -> Result<Config, OutboxError> {
    let get = |name| settings.get(name).map(String::as_str);
    let mut config = Config::new();
    config.application_name(get("application_name").unwrap_or("walser-outbox"));
    if let Some(user) = get("user") {
        config.user(user);
    }
    if let Some(password) = get("password") {
        config.password(password);
    }
    if let Some(name) = get("dbname") {
        config.dbname(name);
    }
    if let Some(options) = get("options") {
        config.options(options);
    }

    // Channel binding is off unless the URL asks for it, because a proxy that terminates TLS breaks
    // it.
    config.channel_binding(match get("channel_binding") {
        None | Some("disable") => ChannelBinding::Disable,
        Some("prefer") => ChannelBinding::Prefer,
        Some("require") => ChannelBinding::Require,
        Some(_) => return Err(invalid("channel_binding is disable, prefer or require")),
    });
    Ok(config)
}

/// The database schema from the option `schema`, or else from JDBC's `currentSchema`. That is a
/// search path, in which unquoted names are folded to lower case.
fn schema_name(settings: &Settings) -> Option<String> {
    let from_search_path = settings
        .get("currentSchema")
        .and_then(|path| path.split(',').find(|name| !name.contains("$user")))
        .map(|name| match name.trim().strip_prefix('"') {
            Some(quoted) => quoted.trim_end_matches('"').to_owned(),
            None => name.trim().to_ascii_lowercase(),
        });
    settings.get("schema").cloned().or(from_search_path)
}

/// Returns each PostgreSQL host with its port. The option `port` has one port for all hosts, or one
/// for each. It takes precedence over `HOST:PORT`, and that over `env_port`.
fn hosts_and_ports<'a>(
    settings: &'a Settings,
    env_port: Option<&str>,
) -> Result<Vec<(&'a str, u16)>, OutboxError> {
    let items = Vec::from_iter(settings.get("host").map_or("", String::as_str).split(','));
    let ports = Vec::from_iter(
        settings
            .get("port")
            .into_iter()
            .flat_map(|ports| ports.split(',')),
    );
    if ports.len() > 1 && ports.len() != items.len() {
        return Err(invalid(format!(
            "the URL has {} hosts and {} ports",
            items.len(),
            ports.len()
        )));
    }

    let mut hosts = Vec::new();
    for (index, item) in items.into_iter().enumerate() {
        if item.starts_with('/') {
            return Err(invalid(
                "Unix sockets are not supported; name a host such as localhost",
            ));
        }
        let (host, inline_port) = match item.strip_prefix('[').and_then(|rest| rest.split_once(']'))
        {
            Some((host, rest)) => (host, rest.trim_start_matches(':')),
            None => {
                // Several colons without brackets are an IPv6 address that has no port.
                item.split_once(':')
                    .filter(|(_, port)| !port.contains(':'))
                    .unwrap_or((item, ""))
            }
        };

        let port_candidates = [
            ports.get(index).or(ports.first()).copied(),
            Some(inline_port),
            env_port,
        ];
        let port = port_candidates
            .into_iter()
            .flatten()
            .find(|port| !port.is_empty())
            .unwrap_or(DEFAULT_PORT);
        let port = port
            .parse()
            .map_err(|_| invalid("a port in the URL or in PGPORT is not a number up to 65535"))?;
        hosts.push((if host.is_empty() { "localhost" } else { host }, port));
    }
    Ok(hosts)
}

fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// The TLS settings for PostgreSQL's `sslmode`, or `None` for plaintext. Unlike in libpq, every
/// mode with TLS checks the certificate, and none falls back to plaintext. `is_local` says that all
/// hosts are loopback addresses.
fn tls_settings(settings: &Settings, is_local: bool) -> Result<Option<TlsSettings>, OutboxError> {
    let get = |name| settings.get(name).map(String::as_str);
    let root_cert = get("sslrootcert");
    let ca_file = root_cert
        .filter(|path| *path != "system")
        .map(PathBuf::from);
    // In the modes `allow` and `prefer`, plaintext is used only for local hosts, and only if no
    // other option implies TLS.
    let needs_tls = !is_local || root_cert.is_some() || get("channel_binding") == Some("require");

    let skips_hostname_check = match get("sslmode") {
        Some("disable") => return Ok(None),
        None | Some("allow" | "prefer") if !needs_tls => return Ok(None),
        None | Some("allow" | "prefer" | "verify-full") => false,
        // The host name may only be ignored with a private CA, since anybody can get a certificate
        // from a public one.
        Some("require" | "verify-ca") => ca_file.is_some() && get("sslaccept") != Some("strict"),
        Some(_) => {
            return Err(invalid(
                "sslmode is disable, require, verify-ca or verify-full",
            ));
        }
    };
    let truststore = ca_file.map(|path| KeyStoreSource::File(path, Secret::default()));
    Ok(Some(TlsSettings {
        truststore,
        ignores_host: skips_hostname_check,
        ..TlsSettings::default()
    }))
}
