//! A leader: which replicas are in sync, and what they all hold.
//!
//! A replica counts for the high watermark if the metadata has it in the in-sync set, if the controller
//! was asked to add it, or if it is about to be ([`FollowerProgress::joining`]). The controller may make a change
//! at any moment after it was asked, and elect a replica that was only just added.

use std::time::Duration;

use metadata::{NodeId, PartitionImage};
use records::Offset;

use super::ends::Ends;
use super::mutant::{Mutant, is_planted};

/// A replica that is about to join counts for this many ticks. It normally takes one more fetch. If it
/// stops fetching just then, the high watermark must not wait for it for long.
const JOINING_TICKS: u8 = 2;

/// The in-sync replicas other than the leader, with the broker epoch in which each of them held all
/// committed records.
pub type Members = Vec<(NodeId, i64)>;

/// The state of a leader.
#[derive(Debug)]
pub struct Leader {
    /// The log end when the epoch began. `None` until the log was opened.
    start: Option<Offset>,
    /// Everything below this offset is held here.
    held: Offset,
    /// All other replicas.
    followers: Vec<FollowerProgress>,
    asked: Option<PendingChange>,
    /// Replicas outside the in-sync set may lead, so nothing may be committed without them.
    has_eligible: bool,
}

/// Another replica, as its leader sees it.
#[derive(Debug)]
struct FollowerProgress {
    node: NodeId,
    /// The broker epoch of its last fetch.
    node_epoch: i64,
    /// It holds everything below this offset. `None` before its first fetch in this epoch.
    held: Option<Offset>,
    /// The metadata has it in the in-sync set.
    in_sync: bool,
    /// The controller was asked to add it.
    asked: bool,
    /// See [`JOINING_TICKS`].
    joining: u8,
    /// It left the in-sync set since the last tick. If it was taken for dead, or stops, its last fetches
    /// must not hold the high watermark.
    just_left: bool,
    /// The offset that it has to reach to have caught up, and since when. Set by a tick if it was behind.
    goal: Option<(Offset, Duration)>,
    /// It did not reach its goal in time.
    lagging: bool,
    start: LogStart,
    /// The leader's log end at its last fetch.
    offered: Offset,
}

/// A request to the controller.
#[derive(Debug)]
struct PendingChange {
    members: Members,
    /// The controller did not answer, and will be asked again.
    unanswered: bool,
}

/// A fetch of a follower.
#[derive(Clone, Copy, Debug)]
pub struct FollowerFetch {
    /// The follower.
    pub node: NodeId,
    /// Its broker epoch.
    pub node_epoch: i64,
    /// It holds everything below this offset.
    pub offset: Offset,
    /// The follower counts as alive, so it may join the in-sync set.
    pub is_alive: bool,
    /// Its log begins after the leader's.
    pub starts_later: bool,
}

/// Where a follower's log begins, compared with the leader's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum LogStart {
    /// Not after the leader's.
    Whole,
    /// After the leader's, and nobody has looked at the records in between yet.
    Later,
    /// After the leader's, but it may join: retention would delete the records in between, or the partition cannot spare it.
    Accepted,
    /// After the leader's, and the topic retains the records in between. It stays out of the in-sync set.
    Late,
}

impl LogStart {
    fn may_join(self) -> bool {
        matches!(self, LogStart::Whole | LogStart::Accepted)
    }
}

impl Leader {
    /// The state of a replica that begins to lead, with the other replicas in `image` as its followers.
    pub(super) fn new(
        own_id: NodeId,
        image: &PartitionImage,
        ends: Option<Ends>,
        high_watermark: Offset,
    ) -> Leader {
        let mut leader = Leader {
            start: ends.map(|ends| ends.log_end),
            held: ends.map_or(high_watermark, |ends| ends.held),
            followers: Vec::new(),
            asked: None,
            has_eligible: false,
        };
        leader.set_members(own_id, image);
        leader
    }

    /// Adopts the replicas and the in-sync set from the metadata. That settles any pending request to the controller.
    pub(super) fn set_members(&mut self, own_id: NodeId, image: &PartitionImage) {
        self.asked = None;
        self.has_eligible =
            !image.safety.eligible.is_empty() && !is_planted(Mutant::EligibleReplicaIsIgnored);
        self.followers.retain(|follower| image.replicas.contains(&follower.node));
        for node in image.replicas.iter().copied().filter(|node| *node != own_id) {
            if !self.followers.iter().any(|follower| follower.node == node) {
                self.followers.push(FollowerProgress::new(node));
            }
        }

        for follower in &mut self.followers {
            let was_in_sync = follower.in_sync;
            follower.in_sync = image.isr.contains(&follower.node);
            follower.just_left |= was_in_sync && !follower.in_sync;
            follower.asked = false;
        }
    }

    pub(super) fn opened(&mut self, ends: Ends) {
        self.start.get_or_insert(ends.log_end);
    }

    pub(super) fn held(&mut self, end: Offset) {
        self.held = self.held.max(end);
    }

    /// Records how much a follower holds. If it has caught up outside the in-sync set, it begins to count for the high watermark.
    /// A newer broker epoch resets what is known of it, and an older one is ignored.
    pub(super) fn fetched(
        &mut self,
        fetched: FollowerFetch,
        log_end: Offset,
        high_watermark: Offset,
    ) {
        let start = self.start;
        let Some(follower) =
            self.followers.iter_mut().find(|follower| follower.node == fetched.node)
        else {
            return;
        };
        if fetched.node_epoch < follower.node_epoch {
            // Sent by a process that has ended. What it held may be lost.
            return;
        }

        if fetched.node_epoch > follower.node_epoch {
            *follower = FollowerProgress {
                node_epoch: fetched.node_epoch,
                in_sync: follower.in_sync,
                asked: follower.asked,
                held: follower.held.filter(|_| is_planted(Mutant::LostDiskCountsAsInSync)),
                ..FollowerProgress::new(follower.node)
            };
        }

        follower.held = follower.held.max(Some(fetched.offset));
        follower.start = if fetched.starts_later {
            follower.start.max(LogStart::Later)
        } else {
            LogStart::Whole
        };
        if follower.goal.is_some_and(|(goal, _)| fetched.offset >= goal) {
            follower.goal = None;
            follower.lagging = false;
        }

        // With a steady load, the high watermark has always moved on when a follower returns. So a
        // follower that has everything it was offered last time holds the high watermark, and has
        // reached it with its next fetch.
        let caught_up = fetched.offset >= follower.offered || fetched.offset >= high_watermark;
        let may_join = caught_up && start.is_some_and(|start| fetched.offset >= start);
        let is_expected = fetched.is_alive
            && !follower.just_left
            && !follower.lagging
            && follower.start.may_join();
        if may_join && !follower.in_sync && is_expected {
            follower.joining = JOINING_TICKS;
        }
        follower.offered = log_end;
    }

    pub(super) fn set_starts_late(&mut self, node: NodeId, is_late: bool) {
        for follower in &mut self.followers {
            if follower.node == node && follower.start != LogStart::Whole {
                follower.start = if is_late { LogStart::Late } else { LogStart::Accepted };
            }
        }
    }

    /// The followers that cannot join the in-sync set because their logs begin too late.
    pub fn kept_out_by_start(&self) -> impl Iterator<Item = NodeId> {
        self.followers.iter().filter(|it| !it.in_sync && !it.start.may_join()).map(|it| it.node)
    }

    /// Advances the timers of all followers. One that is behind gets the current log end as its goal, and counts as lagging if it
    /// has not reached that within `lag_max`.
    pub(super) fn tick(&mut self, now: Duration, lag_max: Duration, log_end: Offset) {
        for follower in &mut self.followers {
            follower.joining = follower.joining.saturating_sub(1);
            follower.just_left = false;
            match follower.goal {
                Some((_, since)) => follower.lagging |= now.saturating_sub(since) > lag_max,
                None if follower.is_behind(log_end) => follower.goal = Some((log_end, now)),
                None => {}
            }
        }
    }

    /// Whether no replica is behind or out of sync, so that time changes nothing.
    #[must_use]
    pub fn is_settled(&self, log_end: Offset) -> bool {
        self.followers.iter().all(|follower| {
            follower.in_sync && !follower.is_behind(log_end) && follower.joining == 0
        })
    }

    /// The in-sync set to ask for; see [`Replica::ask`](super::Replica::ask).
    pub(super) fn ask(
        &mut self,
        high_watermark: Offset,
        is_eligible: impl Fn(NodeId, i64) -> bool,
    ) -> Option<Members> {
        if let Some(asked) = &mut self.asked {
            // An unanswered request is repeated unchanged, as the controller may have made the change.
            return std::mem::take(&mut asked.unanswered).then(|| asked.members.clone());
        }

        // Each replica is judged once, because a node can die at any moment. If the controller were asked
        // for the set that it has, it would change nothing, and nothing would end the wait for its decision.
        let judge = |follower: &FollowerProgress| {
            follower.belongs(self.start, high_watermark, &is_eligible)
        };
        let belongs: Vec<bool> = self.followers.iter().map(judge).collect();
        if self.followers.iter().map(|follower| follower.in_sync).eq(belongs.iter().copied()) {
            return None;
        }

        let mut members = Members::new();
        for (follower, belongs) in self.followers.iter_mut().zip(belongs) {
            if belongs {
                follower.asked = !follower.in_sync;
                members.push((follower.node, follower.node_epoch));
            }
        }

        self.asked = Some(PendingChange { members: members.clone(), unanswered: false });
        Some(members)
    }

    /// Whether [`Leader::ask`] would return a set.
    pub(super) fn wants_change(
        &self,
        high_watermark: Offset,
        is_eligible: impl Fn(NodeId, i64) -> bool,
    ) -> bool {
        match &self.asked {
            Some(asked) => asked.unanswered,
            None => self.followers.iter().any(|follower| {
                follower.in_sync != follower.belongs(self.start, high_watermark, &is_eligible)
            }),
        }
    }

    pub(super) fn unanswered(&mut self) {
        if let Some(asked) = &mut self.asked {
            asked.unanswered = true;
        }
    }

    pub(super) fn refused(&mut self) {
        self.asked = None;
        for follower in &mut self.followers {
            follower.asked = false;
        }
    }

    /// The end of what is committed. `None` if too few replicas are in sync to commit anything.
    pub(super) fn committed(&self, min_in_sync: usize) -> Option<Offset> {
        if self.followers.is_empty() || is_planted(Mutant::LeaderCommitsAlone) {
            return Some(self.held);
        }
        if self.has_eligible || self.in_sync() < min_in_sync.min(self.followers.len() + 1) {
            return None;
        }

        let counted = self.followers.iter().filter(|follower| follower.counts());
        let others = counted.map(|follower| follower.held.unwrap_or(Offset::ZERO)).min();
        let committed = others.map_or(self.held, |others| others.min(self.held));
        if is_planted(Mutant::HighWatermarkOneTooHigh) {
            return Some(committed.next());
        }
        Some(committed)
    }

    /// Whether a follower is in sync.
    #[must_use]
    pub fn has_in_sync(&self, node: NodeId) -> bool {
        self.followers.iter().any(|it| it.node == node && it.in_sync)
    }

    /// How many replicas are in sync, with the leader.
    #[must_use]
    pub fn in_sync(&self) -> usize {
        1 + self.followers.iter().filter(|follower| follower.in_sync).count()
    }

    /// Whether the metadata names eligible replicas outside the in-sync set. The leader then commits nothing, whatever this
    /// node's settings say.
    #[must_use]
    pub fn is_held_up(&self) -> bool {
        self.has_eligible
    }

    /// The log end when the epoch began, if it is known.
    #[must_use]
    pub fn start(&self) -> Option<Offset> {
        self.start
    }

    /// Whether the partition has other replicas.
    #[must_use]
    pub fn is_replicated(&self) -> bool {
        !self.followers.is_empty()
    }
}

impl FollowerProgress {
    /// The progress of a follower that has not fetched yet.
    fn new(node: NodeId) -> FollowerProgress {
        FollowerProgress {
            node,
            node_epoch: -1,
            held: None,
            in_sync: false,
            asked: false,
            joining: 0,
            just_left: false,
            goal: None,
            lagging: false,
            start: LogStart::Whole,
            offered: Offset::MAX,
        }
    }

    /// Whether the high watermark has to wait for this follower.
    fn counts(&self) -> bool {
        let asked = self.asked && !is_planted(Mutant::AskedDoesNotCount);
        self.in_sync || asked || (self.joining > 0 && !is_planted(Mutant::AskedDoesNotCount))
    }

    fn is_behind(&self, log_end: Offset) -> bool {
        self.held.is_none_or(|held| held < log_end)
    }

    /// Whether it should be in the in-sync set. To join, it needs all committed records: those below the
    /// high watermark, and those that an earlier leader may have committed.
    fn belongs(
        &self,
        start: Option<Offset>,
        high_watermark: Offset,
        is_eligible: impl Fn(NodeId, i64) -> bool,
    ) -> bool {
        if self.lagging || self.start == LogStart::Late {
            return false;
        }
        let has_all = self
            .held
            .is_some_and(|held| held >= high_watermark && start.is_some_and(|start| held >= start));
        self.in_sync
            || (has_all && self.start.may_join() && is_eligible(self.node, self.node_epoch))
    }
}
