//! The three programs under test: Walser, Apache Kafka, and the floor server. All are started and
//! stopped the same way.
//!
//! Each program runs with its defaults, as its users would start it. Only the listener, the data
//! directory and the settings of the scenario are set. Kafka's JVM gets the flags of its start
//! script, and Kafka gets the values of the `server.properties` that it ships with. Dropping a
//! `BrokerProcess` kills its process.

pub(crate) mod cluster;

use std::fmt;
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};

use crate::machine::{self, now, sleep};

/// The longest wait for a start or a clean stop. After a kill with 10,000 partitions, Kafka needs a
/// minute or more.
const TIMEOUT: Duration = Duration::from_secs(300);

/// The flags that `kafka-server-start.sh` passes to the JVM.
const KAFKA_JVM: &[&str] = &[
    "-Xmx1G",
    "-Xms1G",
    "-server",
    "-XX:+UseG1GC",
    "-XX:MaxGCPauseMillis=20",
    "-XX:InitiatingHeapOccupancyPercent=35",
    "-XX:+ExplicitGCInvokesConcurrent",
    "-Djava.awt.headless=true",
];

/// Kafka's setting for a quorum whose members are known from the start.
const QUORUM_VOTERS: &str = "controller.quorum.voters";

/// The settings that make the floor server a leader, or a follower.
const FLOOR_FOLLOWER: &str = "follower";
const FLOOR_LEADER: &str = "leader";

/// A program under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Program {
    Kafka,
    Walser,
    Floor,
}

impl Program {
    /// All programs, in the order of their turns.
    pub(crate) const ALL: [Program; 3] = [Program::Kafka, Program::Walser, Program::Floor];
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Program::Kafka => "Kafka",
            Program::Walser => "Walser",
            Program::Floor => "floor",
        })
    }
}

/// The locations of the programs.
#[derive(Clone, Debug)]
pub(crate) struct ProgramPaths {
    pub(crate) walser: PathBuf,
    pub(crate) floor: PathBuf,
    /// `None` if Kafka is not part of the run.
    pub(crate) kafka: Option<Kafka>,
    /// Walser's nodes write their timelines to this directory, each into a file named after its
    /// port.
    pub(crate) timelines: Option<PathBuf>,
}

/// An installed Apache Kafka.
#[derive(Clone, Debug)]
pub(crate) struct Kafka {
    classpath: String,
    logging: PathBuf,
    pub(crate) version: String,
    pub(crate) java: String,
}

impl Kafka {
    /// Installs Kafka like `cargo xtask compat`: downloads its jars from Maven Central, once per
    /// checkout.
    pub(crate) fn install(root: &Path) -> Result<Kafka> {
        let script = "import sys; sys.path.insert(0, 'compat')\n\
                      from harness import install\n\
                      with install.alone('install'): install.kafka()\n\
                      print(install.LOG4J); print(install.classpath())";
        let output = Command::new("python3")
            .args(["-c", script])
            .current_dir(root)
            .stderr(Stdio::inherit())
            .output()
            .context("cannot start python3, which installs Apache Kafka")?;
        if !output.status.success() {
            bail!("Apache Kafka cannot be installed");
        }

        let text = String::from_utf8(output.stdout)?;
        let mut lines = text.lines().rev();
        let classpath = lines
            .next()
            .context("the installer printed no class path")?
            .to_owned();
        let logging = PathBuf::from(
            lines
                .next()
                .context("the installer printed no logging configuration")?,
        );
        let version = classpath
            .split(':')
            .filter_map(|jar| {
                Path::new(jar)
                    .file_stem()?
                    .to_str()?
                    .strip_prefix("kafka_2.13-")
            })
            .next()
            .context("there is no broker among Kafka's jars")?
            .to_owned();

        let java_version = Command::new("java")
            .arg("-version")
            .output()
            .context("cannot start java")?;
        let java_version = String::from_utf8_lossy(&java_version.stderr).into_owned();
        let java = java_version
            .lines()
            .find(|line| line.contains("Runtime Environment"))
            .unwrap_or("unknown")
            .trim()
            .to_owned();
        Ok(Kafka {
            classpath,
            logging,
            version,
            java,
        })
    }

    fn java(&self) -> Command {
        let mut command = Command::new("java");
        let mut logging = std::ffi::OsString::from("-Dlog4j2.configurationFile=");
        logging.push(&self.logging);
        command.arg(logging);
        command
    }

    /// Writes the properties file, and formats the data directory if it is new. `settings` win over
    /// those of a single node.
    #[expect(
        clippy::disallowed_methods,
        reason = "the file a user would write by hand"
    )]
    fn write_config(
        &self,
        dir: &Path,
        port: u16,
        controller_port: u16,
        settings: &[(String, String)],
    ) -> Result<PathBuf> {
        std::fs::create_dir_all(dir)?;
        let data = dir.join("data");
        let mut text = String::new();
        let mut put = |key: &str, value: &str| text.push_str(&format!("{key}={value}\n"));
        put("process.roles", "broker,controller");
        put("node.id", "1");

        let has_static_quorum = settings.iter().any(|(key, _)| key == QUORUM_VOTERS);
        if !has_static_quorum {
            put(
                "controller.quorum.bootstrap.servers",
                &format!("127.0.0.1:{controller_port}"),
            );
        }

        let listeners =
            format!("PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller_port}");
        put("listeners", &listeners);
        put("advertised.listeners", &listeners);
        put("controller.listener.names", "CONTROLLER");
        put("inter.broker.listener.name", "PLAINTEXT");
        put(
            "listener.security.protocol.map",
            "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT",
        );
        put(
            "log.dirs",
            data.to_str()
                .context("the path of the data directory is not valid UTF-8")?,
        );

        // As in the `config/server.properties` of a release. A single node cannot use the built-in
        // default of 3.
        for key in [
            "offsets.topic.replication.factor",
            "transaction.state.log.replication.factor",
            "transaction.state.log.min.isr",
            "share.coordinator.state.topic.replication.factor",
            "share.coordinator.state.topic.min.isr",
        ] {
            put(key, "1");
        }

        // Deleted topics leave the tmpfs immediately instead of after a minute. This does not
        // affect records.
        put("log.segment.delete.delay.ms", "0");
        // The last line for a key counts.
        for (key, value) in settings {
            put(key, value);
        }

        let properties = dir.join("server.properties");
        std::fs::write(&properties, text)?;
        if !data.join("meta.properties").exists() {
            let output = self
                .java()
                .args(["-Xmx256m", "-XX:+UseSerialGC", "-cp", &self.classpath])
                .args(["kafka.tools.StorageTool", "format"])
                .args((!has_static_quorum).then_some("--standalone"))
                .args(["-t", "AAAAAAAAQACAAAAAAAAAAQ", "-c"])
                .arg(&properties)
                .stdin(Stdio::null())
                .output()
                .context("cannot start java")?;
            if !output.status.success() {
                bail!(
                    "cannot format Kafka's data directory: {}",
                    String::from_utf8_lossy(&output.stderr)
                );
            }
        }
        Ok(properties)
    }

    fn command(&self, properties: &Path) -> Command {
        let mut command = self.java();
        command
            .args(KAFKA_JVM)
            .args(["-cp", &self.classpath, "kafka.Kafka"])
            .arg(properties);
        command
    }
}

/// A running broker: Walser, Kafka, or the minimal baseline server.
#[derive(Debug)]
pub(crate) struct BrokerProcess {
    pub(crate) program: Program,
    pub(crate) address: SocketAddr,
    dir: PathBuf,
    child: Child,
}

impl BrokerProcess {
    /// Starts a program and returns as soon as its process exists; see
    /// [`BrokerProcess::wait_until_listening`].
    pub(crate) fn spawn(
        programs: &ProgramPaths,
        program: Program,
        dir: &Path,
        settings: &[(String, String)],
    ) -> Result<BrokerProcess> {
        let prepared = PreparedBroker::new(programs, program, dir, settings)?;
        prepared.spawn()
    }

    /// Starts a program, waits until it is listening, and pins it to its core.
    pub(crate) fn start(
        programs: &ProgramPaths,
        program: Program,
        dir: &Path,
        settings: &[(String, String)],
    ) -> Result<BrokerProcess> {
        let mut broker = BrokerProcess::spawn(programs, program, dir, settings)?;
        broker.wait_until_listening()?;
        broker.pin()?;
        Ok(broker)
    }

    /// Waits until the program accepts connections.
    pub(crate) fn wait_until_listening(&mut self) -> Result<()> {
        let started_at = now();
        while TcpStream::connect_timeout(&self.address, Duration::from_millis(500)).is_err() {
            if let Some(status) = self.child.try_wait()? {
                bail!(
                    "{} exited during startup ({status}):\n{}",
                    self.program,
                    self.log_tail()
                );
            }
            if started_at.elapsed() > TIMEOUT {
                bail!(
                    "{} was not listening after {TIMEOUT:?}:\n{}",
                    self.program,
                    self.log_tail()
                );
            }
            sleep(Duration::from_millis(2));
        }
        Ok(())
    }

    /// Pins all threads to the broker's core.
    pub(crate) fn pin(&self) -> Result<()> {
        machine::pin_process(self.pid(), machine::BROKER_CORE)
    }

    /// The process id.
    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns an error with the end of the program's log if it is no longer running.
    pub(crate) fn ensure_running(&mut self) -> Result<()> {
        match self.child.try_wait()? {
            None => Ok(()),
            Some(status) => {
                bail!(
                    "{} exited unexpectedly ({status}):\n{}",
                    self.program,
                    self.log_tail()
                )
            }
        }
    }

    /// Sends SIGTERM and waits for the process to exit.
    pub(crate) fn stop(mut self) -> Result<()> {
        self.ensure_running()?;
        terminate(self.pid())?;
        let started_at = now();
        while self.child.try_wait()?.is_none() {
            if started_at.elapsed() > TIMEOUT {
                bail!(
                    "{} is still running {TIMEOUT:?} after SIGTERM:\n{}",
                    self.program,
                    self.log_tail()
                );
            }
            sleep(Duration::from_millis(5));
        }
        Ok(())
    }

    /// Kills the process with SIGKILL, whatever it is doing.
    pub(crate) fn kill(self) {
        drop(self);
    }

    /// The last lines of the program's log.
    fn log_tail(&self) -> String {
        let text = std::fs::read_to_string(self.dir.join("output.log")).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines
            .get(lines.len().saturating_sub(20)..)
            .unwrap_or_default()
            .join("\n")
    }
}

/// A program with a single node is used like a cluster of one.
impl AsRef<[BrokerProcess]> for BrokerProcess {
    fn as_ref(&self) -> &[BrokerProcess] {
        std::slice::from_ref(self)
    }
}

impl Drop for BrokerProcess {
    fn drop(&mut self) {
        // The process may already have exited. Either way, nothing more needs to be done.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A program ready to be started: its data directory is formatted and its port is chosen.
#[derive(Debug)]
pub(crate) struct PreparedBroker {
    program: Program,
    address: SocketAddr,
    dir: PathBuf,
    command: Command,
}

impl PreparedBroker {
    /// Prepares the data directory, ports, log file and command line of Kafka, Walser or the
    /// minimal baseline server, without starting it.
    #[expect(clippy::disallowed_methods, reason = "the log file of a child")]
    pub(crate) fn new(
        programs: &ProgramPaths,
        program: Program,
        dir: &Path,
        settings: &[(String, String)],
    ) -> Result<PreparedBroker> {
        std::fs::create_dir_all(dir)?;
        // A directory keeps its ports, because KRaft remembers the address of its voter.
        let (port, controller_port) = assigned_ports(dir)?;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let mut command = match program {
            Program::Kafka => {
                let kafka = programs
                    .kafka
                    .as_ref()
                    .context("Kafka is not part of this run")?;
                kafka.command(&kafka.write_config(dir, port, controller_port, settings)?)
            }
            Program::Walser => {
                let mut command = Command::new(&programs.walser);
                let level = if programs.timelines.is_some() {
                    "warn,timeline=trace"
                } else {
                    "warn"
                };
                command
                    .args(["--log-level", level, "start", "--data-dir"])
                    .arg(dir.join("data"));
                command.args(["--set", &format!("listeners=PLAINTEXT://{address}")]);
                for (key, value) in settings {
                    command.args(["--set", &format!("{key}={value}")]);
                }
                command
            }
            Program::Floor => {
                let mut command = Command::new(&programs.floor);
                let is_follower = settings.iter().any(|(key, _)| key == FLOOR_LEADER);
                command.arg(if is_follower { "follower" } else { "floor" });
                command
                    .args(["--port", &port.to_string(), "--dir"])
                    .arg(dir.join("data"));
                let followers = settings.iter().filter(|(key, _)| key == FLOOR_FOLLOWER);
                command.args(followers.map(|(_, address)| format!("--follower={address}")));
                std::fs::create_dir_all(dir.join("data"))?;
                command
            }
        };

        let timeline = programs
            .timelines
            .as_ref()
            .map(|dir| dir.join(port.to_string()));
        let mut log = std::fs::File::create(timeline.unwrap_or_else(|| dir.join("output.log")))?;
        writeln!(log, "{program} on port {port}")?;

        // Environment variables of the calling shell must not affect the measurement.
        for (name, _) in std::env::vars() {
            if [
                "WALSER_",
                "KAFKA_",
                "TOKIO_",
                "JAVA_TOOL_OPTIONS",
                "_JAVA_OPTIONS",
                "MIMALLOC_",
            ]
            .iter()
            .any(|prefix| name.starts_with(prefix))
            {
                command.env_remove(name);
            }
        }

        command
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        Ok(PreparedBroker {
            program,
            address,
            dir: dir.to_owned(),
            command,
        })
    }

    /// Starts the program.
    pub(crate) fn spawn(mut self) -> Result<BrokerProcess> {
        let child = self.command.spawn().with_context(|| {
            format!(
                "cannot start {} ({:?})",
                self.program,
                self.command.get_program()
            )
        })?;
        Ok(BrokerProcess {
            program: self.program,
            address: self.address,
            dir: self.dir,
            child,
        })
    }
}

/// The broker's port and Kafka's controller port for a data directory. They are chosen once and
/// kept in a file, so that a restarted node has the same.
#[expect(clippy::disallowed_methods, reason = "the benchmark's own file")]
fn assigned_ports(dir: &Path) -> Result<(u16, u16)> {
    let file = dir.join("ports");
    if let Ok(text) = std::fs::read_to_string(&file) {
        let mut numbers = text.split_whitespace().filter_map(|word| word.parse().ok());
        if let (Some(broker_port), Some(controller_port)) = (numbers.next(), numbers.next()) {
            return Ok((broker_port, controller_port));
        }
    }

    let broker_port = free_port()?;
    let controller_port = free_port()?;
    std::fs::write(file, format!("{broker_port} {controller_port}\n"))?;
    Ok((broker_port, controller_port))
}

/// Sends SIGTERM to a process.
pub(crate) fn terminate(pid: u32) -> Result<()> {
    let pid = i32::try_from(pid)
        .ok()
        .and_then(rustix::process::Pid::from_raw);
    let pid = pid.context("no such process")?;
    rustix::process::kill_process(pid, rustix::process::Signal::TERM)?;
    Ok(())
}

/// Returns a port that is currently free.
pub(crate) fn free_port() -> Result<u16> {
    Ok(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?
        .local_addr()?
        .port())
}
