//! Which partitions share a fetch.
//!
//! A fetch costs time for each partition that it names, and returns at the first record. So the
//! partitions with recent records have a fetch of their own, while that of all others keeps
//! waiting.

use std::time::Duration;

use crate::limits::QUIET_AFTER;

/// Whether a partition has had records lately.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Traffic {
    Active,
    Quiet,
}

impl Traffic {
    /// Classifies a partition by when it last got records, if ever. Both times are monotonic.
    pub(crate) fn classify(last_append_at: Option<Duration>, now: Duration) -> Traffic {
        match last_append_at {
            Some(appended_at) if now < appended_at + QUIET_AFTER => Traffic::Active,
            _ => Traffic::Quiet,
        }
    }
}

/// The partitions of a mirror that share a fetch. Each group has at most one fetch in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct FetchGroup {
    pub(crate) source_node: i32,
    pub(crate) traffic: Traffic,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_without_records_is_quiet_from_the_start() {
        assert_eq!(Traffic::classify(None, Duration::ZERO), Traffic::Quiet);
    }

    #[test]
    fn a_record_makes_a_partition_active_for_a_while() {
        let appended_at = Duration::from_secs(100);
        let after = |pause: Duration| Traffic::classify(Some(appended_at), appended_at + pause);

        assert_eq!(after(Duration::ZERO), Traffic::Active);
        assert_eq!(after(QUIET_AFTER / 2), Traffic::Active);
        assert_eq!(after(QUIET_AFTER), Traffic::Quiet);
    }
}
