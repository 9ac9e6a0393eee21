//! A leader: which replicas are in sync, and what they all hold.
//!
//! A replica counts for the high watermark if the metadata has it in the in-sync set, if the controller
//! was asked to add it, or if it is about to be ([`Remote::joining`]). The controller may make a change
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
    remotes: Vec<Remote>,
    asked: Option<Asked>,
    /// Replicas outside the in-sync set may lead, so nothing may be committed without them.
    has_eligible: bool,
}

/// Another replica, as its leader sees it.
#[derive(Debug)]
struct Remote {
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
    /// What it has to reach to have caught up, and since when. Set by a tick if it was behind.
    goal: Option<(Offset, Duration)>,
    /// It did not reach its goal in time.
    lagging: bool,
    start: Start,
    /// The leader's log end at its last fetch.
    offered: Offset,
}

/// A request to the controller.
#[derive(Debug)]
struct Asked {
    members: Members,
    /// The controller did not answer, and will be asked again.
    unanswered: bool,
}

/// A fetch of a follower.
#[derive(Clone, Copy, Debug)]
pub struct Fetched {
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

/// Where a follower's log begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Start {
    /// Not after the leader's.
    Whole,
    /// After the leader's, and nobody has looked at the records in between yet.
    Later,
    /// Retention would delete those records, or the partition cannot spare this follower.
    Accepted,
    /// The topic keeps them.
    Late,
}

impl Start {
    fn may_join(self) -> bool {
        matches!(self, Start::Whole | Start::Accepted)
    }
}

impl Leader {
    pub(super) fn new(
        own: NodeId,
        image: &PartitionImage,
        ends: Option<Ends>,
        high_watermark: Offset,
    ) -> Leader {
        let mut leader = Leader {
            start: ends.map(|ends| ends.log_end),
            held: ends.map_or(high_watermark, |ends| ends.held),
            remotes: Vec::new(),
            asked: None,
            has_eligible: false,
        };
        leader.set_members(own, image);
        leader
    }

    /// Takes over the replicas and the in-sync set. Whatever the controller was asked for is decided.
    pub(super) fn set_members(&mut self, own: NodeId, image: &PartitionImage) {
        self.asked = None;
        self.has_eligible =
            !image.safety.eligible.is_empty() && !is_planted(Mutant::EligibleReplicaIsIgnored);
        self.remotes.retain(|remote| image.replicas.contains(&remote.node));
        for node in image.replicas.iter().copied().filter(|node| *node != own) {
            if !self.remotes.iter().any(|remote| remote.node == node) {
                self.remotes.push(Remote::new(node));
            }
        }

        for remote in &mut self.remotes {
            let was_in_sync = remote.in_sync;
            remote.in_sync = image.isr.contains(&remote.node);
            remote.just_left |= was_in_sync && !remote.in_sync;
            remote.asked = false;
        }
    }

    pub(super) fn opened(&mut self, ends: Ends) {
        self.start.get_or_insert(ends.log_end);
    }

    pub(super) fn held(&mut self, end: Offset) {
        self.held = self.held.max(end);
    }

    pub(super) fn fetched(&mut self, fetched: Fetched, log_end: Offset, high_watermark: Offset) {
        let start = self.start;
        let Some(remote) = self.remotes.iter_mut().find(|remote| remote.node == fetched.node)
        else {
            return;
        };
        if fetched.node_epoch < remote.node_epoch {
            // Sent by a process that has ended. What it held may be lost.
            return;
        }

        if fetched.node_epoch > remote.node_epoch {
            *remote = Remote {
                node_epoch: fetched.node_epoch,
                in_sync: remote.in_sync,
                asked: remote.asked,
                held: remote.held.filter(|_| is_planted(Mutant::LostDiskCountsAsInSync)),
                ..Remote::new(remote.node)
            };
        }

        remote.held = remote.held.max(Some(fetched.offset));
        remote.start =
            if fetched.starts_later { remote.start.max(Start::Later) } else { Start::Whole };
        if remote.goal.is_some_and(|(goal, _)| fetched.offset >= goal) {
            remote.goal = None;
            remote.lagging = false;
        }

        // With a steady load, the high watermark has always moved on when a follower returns. So a
        // follower that has everything it was offered last time holds the high watermark, and has
        // reached it with its next fetch.
        let caught_up = fetched.offset >= remote.offered || fetched.offset >= high_watermark;
        let may_join = caught_up && start.is_some_and(|start| fetched.offset >= start);
        let is_expected =
            fetched.is_alive && !remote.just_left && !remote.lagging && remote.start.may_join();
        if may_join && !remote.in_sync && is_expected {
            remote.joining = JOINING_TICKS;
        }
        remote.offered = log_end;
    }

    pub(super) fn set_starts_late(&mut self, node: NodeId, is_late: bool) {
        self.remotes
            .iter_mut()
            .filter(|it| it.node == node && it.start != Start::Whole)
            .for_each(|it| it.start = if is_late { Start::Late } else { Start::Accepted });
    }

    /// The followers that their log start keeps out of the in-sync set.
    pub fn kept_out_by_start(&self) -> impl Iterator<Item = NodeId> {
        self.remotes.iter().filter(|it| !it.in_sync && !it.start.may_join()).map(|it| it.node)
    }

    pub(super) fn tick(&mut self, now: Duration, lag_max: Duration, log_end: Offset) {
        for remote in &mut self.remotes {
            remote.joining = remote.joining.saturating_sub(1);
            remote.just_left = false;
            match remote.goal {
                Some((_, since)) => remote.lagging |= now.saturating_sub(since) > lag_max,
                None if remote.is_behind(log_end) => remote.goal = Some((log_end, now)),
                None => {}
            }
        }
    }

    /// Whether no replica is behind or out of sync, so that time changes nothing.
    #[must_use]
    pub fn is_settled(&self, log_end: Offset) -> bool {
        self.remotes
            .iter()
            .all(|remote| remote.in_sync && !remote.is_behind(log_end) && remote.joining == 0)
    }

    /// The in-sync set to ask for; see [`Replica::ask`](super::Replica::ask).
    pub(super) fn ask(
        &mut self,
        high_watermark: Offset,
        is_eligible: impl Fn(NodeId, i64) -> bool,
    ) -> Option<Members> {
        if let Some(asked) = &mut self.asked {
            // The same again, as the controller may have made the change.
            return std::mem::take(&mut asked.unanswered).then(|| asked.members.clone());
        }

        // Each replica is judged once, because a node can die at any moment. If the controller were asked
        // for the set that it has, it would change nothing, and nothing would end the wait for its decision.
        let judge = |remote: &Remote| remote.belongs(self.start, high_watermark, &is_eligible);
        let belongs: Vec<bool> = self.remotes.iter().map(judge).collect();
        if self.remotes.iter().map(|remote| remote.in_sync).eq(belongs.iter().copied()) {
            return None;
        }

        let mut members = Members::new();
        for (remote, belongs) in self.remotes.iter_mut().zip(belongs) {
            if belongs {
                remote.asked = !remote.in_sync;
                members.push((remote.node, remote.node_epoch));
            }
        }

        self.asked = Some(Asked { members: members.clone(), unanswered: false });
        Some(members)
    }

    pub(super) fn wants_change(
        &self,
        high_watermark: Offset,
        is_eligible: impl Fn(NodeId, i64) -> bool,
    ) -> bool {
        match &self.asked {
            Some(asked) => asked.unanswered,
            None => self.remotes.iter().any(|remote| {
                remote.in_sync != remote.belongs(self.start, high_watermark, &is_eligible)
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
        for remote in &mut self.remotes {
            remote.asked = false;
        }
    }

    /// The end of what is committed. `None` if too few replicas are in sync to commit anything.
    pub(super) fn committed(&self, min_in_sync: usize) -> Option<Offset> {
        if self.remotes.is_empty() || is_planted(Mutant::LeaderCommitsAlone) {
            return Some(self.held);
        }
        if self.has_eligible || self.in_sync() < min_in_sync.min(self.remotes.len() + 1) {
            return None;
        }

        let counted = self.remotes.iter().filter(|remote| remote.counts());
        let others = counted.map(|remote| remote.held.unwrap_or(Offset::ZERO)).min();
        let committed = others.map_or(self.held, |others| others.min(self.held));
        if is_planted(Mutant::HighWatermarkOneTooHigh) {
            return Some(committed.next());
        }
        Some(committed)
    }

    /// Whether a follower is in sync.
    #[must_use]
    pub fn has_in_sync(&self, node: NodeId) -> bool {
        self.remotes.iter().any(|it| it.node == node && it.in_sync)
    }

    /// How many replicas are in sync, with the leader.
    #[must_use]
    pub fn in_sync(&self) -> usize {
        1 + self.remotes.iter().filter(|remote| remote.in_sync).count()
    }

    /// Whether the controller demands more replicas in sync, whatever this node's settings say.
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
        !self.remotes.is_empty()
    }
}

impl Remote {
    fn new(node: NodeId) -> Remote {
        Remote {
            node,
            node_epoch: -1,
            held: None,
            in_sync: false,
            asked: false,
            joining: 0,
            just_left: false,
            goal: None,
            lagging: false,
            start: Start::Whole,
            offered: Offset::MAX,
        }
    }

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
        if self.lagging || self.start == Start::Late {
            return false;
        }
        let has_all = self
            .held
            .is_some_and(|held| held >= high_watermark && start.is_some_and(|start| held >= start));
        self.in_sync
            || (has_all && self.start.may_join() && is_eligible(self.node, self.node_epoch))
    }
}
