//! The in-flight records of a queue: those that were delivered and are not done.
//!
//! They are kept as ranges that do not overlap. Indexes by state keep a fetch cheap, however many
//! records wait for a retry.

use deadlines::Deadlines;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use records::Offset;

use super::terms::{ConsumerId, DeadLetterCause};

/// The delivery state of open records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum DeliveryState {
    /// Any consumer may acquire them.
    Available,
    /// A consumer has them.
    Acquired { holder: ConsumerId, until: Duration },
    /// They wait for their next delivery.
    Waiting { until: Duration },
    /// They wait for earlier records with their ordering keys.
    Blocked,
    /// They wait for the dead-letter topic.
    Dead(DeadLetterCause),
}

/// Consecutive records in the same state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct InFlightRange {
    pub(super) offsets: Range<Offset>,
    pub(super) delivery_count: i16,
    pub(super) state: DeliveryState,
}

/// All ranges of in-flight records. They are keyed by their end offsets, so that a look-up finds
/// the first range at or after an offset.
#[derive(Clone, Debug, Default)]
pub(super) struct InFlightRecords {
    ranges: BTreeMap<Offset, InFlightRange>,
    available: BTreeSet<Offset>,
    dead: BTreeSet<Offset>,
    timers: Deadlines<Duration, Offset>,
    count: i64,
    acquired_count: i64,
}

impl InFlightRecords {
    pub(super) fn count(&self) -> i64 {
        self.count
    }

    pub(super) fn acquired_count(&self) -> i64 {
        self.acquired_count
    }

    /// The ranges with records at or after an offset.
    pub(super) fn ranges_from(&self, offset: Offset) -> impl Iterator<Item = &InFlightRange> {
        self.ranges.range(offset.next()..).map(|(_, range)| range)
    }

    /// The available ranges with records at or after an offset.
    pub(super) fn available_from(&self, offset: Offset) -> impl Iterator<Item = &InFlightRange> {
        self.available
            .range(offset.next()..)
            .filter_map(|end| self.ranges.get(end))
    }

    pub(super) fn dead(&self) -> impl Iterator<Item = &InFlightRange> {
        self.dead.iter().filter_map(|end| self.ranges.get(end))
    }

    /// When the first lock or retry delay ends, and the offsets that it is for.
    pub(super) fn next_timer(&self) -> Option<(Duration, Range<Offset>)> {
        let (until, end) = self.timers.first()?;
        Some((until, self.ranges.get(end)?.offsets.clone()))
    }

    /// Inserts a range of records, none of which may be in flight yet. Merges it with the range
    /// before it if their states are equal.
    pub(super) fn insert(&mut self, mut range: InFlightRange) {
        if range.offsets.is_empty() {
            return;
        }

        let has_same_state = |other: &InFlightRange| {
            other.delivery_count == range.delivery_count && other.state == range.state
        };
        // Ranges are keyed by their end, so this finds the one that ends where the new one starts.
        if self
            .ranges
            .get(&range.offsets.start)
            .is_some_and(has_same_state)
            && let Some(previous) = self.remove(range.offsets.start)
        {
            range.offsets.start = previous.offsets.start;
        }

        let end = range.offsets.end;
        let len = range.offsets.end - range.offsets.start;
        self.count += len;
        self.acquired_count += if matches!(range.state, DeliveryState::Acquired { .. }) {
            len
        } else {
            0
        };
        match range.state {
            // These states have no timeout.
            DeliveryState::Blocked
            | DeliveryState::Acquired {
                until: Duration::MAX,
                ..
            } => {}
            DeliveryState::Available => _ = self.available.insert(end),
            DeliveryState::Dead(_) => _ = self.dead.insert(end),
            DeliveryState::Acquired { until, .. } | DeliveryState::Waiting { until } => {
                self.timers.set(until, end);
            }
        }
        self.ranges.insert(end, range);
    }

    /// Removes the in-flight records among `offsets`, and returns them in order. Ranges that
    /// overlap only in part are split.
    pub(super) fn take(&mut self, offsets: &Range<Offset>) -> Vec<InFlightRange> {
        let overlapping = self
            .ranges_from(offsets.start)
            .take_while(|range| range.offsets.start < offsets.end);
        let ends: Vec<Offset> = overlapping.map(|range| range.offsets.end).collect();
        let mut removed: Vec<InFlightRange> = ends
            .into_iter()
            .filter_map(|end| self.remove(end))
            .collect();
        for range in &mut removed {
            let Range { start, end } = range.offsets;
            // Put back the parts outside of `offsets`. Inserting an empty range does nothing.
            self.insert(InFlightRange {
                offsets: start..offsets.start,
                ..range.clone()
            });
            self.insert(InFlightRange {
                offsets: offsets.end..end,
                ..range.clone()
            });
            range.offsets = start.max(offsets.start)..end.min(offsets.end);
        }
        removed
    }

    /// Removes the range that ends at `end`, also from the counts and the indexes.
    fn remove(&mut self, end: Offset) -> Option<InFlightRange> {
        let range = self.ranges.remove(&end)?;
        let len = end - range.offsets.start;
        self.count -= len;
        self.acquired_count -= if matches!(range.state, DeliveryState::Acquired { .. }) {
            len
        } else {
            0
        };
        match range.state {
            DeliveryState::Blocked
            | DeliveryState::Acquired {
                until: Duration::MAX,
                ..
            } => {}
            DeliveryState::Available => _ = self.available.remove(&end),
            DeliveryState::Dead(_) => _ = self.dead.remove(&end),
            DeliveryState::Acquired { until, .. } | DeliveryState::Waiting { until } => {
                self.timers.cancel(until, end);
            }
        }
        Some(range)
    }
}
