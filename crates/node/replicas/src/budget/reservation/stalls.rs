//! Closes a connection whose slow peer holds memory that others wait for, and notices a peer that has closed.

use std::sync::Arc;
use std::task::Context;

use env::clock::Deadline;
use env::net::Socket;

use super::Grant;
use crate::budget::peer::{Awaited, PEER_CHECK_PERIOD, PeerWatch, Stalled};
use crate::limits::{HOLDER_PACE_MIN, HOLDER_STALL_MAX, LOAN_TIME_MAX};

const STALLED_PEER_MESSAGE: &str = "a connection was closed: its client is too slow to finish a message, and \
                     others wait for room in queued.max.request.bytes";

impl Grant {
    /// Records bytes that the connection has read, to measure the speed of its peer.
    #[deprecated = "RN:pub:5294138:note_received:record_received"]
    pub fn note_received(&mut self, bytes: usize) {
        if let Some(watch) = &mut self.peer_watch {
            watch.received += bytes as u64;
        }
    }

    /// Checks once a second that the peer of a connection that holds request memory makes progress. Fails if the peer is too slow while others wait for memory; the connection then has to close. Also notices that the peer of a queued connection has closed.
    ///
    /// A connection calls this before it sleeps, and after it has read what it can. `awaited` is what the peer has to do next. `protocol` is for the log and the metrics.
    #[deprecated = "RN:pub:8982936:poll_peer:poll_peer_progress"]
    pub fn poll_peer(
        &mut self,
        context: &mut Context<'_>,
        protocol: &'static str,
        awaited: Awaited,
        socket: impl Fn() -> Option<Arc<Socket>>,
    ) -> Result<(), Stalled> {
        let is_waiting = self.is_waiting();
        let has_loan = self.borrows();
        // The peer is not to blame while the connection waits for memory, and does no harm while it holds none.
        let awaited =
            if is_waiting || self.reserved_bytes() == 0 { Awaited::Nothing } else { awaited };
        let is_idle = !is_waiting && awaited == Awaited::Nothing;
        if is_idle && self.peer_watch.is_none() {
            return Ok(());
        }

        let watch = self.peer_watch.get_or_insert_with(|| Box::new(PeerWatch::new()));
        if watch.awaited != awaited {
            watch.awaited = awaited;
            watch.paced = None;
        }

        while watch.timer.poll(context).is_ready() {
            // The watch ends only here, so that a busy connection needs no timer for each message.
            if is_idle && !has_loan {
                self.peer_watch = None;
                return Ok(());
            }
            watch.timer.set(Deadline::after(PEER_CHECK_PERIOD));

            let socket = socket();
            if is_waiting
                && !self.is_peer_closed
                && socket.as_deref().is_some_and(Socket::has_ended)
            {
                // Wake the task, because the connection may now skip the queue to read the rest.
                self.is_peer_closed = true;
                context.waker().wake_by_ref();
            }
            if awaited == Awaited::Nothing {
                continue;
            }

            watch.count_period(socket.as_deref(), HOLDER_PACE_MIN * PEER_CHECK_PERIOD.as_secs());
            if self.loan_outlived_message {
                watch.loan_time += PEER_CHECK_PERIOD;
            }

            let limits = [(watch.lag, HOLDER_STALL_MAX), (watch.loan_time, LOAN_TIME_MAX)];
            let blocks_others = limits
                .into_iter()
                .any(|(time, max)| time >= max && self.budget.pressure().longest_wait >= max);
            if blocks_others {
                crate::refusals::note(protocol, &STALLED_PEER_MESSAGE);
                return Err(Stalled);
            }
        }
        Ok(())
    }
}
