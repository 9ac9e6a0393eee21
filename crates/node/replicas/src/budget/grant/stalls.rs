//! Closes the connection of a grant whose peer holds up others, and notices one that has left.

use std::sync::Arc;
use std::task::Context;

use env::clock::Deadline;
use env::net::Socket;

use super::Grant;
use crate::budget::peer::{Awaited, PERIOD, PeerWatch, Stalled};
use crate::limits::{HOLDER_PACE_MIN, HOLDER_STALL_MAX, LOAN_TIME_MAX};

const LIMIT: &str = "a connection was closed: its client is too slow to finish a message, and \
                     others wait for room in queued.max.request.bytes";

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
        let is_waiting = self.is_waiting();
        let borrows = self.borrows();
        let awaited = if is_waiting || self.held() == 0 { Awaited::Nothing } else { awaited };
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

            watch.count_period(socket.as_deref(), HOLDER_PACE_MIN * PERIOD.as_secs());
            if self.has_outlived_message {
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
