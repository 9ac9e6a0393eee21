//! Decides when the timer of a connection ends it: it is idle, a partial frame does not progress,
//! or the peer does not read its replies.
//!
//! No I/O: the time is an argument. The clock is only read when the connection starts to wait and
//! when the timer fires, so a request that is answered at once never reads it. A partial frame is
//! only watched while the connection reads from the socket, as the peer cannot make progress
//! otherwise.

use std::time::Duration;

use broker::limits::{
    FRAME_PROGRESS_BYTES, FRAME_PROGRESS_PERIOD, FREE_OUTPUT_BYTES, READER_CHECK_PERIOD,
    READER_STALL_CROWDED_MAX, READER_STALL_MAX,
};

use super::close_cause::CloseCause;

/// The longest time between two checks of an idle connection.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(3600);

/// Tracks a connection's activity between two checks of its timeouts.
#[derive(Debug)]
pub(super) struct TimeoutMonitor {
    /// A request or a reply was handled since the last check.
    was_active: bool,
    idle_since: Duration,
    /// Progress of a partial frame, while the connection reads.
    request_progress: Option<Progress>,
    /// Progress of replies, while the peer does not read all of them.
    response_progress: Option<Progress>,
    /// The longest time until the next check.
    check_interval: Duration,
}

/// What a connection waits for.
#[derive(Clone, Copy, Debug)]
pub(super) struct WaitingFor {
    /// The rest of a partial frame.
    pub(super) rest_of_request: bool,
    /// The peer, to read replies.
    pub(super) peer_to_read: bool,
    /// The replies hold memory that others may need.
    pub(super) holds_memory: bool,
}

/// Bytes since a point in time.
#[derive(Clone, Copy, Debug)]
struct Progress {
    since: Duration,
    bytes: usize,
}

/// The state of a connection when its timeouts are checked.
#[derive(Clone, Copy, Debug)]
pub(super) struct ConnectionStatus {
    pub(super) now: Duration,
    pub(super) idle_max: Duration,
    /// A request is parked.
    pub(super) has_parked_request: bool,
    /// Memory of the replies, in bytes.
    pub(super) unsent_bytes: usize,
    /// All replies together hold more than half of the byte budget.
    pub(super) is_memory_tight: bool,
}

impl TimeoutMonitor {
    pub(super) fn new(now: Duration) -> TimeoutMonitor {
        TimeoutMonitor {
            was_active: false,
            idle_since: now,
            request_progress: None,
            response_progress: None,
            check_interval: Duration::MAX,
        }
    }

    /// A request was handled or answered.
    pub(super) fn record_activity(&mut self) {
        self.was_active = true;
    }

    /// A frame is complete. The next one starts over.
    pub(super) fn record_frame_end(&mut self) {
        self.request_progress = None;
    }

    pub(super) fn record_received(&mut self, bytes: usize) {
        if let Some(frame) = &mut self.request_progress {
            frame.bytes += bytes;
        }
    }

    pub(super) fn record_sent(&mut self, bytes: usize) {
        if let Some(reply) = &mut self.response_progress {
            reply.bytes += bytes;
        }
    }

    /// Starts or stops tracking the progress of a partial request and of unread responses, when the
    /// connection's task goes to sleep. Returns the time until the next check if that is sooner
    /// than the one scheduled.
    pub(super) fn on_sleep(
        &mut self,
        now: impl Fn() -> Duration,
        waits: WaitingFor,
    ) -> Option<Duration> {
        let track = |progress: &mut Option<Progress>, waits: bool| match progress {
            None if waits => {
                *progress = Some(Progress {
                    since: now(),
                    bytes: 0,
                });
            }
            Some(_) if !waits => *progress = None,
            Some(_) | None => {}
        };
        track(&mut self.request_progress, waits.rest_of_request);
        track(&mut self.response_progress, waits.peer_to_read);

        let interval = self.required_interval(waits.holds_memory);
        if interval >= self.check_interval {
            return None;
        }
        self.check_interval = interval;
        Some(interval)
    }

    /// How soon the progress of a partial request or of unread responses has to be checked.
    /// `holds_memory` says that the unread responses take memory that other connections may need.
    fn required_interval(&self, holds_memory: bool) -> Duration {
        match (self.request_progress, self.response_progress) {
            (None, None) => Duration::MAX,
            (_, Some(_)) if holds_memory => READER_CHECK_PERIOD,
            (Some(_), _) | (_, Some(_)) => FRAME_PROGRESS_PERIOD,
        }
    }

    /// Checks the connection's three timeouts: a request that stops arriving halfway, responses
    /// that the peer does not read, and idleness. Returns the time until the next check, or why the
    /// connection ends.
    pub(super) fn check(&mut self, status: &ConnectionStatus) -> Result<Duration, CloseCause> {
        let now = status.now;
        if std::mem::take(&mut self.was_active) || status.has_parked_request {
            self.idle_since = now;
        }

        self.check_request_progress(status)?;
        self.check_response_progress(status)?;

        let idle = now.saturating_sub(self.idle_since);
        if idle >= status.idle_max {
            return Err(CloseCause::Idle);
        }

        let until_idle = status.idle_max.saturating_sub(idle).min(CHECK_INTERVAL_MAX);
        // The memory budget does not count the first `FREE_OUTPUT_BYTES` of a connection's
        // responses.
        let holds_memory = status.unsent_bytes > FREE_OUTPUT_BYTES;
        self.check_interval = self.required_interval(holds_memory);
        Ok(match self.request_progress {
            // At the end of the frame's period, if that is sooner.
            Some(frame) => {
                let end = frame.since + FRAME_PROGRESS_PERIOD;
                self.check_interval.min(end.saturating_sub(now))
            }
            None => self.check_interval.min(until_idle),
        })
    }

    /// Fails if too few bytes of a partial request have arrived in the last
    /// `FRAME_PROGRESS_PERIOD`. Otherwise starts the next period once this one is over.
    fn check_request_progress(&mut self, status: &ConnectionStatus) -> Result<(), CloseCause> {
        let Some(frame) = &mut self.request_progress else {
            return Ok(());
        };
        let now = status.now;
        if now.saturating_sub(frame.since) < FRAME_PROGRESS_PERIOD {
            return Ok(());
        }
        if frame.bytes < FRAME_PROGRESS_BYTES {
            return Err(CloseCause::Stalled);
        }

        *frame = Progress {
            since: now,
            bytes: 0,
        };
        // A request that is still arriving counts as activity.
        self.idle_since = now;
        Ok(())
    }

    /// Fails if the peer has read nothing of its responses for too long. The limit is shorter if
    /// they take memory while the broker is short of it.
    fn check_response_progress(&mut self, status: &ConnectionStatus) -> Result<(), CloseCause> {
        let Some(progress) = &mut self.response_progress else {
            return Ok(());
        };
        let now = status.now;
        let blocks_others = status.is_memory_tight && status.unsent_bytes > FREE_OUTPUT_BYTES;
        let stall_max = if blocks_others {
            READER_STALL_CROWDED_MAX
        } else {
            READER_STALL_MAX
        };

        if progress.bytes > 0 {
            *progress = Progress {
                since: now,
                bytes: 0,
            };
            self.idle_since = now;
        } else if now.saturating_sub(progress.since) >= stall_max {
            return Err(CloseCause::SlowReader);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
