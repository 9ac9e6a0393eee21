//! All time limits of a connection, on one timer. The timer is set again only if it is due or too late.

use std::task::{Context, Poll, ready};
use std::time::Duration;

use env::clock::{Deadline, Timer};
use listeners::UNCOUNTED_BYTES;

use super::{Client, End, Phase};
use crate::codec::encode;
use crate::codec::packets::Reason;
use crate::limits::{PACKET_TIME, STALL_TIME};

/// Clears a deadline that has passed, and returns whether it has.
fn take_passed(deadline: &mut Option<Deadline>) -> bool {
    deadline.take_if(|it| it.has_passed()).is_some()
}

impl Client {
    /// Starts the deadlines that apply now, and acts on those that have passed.
    pub(super) fn poll_deadlines(
        &mut self,
        context: &mut Context<'_>,
        is_delivery_blocked: bool,
    ) -> Result<(), End> {
        self.start_delivery_deadline(is_delivery_blocked);
        if self.input.bytes().len() > UNCOUNTED_BYTES {
            self.deadlines.packet.get_or_insert_with(|| Deadline::after(PACKET_TIME));
        }

        let is_reading_paused = self.intake.is_full() || self.input.waits_for_memory();
        let keep_alive_seconds = self.negotiated.keep_alive_seconds;
        if is_reading_paused && self.session.is_held() && keep_alive_seconds > 0 {
            let period = Duration::from_millis(500 * u64::from(keep_alive_seconds));
            self.deadlines.pong.get_or_insert_with(|| Deadline::after(period));
        } else {
            self.deadlines.pong = None;
        }

        if self.poll_timer(context).is_pending() {
            return Ok(());
        }
        self.needs_another_poll = true;

        if take_passed(&mut self.deadlines.end) {
            return Err(End::Closed);
        }
        if take_passed(&mut self.deadlines.pong) && self.output.len() == 0 {
            self.output.tail().extend(encode::PINGRESP);
        }
        if take_passed(&mut self.deadlines.save) {
            self.saving.request();
        }
        if take_passed(&mut self.deadlines.stall) {
            self.deadlines.is_stalled = is_delivery_blocked;
            if is_delivery_blocked { self.session.stall() } else { self.session.shed() }
        }
        self.check_read_timeouts(is_reading_paused);
        Ok(())
    }

    /// Limits how long the session keeps messages in memory while the client or the session itself holds deliveries up.
    fn start_delivery_deadline(&mut self, is_delivery_blocked: bool) {
        let is_held_up =
            if is_delivery_blocked { !self.deadlines.is_stalled } else { self.is_waiting() };
        if is_held_up {
            self.deadlines.stall.get_or_insert_with(|| Deadline::after(STALL_TIME));
        }
    }

    /// Ready when the timer fires. It is set no later than the earliest deadline, and may fire early.
    fn poll_timer(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let all = &mut self.deadlines;
        let deadlines = [all.silence, all.packet, all.save, all.stall, all.pong, all.end];
        let Some(earliest) = deadlines.into_iter().flatten().min() else { return Poll::Pending };

        let timer = all.timer.get_or_insert_with(|| Timer::at(earliest));
        if earliest < timer.deadline() {
            timer.set(earliest);
        }
        ready!(timer.poll(context));

        // The next poll sets a new timer for the deadlines that are left.
        all.timer = None;
        Poll::Ready(())
    }

    /// Ends the connection if the client has been silent for too long, or sends a packet too slowly.
    fn check_read_timeouts(&mut self, is_reading_paused: bool) {
        let is_silent = take_passed(&mut self.deadlines.silence);
        let is_slow = take_passed(&mut self.deadlines.packet);

        if self.phase.is_ending() || is_reading_paused {
            // A client that the broker does not read from is not silent.
            self.deadlines.restart_keep_alive(self.negotiated.keep_alive_seconds);
        } else if is_silent {
            let fault = Reason::KEEP_ALIVE_TIMEOUT
                .because("nothing has arrived for 1.5 keep-alive periods");
            self.phase = Phase::Ending(fault.into());
        } else if is_slow {
            let fault = Reason::UNSPECIFIED_ERROR.because("a packet has taken two minutes");
            self.phase = Phase::Ending(fault.into());
        }
    }
}
