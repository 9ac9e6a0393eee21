//! `walser start`: reads the settings from all sources, runs a broker, and stops it cleanly.

mod listen;
pub(crate) mod moved;

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use broker::config::{BrokerConfig, Format, Settings, Source};

use env::Env;

use super::StopSignals;
use crate::cli::StartArgs;
use crate::failure::{ExitMeaning, Failure};
use crate::output;
use walser::serve::{self, Running};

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
    let began = env.clock.monotonic();
    let config = configuration(args, &env)?;
    if let Some(marker) = args.removal_marker.as_ref().filter(|path| env.disk.exists(path)) {
        return Err(Failure::failed(format!(
            "this node was removed from its cluster; to join it anew, delete {}",
            marker.display()
        )));
    }

    let member_marker = super::member_marker::MemberMarker::of(&env, &config);
    member_marker.iter().try_for_each(|marker| marker.check(&config))?;
    crate::logging::set_json(config.logs_json());
    warn_of(&config);
    for (setting, bytes) in config.settings().lowered_defaults() {
        tracing::info!(setting, bytes, "the memory limit lowers a default");
    }

    let runtime = runtime(&config)?;
    let outcome = runtime.block_on(async {
        let data = config.log_dirs.clone();
        // Listen for signals before the broker is ready, so that every later stop is a clean one.
        let mut signals = StopSignals::listen()?;
        let started = Box::pin(serve::serve(config.clone(), signals.asked())).await;
        let Some(running) = started.map_err(|error| advise(error.into()))? else {
            tracing::info!("stopped while waiting for the cluster");
            return Ok(());
        };

        let took = env.clock.monotonic().saturating_sub(began);
        output::print(&format!(
            "walser {} is ready after {} ms\n{}",
            env!("CARGO_PKG_VERSION"),
            took.as_millis(),
            whereabouts(&running, &data)
        ))?;
        for Served { label, address } in served(&running) {
            output::print(&format!("{label:<10} {address}\n"))?;
        }

        output::print(BUILD_NOTICE)?;
        output::print(&moved::moved_ports(&config, &running))?;
        for problem in running.problems() {
            output::print(&format!("attention  {problem}\n"))?;
        }

        output::print(&listen::how_to_connect(&config, &running))?;
        let program = output::program();
        let bootstrap = bootstrap(&running);
        output::print(&format!("next       {program} topic create hello{bootstrap}\n"))?;
        let quorum = running.gateway().remote().node().quorum.clone();
        let serving = until_stopped(running, signals, args.removal_marker.as_deref());
        let Some(marker) = &member_marker else { return serving.await };
        tokio::select! {
            biased;
            never = marker.keep(&quorum) => match never {},
            outcome = serving => outcome,
        }
    });

    if outcome.is_err() {
        // Other threads may wait for the part that has failed.
        runtime.shutdown_timeout(std::time::Duration::from_secs(5));
    }
    outcome
}

/// Adds what to do to the message of a failed start.
fn advise(failure: Failure) -> Failure {
    if failure.meaning != ExitMeaning::AddressTaken {
        return failure;
    }
    let advice = "stop it, or take another port with --port PORT";
    let lines = failure.lines.into_iter().map(|line| format!("{line}; {advice}")).collect();
    Failure { lines, ..failure }
}

/// Serves until the process is asked to stop, then stops cleanly.
pub(crate) async fn until_stopped(
    running: Running,
    mut signals: StopSignals,
    removal_marker: Option<&Path>,
) -> Result<(), Failure> {
    tokio::select! {
        () = signals.asked() => {}
        () = running.removed() => note_removal(removal_marker),
        // Nothing can be synced, and the other nodes take over as soon as the process ends.
        error = running.failed() => return Err(error.into()),
    }
    tracing::info!("stopping");
    env::spawn(async move {
        // A second signal ends the process at once.
        signals.asked().await;
        std::process::exit(ExitMeaning::Failed as i32);
    });
    running.stop().await?;
    tracing::info!("stopped");
    Ok(())
}

/// Logs that this node was removed from its cluster, and creates the file `marker`, which keeps a restart from joining it again.
fn note_removal(marker: Option<&Path>) {
    let Some(marker) = marker else {
        tracing::warn!(
            "this node was removed from its cluster; starting it again joins it anew, which needs a \
             join token if it had the cluster's CA in its data directory"
        );
        return;
    };

    tracing::warn!("this node was removed from its cluster");
    let env = Env::system();
    let written =
        std::path::absolute(marker).and_then(|path| env.disk.replace(&path, b"removed\n"));
    if let Err(error) = written {
        tracing::error!(%error, "cannot create the removal marker; a restart joins this node anew");
    }
}

/// Prepares the process, and starts the threads that serve connections.
pub(crate) fn runtime(config: &BrokerConfig) -> Result<tokio::runtime::Runtime, Failure> {
    if let Err(error) = env::refuse_huge_pages() {
        tracing::debug!(%error, "huge pages cannot be switched off; more memory will be resident");
    }
    crate::descriptors::raise(config.max_connections);
    Ok(serve::runtime(config)?)
}

/// Says where the broker listens and where its data is.
pub(crate) fn whereabouts(running: &Running, data: &[PathBuf]) -> String {
    let addresses: Vec<String> = running.addresses.iter().map(ToString::to_string).collect();
    let whole = |data: &PathBuf| data.canonicalize().unwrap_or_else(|_| data.clone());
    let data: Vec<_> = data.iter().map(|data| whole(data).display().to_string()).collect();
    let console: String = running.urls.iter().flat_map(|url| ["console    ", url, "\n"]).collect();
    format!("listening  {}\ndata       {}\n{console}", addresses.join(", "), data.join(", "))
}

/// A listener beside those of Kafka and HTTP.
pub(crate) struct Served {
    /// The first word of its line in the output of `walser start`.
    pub(crate) label: String,
    pub(crate) address: SocketAddr,
}

impl Served {
    /// Reads a line that `walser start` has printed. `None` if the line has no address.
    pub(crate) fn parse(line: &str) -> Option<Served> {
        let (label, address) = line.split_once(' ')?;
        Some(Served { label: label.to_owned(), address: address.trim().parse().ok()? })
    }
}

pub(crate) fn served(running: &Running) -> Vec<Served> {
    let listeners = running.listeners().iter();
    listeners.map(|it| Served { label: it.label.to_owned(), address: it.address }).collect()
}

/// The option that other commands need to reach this broker. Empty if they find it by default.
pub(crate) fn bootstrap(running: &Running) -> String {
    match running.addresses.first() {
        Some(address) if address.to_string() != "127.0.0.1:9092" => {
            format!(" --bootstrap-server {address}")
        }
        _ => String::new(),
    }
}

/// Builds the broker's settings from the configuration file, the environment, `--set` and the other flags, in this order.
fn configuration(args: &StartArgs, env: &Env) -> Result<BrokerConfig, Failure> {
    let mut settings = Settings::new();
    if let Some(bytes) = monitor::process::container_memory_bytes(env) {
        settings.fit_defaults_into(bytes);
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
        let shown = path.display().to_string();
        errors.extend(settings.add_file(&shown, Format::of(path), bytes));
    }
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    errors.extend(settings.add_environment(variables));
    for assignment in &args.set {
        errors.extend(settings.set_flag(assignment).err());
    }
    let (tokens, members): (Vec<&str>, Vec<&str>) =
        args.join.iter().map(|it| it.trim()).partition(|it| listen::is_token(it));
    // This is no error, because a script may pass an empty list to the first node.
    if members.contains(&"") {
        eprintln!(
            "warning: --join has an empty value; with nothing to join, a new node forms a cluster of its own"
        );
    }

    let is_set = |key| !settings.explicit(key).is_empty();
    let listener = listen::listener(
        args,
        !tokens.is_empty() || is_set("cluster.join.token"),
        is_set("listeners"),
    )?;
    let mut flag = |flag: &str, key: &str, value: &str| {
        let set = settings.set(key, value, Source::Flag(Arc::from(flag)));
        errors.extend(set.err());
    };
    if let Some(dir) = &args.data_dir {
        flag("--data-dir", "log.dirs", &dir.to_string_lossy());
    }
    if let Some(listener) = &listener {
        let option = if args.listen.is_some() { "--listen" } else { "--secure" };
        flag(option, "listeners", listener);
    }
    if let Some(token) = tokens.last() {
        flag("--join", "cluster.join.token", token);
    }
    if !members.is_empty() {
        flag("--join", "cluster.join", &members.join(","));
    }
    if !args.protocols.is_empty() {
        flag("--protocols", "protocols", &args.protocols.join(","));
    }
    if args.insecure {
        flag("--insecure", "allow.insecure.listeners", "true");
        flag("--insecure", "allow.start.without.login", "true");
    }
    if let Some(port) = args.port {
        errors.extend(settings.set_port(port, "--port").err());
    }
    if !errors.is_empty() {
        return Err(Failure::settings(&errors));
    }
    let config =
        BrokerConfig::from_settings(settings).map_err(|errors| Failure::settings(&errors))?;

    let is_secure =
        config.security.listeners.iter().all(|it| it.protocol.has_tls() && it.has_login());
    if args.secure && !is_secure {
        return Err(Failure::usage(
            "the settings name listeners already; use SASL_SSL there, or add --listen HOST to replace them",
        ));
    }
    Ok(config)
}

/// Warns of settings that have no effect, and of listeners that are more open or more closed than a person may expect.
fn warn_of(config: &BrokerConfig) {
    let without_effect: Vec<&str> = config.settings().without_effect().collect();
    if !without_effect.is_empty() {
        tracing::warn!(
            settings = without_effect.join(", "),
            "these settings have no effect in Walser"
        );
    }

    for (listener, security) in config.listeners.iter().zip(&config.security.listeners) {
        if !(listener.is_loopback() || (security.protocol.has_tls() && security.has_login())) {
            tracing::warn!(
                "{listener} is open to other machines, and lacks encryption or authentication"
            );
        }
    }

    for host in &config.security.node_hosts {
        let is_local = host == "localhost" || host.parse().is_ok_and(|it: IpAddr| it.is_loopback());
        if is_local || host.starts_with('*') {
            tracing::warn!(
                "cluster.node.hosts has {host}: every certificate of the CA with such a name counts as a node's"
            );
        }
    }

    for listener in &config.listeners_kept_local {
        tracing::warn!(
            "{listener} names no host, and is reachable from this machine alone; start with --insecure to \
             serve anyone who reaches the port, without encryption or authentication"
        );
    }
}
