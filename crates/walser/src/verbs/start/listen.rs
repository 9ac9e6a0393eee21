//! `walser start --listen` and `--secure`: the listener that they stand for, and how clients reach it.

use std::net::Ipv6Addr;

use broker::config::{BrokerConfig, Listener};
use broker::security::Folder;

use crate::cli::StartArgs;
use crate::failure::Failure;
use walser::serve::Running;

/// Whether an argument of `--join` is a token and not an address.
pub(super) fn is_token(text: &str) -> bool {
    text.contains('@')
        || (text.starts_with("walser-") && text.len() > 64 && !text.contains([':', '.']))
}

/// The value for `listeners`, if the options ask for one. `is_configured` says whether settings name listeners.
pub(super) fn listener(
    args: &StartArgs,
    has_token: bool,
    is_configured: bool,
) -> Result<Option<String>, Failure> {
    let address = match args.listen.as_deref().map(str::trim) {
        Some(address) => address,
        None if (args.secure || has_token) && !is_configured => "127.0.0.1",
        None => return Ok(None),
    };
    let address =
        if address.parse::<Ipv6Addr>().is_ok() { &format!("[{address}]") } else { address };
    let parsed = Listener::parse(&format!("PLAINTEXT://{address}"))
        .or_else(|| Listener::parse(&format!("PLAINTEXT://{address}:9092")));
    let Some(mut listener) = parsed.filter(|it| it.host.parse::<u16>().is_err()) else {
        return Err(Failure::usage(format!("--listen takes HOST or HOST:PORT, not '{address}'")));
    };
    if args.secure || has_token || !(args.insecure || listener.is_loopback()) {
        listener.name = "SASL_SSL".to_owned();
    }
    Ok(Some(listener.to_string()))
}

/// The lines after a start that tell how clients log in. Empty if they need not.
pub(super) fn how_to_connect(config: &BrokerConfig, running: &Running) -> String {
    let admin = config.security.admin().unwrap_or("NAME");
    let mut text = String::new();
    if let Some(password) = &running.admin_password {
        text += &format!(
            "user       {admin}\npassword   {}   (shown only this once)\n",
            password.expose_text()
        );
    }

    if config.security.listeners.first().is_some_and(|it| it.is_managed() && it.protocol.has_sasl())
    {
        let file = Folder::of(&config.metadata_log_dir).trusted();
        let file = file.canonicalize().unwrap_or(file).display().to_string();
        let quoted = |text: &str| format!("'{}'", text.replace('\'', r"'\''"));
        text += &format!(
            "clients    SASL_SSL with SCRAM-SHA-512; they have to trust {file}\n\
             login      export WALSER_CA={} WALSER_USER={} WALSER_PASSWORD=...\n",
            quoted(&file),
            quoted(admin),
        );
    }
    text
}
