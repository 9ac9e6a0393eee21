//! What the tests share: a diary of what handlers did, and the raw end of a connection.

use std::path::PathBuf;
use std::time::Duration;

use env::net::Stream;
use env::{Env, Net};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::sync::watch;
use walser_services::{Error, Failure};

/// Only a test that fails waits this long.
pub const PATIENCE: Duration = Duration::from_secs(30);

pub fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Leaves no message that a reader of the output would take for the test's failure.
pub fn panic_quietly() -> ! {
    std::panic::resume_unwind(Box::new(()))
}

/// The code of a worker's failure.
#[track_caller]
pub fn code<T: std::fmt::Debug>(result: Result<T, Error>) -> u16 {
    match result {
        Err(Error::Service(Failure { code, .. })) => code,
        other => panic!("expected a worker's failure, and got {other:?}"),
    }
}

/// Gives one actor a pattern for each scenario.
pub trait Pattern: Send + 'static {
    const TEXT: &'static str;
}

macro_rules! patterns {
    ($($name:ident = $text:literal,)*) => {$(
        struct $name;

        impl Pattern for $name {
            const TEXT: &'static str = $text;
        }
    )*};
}
pub(crate) use patterns;

/// What handlers have done, in order.
#[derive(Clone, Default)]
pub struct Diary(watch::Sender<Vec<String>>);

impl Diary {
    pub fn note(&self, entry: impl Into<String>) {
        self.0.send_modify(|it| it.push(entry.into()));
    }

    pub fn entries(&self) -> Vec<String> {
        self.0.borrow().clone()
    }

    pub fn count(&self, entry: &str) -> usize {
        self.0.borrow().iter().filter(|it| *it == entry).count()
    }

    pub async fn wait_for(&self, entry: &str, times: usize) {
        let mut changes = self.0.subscribe();
        let noted = changes.wait_for(|all| all.iter().filter(|it| *it == entry).count() >= times);
        let is_noted = env::clock::timeout(PATIENCE, noted).await.is_some();
        assert!(
            is_noted,
            "waited for {times} of {entry:?}, and have {:?}",
            self.entries()
        );
    }
}

/// A free path for a Unix socket.
pub struct SocketPath(pub PathBuf);

impl SocketPath {
    pub fn new() -> SocketPath {
        let name = format!("walser-{:x}.sock", Env::system().random.next_u64());
        SocketPath(std::env::temp_dir().join(name))
    }

    pub fn address(&self) -> String {
        format!("unix:{}", self.0.display())
    }
}

impl Drop for SocketPath {
    fn drop(&mut self) {
        let _ = Env::system().disk.remove_file(&self.0);
    }
}

/// One end of a connection, which the test speaks for.
pub struct Raw(pub BufReader<Stream>);

impl Raw {
    /// Connects, and reads the greeting.
    pub async fn connect(address: &str) -> Raw {
        let stream = Net::system()
            .connect(address.parse().unwrap())
            .await
            .unwrap();
        let mut raw = Raw(BufReader::new(stream));
        raw.expect("INFO").await;
        raw
    }

    pub async fn send(&mut self, lines: &str) {
        self.0
            .write_all(lines.replace('\n', "\r\n").as_bytes())
            .await
            .unwrap();
    }

    /// The next line. It is empty at the end of the connection.
    pub async fn line(&mut self) -> String {
        let mut line = String::new();
        let read = env::clock::timeout(PATIENCE, self.0.read_line(&mut line)).await;
        read.expect("no line has come").unwrap();
        line.trim_end().to_owned()
    }

    pub async fn expect(&mut self, beginning: &str) -> String {
        let line = self.line().await;
        assert!(
            line.starts_with(beginning),
            "expected {beginning:?}, and got {line:?}"
        );
        line
    }
}
