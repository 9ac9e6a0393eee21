//! Chooses the node that a client asks for metadata.
//!
//! A client stays with one node, so that it sees its own changes. It moves on if the metadata keeps
//! proving stale, because a node that is cut off from its cluster names the old leaders for ever.

use std::ops::Range;
use std::time::Duration;

/// The client switches nodes after failures have continued for this long. A failover ends much
/// sooner, and switching earlier could pick the node that has failed.
const SWITCH_BROKER_AFTER: Duration = Duration::from_secs(10);

/// Failures that are further apart than this count as separate series.
const FAILURE_GAP_MAX: Duration = Duration::from_secs(8);

#[derive(Debug, Default)]
pub(super) struct BrokerRotation {
    /// The address that the client has moved to. Before that, it asks the first node.
    preferred: Option<String>,
    /// The monotonic times of the first and the last of the current failures.
    failure_period: Option<Range<Duration>>,
}

impl BrokerRotation {
    pub(super) fn record_stale_metadata(&mut self, now: Duration) {
        let earlier = self
            .failure_period
            .take()
            .filter(|failures| now <= failures.end + FAILURE_GAP_MAX);
        self.failure_period = Some(earlier.map_or(now, |failures| failures.start)..now);
    }

    pub(super) fn prefer(&mut self, address: &str) {
        self.preferred = Some(address.to_owned());
    }

    /// Orders the broker `addresses` to request metadata from, with the preferred one first. Moves
    /// on to the next broker if failures that suggest stale metadata have continued for
    /// [`SWITCH_BROKER_AFTER`].
    pub(super) fn order_addresses(&mut self, mut addresses: Vec<String>) -> Vec<String> {
        let current = addresses
            .iter()
            .position(|address| Some(address) == self.preferred.as_ref());
        addresses.rotate_left(current.unwrap_or(0));

        let should_switch = self
            .failure_period
            .take_if(|failures| failures.end >= failures.start + SWITCH_BROKER_AFTER)
            .is_some();
        if should_switch && let Some(next) = addresses.get(1) {
            self.prefer(next);
            addresses.rotate_left(1);
        }
        addresses
    }
}
