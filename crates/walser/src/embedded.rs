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
const RUNTIME_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// How to start a [`Broker`]. By default, every protocol listens on a free port of loopback.
#[derive(Clone, Debug)]
#[must_use]
pub struct Options {
    /// The data directory. `None` for a temporary one.
    data_dir: Option<PathBuf>,
    settings: Vec<(String, String)>,
    cluster_wait: Duration,
}

/// A running broker. Dropping it stops it.
#[derive(Debug)]
pub struct Broker {
    addresses: Addresses,
    stop_sender: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<Result<(), StartError>>>,
    _temp_dir: Option<TempDir>,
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

/// A directory that is deleted when this value is dropped.
#[derive(Debug)]
struct TempDir(PathBuf);

impl TempDir {
    /// Creates the directory, so that only this user can read it.
    fn new(path: PathBuf) -> Result<TempDir, StartError> {
        match std::fs::DirBuilder::new().mode(0o700).create(&path) {
            Ok(()) => Ok(TempDir(path)),
            Err(error) => Err(StartError::DataDir {
                path,
                reason: error.to_string(),
            }),
        }
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        let _ = Env::system().disk.remove_dir_all(&self.0);
    }
}

impl Options {
    /// Keeps the data in a directory, which is created if it is missing. The next start there has
    /// all records.
    pub fn in_folder(folder: impl Into<PathBuf>) -> Options {
        Options {
            data_dir: Some(folder.into()),
            ..Options::temporary()
        }
    }

    /// Keeps the data in a new temporary directory, which is deleted when the broker stops.
    pub fn temporary() -> Options {
        Options {
            data_dir: None,
            settings: Vec::new(),
            cluster_wait: Duration::from_secs(60),
        }
    }

    /// Adds a setting, as `walser start --set` does. A wrong one fails the start.
    pub fn set(mut self, name: &str, value: &str) -> Options {
        self.settings.push((name.to_owned(), value.to_owned()));
        self
    }

    /// How long the start waits for the other nodes of a cluster. A minute by default.
    pub fn wait_for_cluster(self, cluster_wait: Duration) -> Options {
        Options {
            cluster_wait,
            ..self
        }
    }

    /// Starts the broker on a thread of its own, and blocks until clients can connect.
    pub fn start(self) -> Result<Broker, StartError> {
        let data_dir = self.data_dir.clone().unwrap_or_else(|| {
            let name = u128::from_be_bytes(Env::system().random.id());
            std::env::temp_dir().join(format!("walser-{name:032x}"))
        });
        let temp_dir = self
            .data_dir
            .is_none()
            .then(|| TempDir::new(data_dir.clone()))
            .transpose()?;
        let config = self.build_config(&data_dir.to_string_lossy())?;
        let (ready_sender, ready_receiver) = mpsc::channel();
        let (stop_sender, stop_receiver) = oneshot::channel();
        let thread = std::thread::Builder::new().name("walser".to_owned());
        let thread = thread
            .spawn(move || run_broker(config, self.cluster_wait, &ready_sender, stop_receiver))
            .map_err(system_error)?;

        match ready_receiver.recv() {
            Ok(addresses) => Ok(Broker {
                addresses,
                stop_sender: Some(stop_sender),
                thread: Some(thread),
                _temp_dir: temp_dir,
            }),
            // The thread has ended before it became ready, so its result has the reason.
            Err(_) => Err(join_broker_thread(thread)
                .err()
                .unwrap_or_else(|| system_error("the broker ended at once"))),
        }
    }

    /// Builds the broker's configuration: `data_dir` as the data directory and free ports on
    /// loopback, overridden by the caller's settings.
    fn build_config(&self, data_dir: &str) -> Result<BrokerConfig, StartError> {
        // `log.dirs` is a comma-separated list.
        if data_dir.contains(',') {
            return Err(StartError::Settings(format!(
                "the name of the data directory {data_dir} has a comma"
            )));
        }

        let mut defaults = vec![
            ("log.dirs", data_dir),
            ("listeners", "PLAINTEXT://127.0.0.1:0"),
        ];
        // `protocols` would have no effect on a protocol with its own listeners.
        if self.settings.iter().all(|(name, _)| name != "protocols") {
            defaults.extend(cfg!(feature = "http").then_some(("http.listeners", "127.0.0.1:0")));
            defaults.extend(
                cfg!(feature = "rocketmq").then_some(("rocketmq.listeners", "127.0.0.1:0")),
            );
        }

        let mut settings = Settings::new();
        let source = Source::Flag(Arc::from("Options::set"));
        for (name, value) in defaults.into_iter().chain(
            self.settings
                .iter()
                .map(|(name, value)| (&**name, &**value)),
        ) {
            settings
                .set(name, value, source.clone())
                .map_err(|error| StartError::Settings(error.to_string()))?;
        }

        BrokerConfig::from_settings(settings).map_err(|errors| {
            StartError::Settings(
                errors
                    .iter()
                    .map(ToString::to_string)
                    .collect::<Vec<_>>()
                    .join("; "),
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

    /// The name server for RocketMQ's classic clients. `None` unless `rocketmq.remoting.listeners`
    /// or `protocols` switches it on.
    #[must_use]
    pub fn rocketmq_remoting(&self) -> Option<SocketAddr> {
        self.addresses.rocketmq_remoting
    }

    /// The endpoint for MQTT clients. `None` unless `mqtt.listeners` or `protocols` switches MQTT
    /// on.
    #[must_use]
    pub fn mqtt(&self) -> Option<SocketAddr> {
        self.addresses.mqtt
    }

    /// The endpoint for AMQP clients. `None` unless `amqp.listeners` or `protocols` switches AMQP
    /// on.
    #[must_use]
    pub fn amqp(&self) -> Option<SocketAddr> {
        self.addresses.amqp
    }

    /// The endpoint for STOMP clients. `None` unless `stomp.listeners` or `protocols` switches
    /// STOMP on.
    #[must_use]
    pub fn stomp(&self) -> Option<SocketAddr> {
        self.addresses.stomp
    }

    /// The endpoint for NATS clients. `None` unless `nats.listeners` or `protocols` switches NATS
    /// on.
    #[must_use]
    pub fn nats(&self) -> Option<SocketAddr> {
        self.addresses.nats
    }

    /// Stops the broker cleanly, and blocks until its data directory is free. Fails if the broker
    /// had ended by itself, as after a failure of its disk.
    pub fn stop(mut self) -> Result<(), StartError> {
        self.stop_and_join()
    }

    fn stop_and_join(&mut self) -> Result<(), StartError> {
        // Dropping the sender is the signal to stop.
        self.stop_sender = None;
        self.thread.take().map_or(Ok(()), join_broker_thread)
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        let _ = self.stop_and_join();
    }
}

/// Runs a broker on a new runtime, until the sender of `stop_receiver` is dropped, the broker
/// fails, or it is removed from its cluster. Sends its addresses to `ready_sender` once clients can
/// connect. The start waits up to `cluster_wait` for other nodes.
fn run_broker(
    config: BrokerConfig,
    cluster_wait: Duration,
    ready_sender: &mpsc::Sender<Addresses>,
    stop_receiver: oneshot::Receiver<()>,
) -> Result<(), StartError> {
    let runtime = serve::runtime(&config).map_err(system_error)?;
    let result = runtime.block_on(async {
        let running = Box::pin(serve::serve(config, sleep(cluster_wait))).await?;
        let running = running
            .ok_or_else(|| system_error("the other nodes of the cluster did not answer in time"))?;
        let _ = ready_sender.send(Addresses {
            bootstrap: running
                .kafka_addresses
                .first()
                .map(ToString::to_string)
                .unwrap_or_default(),
            console: running.console_urls.first().cloned(),
            rocketmq: running.rocketmq.first().copied(),
            rocketmq_remoting: running.rocketmq_remoting.first().copied(),
            mqtt: running.mqtt.first().copied(),
            amqp: running.amqp.first().copied(),
            stomp: running.stomp.first().copied(),
            nats: running.nats.first().copied(),
        });

        let failure = tokio::select! {
            _ = stop_receiver => None,
            () = running.wait_for_removal() => None,
            failure = running.wait_for_failure() => Some(failure),
        };
        running.stop().await?;
        failure.map_or(Ok(()), Err)
    });
    runtime.shutdown_timeout(RUNTIME_SHUTDOWN_TIMEOUT);
    result
}

/// Waits for the broker's thread to end, and turns a panic into an error.
fn join_broker_thread(thread: JoinHandle<Result<(), StartError>>) -> Result<(), StartError> {
    thread
        .join()
        .unwrap_or_else(|_| Err(system_error("the broker has panicked")))
}

fn system_error(reason: impl std::fmt::Display) -> StartError {
    StartError::System(reason.to_string())
}
