//! When a connection has to act next: its time limits, and the saving of its session.

use std::time::Duration;

use env::clock::{Deadline, Timer};
use futures_util::future::BoxFuture;

/// The time limits of a connection. Each field says what happens by its deadline.
#[derive(Default)]
pub(super) struct Deadlines {
    pub(super) timer: Option<Timer>,
    /// The client has to send something.
    pub(super) keep_alive: Option<Deadline>,
    /// A large packet has to be complete.
    pub packet: Option<Deadline>,
    /// The session is saved.
    pub save: Option<Deadline>,
    /// The client has to take a message, or the session frees the messages that it holds in memory.
    pub stall: Option<Deadline>,
    /// Whether the session has freed its messages, because the client takes none.
    pub is_stalled: bool,
    /// A client whose PINGREQ is not read, because its messages wait for disk space, gets a
    /// PINGRESP anyway.
    pub(super) pingresp: Option<Deadline>,
    /// An evicted connection reads no further. No timer is needed, because it stops once its socket
    /// is empty.
    pub takeover_read: Option<Deadline>,
    /// An evicted connection ends.
    pub forced_close: Option<Deadline>,
}

impl Deadlines {
    pub(super) fn new(keep_alive_seconds: u16) -> Deadlines {
        let mut deadlines = Deadlines::default();
        deadlines.restart_keep_alive(keep_alive_seconds);
        deadlines
    }

    /// Gives the client another 1.5 keep-alive periods to send something.
    pub(super) fn restart_keep_alive(&mut self, keep_alive_seconds: u16) {
        let timeout = Duration::from_millis(1_500 * u64::from(keep_alive_seconds));
        self.keep_alive = (keep_alive_seconds > 0).then(|| Deadline::after(timeout));
    }
}

/// The saves of a session. They are numbered from 1.
pub(super) struct SessionSaves {
    /// Whether the session can outlive the connection.
    pub is_persistent: bool,
    /// The number of the last save that has finished.
    pub last_completed: u64,
    /// The number of the last save that was requested.
    pub(super) last_requested: u64,
    /// Save number `done + 1`.
    pub(super) running: Option<BoxFuture<'static, gateway::Result<()>>>,
}

impl SessionSaves {
    pub(super) fn new(is_persistent: bool) -> SessionSaves {
        SessionSaves {
            is_persistent,
            last_completed: 0,
            last_requested: 0,
            running: None,
        }
    }

    /// Requests a save that includes all changes so far. Returns its number.
    pub(super) fn request(&mut self) -> u64 {
        self.last_requested = self.last_completed + 1 + u64::from(self.running.is_some());
        self.last_requested
    }
}
