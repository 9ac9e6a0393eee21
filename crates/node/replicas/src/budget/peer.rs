//! Watches the peer of a connection that holds memory or waits for it.
//!
//! A connection that waits is not read, so it asks its socket whether the peer has left. The socket
//! may still have complete messages, so one such connection at a time reads its rest without a turn.
//! A connection that holds memory is closed if its peer stalls while others wait.

use std::time::Duration;

use env::clock::{Deadline, Timer};
use env::net::Socket;

/// How often the peer is checked.
pub(super) const PERIOD: Duration = Duration::from_secs(1);

/// What the peer has to do before its connection can return memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Awaited {
    /// The connection waits only for the node, if at all.
    Nothing,
    /// The peer has to send the rest of a message.
    Input,
    /// The peer has to read its answers, before the connection reads on.
    Reading,
}

/// The connection has to close, because its peer holds up others. That is logged and counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stalled;

#[derive(Debug)]
pub(super) struct PeerWatch {
    pub timer: Timer,
    pub awaited: Awaited,
    /// The bytes read so far, for a stream without a socket.
    pub received: u64,
    /// The peer's count of bytes when it last kept pace. `None` until the first check.
    pub paced: Option<u64>,
    /// For how long the peer has not kept pace.
    pub lag: Duration,
    /// For how long the current loan has outlived the message that it was for.
    pub loan_time: Duration,
}

impl PeerWatch {
    pub fn new() -> PeerWatch {
        PeerWatch {
            timer: Timer::at(Deadline::after(PERIOD)),
            awaited: Awaited::Nothing,
            received: 0,
            paced: None,
            lag: Duration::ZERO,
            loan_time: Duration::ZERO,
        }
    }

    pub fn note_repaid(&mut self) {
        self.loan_time = Duration::ZERO;
    }

    /// Counts one period, in which the peer should have moved `bytes_min` beyond its last pace.
    pub fn count_period(&mut self, socket: Option<&Socket>, bytes_min: u64) {
        // The socket also counts the bytes that TLS or a WebSocket has not passed on yet.
        let count = match (self.awaited, socket.map(Socket::traffic)) {
            (Awaited::Input, Some([received, _])) => received,
            (Awaited::Input, None) => self.received,
            (Awaited::Reading, Some([_, sent])) => sent,
            (Awaited::Reading, None) | (Awaited::Nothing, _) => return,
        };

        if self.paced.is_some_and(|paced| count.saturating_sub(paced) < bytes_min) {
            self.lag += PERIOD;
        } else {
            self.paced = Some(count);
            self.lag = Duration::ZERO;
        }
    }
}
