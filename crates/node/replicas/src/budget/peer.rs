//! Watches the peer of a connection that holds memory or waits for it.
//!
//! A connection that waits is not read, so it asks its socket whether the peer has left. The socket
//! may still have complete messages, so one such connection at a time reads its rest without a turn.
//! A connection that holds memory is closed if its peer stalls while others wait.

use std::sync::Arc;
use std::task::Context;
use std::time::Duration;

use env::clock::{Deadline, Timer};
use env::net::Socket;

use super::Grant;
use crate::limits::{HOLDER_PACE_DIVISOR, HOLDER_STALL_MAX, LOAN_TIME_MAX};

/// How often the peer is checked.
const PERIOD: Duration = Duration::from_secs(1);

const LIMIT: &str = "a connection was closed: its client is too slow to finish a message, and \
                     others wait for room in queued.max.request.bytes";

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
    timer: Timer,
    awaited: Awaited,
    /// The bytes read so far, for a stream without a socket.
    received: u64,
    /// The peer's count of bytes when it last kept pace. `None` until the first check.
    paced: Option<u64>,
    /// For how long the peer has not kept pace.
    lag: Duration,
    /// For how long the current loan has waited for the peer.
    loan_time: Duration,
}

impl PeerWatch {
    fn new() -> PeerWatch {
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
    fn count_period(&mut self, socket: Option<&Socket>, bytes_min: u64) {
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

impl Grant {
    /// Notes bytes that the connection has read.
    pub fn note_received(&mut self, bytes: usize) {
        if let Some(watch) = &mut self.watch {
            watch.received += bytes as u64;
        }
    }

    /// Checks the peer, and wakes the task for the next check. A connection calls this before it
    /// sleeps, and after it has read what it can. `protocol` is for the log and the metrics.
    pub fn poll_peer(
        &mut self,
        context: &mut Context<'_>,
        protocol: &'static str,
        awaited: Awaited,
        socket: impl Fn() -> Option<Arc<Socket>>,
    ) -> Result<(), Stalled> {
        let held = self.held().unsigned_abs();
        let is_waiting = self.is_waiting();
        let borrows = self.borrows();
        let awaited = if is_waiting || held == 0 { Awaited::Nothing } else { awaited };
        let is_at_rest = !is_waiting && awaited == Awaited::Nothing;
        if is_at_rest && self.watch.is_none() {
            return Ok(());
        }

        let watch = self.watch.get_or_insert_with(|| Box::new(PeerWatch::new()));
        if watch.awaited != awaited {
            watch.awaited = awaited;
            watch.paced = None;
        }

        while watch.timer.poll(context).is_ready() {
            // The watch ends only here, so that a busy connection needs no timer for each message.
            if is_at_rest && !borrows {
                self.watch = None;
                return Ok(());
            }
            watch.timer.set(Deadline::after(PERIOD));

            let socket = socket();
            if is_waiting && !self.has_peer_left && socket.as_deref().is_some_and(Socket::has_ended)
            {
                self.has_peer_left = true;
                context.waker().wake_by_ref();
            }
            if awaited == Awaited::Nothing {
                continue;
            }

            watch.count_period(socket.as_deref(), held.div_ceil(HOLDER_PACE_DIVISOR));
            if borrows {
                watch.loan_time += PERIOD;
            }

            let limits = [(watch.lag, HOLDER_STALL_MAX), (watch.loan_time, LOAN_TIME_MAX)];
            let holds_up_others = limits
                .into_iter()
                .any(|(time, max)| time >= max && self.budget.pressure().longest_wait >= max);
            if holds_up_others {
                crate::refusals::note(protocol, &LIMIT);
                return Err(Stalled);
            }
        }
        Ok(())
    }
}
