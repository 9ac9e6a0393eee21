//! Decides when the timer of a connection ends it: it is idle, a partial frame does not progress, or
//! the peer does not read its replies.
//!
//! No I/O: the time is an argument. The clock is only read when the connection starts to wait and when
//! the timer fires, so a request that is answered at once never reads it. A partial frame is only
//! watched while the connection reads from the socket, as the peer cannot make progress otherwise.

use std::time::Duration;

use broker::limits::{
    FRAME_PROGRESS_BYTES, FRAME_PROGRESS_PERIOD, FREE_OUTPUT_BYTES, READER_CHECK_PERIOD,
    READER_STALL_CROWDED_MAX, READER_STALL_MAX,
};

use super::ended::CloseCause;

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
    check_interval: Duration,
}

/// What a connection waits for.
#[derive(Clone, Copy, Debug)]
pub(super) struct WaitsFor {
    /// The rest of a partial frame.
    pub(super) frame: bool,
    /// The peer, to read replies.
    pub(super) reader: bool,
    /// The replies hold memory that others may need.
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
pub(super) struct CheckInput {
    pub(super) now: Duration,
    pub(super) idle_max: Duration,
    /// A request is parked.
    pub(super) has_parked: bool,
    /// Memory of the replies, in bytes.
    pub(super) reply_bytes: usize,
    /// All replies together hold more than half of the byte budget.
    pub(super) crowded: bool,
}

impl Watch {
    pub(super) fn new(now: Duration) -> Watch {
        Watch {
            active: false,
            idle_since: now,
            frame: None,
            reply: None,
            check_interval: Duration::MAX,
        }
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
        let track = |progress: &mut Option<Progress>, waits: bool| match progress {
            None if waits => *progress = Some(Progress { since: now(), bytes: 0 }),
            Some(_) if !waits => *progress = None,
            Some(_) | None => {}
        };
        track(&mut self.frame, waits.frame);
        track(&mut self.reply, waits.reader);

        let required = self.required_interval(waits.holds_memory);
        if required >= self.check_interval {
            return None;
        }
        self.check_interval = required;
        Some(required)
    }

    /// How soon the progress of a partial frame or of unread replies has to be checked.
    fn required_interval(&self, holds_memory: bool) -> Duration {
        match (self.frame, self.reply) {
            (None, None) => Duration::MAX,
            (_, Some(_)) if holds_memory => READER_CHECK_PERIOD,
            (Some(_), _) | (_, Some(_)) => FRAME_PROGRESS_PERIOD,
        }
    }

    /// Checks for a stalled frame, a slow reader and idleness. Returns the time until the next check, or why the connection ends.
    pub(super) fn check(&mut self, input: &CheckInput) -> Result<Duration, CloseCause> {
        let now = input.now;
        if std::mem::take(&mut self.active) || input.has_parked {
            self.idle_since = now;
        }

        self.check_frame(input)?;
        self.check_replies(input)?;

        let idle = now.saturating_sub(self.idle_since);
        if idle >= input.idle_max {
            return Err(CloseCause::Idle);
        }

        let until_idle = input.idle_max.saturating_sub(idle).min(CHECK_INTERVAL_MAX);
        let holds_memory = input.reply_bytes > FREE_OUTPUT_BYTES;
        self.check_interval = self.required_interval(holds_memory);
        Ok(match self.frame {
            // At the end of the frame's period, if that is sooner.
            Some(frame) => {
                let end = frame.since + FRAME_PROGRESS_PERIOD;
                self.check_interval.min(end.saturating_sub(now))
            }
            None => self.check_interval.min(until_idle),
        })
    }

    /// Fails if a partial frame has grown too little in its period.
    fn check_frame(&mut self, input: &CheckInput) -> Result<(), CloseCause> {
        let Some(frame) = &mut self.frame else { return Ok(()) };
        let now = input.now;
        if now.saturating_sub(frame.since) < FRAME_PROGRESS_PERIOD {
            return Ok(());
        }
        if frame.bytes < FRAME_PROGRESS_BYTES {
            return Err(CloseCause::Stalled);
        }

        *frame = Progress { since: now, bytes: 0 };
        self.idle_since = now;
        Ok(())
    }

    /// Fails if the peer has read nothing of its replies for too long.
    fn check_replies(&mut self, input: &CheckInput) -> Result<(), CloseCause> {
        let Some(reply) = &mut self.reply else { return Ok(()) };
        let now = input.now;
        let blocks_others = input.crowded && input.reply_bytes > FREE_OUTPUT_BYTES;
        let stall_max = if blocks_others { READER_STALL_CROWDED_MAX } else { READER_STALL_MAX };

        if reply.bytes > 0 {
            *reply = Progress { since: now, bytes: 0 };
            self.idle_since = now;
        } else if now.saturating_sub(reply.since) >= stall_max {
            return Err(CloseCause::SlowReader);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
