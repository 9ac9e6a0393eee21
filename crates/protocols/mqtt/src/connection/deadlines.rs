//! All time limits of a connection, on one timer. The timer is set again only if it is due or too late.

use std::task::Context;
use std::time::Duration;

use env::clock::{Deadline, Timer};
use listeners::UNCOUNTED_BYTES;

use super::{Client, End};
use crate::codec::encode;
use crate::codec::packets::Reason;
use crate::limits::{PACKET_TIME, STALL_TIME};

impl Client {
    pub(super) fn poll_deadlines(
        &mut self,
        context: &mut Context<'_>,
        is_blocked: bool,
    ) -> Result<(), End> {
        let is_waiting = self.is_waiting();
        let all = &mut self.deadlines;
        if (is_blocked && !all.is_stalled) || (is_waiting && !is_blocked) {
            all.stall.get_or_insert_with(|| Deadline::after(STALL_TIME));
        }
        if self.input.bytes().len() > UNCOUNTED_BYTES {
            all.packet.get_or_insert_with(|| Deadline::after(PACKET_TIME));
        }

        let is_unread = self.intake.is_full() || self.input.waits_for_memory();
        let owes_pong = is_unread && self.session.is_held() && self.terms.keep_alive_seconds > 0;
        let period = Duration::from_millis(500 * u64::from(self.terms.keep_alive_seconds));
        all.pong = owes_pong.then(|| all.pong.unwrap_or_else(|| Deadline::after(period)));

        let Some(next) = [all.silence, all.packet, all.save, all.stall, all.pong, all.end]
            .into_iter()
            .flatten()
            .min()
        else {
            return Ok(());
        };

        let timer = all.timer.get_or_insert_with(|| Timer::at(next));
        if next < timer.deadline() {
            timer.set(next);
        }
        if timer.poll(context).is_pending() {
            return Ok(());
        }

        // The next poll sets it to the deadlines that are left.
        all.timer = None;
        self.again = true;
        let has_passed =
            |deadline: &mut Option<Deadline>| deadline.take_if(|it| it.has_passed()).is_some();
        if has_passed(&mut all.end) {
            return Err(End::Closed);
        }
        if has_passed(&mut all.pong) && self.output.len() == 0 {
            self.output.tail().extend(encode::PINGRESP);
        }
        if has_passed(&mut all.save) {
            self.saving.want();
        }
        if has_passed(&mut all.stall) {
            all.is_stalled = is_blocked;
            if is_blocked { self.session.stall() } else { self.session.shed() }
        }

        // A client that the broker does not listen to is not silent.
        let is_listening = self.ending.is_none() && !is_unread;
        let is_silent = has_passed(&mut all.silence);
        let is_slow = has_passed(&mut all.packet);
        if !is_listening {
            all.heard(self.terms.keep_alive_seconds);
        } else if is_silent {
            self.ending = Some(
                Reason::KEEP_ALIVE_TIMEOUT
                    .because("nothing has arrived for 1.5 keep-alive periods")
                    .into(),
            );
        } else if is_slow {
            self.ending =
                Some(Reason::UNSPECIFIED_ERROR.because("a packet has taken two minutes").into());
        }
        Ok(())
    }
}
