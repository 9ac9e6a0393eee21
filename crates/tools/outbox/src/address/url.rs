//! Splits the URL of a database into libpq's settings, whichever framework it was written for.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;

const SCHEMES: [&str; 5] = ["postgres", "postgresql", "pgsql", "pdo-pgsql", "postgis"];

/// The options that count, with the names that JDBC, Prisma and asyncpg have for them.
const OPTIONS: [(&str, &[&str]); 13] = [
    ("application_name", &["ApplicationName"]),
    ("channel_binding", &["channelBinding"]),
    ("currentSchema", &[]),
    ("dbname", &[]),
    ("host", &[]),
    ("options", &[]),
    ("password", &[]),
    ("port", &[]),
    ("schema", &[]),
    ("sslaccept", &[]),
    ("sslmode", &["sslMode"]),
    // Prisma's `sslcert` has the authority. In libpq, it comes with `sslkey`.
    ("sslrootcert", &["sslcert"]),
    ("user", &[]),
];

/// Options about pools, timeouts, caches and the choice of a host. The relay has its own, and
/// always checks the certificate.
#[rustfmt::skip]
const IGNORED_OPTIONS: &[&str] = &[
    // libpq
    "client_encoding", "connect_timeout", "fallback_application_name", "keepalives", "keepalives_count", "keepalives_idle",
    "keepalives_interval", "keepalives_retries", "load_balance_hosts", "sslcompression", "sslnegotiation", "sslsni",
    "target_session_attrs", "tcp_user_timeout",
    // Prisma, and hosted databases
    "connection_limit", "max_connection_lifetime", "max_idle_connection_lifetime", "pgbouncer", "pool_timeout", "socket_timeout",
    "statement_cache_size", "supa", "uselibpqcompat",
    // SQLAlchemy's drivers
    "async_fallback", "command_timeout", "prepare_threshold", "prepared_statement_cache_size", "timeout",
    // Symfony and Rails
    "charset", "encoding", "pool", "prepared_statements", "serverVersion", "server_version",
    // JDBC
    "assumeMinServerVersion", "autosave", "binaryTransfer", "cancelSignalTimeout", "characterEncoding", "cleanupSavepoints",
    "connectTimeout", "defaultRowFetchSize", "escapeSyntaxCallMode", "hostRecheckSeconds", "loadBalanceHosts", "loggerLevel",
    "loginTimeout", "logServerErrorDetail", "preferQueryMode", "preparedStatementCacheQueries", "preparedStatementCacheSizeMiB",
    "prepareThreshold", "reWriteBatchedInserts", "serverTimezone", "socketTimeout", "sslfactory", "sslNegotiation", "stringtype",
    "targetServerType", "tcpKeepAlive", "tcpNoDelay", "useUnicode",
];

/// The settings by their names in [`OPTIONS`]. `host` has all hosts with commas between, each
/// perhaps with its port.
pub(super) type Settings = BTreeMap<&'static str, String>;

/// Whether an error may name an unknown option of a URL.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OptionNames {
    Show,
    /// An unknown option can be the rest of a password.
    Hide,
}

/// Parses a PostgreSQL URL into libpq's settings. No error quotes a value, because that may be a
/// password.
pub(super) fn parse_url(url: &str) -> Result<Settings, String> {
    let rest = strip_scheme(url).ok_or("give a URL such as postgres://USER@HOST/DATABASE")?;
    let (location, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (user_info, location) = location.rsplit_once('@').unwrap_or(("", location));
    let options = Vec::from_iter(query.split('&').filter(|option| !option.is_empty()));

    let may_contain_at_sign =
        |option: &str| option.starts_with("user=") || option.starts_with("password=");
    // These come from a password with unescaped characters, whose parts could end up in an error
    // message.
    if user_info.contains(['@', '/'])
        || options
            .iter()
            .any(|option| option.contains('@') && !may_contain_at_sign(option))
    {
        return Err("the URL is ambiguous; write @ as %40, / as %2F and ? as %3F".to_owned());
    }

    let (user, password) = user_info.split_once(':').unwrap_or((user_info, ""));
    let (hosts, database) = location.split_once('/').unwrap_or((location, ""));
    let parts = [
        ("user", user),
        ("password", password),
        ("host", hosts),
        ("dbname", database),
    ];
    let mut settings =
        Settings::from_iter(parts.map(|(name, value)| (name, percent_decode(value))));

    // With an unescaped `&` in a password, its rest looks like an unknown option. So no error may
    // name that.
    let names = if query.contains("password=") {
        OptionNames::Hide
    } else {
        OptionNames::Show
    };
    settings.extend(
        read_options(&options, names)
            .map_err(|reason| format!("the URL cannot be read: {reason}"))?,
    );
    settings.retain(|_, value| !value.is_empty());
    Ok(settings)
}

/// Returns what follows `SCHEME://`, or `None` if the scheme is not PostgreSQL's. Also strips the
/// quotes and the `NAME=` around a URL that was pasted from a file of variables or a command.
fn strip_scheme(url: &str) -> Option<&str> {
    let (prefix, rest) = url.trim().trim_end_matches(['"', '\'']).split_once("://")?;
    let scheme = prefix.rsplit([' ', '=', '"', '\'', ':']).next()?;
    // SQLAlchemy adds its driver, as in `postgresql+psycopg`.
    let scheme = scheme.split('+').next()?.to_lowercase().replace('_', "-");
    SCHEMES.contains(&scheme.as_str()).then_some(rest)
}

fn percent_decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// Maps the `name=value` options in the query of a PostgreSQL URL to libpq's settings. Accepts the
/// aliases of JDBC, Prisma and asyncpg, ignores their tuning options, and rejects all others.
///
/// `names` says whether the error may name an unknown option, which could be a part of a password.
fn read_options(options: &[&str], names: OptionNames) -> Result<Settings, String> {
    let mut settings = Settings::new();
    for option in options {
        let (name, value) = option.split_once('=').unwrap_or((option, "true"));
        // SQLAlchemy and JDBC write a space as a plus, and libpq keeps a plus.
        let has_pluses = name == "options" && value.starts_with("-c+");
        let value = percent_decode(&if has_pluses {
            value.replace('+', " ")
        } else {
            value.to_owned()
        });
        let known_option = OPTIONS
            .iter()
            .find(|(canonical, aliases)| *canonical == name || aliases.contains(&name));

        match (known_option, name) {
            (Some(("host", _)), _) => {
                let hosts = settings.entry("host").or_default();
                *hosts = if hosts.is_empty() {
                    value
                } else {
                    format!("{hosts},{value}")
                };
            }
            (Some((canonical, _)), _) => _ = settings.insert(canonical, value),
            // JDBC has true and false, and asyncpg a mode. `sslmode` wins over both.
            (None, "ssl") => match value.as_str() {
                "false" => {}
                "true" => {
                    _ = settings
                        .entry("sslmode")
                        .or_insert("verify-full".to_owned());
                }
                _ => _ = settings.entry("sslmode").or_insert(value),
            },
            (None, "gssencmode" | "gssEncMode") if value != "require" => {}
            (None, "hostaddr") => {
                return Err("hostaddr is not supported; name the address as the host".to_owned());
            }
            (None, "sslkey" | "sslidentity" | "sslpassword") => {
                return Err(format!(
                    "{name} is for a client certificate, and the relay authenticates with a password"
                ));
            }
            (None, _) if IGNORED_OPTIONS.contains(&name) => {}
            (None, _) if names == OptionNames::Hide => {
                return Err("an option is unknown".to_owned());
            }
            (None, _) => return Err(format!("unknown option `{name}`")),
        }
    }
    Ok(settings)
}
