//! The time of the cluster: what the majority of its nodes' clocks say.
//!
//! Each answer to a ping carries the node's wall clock. The leader takes the median, and its next
//! ping tells the node what the time was at that answer. Every node counts on from there with its
//! monotonic clock. A node whose wall clock is off by more than [`TOLERANCE_MS`] uses that count
//! instead. So a clock that jumps deletes, expires and fires nothing, not even for a moment, and a
//! TTL is stamped and judged on one clock.
//!
//! Without a majority, the nodes keep the time that they last agreed on. If there is none, the
//! earliest clock counts, because it deletes least. New messages then get the time of the latest
//! clock, which may turn out to be the right one. A node that is alone uses its own clock.
//!
//! An *origin* is a wall time minus this node's monotonic time, in milliseconds. The lock is held
//! for a comparison.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use env::Clock;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::ids::NodeId;

/// A node uses its own wall clock while that is this close to the cluster's time.
const TOLERANCE_MS: u64 = 250;

/// Clocks agree if they are this close to their median.
const AGREEMENT_MS: u64 = 500;

/// A clock is reported if it is further off than this.
const SKEW_WARNING_MS: u64 = 1_000;

/// An answer to a ping counts for this long.
const SAMPLE_TTL_MS: i64 = 3_000;

/// The origin of a node that has compared its clock with no other.
const NO_ORIGIN: i64 = i64::MIN;

/// The clock of a node: the machine's, corrected to the cluster's time.
#[derive(Debug)]
pub struct ClusterClock {
    system_clock: Arc<dyn Clock>,
    origin: AtomicI64,
    /// Without an agreed time, how far the latest clock is ahead of the earliest.
    uncertainty_ms: AtomicI64,
    state: Mutex<ClockState>,
}

#[derive(Debug, Default)]
struct ClockState {
    /// Whether a majority has agreed on the origin.
    is_agreed: bool,
    /// Whether this process began alone, so that its clock stands until a majority says otherwise.
    was_alone: bool,
    /// This node's last answer: its wall time and its monotonic time.
    last_reading: Option<(i64, i64)>,
    /// On the leader: the last answer of each other node.
    samples: BTreeMap<NodeId, ClockSample>,
    /// The nodes whose clocks are far off, and how far they are ahead.
    skewed_nodes: BTreeMap<NodeId, i64>,
}

/// A node's clock, in its answer to a ping.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct ClockReading {
    wall_ms: i64,
    /// The cluster's time, if a majority has told this node.
    agreed_ms: Option<i64>,
}

/// What a ping says about time.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct ClockSync {
    /// The wall time in the node's last answer, and what the cluster's time was then.
    correction: Option<(i64, i64)>,
    is_agreed: bool,
    uncertainty_ms: i64,
    skewed_nodes: BTreeMap<NodeId, i64>,
}

/// A reading, taken between two times of the leader's monotonic clock.
#[derive(Clone, Copy, Debug)]
struct ClockSample {
    reading: ClockReading,
    sent_ms: i64,
    arrived_ms: i64,
}

impl ClockSample {
    /// The origin that follows from the time `wall_ms` in this answer. The node read its clock
    /// somewhere between the ping and the answer's arrival, so a range of origins fits. Returns the
    /// one closest to `near`.
    fn origin(&self, wall_ms: i64, near: i64) -> i64 {
        near.min(wall_ms.saturating_sub(self.sent_ms))
            .max(wall_ms.saturating_sub(self.arrived_ms))
    }

    /// How far the node's clock is ahead of `origin` at least.
    fn ahead_ms(&self, origin: i64) -> i64 {
        self.origin(self.reading.wall_ms, origin)
            .saturating_sub(origin)
    }
}

fn ms(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

impl Clock for ClusterClock {
    fn wall_ms(&self) -> i64 {
        let system_ms = self.system_clock.wall_ms();
        self.cluster_time_ms()
            .filter(|cluster_ms| cluster_ms.abs_diff(system_ms) > TOLERANCE_MS)
            .unwrap_or(system_ms)
    }

    fn latest_ms(&self) -> i64 {
        self.wall_ms().saturating_add(self.uncertainty_ms())
    }

    fn monotonic(&self) -> Duration {
        self.system_clock.monotonic()
    }
}

impl ClusterClock {
    /// A clock that shows the machine's time until the quorum corrects it.
    #[must_use]
    pub fn new(system_clock: Arc<dyn Clock>) -> ClusterClock {
        ClusterClock {
            system_clock,
            origin: AtomicI64::new(NO_ORIGIN),
            uncertainty_ms: 0.into(),
            state: Mutex::default(),
        }
    }

    fn origin(&self) -> Option<i64> {
        Some(self.origin.load(Ordering::Relaxed)).filter(|origin| *origin != NO_ORIGIN)
    }

    pub(super) fn uncertainty_ms(&self) -> i64 {
        self.uncertainty_ms.load(Ordering::Relaxed)
    }

    /// The cluster's time, counted from the origin with the monotonic clock. `None` without an
    /// origin.
    fn cluster_time_ms(&self) -> Option<i64> {
        Some(self.origin()?.saturating_add(ms(self.monotonic())))
    }

    /// Forgets the cluster's time, because this node has no other to compare its clock with.
    pub(super) fn reset_to_local(&self) {
        *self.state.lock() = ClockState {
            was_alone: true,
            ..ClockState::default()
        };
        self.origin.store(NO_ORIGIN, Ordering::Relaxed);
        self.uncertainty_ms.store(0, Ordering::Relaxed);
    }

    /// Reads the clock for the answer to a ping.
    pub(super) fn read(&self) -> ClockReading {
        let mut state = self.state.lock();
        let wall_ms = self.system_clock.wall_ms();
        state.last_reading = Some((wall_ms, ms(self.monotonic())));
        ClockReading {
            wall_ms,
            agreed_ms: self.cluster_time_ms().filter(|_| state.is_agreed),
        }
    }

    /// Adopts the cluster's time from a ping of the quorum's leader. `origin` stores it as the
    /// difference from this node's monotonic clock.
    ///
    /// The correction says what the cluster's time was when this node last read its clock for the
    /// leader, so the delay of the ping does not matter. A time that a majority agreed on is never
    /// replaced by a disputed one.
    pub(super) fn apply_sync(&self, local_id: NodeId, sync: ClockSync) {
        let mut state = self.state.lock();
        if let (Some((wall_ms, read_at_ms)), Some((corrected_wall_ms, cluster_ms))) =
            (state.last_reading, sync.correction)
            && corrected_wall_ms == wall_ms
            && (sync.is_agreed || !state.is_agreed)
        {
            self.origin
                .store(cluster_ms.saturating_sub(read_at_ms), Ordering::Relaxed);
            self.uncertainty_ms
                .store(sync.uncertainty_ms, Ordering::Relaxed);
            state.is_agreed = sync.is_agreed;
        }
        state.update_skewed_nodes(local_id, sync.skewed_nodes);
    }

    /// The clock correction that the leader's next ping carries to `node`: the wall time in that
    /// node's last response, and the cluster's time at that moment. `origin` is the cluster's time
    /// minus this node's monotonic time.
    pub(super) fn sync_for(&self, node: NodeId) -> ClockSync {
        let state = self.state.lock();
        let correction = state
            .samples
            .get(&node)
            .zip(self.origin())
            .map(|(sample, origin)| {
                let wall_ms = sample.reading.wall_ms;
                (wall_ms, wall_ms.saturating_sub(sample.ahead_ms(origin)))
            });
        ClockSync {
            correction,
            is_agreed: state.is_agreed,
            uncertainty_ms: self.uncertainty_ms(),
            skewed_nodes: state.skewed_nodes.clone(),
        }
    }

    /// On the quorum's leader: records the clock `reading` with which `node` answered a ping, and
    /// recomputes the cluster's time. That is the median if a majority of all members agrees with
    /// it, else the last agreed time, else the earliest clock.
    ///
    /// An *origin* is a wall time minus this node's monotonic time.
    pub(super) fn record_sample(
        &self,
        local_id: NodeId,
        member_count: usize,
        node: NodeId,
        reading: ClockReading,
        sent_at: Duration,
    ) {
        let mut state = self.state.lock();
        let now_ms = ms(self.monotonic());
        state.samples.insert(
            node,
            ClockSample {
                reading,
                sent_ms: ms(sent_at),
                arrived_ms: now_ms,
            },
        );
        state
            .samples
            .retain(|_, sample| now_ms - sample.sent_ms < SAMPLE_TTL_MS);
        if state.samples.is_empty() {
            return;
        }

        let local_origin = self.system_clock.wall_ms().saturating_sub(now_ms);
        let previous_origin = self.origin().unwrap_or(local_origin);
        let peer_origins = state
            .samples
            .values()
            .map(|sample| sample.origin(sample.reading.wall_ms, previous_origin));
        let mut origins = Vec::from_iter(peer_origins.chain([local_origin]));
        origins.sort_unstable();

        let median = origins[(origins.len() - 1) / 2];
        let agreeing_count = origins
            .iter()
            .filter(|origin| origin.abs_diff(median) <= AGREEMENT_MS)
            .count();
        let agreed_origin =
            |sample: &ClockSample| Some(sample.origin(sample.reading.agreed_ms?, previous_origin));
        let agreed = (2 * agreeing_count > member_count)
            .then_some(median)
            .or((state.is_agreed || state.was_alone).then_some(previous_origin))
            .or_else(|| state.samples.values().find_map(agreed_origin));
        let origin = agreed.unwrap_or(origins[0]);
        state.is_agreed = agreed.is_some();
        self.origin.store(origin, Ordering::Relaxed);

        let latest = agreed.unwrap_or(origins[origins.len() - 1]);
        self.uncertainty_ms
            .store(latest.saturating_sub(origin), Ordering::Relaxed);
        let skews = state
            .samples
            .iter()
            .map(|(node, sample)| (*node, sample.ahead_ms(origin)));
        let skews = skews.chain([(local_id, local_origin.saturating_sub(origin))]);
        let skewed_nodes = skews
            .filter(|(_, ms)| ms.unsigned_abs() > SKEW_WARNING_MS)
            .collect();
        state.update_skewed_nodes(local_id, skewed_nodes);
    }

    /// Whether this node has compared its clock with another, or needs none.
    pub(super) fn is_compared(&self) -> bool {
        self.origin().is_some() || self.state.lock().was_alone
    }

    /// The nodes whose clocks are far from the cluster's time, with the milliseconds that they are
    /// ahead.
    pub(super) fn skewed_nodes(&self) -> BTreeMap<NodeId, i64> {
        self.state.lock().skewed_nodes.clone()
    }
}

impl ClockState {
    /// Stores which nodes have clocks that are far off, and warns when this node becomes one of
    /// them.
    fn update_skewed_nodes(&mut self, local_id: NodeId, skewed_nodes: BTreeMap<NodeId, i64>) {
        let was_skewed = self.skewed_nodes.contains_key(&local_id);
        if !was_skewed && let Some(ahead_ms) = skewed_nodes.get(&local_id) {
            tracing::warn!(
                ahead_ms,
                "this machine's clock differs from those of the other nodes, so the node uses their time; set the clock"
            );
        }
        self.skewed_nodes = skewed_nodes;
    }
}

#[cfg(test)]
mod tests;
