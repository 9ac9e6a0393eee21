//! Chooses the node that a client asks for metadata.
//!
//! A client stays with one node, so that it sees its own changes. It moves on if the metadata keeps proving stale, because a node
//! that is cut off from its cluster names the old leaders for ever.

use std::ops::Range;
use std::time::Duration;

/// The client switches nodes after failures have continued for this long. A failover ends much sooner, and switching earlier
/// could pick the node that has failed.
const STALE_FOR: Duration = Duration::from_secs(10);

/// Failures that are further apart than this count as separate series.
const GAP_MAX: Duration = Duration::from_secs(8);

#[derive(Debug, Default)]
pub(super) struct Rotation {
    /// The address that the client has moved to. Before that, it asks the first node.
    chosen: Option<String>,
    /// The monotonic times of the first and the last of the current failures.
    failures: Option<Range<Duration>>,
}

impl Rotation {
    pub(super) fn note_stale(&mut self, now: Duration) {
        let earlier = self.failures.take().filter(|failures| now <= failures.end + GAP_MAX);
        self.failures = Some(earlier.map_or(now, |failures| failures.start)..now);
    }

    pub(super) fn choose(&mut self, address: &str) {
        self.chosen = Some(address.to_owned());
    }

    /// Rotates `addresses` so that the chosen node is first. Chooses the next one if failures have continued for [`STALE_FOR`].
    pub(super) fn order(&mut self, mut addresses: Vec<String>) -> Vec<String> {
        let current = addresses.iter().position(|address| Some(address) == self.chosen.as_ref());
        addresses.rotate_left(current.unwrap_or(0));

        let is_due =
            self.failures.take_if(|failures| failures.end >= failures.start + STALE_FOR).is_some();
        if is_due && let Some(next) = addresses.get(1) {
            self.choose(next);
            addresses.rotate_left(1);
        }
        addresses
    }
}
