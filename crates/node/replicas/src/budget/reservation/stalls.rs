//! Closes a connection whose slow peer holds memory that others wait for, and notices a peer that
//! has closed.

use std::sync::Arc;
use std::task::Context;

use env::clock::Deadline;
use env::net::Socket;

use super::RequestReservation;
use crate::budget::peer::{AwaitedFromPeer, PEER_CHECK_PERIOD, PeerStalled, PeerWatch};
use crate::limits::{HOLDER_PACE_MIN, HOLDER_STALL_MAX, LOAN_TIME_MAX};

const STALLED_PEER_MESSAGE: &str = "a connection was closed: its client is too slow to finish a message, and \
                     others wait for room in queued.max.request.bytes";

impl RequestReservation {
    /// Records bytes that the connection has read, to measure the speed of its peer.
    pub fn record_received(&mut self, bytes: usize) {
        if let Some(watch) = &mut self.peer_watch {
            watch.received_bytes += bytes as u64;
        }
    }

    /// Checks once a second that the peer of a connection that holds request memory makes progress.
    /// Fails if the peer is too slow while others wait for memory; the connection then has to
    /// close. Also notices that the peer of a queued connection has closed.
    ///
    /// A connection calls this before it sleeps, and after it has read what it can. `awaited` is
    /// what the peer has to do next. `protocol` is for the log and the metrics.
    pub fn poll_peer_progress(
        &mut self,
        context: &mut Context<'_>,
        protocol: &'static str,
        awaited: AwaitedFromPeer,
        socket: impl Fn() -> Option<Arc<Socket>>,
    ) -> Result<(), PeerStalled> {
        let is_waiting = self.is_waiting();
        let has_loan = self.has_loan();
        // The peer is not to blame while the connection waits for memory, and does no harm while it
        // holds none.
        let awaited = if is_waiting || self.reserved_bytes() == 0 {
            AwaitedFromPeer::Nothing
        } else {
            awaited
        };
        let is_idle = !is_waiting && awaited == AwaitedFromPeer::Nothing;
        if is_idle && self.peer_watch.is_none() {
            return Ok(());
        }

        let watch = self
            .peer_watch
            .get_or_insert_with(|| Box::new(PeerWatch::new()));
        if watch.awaited != awaited {
            watch.awaited = awaited;
            watch.bytes_at_last_progress = None;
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
                && socket.as_deref().is_some_and(Socket::is_closed_by_peer)
            {
                // Wake the task, because the connection may now skip the queue to read the rest.
                self.is_peer_closed = true;
                context.waker().wake_by_ref();
            }
            if awaited == AwaitedFromPeer::Nothing {
                continue;
            }

            watch.check_progress(
                socket.as_deref(),
                HOLDER_PACE_MIN * PEER_CHECK_PERIOD.as_secs(),
            );
            if self.loan_outlived_message {
                watch.overdue_loan_time += PEER_CHECK_PERIOD;
            }

            let limits = [
                (watch.stall_time, HOLDER_STALL_MAX),
                (watch.overdue_loan_time, LOAN_TIME_MAX),
            ];
            let blocks_others = limits
                .into_iter()
                .any(|(time, max)| time >= max && self.budget.wait_stats().longest_wait >= max);
            if blocks_others {
                crate::refusals::record_limit_hit(protocol, &STALLED_PEER_MESSAGE);
                return Err(PeerStalled);
            }
        }
        Ok(())
    }
}
