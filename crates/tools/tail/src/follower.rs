//! Sends the lines of a growing file, each at least once.
//!
//! The position is saved after the lines before it are acknowledged. So a crash repeats lines, and
//! loses none.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use client::ClientError;
use env::Env;
use env::clock::{Deadline, sleep};
use env::disk::{Disk, Lock};

use crate::sending::{LineSender, Notice};
use crate::tail::{Position, Tail};

/// The pause at the end of the file.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// After this long without an acknowledgement the user hears of it, and a stop no longer waits.
const ACK_WARNING_AFTER: Duration = Duration::from_secs(5);

const POSITION_BYTES_MAX: u64 = 1 << 20;

/// Why a file cannot be followed.
#[derive(Debug, thiserror::Error)]
pub enum FollowError {
    /// Another process has locked the position of this file.
    #[error("another process follows {}", .0.display())]
    AlreadyFollowed(PathBuf),
    /// This position file cannot be locked or written.
    #[error("cannot use {}: {}", .0.display(), .1)]
    PositionFile(PathBuf, io::Error),
    /// This position file exists, and has something else in it.
    #[error("{} holds no position ({}); name another --position-file to start from the beginning", .0.display(), .1)]
    NoPosition(PathBuf, io::Error),
    /// This followed file cannot be read.
    #[error("cannot read {}: {}", .0.display(), .1)]
    Read(PathBuf, io::Error),
    /// The cluster has rejected records for a reason that applies to all lines.
    #[error(transparent)]
    Client(#[from] ClientError),
}

/// What a run has sent.
#[derive(Default)]
pub struct Sent {
    /// The number of acknowledged records.
    pub records: u64,
    /// The size of the lines that were read, with their line ends.
    pub bytes: u64,
}

/// A followed log, with the lock on its position file.
pub struct Follower {
    disk: Arc<dyn Disk>,
    file: PathBuf,
    tail: Tail,
    position_file: PathBuf,
    saved_position: Option<Position>,
    _lock: Lock,
}

impl Follower {
    /// Locks `position_file`, and opens `file` at the position that is saved there, if any.
    pub fn open(env: &Env, file: &Path, position_file: &Path) -> Result<Follower, FollowError> {
        let disk = env.disk.clone();
        let unusable = |error| FollowError::PositionFile(position_file.to_owned(), error);
        disk.create_dir_all(position_file.parent().unwrap_or(position_file))
            .map_err(unusable)?;
        let lock = disk
            .lock(&position_file.with_added_extension("lock"))
            .map_err(|error| match error.kind() {
                ErrorKind::WouldBlock => FollowError::AlreadyFollowed(file.to_owned()),
                _ => unusable(error),
            })?;

        let saved_position = load_position(&*disk, position_file)
            .map_err(|error| FollowError::NoPosition(position_file.to_owned(), error))?;
        let tail = Tail::new(env, file, saved_position.clone())
            .map_err(|error| FollowError::Read(file.to_owned(), error))?;
        Ok(Follower {
            disk,
            file: file.to_owned(),
            tail,
            position_file: position_file.to_owned(),
            saved_position,
            _lock: lock,
        })
    }

    /// Whether this is the first run, and the file does not exist yet.
    #[must_use]
    pub fn awaits_first_file(&self) -> bool {
        self.saved_position.is_none() && !self.disk.exists(&self.file)
    }

    /// Sends the lines of the file as it grows, until `stop` resolves. Saves the position after
    /// each acknowledged chunk. `stop` is called and cancelled many times.
    pub async fn run(
        mut self,
        sender: &LineSender<'_>,
        mut stop: impl AsyncFnMut(),
    ) -> Result<Sent, FollowError> {
        let file = self.file.clone();
        let unreadable = |error| FollowError::Read(file.clone(), error);
        let mut sent = Sent::default();
        loop {
            let lines = self.tail.read().map_err(unreadable)?;
            let pause = if lines.is_empty() {
                POLL_INTERVAL
            } else {
                Duration::ZERO
            };
            sent.bytes += lines.iter().map(|line| line.len() as u64 + 1).sum::<u64>();

            let mut sending = std::pin::pin!(sender.send(lines));
            let warn_at = Deadline::after(ACK_WARNING_AFTER);
            let mut has_warned = false;
            sent.records += loop {
                tokio::select! {
                    result = &mut sending => break result?,
                    () = stop(), if has_warned => return Ok(sent),
                    // Keeps track of log rotation while the cluster is down.
                    () = sleep(POLL_INTERVAL) => self.tail.scan_files().map_err(unreadable)?,
                };
                if warn_at.has_passed() && !has_warned {
                    has_warned = true;
                    (sender.notify)(Notice::AwaitingAcknowledgements);
                }
            };
            self.save_position()
                .map_err(|error| FollowError::PositionFile(self.position_file.clone(), error))?;

            tokio::select! {
                biased;
                () = stop() => return Ok(sent),
                () = sleep(pause) => {}
            }
        }
    }

    fn save_position(&mut self) -> io::Result<()> {
        let position = self.tail.position();
        if self.saved_position.as_ref() != Some(&position) {
            self.disk
                .replace(&self.position_file, &serde_json::to_vec(&position)?)?;
            self.saved_position = Some(position);
        }
        Ok(())
    }
}

/// Reads a saved position. `None` if the file does not exist.
fn load_position(disk: &dyn Disk, path: &Path) -> io::Result<Option<Position>> {
    if !disk.exists(path) {
        return Ok(None);
    }
    let bytes = disk.read(path, POSITION_BYTES_MAX)?;
    Ok(Some(serde_json::from_slice(&bytes)?))
}
