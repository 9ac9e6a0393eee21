//! Watches the peer of a connection that holds memory or waits for it.
//!
//! A connection that waits is not read, so it asks its socket whether the peer has left. The socket
//! may still have complete messages, so one such connection at a time skips the queue to read them.
//! A connection that holds memory is closed if its peer stalls while others wait.

use std::time::Duration;

use env::clock::{Deadline, Timer};
use env::net::Socket;

/// How often the peer is checked.
pub(super) const PEER_CHECK_PERIOD: Duration = Duration::from_secs(1);

/// What the peer has to do before its connection can return memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AwaitedFromPeer {
    /// The connection waits only for the node, if at all.
    Nothing,
    /// The peer has to send the rest of a message.
    Input,
    /// The peer has to read its responses, before the connection reads on.
    Reading,
}

/// The connection has to close, because its peer holds up others. That is logged and counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerStalled;

/// Measures whether the peer of one connection sends or reads fast enough.
#[derive(Debug)]
pub(super) struct PeerWatch {
    pub timer: Timer,
    pub awaited: AwaitedFromPeer,
    /// The bytes read so far, for a stream without a socket.
    pub received_bytes: u64,
    /// The peer's byte count when it last reached the minimum rate. `None` until the first check.
    pub bytes_at_last_progress: Option<u64>,
    /// For how long the peer has stayed below the minimum rate.
    pub stall_time: Duration,
    /// For how long the current loan has outlived the message that it was for.
    pub overdue_loan_time: Duration,
}

impl PeerWatch {
    /// Starts to watch a peer. The first check is due after one period.
    pub fn new() -> PeerWatch {
        PeerWatch {
            timer: Timer::at(Deadline::after(PEER_CHECK_PERIOD)),
            awaited: AwaitedFromPeer::Nothing,
            received_bytes: 0,
            bytes_at_last_progress: None,
            stall_time: Duration::ZERO,
            overdue_loan_time: Duration::ZERO,
        }
    }

    pub fn record_loan_repaid(&mut self) {
        self.overdue_loan_time = Duration::ZERO;
    }

    /// Records one check of the peer. Its stall time is reset if it has sent or read, whichever is
    /// awaited, at least `bytes_min` since its last progress. Otherwise the stall time grows by one
    /// period.
    pub fn check_progress(&mut self, socket: Option<&Socket>, bytes_min: u64) {
        // The socket also counts the bytes that TLS or a WebSocket has not passed on yet.
        let transferred_bytes = match (self.awaited, socket.map(Socket::traffic)) {
            (AwaitedFromPeer::Input, Some([received, _])) => received,
            (AwaitedFromPeer::Input, None) => self.received_bytes,
            (AwaitedFromPeer::Reading, Some([_, sent])) => sent,
            (AwaitedFromPeer::Reading, None) | (AwaitedFromPeer::Nothing, _) => return,
        };

        if self.bytes_at_last_progress.is_some_and(|previous_bytes| {
            transferred_bytes.saturating_sub(previous_bytes) < bytes_min
        }) {
            self.stall_time += PEER_CHECK_PERIOD;
        } else {
            self.bytes_at_last_progress = Some(transferred_bytes);
            self.stall_time = Duration::ZERO;
        }
    }
}
