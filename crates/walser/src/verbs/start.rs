//! `walser start`: reads the settings from all sources, runs a broker, and stops it cleanly.

mod listen;
pub(crate) mod moved;

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use broker::config::{BrokerConfig, Format, Settings, Source};

use env::Env;

use self::listen::Join;
use super::StopSignals;
use crate::cli::StartArgs;
use crate::failure::{Failure, FailureKind};
use crate::output;
use walser::serve::{self, RunningNode};

/// A configuration file has a few kilobytes. Anything larger is not one.
const CONFIG_FILE_BYTES_MAX: u64 = 1 << 20;

/// A line for the start of a build without optimization. Other builds print nothing.
pub(crate) const BUILD_NOTICE: &str = if cfg!(debug_assertions) {
    "build      unoptimized, not for measuring or production; 'cargo build --release' makes target/release/walser for that\n"
} else {
    ""
};

/// Starts a broker, prints its addresses once it is ready, and serves until it stops.
pub(crate) fn run(args: &StartArgs) -> Result<(), Failure> {
    let env = Env::system();
    let start_time = env.clock.monotonic();
    let config = load_config(args, &env)?;
    if let Some(marker) = args
        .removal_marker
        .as_ref()
        .filter(|path| env.disk.exists(path))
    {
        return Err(Failure::failed(format!(
            "this node was removed from its cluster; to join it anew, delete {}",
            marker.display()
        )));
    }

    let member_marker = super::member_marker::MemberMarker::locate(&env, &config);
    member_marker
        .iter()
        .try_for_each(|marker| marker.check_not_lost_disk(&config))?;
    if config.logs_json() {
        crate::logging::switch_to_json();
    }
    warn_of_surprising_settings(&config);
    for (setting, bytes) in config.settings().lowered_defaults() {
        tracing::info!(setting, bytes, "the memory limit lowers a default");
    }

    let runtime = prepare_runtime(&config)?;
    let result = runtime.block_on(async {
        let log_dirs = config.log_dirs.clone();
        // Listen for signals before the broker is ready, so that every later stop is a clean one.
        let mut signals = StopSignals::listen()?;
        let started = Box::pin(serve::serve(config.clone(), signals.recv())).await;
        let Some(running) = started.map_err(|error| add_port_advice(error.into()))? else {
            tracing::info!("stopped while waiting for the cluster");
            return Ok(());
        };

        let elapsed = env.clock.monotonic().saturating_sub(start_time);
        output::print(&format!(
            "walser {} is ready after {} ms\n{}",
            env!("CARGO_PKG_VERSION"),
            elapsed.as_millis(),
            format_locations(&running, &log_dirs)
        ))?;
        for ProtocolListener { label, address } in protocol_listeners(&running) {
            output::print(&format!("{label:<10} {address}\n"))?;
        }

        output::print(BUILD_NOTICE)?;
        output::print(&moved::format_port_warnings(&config, &running))?;
        for problem in running.critical_problems() {
            output::print(&format!("attention  {problem}\n"))?;
        }

        output::print(&listen::format_login_help(&config, &running))?;
        let program = output::program_name();
        let bootstrap_flag = bootstrap_option(&running);
        output::print(&format!(
            "next       {program} topic create hello{bootstrap_flag}\n"
        ))?;
        let quorum = running.gateway().internal_client().node().quorum.clone();
        let serving = serve_until_stopped(running, signals, args.removal_marker.as_deref());
        let Some(marker) = &member_marker else {
            return serving.await;
        };
        tokio::select! {
            biased;
            never = marker.maintain(&quorum) => match never {},
            result = serving => result,
        }
    });

    if result.is_err() {
        // Other threads may wait for the part that has failed.
        runtime.shutdown_timeout(std::time::Duration::from_secs(5));
    }
    result
}

/// Appends advice to the message of a start that has failed because its port is in use.
fn add_port_advice(failure: Failure) -> Failure {
    if failure.kind != FailureKind::AddressInUse {
        return failure;
    }
    let advice = "stop it, or take another port with --port PORT";
    let messages = failure
        .messages
        .into_iter()
        .map(|message| format!("{message}; {advice}"))
        .collect();
    Failure {
        messages,
        ..failure
    }
}

/// Serves until a stop signal arrives or the node is removed from its cluster, then stops cleanly.
/// After a fatal error, returns at once.
pub(crate) async fn serve_until_stopped(
    running: RunningNode,
    mut signals: StopSignals,
    removal_marker: Option<&Path>,
) -> Result<(), Failure> {
    tokio::select! {
        () = signals.recv() => {}
        () = running.wait_for_removal() => record_removal(removal_marker),
        // Nothing can be synced, and the other nodes take over as soon as the process ends.
        error = running.wait_for_failure() => return Err(error.into()),
    }
    tracing::info!("stopping");
    env::spawn(async move {
        // A second signal ends the process at once.
        signals.recv().await;
        std::process::exit(FailureKind::Failed as i32);
    });
    running.stop().await?;
    tracing::info!("stopped");
    Ok(())
}

/// Logs that this node was removed from its cluster, and creates the file `marker`, which keeps a
/// restart from joining it again.
fn record_removal(marker: Option<&Path>) {
    let Some(marker) = marker else {
        tracing::warn!(
            "this node was removed from its cluster; starting it again joins it anew, which needs a \
             join token if it had the cluster's CA in its data directory"
        );
        return;
    };

    tracing::warn!("this node was removed from its cluster");
    let env = Env::system();
    let result = std::path::absolute(marker).and_then(|path| env.disk.replace(&path, b"removed\n"));
    if let Err(error) = result {
        tracing::error!(%error, "cannot create the removal marker; a restart joins this node anew");
    }
}

/// Prepares the process for a broker: turns huge pages off, raises the limit on open files, and
/// starts the threads that serve connections.
pub(crate) fn prepare_runtime(config: &BrokerConfig) -> Result<tokio::runtime::Runtime, Failure> {
    if let Err(error) = env::refuse_huge_pages() {
        tracing::debug!(%error, "huge pages cannot be switched off; more memory will be resident");
    }
    crate::descriptors::raise_open_file_limit(config.max_connections);
    Ok(serve::runtime(config)?)
}

/// Formats the lines that say where the broker listens, where its data is, and where its console
/// is.
pub(crate) fn format_locations(running: &RunningNode, log_dirs: &[PathBuf]) -> String {
    let addresses: Vec<String> = running
        .kafka_addresses
        .iter()
        .map(ToString::to_string)
        .collect();
    let canonical = |dir: &PathBuf| dir.canonicalize().unwrap_or_else(|_| dir.clone());
    let log_dirs: Vec<_> = log_dirs
        .iter()
        .map(|dir| canonical(dir).display().to_string())
        .collect();
    let console: String = running
        .console_urls
        .iter()
        .flat_map(|url| ["console    ", url, "\n"])
        .collect();
    format!(
        "listening  {}\ndata       {}\n{console}",
        addresses.join(", "),
        log_dirs.join(", ")
    )
}

/// A listener of a protocol other than Kafka and HTTP, as `walser start` prints it.
pub(crate) struct ProtocolListener {
    /// The first word of its line in the output of `walser start`.
    pub(crate) label: String,
    pub(crate) address: SocketAddr,
}

impl ProtocolListener {
    /// Reads a line that `walser start` has printed. `None` if the line has no address.
    pub(crate) fn parse(line: &str) -> Option<ProtocolListener> {
        let (label, address) = line.split_once(' ')?;
        Some(ProtocolListener {
            label: label.to_owned(),
            address: address.trim().parse().ok()?,
        })
    }
}

/// Returns the label and the address of each listener other than those of Kafka and HTTP.
pub(crate) fn protocol_listeners(running: &RunningNode) -> Vec<ProtocolListener> {
    let listeners = running.listeners().iter();
    listeners
        .map(|listener| ProtocolListener {
            label: listener.label.to_owned(),
            address: listener.address,
        })
        .collect()
}

/// The option that other commands need to reach this broker. Empty if they find it by default.
pub(crate) fn bootstrap_option(running: &RunningNode) -> String {
    match running.kafka_addresses.first() {
        Some(address) if address.to_string() != "127.0.0.1:9092" => {
            format!(" --bootstrap-server {address}")
        }
        _ => String::new(),
    }
}

/// Builds the broker's settings from the configuration file, the environment, `--set` and the other
/// flags, in this order.
fn load_config(args: &StartArgs, env: &Env) -> Result<BrokerConfig, Failure> {
    let mut settings = Settings::new();
    if let Some(bytes) = monitor::process::container_memory_bytes(env) {
        settings.set_memory_limit(bytes);
    }

    let mut errors = Vec::new();
    if let Some(path) = &args.config {
        let bytes = env.disk.read(path, CONFIG_FILE_BYTES_MAX).map_err(|error| {
            Failure::usage(format!(
                "cannot read the configuration file {}: {error}; name another with --config, or \
                 leave it out for the defaults",
                path.display()
            ))
        })?;
        let file_name = path.display().to_string();
        errors.extend(settings.add_file(&file_name, Format::from_path(path), bytes));
    }
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    errors.extend(settings.add_environment(variables));
    for assignment in &args.set {
        errors.extend(settings.set_flag(assignment).err());
    }
    let (tokens, join_addresses): (Vec<&str>, Vec<&str>) = args
        .join
        .iter()
        .map(|argument| argument.trim())
        .partition(|argument| listen::is_token(argument));
    // This is no error, because a script may pass an empty list to the first node.
    if join_addresses.contains(&"") {
        eprintln!(
            "warning: --join has an empty value; with nothing to join, a new node forms a cluster of its own"
        );
    }

    let is_set = |key| !settings.explicit(key).is_empty();
    let listener = listen::listener_from_flags(
        args,
        if !tokens.is_empty() || is_set("cluster.join.token") {
            Join::WithToken
        } else {
            Join::WithoutToken
        },
        &settings,
    )?;
    let mut set_from_flag = |option: &str, key: &str, value: &str| {
        let result = settings.set(key, value, Source::Flag(Arc::from(option)));
        errors.extend(result.err());
    };
    if let Some(dir) = &args.data_dir {
        set_from_flag("--data-dir", "log.dirs", &dir.to_string_lossy());
    }
    if let Some(listener) = &listener {
        let option = if args.listen.is_some() {
            "--listen"
        } else {
            "--secure"
        };
        set_from_flag(option, "listeners", listener);
    }
    if let Some(token) = tokens.last() {
        set_from_flag("--join", "cluster.join.token", token);
    }
    if !join_addresses.is_empty() {
        set_from_flag("--join", "cluster.join", &join_addresses.join(","));
    }
    if !args.protocols.is_empty() {
        set_from_flag("--protocols", "protocols", &args.protocols.join(","));
    }
    if args.insecure {
        set_from_flag("--insecure", "allow.insecure.listeners", "true");
        set_from_flag("--insecure", "allow.start.without.login", "true");
    }
    if let Some(port) = args.port {
        errors.extend(settings.set_port(port, "--port").err());
    }
    if !errors.is_empty() {
        return Err(Failure::invalid_settings(&errors));
    }
    let config = BrokerConfig::from_settings(settings)
        .map_err(|errors| Failure::invalid_settings(&errors))?;

    let is_secure = config
        .security
        .listeners
        .iter()
        .all(|listener| listener.protocol.has_tls() && listener.has_authentication());
    if args.secure && !is_secure {
        return Err(Failure::usage(
            "the settings name listeners already; use SASL_SSL there, or add --listen HOST to replace them",
        ));
    }
    Ok(config)
}

/// Warns of settings that have no effect, and of listeners that are more open or more closed than
/// an operator may expect.
fn warn_of_surprising_settings(config: &BrokerConfig) {
    let without_effect: Vec<&str> = config.settings().without_effect().collect();
    if !without_effect.is_empty() {
        tracing::warn!(
            settings = without_effect.join(", "),
            "these settings have no effect in Walser"
        );
    }

    for (listener, security) in config.listeners.iter().zip(&config.security.listeners) {
        if !(listener.is_loopback()
            || (security.protocol.has_tls() && security.has_authentication()))
        {
            tracing::warn!(
                "{listener} is open to other machines, and lacks encryption or authentication"
            );
        }
    }

    for host in &config.security.node_hosts {
        let is_local = host == "localhost"
            || host
                .parse()
                .is_ok_and(|address: IpAddr| address.is_loopback());
        if is_local || host.starts_with('*') {
            tracing::warn!(
                "cluster.node.hosts has {host}: every certificate of the CA with such a name counts as a node's"
            );
        }
    }

    for listener in &config.loopback_only_listeners {
        tracing::warn!(
            "{listener} names no host, and is reachable from this machine alone; start with --insecure to \
             serve anyone who reaches the port, without encryption or authentication"
        );
    }
}
