//! What a lane keeps between the steps of its check.

use std::time::Duration;

use records::LeaderEpoch;

use super::comparison::Comparison;

/// How far the check of a lane is.
#[derive(Default)]
pub(crate) struct DeletionCheck {
    pub(super) comparison: Comparison,
    /// The source's leader and epoch that the check compares with. Another replica may be compacted differently.
    pub(super) leader: Option<(i32, LeaderEpoch)>,
    /// Whether the check runs next. It alternates with the fetches.
    pub(crate) has_turn: bool,
    /// Whether its last step has failed. A fetch that succeeds then does not end the lane's problem.
    pub(crate) is_failing: bool,
    /// The monotonic time until which the check has used up the mirror's rate.
    pub(super) throttled_until: Duration,
}

impl DeletionCheck {
    pub(crate) fn is_due(&self, now: Duration) -> bool {
        self.has_turn && now >= self.throttled_until
    }
}
