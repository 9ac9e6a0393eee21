//! All time limits of a connection, on one timer. The timer is set again only if it is due or too
//! late.

use std::task::{Context, Poll, ready};
use std::time::Duration;

use env::clock::{Deadline, Timer};
use listeners::UNCOUNTED_INPUT_BYTES;

use super::{ClientConnection, CloseReason, Phase};
use crate::codec::encode;
use crate::codec::packets::Reason;
use crate::limits::{PACKET_TIME, STALL_TIME};

/// Clears a deadline that has passed, and returns whether it has.
fn clear_if_expired(deadline: &mut Option<Deadline>) -> bool {
    deadline.take_if(|deadline| deadline.has_passed()).is_some()
}

impl ClientConnection {
    /// Starts the connection's deadlines that apply now, and acts on those that have passed.
    ///
    /// `is_delivery_blocked` says that the client takes no more messages, because its Receive
    /// Maximum or the output buffer is exhausted.
    pub(super) fn poll_deadlines(
        &mut self,
        context: &mut Context<'_>,
        is_delivery_blocked: bool,
    ) -> Result<(), CloseReason> {
        self.start_delivery_deadline(is_delivery_blocked);
        // Only a large incomplete packet has a time limit, because it counts against the node's
        // memory.
        if self.input.bytes().len() > UNCOUNTED_INPUT_BYTES {
            self.deadlines
                .packet
                .get_or_insert_with(|| Deadline::after(PACKET_TIME));
        }

        let is_reading_paused = self.request_queue.is_full() || self.input.waits_for_memory();
        let keep_alive_seconds = self.negotiated.keep_alive_seconds;
        if is_reading_paused && self.session.is_waiting_for_disk() && keep_alive_seconds > 0 {
            // The client's PINGREQ is not being read, so send a PINGRESP unasked every half
            // keep-alive period.
            let period = Duration::from_millis(500 * u64::from(keep_alive_seconds));
            self.deadlines
                .pingresp
                .get_or_insert_with(|| Deadline::after(period));
        } else {
            self.deadlines.pingresp = None;
        }

        if self.poll_timer(context).is_pending() {
            return Ok(());
        }
        self.needs_another_poll = true;

        if clear_if_expired(&mut self.deadlines.forced_close) {
            return Err(CloseReason::Closed);
        }
        if clear_if_expired(&mut self.deadlines.pingresp) && self.output.len() == 0 {
            self.output.tail().extend(encode::PINGRESP);
        }
        if clear_if_expired(&mut self.deadlines.save) {
            self.session_saves.request();
        }
        // Deliveries have stood still for too long, so free the buffered messages. They are read
        // from the log again later.
        if clear_if_expired(&mut self.deadlines.stall) {
            self.deadlines.is_stalled = is_delivery_blocked;
            if is_delivery_blocked {
                self.session.stall();
            } else {
                self.session.release_buffers();
            }
        }
        self.check_read_timeouts(is_reading_paused);
        Ok(())
    }

    /// Starts the stall deadline if deliveries stand still, because the client takes no messages or
    /// the session is paused. When it passes, the session frees its buffered messages.
    ///
    /// A client that is already marked as stalled needs no new deadline.
    fn start_delivery_deadline(&mut self, is_delivery_blocked: bool) {
        let is_delayed = if is_delivery_blocked {
            !self.deadlines.is_stalled
        } else {
            self.is_delivery_paused()
        };
        if is_delayed {
            self.deadlines
                .stall
                .get_or_insert_with(|| Deadline::after(STALL_TIME));
        }
    }

    /// Ready when the timer fires. It is set no later than the earliest deadline, and may fire
    /// early.
    fn poll_timer(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let deadlines = &mut self.deadlines;
        let candidates = [
            deadlines.keep_alive,
            deadlines.packet,
            deadlines.save,
            deadlines.stall,
            deadlines.pingresp,
            deadlines.forced_close,
        ];
        let Some(earliest) = candidates.into_iter().flatten().min() else {
            return Poll::Pending;
        };

        let timer = deadlines.timer.get_or_insert_with(|| Timer::at(earliest));
        if earliest < timer.deadline() {
            timer.set(earliest);
        }
        ready!(timer.poll(context));

        // The next poll sets a new timer for the deadlines that are left.
        deadlines.timer = None;
        Poll::Ready(())
    }

    /// Ends the connection if the client has been silent for too long, or sends a packet too
    /// slowly.
    fn check_read_timeouts(&mut self, is_reading_paused: bool) {
        let is_silent = clear_if_expired(&mut self.deadlines.keep_alive);
        let is_slow = clear_if_expired(&mut self.deadlines.packet);

        if self.phase.is_ending() || is_reading_paused {
            // A client that the broker does not read from is not silent.
            self.deadlines
                .restart_keep_alive(self.negotiated.keep_alive_seconds);
        } else if is_silent {
            let error =
                Reason::KEEP_ALIVE_TIMEOUT.error("nothing has arrived for 1.5 keep-alive periods");
            self.phase = Phase::Ending(error.into());
        } else if is_slow {
            let error = Reason::UNSPECIFIED_ERROR.error("a packet has taken two minutes");
            self.phase = Phase::Ending(error.into());
        }
    }
}
