//! A broker that also speaks lines: `walser-lines 127.0.0.1:7000 log.dirs=data`. Further arguments
//! are settings.

use std::error::Error;

use broker::config::{BrokerConfig, Settings};
use listeners::Tls;
use tokio::signal::unix::{SignalKind, signal};
use walser::serve::{runtime, serve};

fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let mut settings = Settings::new();
    let address = arguments.next().ok_or("the first argument is HOST:PORT")?;
    arguments.try_for_each(|setting| {
        settings
            .set_flag(&setting)
            .map_err(|error| error.to_string())
    })?;
    let config = BrokerConfig::from_settings(settings).map_err(|errors| format!("{errors:?}"))?;
    runtime(&config)?.block_on(Box::pin(run(config, &address)))
}

/// Runs a broker with a listener for lines at `address`, until a signal arrives or the node fails
/// or is removed.
async fn run(config: BrokerConfig, address: &str) -> Result<(), Box<dyn Error>> {
    let allows_insecure = config.security.allows_insecure;
    let running = serve(config, std::future::pending())
        .await?
        .ok_or("stopped")?;
    let gateway = running.gateway().clone();
    let mut terminate = signal(SignalKind::terminate())?;
    walser_lines::attach(&gateway);

    let (listener, address) = listeners::bind::bind(gateway.env(), address).await?;
    // Passwords from other machines need TLS, unless the settings allow insecure listeners.
    let is_trusted = address.ip().is_loopback() || allows_insecure;
    if !is_trusted && gateway.guard().is_auth_disabled() {
        return Err("other machines may connect only to a broker with a login".into());
    }

    let tls = if is_trusted {
        Tls::Optional
    } else {
        Tls::Required
    };
    let service = walser_lines::listen(gateway, listener, tls);
    println!("lines {address} kafka {}", running.kafka_addresses[0]);
    tokio::select! {
        _ = terminate.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
        () = running.wait_for_removal() => {}
        error = running.wait_for_failure() => return Err(error.into()),
    }
    service.stop().await;
    Ok(running.stop().await?)
}
