//! Decides when the timer of a connection ends it: it is idle, a partial frame does not progress, or
//! the peer does not read its replies.
//!
//! No I/O: the time is an argument. The clock is only read when the connection starts to wait and when
//! the timer fires, so a request that is answered at once never reads it. A partial frame is only
//! watched while the connection reads from the socket, as the peer cannot make progress otherwise.

use std::time::Duration;

use broker::limits::{
    FRAME_PRESSED_PERIOD, FRAME_PRESSED_SHARE, FRAME_PROGRESS_BYTES, FRAME_PROGRESS_PERIOD,
    FREE_OUTPUT_BYTES, READER_STALL_CROWDED_MAX, READER_STALL_MAX,
};

use super::ended::Ended;

/// The longest time between two checks of an idle connection.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(3600);

/// The state between two checks.
#[derive(Debug)]
pub(super) struct Watch {
    /// A request or a reply was handled since the last check.
    active: bool,
    idle_since: Duration,
    /// Progress of a partial frame, while the connection reads.
    frame: Option<Progress>,
    /// Progress of replies, while the peer does not read all of them.
    reply: Option<Progress>,
    /// The longest time until the next check.
    within: Duration,
}

/// What a connection waits for.
#[derive(Clone, Copy, Debug)]
pub(super) struct WaitsFor {
    /// The rest of a partial frame.
    pub(super) frame: bool,
    /// The peer, to read replies.
    pub(super) reader: bool,
    /// The connection holds memory that others may need.
    pub(super) holds_memory: bool,
}

/// Bytes since a point in time.
#[derive(Clone, Copy, Debug)]
struct Progress {
    since: Duration,
    bytes: usize,
}

/// The input of a check.
#[derive(Clone, Copy, Debug)]
pub(super) struct Situation {
    pub(super) now: Duration,
    pub(super) idle_max: Duration,
    /// A request is parked.
    pub(super) has_parked: bool,
    /// Bytes of the budget that a partial frame holds.
    pub(super) frame_bytes: usize,
    /// Memory of the replies, in bytes.
    pub(super) reply_bytes: usize,
    /// Other requests wait for memory.
    pub(super) pressed: bool,
    /// All replies together hold more than half of the byte budget.
    pub(super) crowded: bool,
}

impl Watch {
    pub(super) fn new(now: Duration) -> Watch {
        Watch { active: false, idle_since: now, frame: None, reply: None, within: Duration::MAX }
    }

    /// A request was handled or answered.
    pub(super) fn handled_request(&mut self) {
        self.active = true;
    }

    /// A frame is complete. The next one starts over.
    pub(super) fn frame_ended(&mut self) {
        self.frame = None;
    }

    pub(super) fn received(&mut self, bytes: usize) {
        if let Some(frame) = &mut self.frame {
            frame.bytes += bytes;
        }
    }

    pub(super) fn sent(&mut self, bytes: usize) {
        if let Some(reply) = &mut self.reply {
            reply.bytes += bytes;
        }
    }

    /// The connection starts to wait. Returns the time until the next check if the timer has to be set.
    pub(super) fn sleep(
        &mut self,
        now: impl Fn() -> Duration,
        waits: WaitsFor,
    ) -> Option<Duration> {
        let follow = |progress: &mut Option<Progress>, waits: bool| match progress {
            None if waits => *progress = Some(Progress { since: now(), bytes: 0 }),
            Some(_) if !waits => *progress = None,
            Some(_) | None => {}
        };
        follow(&mut self.frame, waits.frame);
        follow(&mut self.reply, waits.reader);

        let wanted = self.check_within(waits.holds_memory);
        (wanted < self.within).then(|| {
            self.within = wanted;
            wanted
        })
    }

    /// The time until the next check.
    fn check_within(&self, holds_memory: bool) -> Duration {
        match (self.frame, self.reply) {
            (None, None) => Duration::MAX,
            (Some(_), _) | (_, Some(_)) if holds_memory => FRAME_PRESSED_PERIOD,
            (Some(_), _) | (_, Some(_)) => FRAME_PROGRESS_PERIOD,
        }
    }

    /// The check that the timer makes. Returns the time until the next one, or why the connection ends.
    pub(super) fn check(&mut self, around: &Situation) -> Result<Duration, Ended> {
        let now = around.now;
        if std::mem::take(&mut self.active) || around.has_parked {
            self.idle_since = now;
        }

        let (period, share) = if around.pressed && around.frame_bytes > 0 {
            (FRAME_PRESSED_PERIOD, around.frame_bytes / FRAME_PRESSED_SHARE)
        } else {
            (FRAME_PROGRESS_PERIOD, 0)
        };

        if let Some(frame) = &mut self.frame
            && now.saturating_sub(frame.since) >= period
        {
            if frame.bytes < share.max(FRAME_PROGRESS_BYTES) {
                return Err(Ended::Stalled);
            }
            *frame = Progress { since: now, bytes: 0 };
            self.idle_since = now;
        }

        let is_pressed = around.crowded && around.reply_bytes > FREE_OUTPUT_BYTES;
        let stall_max = if is_pressed { READER_STALL_CROWDED_MAX } else { READER_STALL_MAX };
        if let Some(reply) = &mut self.reply {
            if reply.bytes > 0 {
                *reply = Progress { since: now, bytes: 0 };
                self.idle_since = now;
            } else if now.saturating_sub(reply.since) >= stall_max {
                return Err(Ended::SlowReader);
            }
        }

        let idle = now.saturating_sub(self.idle_since);
        if idle >= around.idle_max {
            return Err(Ended::Idle);
        }

        let until_idle = around.idle_max.saturating_sub(idle).min(CHECK_INTERVAL_MAX);
        let holds_memory = around.frame_bytes > 0 || around.reply_bytes > FREE_OUTPUT_BYTES;
        self.within = self.check_within(holds_memory);
        Ok(match self.frame {
            // At the end of the frame's period, if that is sooner.
            Some(frame) => {
                let end = frame.since + FRAME_PROGRESS_PERIOD;
                self.within.min(end.saturating_sub(now))
            }
            None => self.within.min(until_idle),
        })
    }
}

#[cfg(test)]
mod tests;
