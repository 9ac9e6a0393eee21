//! `walser start --listen` and `--secure`: the listener that they stand for, and how clients reach
//! it.

use std::net::Ipv6Addr;

use broker::config::{BrokerConfig, Listener, Settings};
use broker::security::SecurityDir;

use crate::cli::StartArgs;
use crate::failure::Failure;
use walser::serve::RunningNode;

/// Whether an argument of `--join` is a token and not an address.
pub(super) fn is_token(text: &str) -> bool {
    text.contains('@')
        || (text.starts_with("walser-") && text.len() > 64 && !text.contains([':', '.']))
}

/// Whether the node joins its cluster with a token, which only a secured cluster issues.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Join {
    WithToken,
    WithoutToken,
}

/// Builds the value of the setting `listeners` from `--listen` and `--secure`. Returns `None` if
/// the options ask for no listener of their own.
///
/// The listener is SASL_SSL with `--secure` or a join token, and also on any address other than
/// loopback unless `--insecure` is given.
pub(super) fn listener_from_flags(
    args: &StartArgs,
    join: Join,
    settings: &Settings,
) -> Result<Option<String>, Failure> {
    let has_token = join == Join::WithToken;
    let is_configured = !settings.explicit("listeners").is_empty();
    let address = match args.listen.as_deref().map(str::trim) {
        Some(address) => address,
        None if (args.secure || has_token) && !is_configured => "127.0.0.1",
        None => return Ok(None),
    };
    let address = if address.parse::<Ipv6Addr>().is_ok() {
        &format!("[{address}]")
    } else {
        address
    };
    let parsed = Listener::parse(&format!("PLAINTEXT://{address}"))
        .or_else(|| Listener::parse(&format!("PLAINTEXT://{address}:9092")));
    // A host that is a number is a port that the user has given without a host.
    let Some(mut listener) = parsed.filter(|listener| listener.host.parse::<u16>().is_err()) else {
        return Err(Failure::usage(format!(
            "--listen takes HOST or HOST:PORT, not '{address}'"
        )));
    };
    if args.secure || has_token || !(args.insecure || listener.is_loopback()) {
        listener.name = "SASL_SSL".to_owned();
    }
    Ok(Some(listener.to_string()))
}

/// Formats the lines after a start that tell how clients authenticate: the generated admin
/// password, and the CA file of the broker's own certificates. Empty if clients need neither.
pub(super) fn format_login_help(config: &BrokerConfig, running: &RunningNode) -> String {
    let admin = config.security.admin_user().unwrap_or("NAME");
    let mut text = String::new();
    if let Some(password) = &running.admin_password {
        text += &format!(
            "user       {admin}\npassword   {}   (shown only this once)\n",
            password.expose_text()
        );
    }

    if config
        .security
        .listeners
        .first()
        .is_some_and(|listener| listener.uses_cluster_ca() && listener.protocol.has_sasl())
    {
        let ca_file = SecurityDir::in_data_dir(&config.metadata_log_dir).trusted_cas_file();
        let ca_file = ca_file
            .canonicalize()
            .unwrap_or(ca_file)
            .display()
            .to_string();
        let quoted = |text: &str| format!("'{}'", text.replace('\'', r"'\''"));
        text += &format!(
            "clients    SASL_SSL with SCRAM-SHA-512; they have to trust {ca_file}\n\
             login      export WALSER_CA={} WALSER_USER={} WALSER_PASSWORD=...\n",
            quoted(&ca_file),
            quoted(admin),
        );
    }
    text
}
