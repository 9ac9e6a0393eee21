//! When a connection has to act next: its time limits, and the saving of its session.

use std::time::Duration;

use env::clock::{Deadline, Timer};
use futures_util::future::BoxFuture;

#[derive(Default)]
pub(super) struct Deadlines {
    pub(super) timer: Option<Timer>,
    /// The client has to send something.
    pub(super) silence: Option<Deadline>,
    /// A large packet has to be complete.
    pub packet: Option<Deadline>,
    /// The session is saved.
    pub save: Option<Deadline>,
    /// The client has to take a message, or the session gives up its memory.
    pub stall: Option<Deadline>,
    /// Whether it has done that.
    pub is_stalled: bool,
    /// A client whose pings wait behind its held messages gets an answer anyway.
    pub(super) pong: Option<Deadline>,
    /// An evicted connection reads no further. No timer is needed, because it stops once its socket is empty.
    pub reading: Option<Deadline>,
    /// An evicted connection ends.
    pub end: Option<Deadline>,
}

impl Deadlines {
    pub(super) fn new(keep_alive_seconds: u16) -> Deadlines {
        let mut deadlines = Deadlines::default();
        deadlines.heard(keep_alive_seconds);
        deadlines
    }

    pub(super) fn heard(&mut self, keep_alive_seconds: u16) {
        let patience = Duration::from_millis(1_500 * u64::from(keep_alive_seconds));
        self.silence = (keep_alive_seconds > 0).then(|| Deadline::after(patience));
    }
}

pub(super) struct Saving {
    /// Whether the session can outlive the connection.
    pub is_lasting: bool,
    pub done: u64,
    pub(super) wanted: u64,
    /// Save number `done + 1`.
    pub(super) running: Option<BoxFuture<'static, gateway::Result<()>>>,
}

impl Saving {
    pub(super) fn new(is_lasting: bool) -> Saving {
        Saving { is_lasting, done: 0, wanted: 0, running: None }
    }

    /// Asks for a save that has all changes so far. Returns its number.
    pub(super) fn want(&mut self) -> u64 {
        self.wanted = self.done + 1 + u64::from(self.running.is_some());
        self.wanted
    }
}
