//! The time of the cluster: what the majority of its nodes' clocks say.
//!
//! Each answer to a ping carries the node's wall clock. The leader takes the median, and its next ping tells the node what the
//! time was at that answer. Every node counts on from there with its monotonic clock. A node whose wall clock is off by more than
//! [`TOLERANCE_MS`] uses that count instead. So a clock that jumps deletes, expires and fires nothing, not even for a moment, and
//! a TTL is stamped and judged on one clock.
//!
//! Without a majority, the nodes keep the time that they last agreed on. If there is none, the earliest clock counts, because it
//! deletes least. New messages then get the time of the latest clock, which may turn out to be the right one.
//! A node that is alone uses its own clock.
//!
//! An *origin* is a wall time minus this node's monotonic time, in milliseconds. The lock is held for a comparison.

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
const AGREE_MS: u64 = 500;

/// A clock is reported if it is further off than this.
const REPORTED_MS: u64 = 1_000;

/// An answer to a ping counts for this long.
const FRESH_MS: i64 = 3_000;

/// The origin of a node that has compared its clock with no other.
const NO_ORIGIN: i64 = i64::MIN;

/// The clock of a node: the machine's, corrected to the cluster's time.
#[derive(Debug)]
pub struct ClusterClock {
    machine: Arc<dyn Clock>,
    origin: AtomicI64,
    /// Without an agreed time, how far the latest clock is ahead of the earliest.
    doubt_ms: AtomicI64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Whether a majority has agreed on the origin.
    is_agreed: bool,
    /// Whether this process began alone, so that its clock stands until a majority says otherwise.
    was_alone: bool,
    /// This node's last answer: its wall time and its monotonic time.
    answered: Option<(i64, i64)>,
    /// On the leader: the last answer of each other node.
    answers: BTreeMap<NodeId, Answer>,
    /// The nodes whose clocks are far off, and how far they are ahead.
    far_off: BTreeMap<NodeId, i64>,
}

/// A node's clock, in its answer to a ping.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Reading {
    wall_ms: i64,
    /// The cluster's time, if a majority has told this node.
    agreed_ms: Option<i64>,
}

/// What a ping says about time.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Timing {
    /// The wall time in the node's last answer, and what the cluster's time was then.
    correction: Option<(i64, i64)>,
    is_agreed: bool,
    doubt_ms: i64,
    far_off: BTreeMap<NodeId, i64>,
}

/// A reading, taken between two times of the leader's monotonic clock.
#[derive(Clone, Copy, Debug)]
struct Answer {
    reading: Reading,
    sent_ms: i64,
    arrived_ms: i64,
}

impl Answer {
    /// The origin that follows from the time `wall_ms` in this answer. The node read its clock somewhere between the ping and the
    /// answer's arrival, so a range of origins fits. Returns the one closest to `near`.
    fn origin(&self, wall_ms: i64, near: i64) -> i64 {
        near.min(wall_ms.saturating_sub(self.sent_ms)).max(wall_ms.saturating_sub(self.arrived_ms))
    }

    /// How far the node's clock is ahead of `origin` at least.
    fn ahead_ms(&self, origin: i64) -> i64 {
        self.origin(self.reading.wall_ms, origin).saturating_sub(origin)
    }
}

fn ms(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

impl Clock for ClusterClock {
    fn wall_ms(&self) -> i64 {
        let own = self.machine.wall_ms();
        self.counted_ms().filter(|it| it.abs_diff(own) > TOLERANCE_MS).unwrap_or(own)
    }

    fn latest_ms(&self) -> i64 {
        self.wall_ms().saturating_add(self.doubt_ms())
    }

    fn monotonic(&self) -> Duration {
        self.machine.monotonic()
    }
}

impl ClusterClock {
    /// A clock that shows the machine's time until the quorum corrects it.
    #[must_use]
    pub fn new(machine: Arc<dyn Clock>) -> ClusterClock {
        ClusterClock {
            machine,
            origin: AtomicI64::new(NO_ORIGIN),
            doubt_ms: 0.into(),
            state: Mutex::default(),
        }
    }

    fn origin(&self) -> Option<i64> {
        Some(self.origin.load(Ordering::Relaxed)).filter(|origin| *origin != NO_ORIGIN)
    }

    pub(super) fn doubt_ms(&self) -> i64 {
        self.doubt_ms.load(Ordering::Relaxed)
    }

    /// The cluster's time, counted from the origin with the monotonic clock. `None` without an origin.
    fn counted_ms(&self) -> Option<i64> {
        Some(self.origin()?.saturating_add(ms(self.monotonic())))
    }

    /// Forgets the cluster's time, because this node has no other to compare its clock with.
    pub(super) fn stand_alone(&self) {
        *self.state.lock() = State { was_alone: true, ..State::default() };
        self.origin.store(NO_ORIGIN, Ordering::Relaxed);
        self.doubt_ms.store(0, Ordering::Relaxed);
    }

    /// Reads the clock for the answer to a ping.
    pub(super) fn read(&self) -> Reading {
        let mut state = self.state.lock();
        let wall_ms = self.machine.wall_ms();
        state.answered = Some((wall_ms, ms(self.monotonic())));
        Reading { wall_ms, agreed_ms: self.counted_ms().filter(|_| state.is_agreed) }
    }

    /// Adopts the cluster's time from a ping of the leader. The correction refers to this node's last answer, so the delay of the
    /// ping does not matter. An agreed time is never replaced by a disputed one.
    pub(super) fn follow(&self, own_id: NodeId, timing: Timing) {
        let mut state = self.state.lock();
        if let (Some((wall_ms, then_ms)), Some((corrected, cluster_ms))) =
            (state.answered, timing.correction)
            && corrected == wall_ms
            && (timing.is_agreed || !state.is_agreed)
        {
            self.origin.store(cluster_ms.saturating_sub(then_ms), Ordering::Relaxed);
            self.doubt_ms.store(timing.doubt_ms, Ordering::Relaxed);
            state.is_agreed = timing.is_agreed;
        }
        state.report(own_id, timing.far_off);
    }

    /// What the leader's next ping tells a node.
    pub(super) fn timing_for(&self, node: NodeId) -> Timing {
        let state = self.state.lock();
        let correction = state.answers.get(&node).zip(self.origin()).map(|(answer, origin)| {
            let wall_ms = answer.reading.wall_ms;
            (wall_ms, wall_ms.saturating_sub(answer.ahead_ms(origin)))
        });
        Timing {
            correction,
            is_agreed: state.is_agreed,
            doubt_ms: self.doubt_ms(),
            far_off: state.far_off.clone(),
        }
    }

    /// On the leader: records the `reading` with which `node` answered a ping from the time `sent`, and recomputes the cluster's
    /// time. That is the median if a majority of all `members` agrees with it, else the last agreed time, else the earliest
    /// clock.
    pub(super) fn compare(
        &self,
        own_id: NodeId,
        members: usize,
        node: NodeId,
        reading: Reading,
        sent: Duration,
    ) {
        let mut state = self.state.lock();
        let now_ms = ms(self.monotonic());
        state.answers.insert(node, Answer { reading, sent_ms: ms(sent), arrived_ms: now_ms });
        state.answers.retain(|_, answer| now_ms - answer.sent_ms < FRESH_MS);
        if state.answers.is_empty() {
            return;
        }

        let machine = self.machine.wall_ms().saturating_sub(now_ms);
        let before = self.origin().unwrap_or(machine);
        let others = state.answers.values().map(|it| it.origin(it.reading.wall_ms, before));
        let mut origins = Vec::from_iter(others.chain([machine]));
        origins.sort_unstable();

        let median = origins[(origins.len() - 1) / 2];
        let agreeing = origins.iter().filter(|it| it.abs_diff(median) <= AGREE_MS).count();
        let agreed_origin =
            |answer: &Answer| Some(answer.origin(answer.reading.agreed_ms?, before));
        let agreed = (2 * agreeing > members)
            .then_some(median)
            .or((state.is_agreed || state.was_alone).then_some(before))
            .or_else(|| state.answers.values().find_map(agreed_origin));
        let origin = agreed.unwrap_or(origins[0]);
        state.is_agreed = agreed.is_some();
        self.origin.store(origin, Ordering::Relaxed);

        let latest = agreed.unwrap_or(origins[origins.len() - 1]);
        self.doubt_ms.store(latest.saturating_sub(origin), Ordering::Relaxed);
        let ahead = state.answers.iter().map(|(node, answer)| (*node, answer.ahead_ms(origin)));
        let ahead = ahead.chain([(own_id, machine.saturating_sub(origin))]);
        let far_off = ahead.filter(|(_, ms)| ms.unsigned_abs() > REPORTED_MS).collect();
        state.report(own_id, far_off);
    }

    /// Whether this node has compared its clock with another, or needs none.
    pub(super) fn is_compared(&self) -> bool {
        self.origin().is_some() || self.state.lock().was_alone
    }

    /// The nodes whose clocks are far from the cluster's time, with the milliseconds that they are ahead.
    pub(super) fn far_off(&self) -> BTreeMap<NodeId, i64> {
        self.state.lock().far_off.clone()
    }
}

impl State {
    /// Stores which nodes have clocks that are far off, and warns when this node becomes one of them.
    fn report(&mut self, own_id: NodeId, far_off: BTreeMap<NodeId, i64>) {
        let was_far_off = self.far_off.contains_key(&own_id);
        if !was_far_off && let Some(ahead_ms) = far_off.get(&own_id) {
            tracing::warn!(
                ahead_ms,
                "this machine's clock differs from those of the other nodes, so the node uses their time; set the clock"
            );
        }
        self.far_off = far_off;
    }
}

#[cfg(test)]
mod tests;
