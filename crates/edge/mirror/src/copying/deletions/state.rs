//! What a partition worker keeps between the steps of its check for missed tombstones.

use std::time::Duration;

use records::LeaderEpoch;

use super::comparison::LogComparison;

/// How far a partition's check for missed tombstones is.
#[derive(Default)]
pub(crate) struct DeletionCheck {
    pub(super) comparison: LogComparison,
    /// The source's leader and epoch that the check compares with. Another replica may be compacted
    /// differently.
    pub(super) leader: Option<(i32, LeaderEpoch)>,
    /// Whether the check runs next. It alternates with the fetches.
    pub(crate) runs_next: bool,
    /// Whether its last step has failed. A fetch that succeeds then does not end the partition's
    /// problem.
    pub(crate) is_failing: bool,
    /// The monotonic time until which the check has used up the mirror's rate.
    pub(super) throttled_until: Duration,
}

impl DeletionCheck {
    pub(crate) fn is_due(&self, now: Duration) -> bool {
        self.runs_next && now >= self.throttled_until
    }
}
