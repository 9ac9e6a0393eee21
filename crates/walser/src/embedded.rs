//! A broker on threads of its own, for a program that is no broker.

use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use broker::config::{BrokerConfig, Settings, Source};
use env::Env;
use env::clock::sleep;
use tokio::sync::oneshot;

use crate::serve;
use crate::serve::failure::StartError;

/// How long a stop waits for work on other threads. The logs are closed by then.
const THREADS_END_WITHIN: Duration = Duration::from_secs(5);

/// How to start a [`Broker`]. By default, every protocol listens on a free port of loopback.
#[derive(Clone, Debug)]
#[must_use]
pub struct Options {
    /// The data directory. `None` for a temporary one.
    folder: Option<PathBuf>,
    settings: Vec<(String, String)>,
    cluster_wait: Duration,
}

/// A running broker. Dropping it stops it.
#[derive(Debug)]
pub struct Broker {
    addresses: Addresses,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<Result<(), StartError>>>,
    _folder: Option<TempDir>,
}

#[derive(Debug)]
struct Addresses {
    bootstrap: String,
    console: Option<String>,
    rocketmq: Option<SocketAddr>,
    rocketmq_remoting: Option<SocketAddr>,
    mqtt: Option<SocketAddr>,
    amqp: Option<SocketAddr>,
    stomp: Option<SocketAddr>,
    nats: Option<SocketAddr>,
}

/// A folder that is deleted when this is dropped.
#[derive(Debug)]
struct TempDir(PathBuf);

impl TempDir {
    /// Creates the directory, so that only this user can read it.
    fn new(path: PathBuf) -> Result<TempDir, StartError> {
        match std::fs::DirBuilder::new().mode(0o700).create(&path) {
            Ok(()) => Ok(TempDir(path)),
            Err(error) => Err(StartError::DataDir { path, reason: error.to_string() }),
        }
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        let _ = Env::system().disk.remove_dir_all(&self.0);
    }
}

impl Options {
    /// Keeps the data in a folder, which is created if it is missing. The next start there has all records.
    pub fn in_folder(folder: impl Into<PathBuf>) -> Options {
        Options { folder: Some(folder.into()), ..Options::temporary() }
    }

    /// Keeps the data in a new temporary folder, which is deleted when the broker stops.
    pub fn temporary() -> Options {
        Options { folder: None, settings: Vec::new(), cluster_wait: Duration::from_secs(60) }
    }

    /// Adds a setting, as `walser start --set` does. A wrong one fails the start.
    pub fn set(mut self, name: &str, value: &str) -> Options {
        self.settings.push((name.to_owned(), value.to_owned()));
        self
    }

    /// How long the start waits for the other nodes of a cluster. A minute by default.
    pub fn wait_for_cluster(self, cluster_wait: Duration) -> Options {
        Options { cluster_wait, ..self }
    }

    /// Starts the broker, and blocks until clients can connect.
    pub fn start(self) -> Result<Broker, StartError> {
        let folder = self.folder.clone().unwrap_or_else(|| {
            let name = u128::from_be_bytes(Env::system().random.id());
            std::env::temp_dir().join(format!("walser-{name:032x}"))
        });
        let temporary = self.folder.is_none().then(|| TempDir::new(folder.clone())).transpose()?;
        let config = self.config(&folder.to_string_lossy())?;
        let (ready, started) = mpsc::channel();
        let (stop, stopped) = oneshot::channel();
        let thread = std::thread::Builder::new().name("walser".to_owned());
        let thread = thread
            .spawn(move || run(config, self.cluster_wait, &ready, stopped))
            .map_err(system)?;

        match started.recv() {
            Ok(addresses) => {
                Ok(Broker { addresses, stop: Some(stop), thread: Some(thread), _folder: temporary })
            }
            Err(_) => {
                Err(outcome(thread).err().unwrap_or_else(|| system("the broker ended at once")))
            }
        }
    }

    /// Builds the broker's configuration: `folder` as the data directory and free ports on loopback, overridden by the caller's
    /// settings.
    fn config(&self, folder: &str) -> Result<BrokerConfig, StartError> {
        if folder.contains(',') {
            return Err(StartError::Settings(format!(
                "the name of the data directory {folder} has a comma"
            )));
        }

        let mut defaults = vec![("log.dirs", folder), ("listeners", "PLAINTEXT://127.0.0.1:0")];
        // `protocols` would have no effect on a protocol with its own listeners.
        if self.settings.iter().all(|(name, _)| name != "protocols") {
            defaults.extend(cfg!(feature = "http").then_some(("http.listeners", "127.0.0.1:0")));
            defaults.extend(
                cfg!(feature = "rocketmq").then_some(("rocketmq.listeners", "127.0.0.1:0")),
            );
        }

        let mut settings = Settings::new();
        let source = Source::Flag(Arc::from("Options::set"));
        for (name, value) in defaults
            .into_iter()
            .chain(self.settings.iter().map(|(name, value)| (&**name, &**value)))
        {
            settings
                .set(name, value, source.clone())
                .map_err(|it| StartError::Settings(it.to_string()))?;
        }

        BrokerConfig::from_settings(settings).map_err(|errors| {
            StartError::Settings(
                errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "),
            )
        })
    }
}

impl Broker {
    /// `HOST:PORT` for Kafka clients.
    #[must_use]
    pub fn bootstrap(&self) -> &str {
        &self.addresses.bootstrap
    }

    /// The URL of the console, below which the HTTP API is. `None` if HTTP is off.
    #[must_use]
    pub fn console(&self) -> Option<&str> {
        self.addresses.console.as_deref()
    }

    /// The endpoint for RocketMQ clients. `None` if RocketMQ is off.
    #[must_use]
    pub fn rocketmq(&self) -> Option<SocketAddr> {
        self.addresses.rocketmq
    }

    /// The name server for RocketMQ's classic clients. `None` unless `rocketmq.remoting.listeners` or `protocols` switches it on.
    #[must_use]
    pub fn rocketmq_remoting(&self) -> Option<SocketAddr> {
        self.addresses.rocketmq_remoting
    }

    /// The endpoint for MQTT clients. `None` unless `mqtt.listeners` or `protocols` switches MQTT on.
    #[must_use]
    pub fn mqtt(&self) -> Option<SocketAddr> {
        self.addresses.mqtt
    }

    /// The endpoint for AMQP clients. `None` unless `amqp.listeners` or `protocols` switches AMQP on.
    #[must_use]
    pub fn amqp(&self) -> Option<SocketAddr> {
        self.addresses.amqp
    }

    /// The endpoint for STOMP clients. `None` unless `stomp.listeners` or `protocols` switches STOMP on.
    #[must_use]
    pub fn stomp(&self) -> Option<SocketAddr> {
        self.addresses.stomp
    }

    /// The endpoint for NATS clients. `None` unless `nats.listeners` or `protocols` switches NATS on.
    #[must_use]
    pub fn nats(&self) -> Option<SocketAddr> {
        self.addresses.nats
    }

    /// Stops the broker cleanly, and blocks until its folder is free. Fails if the broker had ended by itself, as
    /// after a failure of its disk.
    pub fn stop(mut self) -> Result<(), StartError> {
        self.end()
    }

    fn end(&mut self) -> Result<(), StartError> {
        self.stop = None;
        self.thread.take().map_or(Ok(()), outcome)
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        let _ = self.end();
    }
}

/// Runs a broker on a new runtime, until the sender of `stopped` is dropped or the broker fails or is removed. Sends its addresses to
/// `ready` once clients can connect. The start waits up to `cluster_wait` for other nodes.
fn run(
    config: BrokerConfig,
    cluster_wait: Duration,
    ready: &mpsc::Sender<Addresses>,
    stopped: oneshot::Receiver<()>,
) -> Result<(), StartError> {
    let runtime = serve::runtime(&config).map_err(system)?;
    let outcome = runtime.block_on(async {
        let running = Box::pin(serve::serve(config, sleep(cluster_wait))).await?;
        let running = running
            .ok_or_else(|| system("the other nodes of the cluster did not answer in time"))?;
        let _ = ready.send(Addresses {
            bootstrap: running.addresses.first().map(ToString::to_string).unwrap_or_default(),
            console: running.urls.first().cloned(),
            rocketmq: running.rocketmq.first().copied(),
            rocketmq_remoting: running.rocketmq_remoting.first().copied(),
            mqtt: running.mqtt.first().copied(),
            amqp: running.amqp.first().copied(),
            stomp: running.stomp.first().copied(),
            nats: running.nats.first().copied(),
        });

        let failure = tokio::select! {
            _ = stopped => None,
            () = running.removed() => None,
            failure = running.failed() => Some(failure),
        };
        running.stop().await?;
        failure.map_or(Ok(()), Err)
    });
    runtime.shutdown_timeout(THREADS_END_WITHIN);
    outcome
}

/// Waits for the broker's thread to end, and turns a panic into an error.
fn outcome(thread: JoinHandle<Result<(), StartError>>) -> Result<(), StartError> {
    thread.join().unwrap_or_else(|_| Err(system("the broker has panicked")))
}

fn system(why: impl std::fmt::Display) -> StartError {
    StartError::System(why.to_string())
}
