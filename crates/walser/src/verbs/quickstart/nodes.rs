//! Brokers as processes of their own, on this machine. Each writes its log lines to a file beside
//! its directory.
//!
//! They start together, because the nodes of an earlier run wait for a majority.

use std::io::{BufRead, BufReader};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use env::clock::timeout;
use env::disk::OpenMode;
use env::{Env, JoinSet};
use rustix::process::{Pid, Signal, kill_process};
use tokio::sync::oneshot;

use super::protocols;
use crate::cli::QuickstartArgs;
use crate::failure::{Failure, FailureKind};
use crate::output;
use crate::verbs::start::ProtocolListener;

/// The distance between the ports of two brokers.
const PORT_STEP: u16 = 100;

/// How long the brokers may take to start, and to stop.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// The broker processes of the quickstart.
pub(super) struct LocalCluster {
    env: Env,
    pub(super) data_dir: PathBuf,
    nodes: Vec<BrokerProcess>,
}

/// One broker. Its node id is its index plus 1.
struct BrokerProcess {
    process: Option<Child>,
    address: SocketAddr,
    listeners: PrintedListeners,
}

/// What a broker serves beside Kafka's protocol, as its start has printed it.
#[derive(Default)]
struct PrintedListeners {
    console: Option<String>,
    others: Vec<ProtocolListener>,
}

impl LocalCluster {
    /// Chooses the data directory and a port for each broker, without starting them. A cluster from
    /// an earlier run keeps all its nodes. A default port that is in use is replaced by a free one.
    pub(super) async fn new(env: &Env, args: &QuickstartArgs) -> Result<LocalCluster, Failure> {
        let has_node =
            |dir: &Path, node_id: u16| env.disk.exists(&dir.join(format!("node-{node_id}")));
        let earlier_dir = Some(PathBuf::from(DEFAULT_DIR)).filter(|dir| has_node(dir, 1));
        let data_dir = args
            .data_dir
            .clone()
            .or(earlier_dir)
            .unwrap_or("./walser-cluster".into());
        let count = (1..=9)
            .rfind(|node_id| has_node(&data_dir, *node_id))
            .unwrap_or(0)
            .max(args.nodes.into());

        // The sockets stay open until all are chosen, so that the ports differ.
        let mut sockets = Vec::new();
        let listen = |port| {
            env.net
                .listen(SocketAddr::from((Ipv4Addr::LOCALHOST, port)))
        };
        for index in 0..count {
            let port = match args.port.unwrap_or(DEFAULT_PORT) {
                0 => 0,
                first_port => first_port.saturating_add(index * PORT_STEP),
            };
            sockets.push(match listen(port).await {
                Err(_) if args.port.is_none() => listen(0).await?,
                socket => socket.map_err(|error| {
                    let message =
                        format!("cannot listen on port {port}: {error}; leave out --port");
                    Failure::new(FailureKind::AddressInUse, message)
                })?,
            });
        }

        let mut nodes = Vec::new();
        for socket in sockets {
            nodes.push(BrokerProcess {
                process: None,
                address: socket.local_address()?,
                listeners: PrintedListeners::default(),
            });
        }
        Ok(LocalCluster {
            env: env.clone(),
            data_dir,
            nodes,
        })
    }

    pub(super) fn count(&self) -> usize {
        self.nodes.len()
    }

    /// The addresses of all brokers, as clients take them.
    pub(super) fn addresses(&self) -> String {
        self.nodes
            .iter()
            .map(|node| node.address.to_string())
            .collect::<Vec<_>>()
            .join(",")
    }

    /// The address of a console.
    pub(super) fn console(&self) -> Option<&str> {
        self.nodes
            .iter()
            .find_map(|node| node.listeners.console.as_deref())
    }

    /// Formats example commands that try each protocol on the first broker.
    pub(super) fn examples(&self) -> String {
        let Some(BrokerProcess {
            address, listeners, ..
        }) = self.nodes.first()
        else {
            return String::new();
        };
        protocols::format_examples(*address, listeners.console.as_deref(), &listeners.others)
    }

    /// Starts the brokers that do not run, and waits until they are ready. They start together,
    /// because the nodes of an earlier run wait for a majority.
    pub(super) async fn start_all(&mut self) -> Result<(), Failure> {
        let unusable = |error| {
            let message = format!(
                "{}: {error}; name another with --data-dir",
                self.data_dir.display()
            );
            Failure::new(FailureKind::DataDir, message)
        };
        self.env
            .disk
            .create_dir_all(&self.data_dir)
            .map_err(unusable)?;

        let mut starting = JoinSet::new();
        for index in 0..self.nodes.len() {
            if self.nodes[index].process.is_none() {
                let ready = self.spawn(index)?;
                starting.spawn(async move { (index, timeout(START_TIMEOUT, ready).await) });
            }
        }

        while let Some(Ok((index, ready))) = starting.join_next().await {
            match ready {
                Some(Ok(listeners)) => self.nodes[index].listeners = listeners,
                _ => return Err(self.start_failure(index)),
            }
        }
        Ok(())
    }

    fn log_path(&self, index: usize) -> PathBuf {
        self.data_dir.join(format!("node-{}.log", index + 1))
    }

    /// Starts the process of the broker at `index`, with its log in a file. The returned channel
    /// gets the listeners that it prints, once it is ready.
    fn spawn(&mut self, index: usize) -> Result<oneshot::Receiver<PrintedListeners>, Failure> {
        let node_id = index + 1;
        let log = self
            .env
            .disk
            .open(&self.log_path(index), OpenMode::Create)?;
        let log = log.fd().map(|fd| fd.try_clone_to_owned()).transpose()?;
        if let Some(log) = &log {
            rustix::fs::fcntl_setfl(log, rustix::fs::OFlags::APPEND)
                .map_err(std::io::Error::from)?;
        }

        let mut process = Command::new(std::env::current_exe()?)
            .args([
                "start",
                "--protocols",
                protocols::PROTOCOLS_SETTING,
                "--port",
                &self.nodes[index].address.port().to_string(),
            ])
            .args([
                "--set",
                &format!("node.id={node_id}"),
                "--join",
                &self.addresses(),
            ])
            .arg("--data-dir")
            .arg(self.data_dir.join(format!("node-{node_id}")))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(log.map_or_else(Stdio::null, Stdio::from))
            .spawn()?;

        let output = process.stdout.take();
        self.nodes[index].process = Some(process);
        let (ready_sender, ready) = oneshot::channel();
        std::thread::spawn(move || {
            let lines = output
                .into_iter()
                .flat_map(|output| BufReader::new(output).lines());
            let mut ready_sender = Some(ready_sender);
            let mut listeners = PrintedListeners::default();

            // Reads to the end: a broker that cannot print ends.
            for line in lines.map_while(Result::ok) {
                if let Some(url) = line.strip_prefix("console") {
                    listeners
                        .console
                        .get_or_insert_with(|| url.trim().to_owned());
                }
                listeners.others.extend(ProtocolListener::parse(&line));
                // The line that begins with "next" is the last one of a start.
                if line.starts_with("next")
                    && let Some(ready_sender) = ready_sender.take()
                {
                    let _ = ready_sender.send(std::mem::take(&mut listeners));
                }
            }
        });
        Ok(ready)
    }

    /// Builds the failure for a broker that did not start, with the last error in its log file.
    fn start_failure(&self, index: usize) -> Failure {
        let path = self.log_path(index);
        let log = self
            .env
            .disk
            .read(&path, u64::from(u32::MAX))
            .unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let last_error = log
            .rsplit_once("\nerror: ")
            .map(|(_, rest)| rest)
            .or(log.strip_prefix("error: "));
        Failure::failed(match last_error.and_then(|errors| errors.lines().next()) {
            Some(reason) => format!("broker {} did not start: {reason}", index + 1),
            None => format!("broker {} did not start; see {}", index + 1, path.display()),
        })
    }

    /// Kills a broker without warning.
    pub(super) fn kill(&mut self, id: i32) -> Result<(), Failure> {
        if let Some(mut process) = self.node_mut(id).and_then(|node| node.process.take()) {
            process.kill()?;
            process.wait()?;
        }
        Ok(())
    }

    fn node_mut(&mut self, id: i32) -> Option<&mut BrokerProcess> {
        self.nodes
            .get_mut(usize::try_from(id).ok()?.checked_sub(1)?)
    }

    /// Stops all brokers cleanly, and kills those that take too long.
    pub(super) async fn stop_all(&mut self) -> Result<(), Failure> {
        for node in &mut self.nodes {
            if let Some(process) = &node.process {
                let id = i32::try_from(process.id()).ok().and_then(Pid::from_raw);
                id.map_or(Ok(()), |id| kill_process(id, Signal::TERM))
                    .map_err(std::io::Error::from)?;
            }
        }
        for node in &mut self.nodes {
            let Some(mut process) = node.process.take() else {
                continue;
            };
            let exit = env::blocking(move || {
                let mut waited = Duration::ZERO;
                while process.try_wait()?.is_none() {
                    if waited >= STOP_TIMEOUT {
                        process.kill()?;
                        process.wait()?;
                        break;
                    }
                    env::thread::pause(Duration::from_millis(20));
                    waited += Duration::from_millis(20);
                }
                std::io::Result::Ok(())
            });
            exit.await.map_err(std::io::Error::other)??;
        }
        Ok(())
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        for process in self
            .nodes
            .iter_mut()
            .filter_map(|node| node.process.as_mut())
        {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

pub(super) const DEFAULT_DIR: &str = "./walser-data";

pub(super) const DEFAULT_PORT: u16 = 9092;

pub(super) fn print_console(url: Option<&str>) -> std::io::Result<()> {
    url.map_or(Ok(()), |url| {
        output::print(&format!("The console is at {url}\n"))
    })
}
