//! Runs the built binary. Each test has its own directory and brokers, which are removed with it.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStderr, ChildStdout, Command, ExitStatus, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use rustix::io::retry_on_intr;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

/// A process that still runs after this time is stuck and is killed.
const STUCK_AFTER: Duration = Duration::from_secs(60);

/// The limit instead of [`STALL_TIMEOUT`] for a broker that has to outlast many waits.
const LONG_TEST: Duration = Duration::from_secs(300);

/// A directory that is removed with the test.
pub struct Sandbox(PathBuf);

impl Sandbox {
    pub fn new(name: &str) -> Sandbox {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let dir = format!("{name}-{}-{number}", std::process::id());
        let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(dir);
        disk().create_dir_all(&path).unwrap();
        Sandbox(path)
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    pub fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.path(name);
        disk().replace(&path, text.as_bytes()).unwrap();
        path
    }

    /// Sorted names in one of its directories.
    pub fn names(&self, dir: &str) -> Vec<String> {
        let entries = disk().read_dir(&self.path(dir)).unwrap();
        entries.into_iter().map(|entry| entry.name).collect()
    }

    /// Starts a broker on a free port, with its data in `data`.
    pub fn start(&self, arguments: &[&str]) -> Broker {
        Broker::spawn(self.start_command(arguments))
    }

    /// The command that starts a broker.
    pub fn start_command(&self, arguments: &[&str]) -> Command {
        let mut command = walser();
        command.args(["start", "--set", "listeners=PLAINTEXT://127.0.0.1:0"]);
        command.args(["--set", "group.initial.rebalance.delay.ms=0"]);
        command
            .arg("--data-dir")
            .arg(self.path("data"))
            .args(arguments);
        command
    }

    /// Runs a broker that must refuse to start.
    pub fn refused(&self, arguments: &[&str]) -> Refusal {
        let mut command = walser();
        command.arg("start").args(arguments);
        finished(command, "")
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            let _ = disk().remove_dir_all(&self.0);
        }
    }
}

pub fn disk() -> std::sync::Arc<dyn env::Disk> {
    env::Env::system().disk
}

/// The binary, without what the surroundings may set.
pub fn walser() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_walser"));
    // The markers of members stay out of the developer's home.
    command.env("XDG_STATE_HOME", env!("CARGO_TARGET_TMPDIR"));
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("WALSER_") || text.starts_with("KAFKA_") || text == "CLUSTER_ID" {
            command.env_remove(name);
        }
    }
    command
}

/// The same command under the umask 000, which takes no permission away from new files.
pub fn without_umask(command: &Command) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-c", r#"umask 000 && exec "$0" "$@""#]);
    shell.arg(command.get_program()).args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => shell.env(name, value),
            None => shell.env_remove(name),
        };
    }
    shell
}

/// How a command ended.
#[derive(Debug)]
pub struct Refusal {
    pub code: i32,
    pub out: String,
    pub err: String,
}

/// Runs a command until it ends.
pub fn finished(mut command: Command, input: &str) -> Refusal {
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let watchdog = Watchdog::of(&child);
    let mut stdin = child.stdin.take().unwrap();
    let input = input.to_owned();
    let writer = std::thread::spawn(move || {
        // A command that fails early does not read its input.
        let _ = stdin.write_all(input.as_bytes());
    });
    let output: Output = child.wait_with_output().unwrap();
    drop(watchdog);
    writer.join().unwrap();
    Refusal {
        code: output.status.code().unwrap_or(-1),
        out: String::from_utf8(output.stdout).unwrap(),
        err: String::from_utf8(output.stderr).unwrap(),
    }
}

/// Kills a process that is stuck.
struct Watchdog {
    _alive: std::sync::mpsc::Sender<()>,
}

impl Watchdog {
    fn of(child: &Child) -> Watchdog {
        Watchdog::after(STUCK_AFTER, child)
    }

    fn after(limit: Duration, child: &Child) -> Watchdog {
        let pid = pid_of(child);
        let (alive, done) = std::sync::mpsc::channel::<()>();
        std::thread::spawn(move || {
            if done.recv_timeout(limit) == Err(std::sync::mpsc::RecvTimeoutError::Timeout) {
                let _ = kill_process(pid, Signal::KILL);
            }
        });
        Watchdog { _alive: alive }
    }
}

fn pid_of(child: &Child) -> Pid {
    Pid::from_raw(i32::try_from(child.id()).unwrap()).unwrap()
}

/// A broker that may not be ready yet. Dropping it kills the process.
pub struct Launched(Broker);

impl Launched {
    /// Lets the broker run for [`LONG_TEST`] before it counts as stuck.
    pub fn for_long_test(mut self) -> Launched {
        self.0.watchdog = Some(Watchdog::after(LONG_TEST, &self.0.child));
        self
    }

    /// Waits until the broker is ready.
    pub fn ready(self) -> Broker {
        let mut broker = self.0;
        let greeting = &mut broker.greeting;
        while !greeting.contains("next ") {
            let read = broker.out.read_line(greeting).unwrap();
            assert!(read > 0, "the broker ended before it was ready: {greeting}");
        }

        broker.address = greeting
            .lines()
            .find_map(|line| line.strip_prefix("listening"))
            .unwrap_or_else(|| panic!("no address in {greeting}"))
            .trim()
            .to_owned();
        broker
    }

    /// Stops the broker and returns its exit code.
    pub fn stop(self) -> Option<i32> {
        self.0.stop()
    }
}

/// A running broker.
pub struct Broker {
    child: Child,
    out: BufReader<ChildStdout>,
    pub address: String,
    /// Output until the broker was ready.
    pub greeting: String,
    watchdog: Option<Watchdog>,
}

impl Broker {
    /// Runs a command that starts a broker, until the broker is ready.
    pub fn spawn(command: Command) -> Broker {
        Broker::launch(command).ready()
    }

    /// Like [`Broker::spawn`], but leaves standard error as the command has it.
    pub fn spawn_as_is(command: Command) -> Broker {
        Broker::launch_as_is(command).ready()
    }

    /// Runs a command that starts a broker, and does not wait. A node of a cluster is not ready
    /// before a majority runs.
    pub fn launch(mut command: Command) -> Launched {
        command.stderr(Stdio::inherit());
        Broker::launch_as_is(command)
    }

    /// Like [`Broker::launch`], but leaves standard error as the command has it.
    pub fn launch_as_is(mut command: Command) -> Launched {
        command.stdin(Stdio::null()).stdout(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let watchdog = Some(Watchdog::of(&child));
        let out = BufReader::new(child.stdout.take().unwrap());
        Launched(Broker {
            child,
            out,
            address: String::new(),
            greeting: String::new(),
            watchdog,
        })
    }

    /// Process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Standard error, if it is a pipe. Works once.
    pub fn take_stderr(&mut self) -> Option<ChildStderr> {
        self.child.stderr.take()
    }

    fn signal(mut self, signal: Signal) -> ExitStatus {
        kill_process(pid_of(&self.child), signal).unwrap();
        let status = self.child.wait().unwrap();
        drop(self.watchdog.take());
        status
    }

    /// Sends a signal. After SIGSTOP it waits until all threads have stopped, because they run on
    /// for a moment. It does not wait after other signals.
    pub fn send(&self, signal: Signal) {
        let pid = pid_of(&self.child);
        kill_process(pid, signal).unwrap();
        if signal == Signal::STOP {
            // NOWAIT leaves the status of a process that has ended to `Child::wait`.
            let until = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            let status = retry_on_intr(|| waitid(WaitId::Pid(pid), until)).unwrap();
            assert!(
                status.is_some_and(|it| it.stopped()),
                "the broker ended before it stopped"
            );
        }
    }

    /// Stops the broker and returns its exit code.
    pub fn stop(self) -> Option<i32> {
        self.signal(Signal::TERM).code()
    }

    /// Waits until the broker ends by itself, and returns its exit code.
    pub fn ended(self) -> Option<i32> {
        self.signal(Signal::CONT).code()
    }

    /// Kills the broker.
    pub fn kill(self) {
        self.signal(Signal::KILL);
    }

    /// Runs a command against the broker.
    pub fn run(&self, arguments: &[&str]) -> Refusal {
        self.run_with(arguments, "")
    }

    /// Runs a command against the broker, with standard input.
    pub fn run_with(&self, arguments: &[&str], input: &str) -> Refusal {
        let mut command = walser();
        command
            .args(arguments)
            .env("WALSER_BOOTSTRAP_SERVER", &self.address);
        finished(command, input)
    }

    /// Runs a command that must succeed. Returns its standard output.
    pub fn out(&self, arguments: &[&str]) -> String {
        self.out_with(arguments, "")
    }

    /// Runs a command that must succeed, with standard input. Returns its standard output.
    pub fn out_with(&self, arguments: &[&str], input: &str) -> String {
        let done = self.run_with(arguments, input);
        assert_eq!(done.code, 0, "{arguments:?}: {}{}", done.out, done.err);
        done.out
    }

    /// Like [`Broker::out`], parsed as JSON.
    pub fn json(&self, arguments: &[&str]) -> serde_json::Value {
        let arguments = [arguments, &["-o", "json"]].concat();
        serde_json::from_str(&self.out(&arguments)).unwrap()
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        if self.watchdog.is_some() {
            let _ = self.child.kill();
            let _ = self.child.wait();
        }
    }
}

/// The size of a [`Mounted`].
const DISK_BYTES: usize = 48 << 20;

/// A small file system, until it is dropped.
pub struct Mounted(pub PathBuf);

impl Mounted {
    pub fn tmpfs(path: PathBuf) -> Mounted {
        disk().create_dir_all(&path).unwrap();
        let mut mount = Command::new("mount");
        mount.args([
            "-t",
            "tmpfs",
            "-o",
            &format!("size={DISK_BYTES}"),
            "walser-test",
        ]);
        let done = finished(
            {
                mount.arg(&path);
                mount
            },
            "",
        );

        assert_eq!(
            done.code, 0,
            "this test mounts a small tmpfs and has to be run by someone who may (root, or \
             'unshare --user --map-root-user --mount cargo test'): {done:?}"
        );
        Mounted(path)
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}
