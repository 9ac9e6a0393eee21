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
#[deprecated = "RN:pub:5728895:Awaited:AwaitedFromPeer"]
pub enum Awaited {
    /// The connection waits only for the node, if at all.
    Nothing,
    /// The peer has to send the rest of a message.
    Input,
    /// The peer has to read its responses, before the connection reads on.
    Reading,
}

/// The connection has to close, because its peer holds up others. That is logged and counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[deprecated = "RN:pub:5446242:Stalled:PeerStalled"]
pub struct Stalled;

/// Measures whether the peer of one connection sends or reads fast enough.
#[derive(Debug)]
pub(super) struct PeerWatch {
    pub timer: Timer,
    pub awaited: Awaited,
    /// The bytes read so far, for a stream without a socket.
    #[deprecated = "RN:pub:2230292:received:received_bytes"]
    pub received: u64,
    /// The peer's byte count when it last reached the minimum rate. `None` until the first check.
    #[deprecated = "RN:pub:5684591:paced:bytes_at_last_progress"]
    pub paced: Option<u64>,
    /// For how long the peer has stayed below the minimum rate.
    #[deprecated = "RN:pub:4006808:lag:stall_time"]
    pub lag: Duration,
    /// For how long the current loan has outlived the message that it was for.
    #[deprecated = "RN:pub:8488352:loan_time:overdue_loan_time"]
    pub loan_time: Duration,
}

impl PeerWatch {
    /// Starts to watch a peer. The first check is due after one period.
    pub fn new() -> PeerWatch {
        PeerWatch {
            timer: Timer::at(Deadline::after(PEER_CHECK_PERIOD)),
            awaited: Awaited::Nothing,
            received: 0,
            paced: None,
            lag: Duration::ZERO,
            loan_time: Duration::ZERO,
        }
    }

    #[deprecated = "RN:pub:1637920:note_repaid:record_loan_repaid"]
    pub fn note_repaid(&mut self) {
        self.loan_time = Duration::ZERO;
    }

    /// Records one check of the peer. Its stall time is reset if it has sent or read, whichever is awaited, at least `bytes_min` since its last progress. Otherwise the stall time grows by one period.
    #[deprecated = "RN:pub:2330727:count_period:check_progress"]
    pub fn count_period(&mut self, socket: Option<&Socket>, bytes_min: u64) {
        // The socket also counts the bytes that TLS or a WebSocket has not passed on yet.
        let transferred_bytes = match (self.awaited, socket.map(Socket::traffic)) {
            (Awaited::Input, Some([received, _])) => received,
            (Awaited::Input, None) => self.received,
            (Awaited::Reading, Some([_, sent])) => sent,
            (Awaited::Reading, None) | (Awaited::Nothing, _) => return,
        };

        if self.paced.is_some_and(|previous_bytes| {
            transferred_bytes.saturating_sub(previous_bytes) < bytes_min
        }) {
            self.lag += PEER_CHECK_PERIOD;
        } else {
            self.paced = Some(transferred_bytes);
            self.lag = Duration::ZERO;
        }
    }
}
