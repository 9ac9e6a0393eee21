//! The state machine of replication, without I/O, clocks or randomness.
//!
//! A [`Replica`] is one node's copy of a partition. It has a role, which the metadata gives it, and a
//! high watermark, which it keeps when its role changes. Events go in: an assignment, the end of the
//! log, a fetch of a follower, an answer of the leader, the time. What has to be done comes out: a new
//! high watermark, a [`Step`] for the follower's log, another in-sync set to ask the controller for.
//!
//! Offsets are exclusive ends. Invariants:
//! - The high watermark never moves back, except when a follower discards committed records after an
//!   unclean election ([`Replica::cut`]).
//! - As leader, it never passes what is held by a member of the in-sync set, or by a replica that the
//!   controller was asked to add to it. It moves only while `min.insync.replicas` are in sync, and no
//!   replica outside the set is eligible to lead.
//! - A follower removes committed records only if an operator has allowed it ([`Step::GiveUp`]), or if its leader
//!   has them all.
//! - *Held* means on stable storage, or in memory if the topic is relaxed.

pub(crate) mod ends;
pub(crate) mod follower;
pub(crate) mod history;
pub(crate) mod leader;
mod mutant;

use metadata::{NodeId, PartitionImage};
use records::{LeaderEpoch, Offset};

use self::mutant::{Mutant, is_planted};
pub use ends::Ends;
pub use follower::{FetchPosition, Follower, LeaderState, Step};
pub use history::{History, LogComparison, stand};
pub use leader::{FollowerFetch, Leader, Members};

/// One node's copy of a partition.
#[derive(Debug)]
pub struct Replica {
    node: NodeId,
    epoch: LeaderEpoch,
    partition_epoch: i32,
    high_watermark: Offset,
    /// The high watermark of the last process, until the log has shown how much of that it holds.
    remembered: Offset,
    min_in_sync: usize,
    /// See [`Replica::set_paused`].
    is_paused: bool,
    role: Role,
}

/// The part that a replica has in its partition.
#[derive(Debug, Default)]
pub enum Role {
    /// Takes records from clients.
    Leader(Leader),
    /// Copies the leader.
    Follower(Follower),
    /// The partition has no leader, or no replica on this node.
    #[default]
    None,
}

impl Replica {
    /// A replica without a role. Records below `high_watermark` are known to be committed. Until
    /// [`Replica::set_min_in_sync`] says otherwise, all replicas have to be in sync.
    #[must_use]
    pub fn new(node: NodeId, high_watermark: Offset) -> Replica {
        Replica {
            node,
            epoch: LeaderEpoch::NONE,
            partition_epoch: -1,
            high_watermark,
            remembered: Offset::ZERO,
            min_in_sync: usize::MAX,
            is_paused: false,
            role: Role::None,
        }
    }

    /// Tells a new replica that its last process knew that the records below `high_watermark` are committed.
    #[must_use]
    pub fn remembering(self, high_watermark: Offset) -> Replica {
        let remembered = if is_planted(Mutant::RestartForgetsHighWatermark) {
            Offset::ZERO
        } else {
            high_watermark
        };
        Replica { remembered, ..self }
    }

    /// Takes over what the metadata says, unless it is older than what is known. `ends` is `None` if
    /// the log has to be recovered first; see [`Replica::opened`]. Returns the high watermark if it
    /// moved.
    pub fn assign(&mut self, image: &PartitionImage, ends: Option<Ends>) -> Option<Offset> {
        let known = (self.epoch, self.partition_epoch);
        if (image.leader_epoch, image.partition_epoch) <= known
            && !is_planted(Mutant::DeposedControllerIsObeyed)
        {
            return None;
        }

        let recalled = ends.and_then(|ends| self.recall(ends));
        let is_new_epoch = image.leader_epoch > self.epoch;
        self.epoch = image.leader_epoch;
        self.partition_epoch = image.partition_epoch;
        match &mut self.role {
            Role::Leader(leader) if !is_new_epoch && image.leader == Some(self.node) => {
                leader.set_members(self.node, image);
            }
            Role::Follower(follower)
                if !is_new_epoch && image.leader == Some(follower.leader()) => {}
            role => {
                *role = match image.leader {
                    Some(leader) if leader == self.node => {
                        Role::Leader(Leader::new(self.node, image, ends, self.high_watermark))
                    }
                    Some(leader) if image.replicas.contains(&self.node) => {
                        Role::Follower(Follower::new(
                            leader,
                            &image.safety,
                            image.complete().any(|it| it == self.node),
                            ends,
                            self.high_watermark,
                        ))
                    }
                    Some(_) | None => Role::None,
                };
            }
        }
        self.advance().or(recalled)
    }

    /// Raises the high watermark to the one remembered from the last process, as far as the log holds it. Returns it if it moved.
    fn recall(&mut self, ends: Ends) -> Option<Offset> {
        let recalled = std::mem::take(&mut self.remembered).min(ends.held);
        self.raise_high_watermark(recalled)
    }

    /// The log was opened, and recovered if necessary. Returns the high watermark if it moved.
    pub fn opened(&mut self, ends: Ends) -> Option<Offset> {
        if let Role::Leader(leader) = &mut self.role {
            leader.opened(ends);
        }
        let recalled = self.recall(ends);
        self.held(ends.held).or(recalled)
    }

    /// The replica holds everything below `end`. Returns the high watermark if it moved.
    pub fn held(&mut self, end: Offset) -> Option<Offset> {
        match &mut self.role {
            Role::Leader(leader) => leader.held(end),
            Role::Follower(follower) => follower.held(end),
            Role::None => return None,
        }
        self.advance()
    }

    /// A follower holds everything below `fetched.offset`, and these are records of this leader
    /// ([`LogComparison::Matches`]). Returns the high watermark if it moved.
    pub fn fetched(&mut self, fetched: FollowerFetch, log_end: Offset) -> Option<Offset> {
        let Role::Leader(leader) = &mut self.role else { return None };
        leader.fetched(fetched, log_end, self.high_watermark);
        self.advance()
    }

    /// Sets whether a follower lacks the oldest records, which keeps it out of the in-sync set.
    pub fn set_starts_late(&mut self, node: NodeId, is_late: bool) {
        if let Role::Leader(leader) = &mut self.role {
            leader.set_starts_late(node, is_late);
        }
    }

    /// Notices replicas that have been behind for longer than `lag_max`. To be called about once a
    /// second while [`Leader::is_settled`] is false. Returns the high watermark if it moved.
    pub fn tick(
        &mut self,
        now: std::time::Duration,
        lag_max: std::time::Duration,
        log_end: Offset,
    ) -> Option<Offset> {
        let Role::Leader(leader) = &mut self.role else { return None };
        leader.tick(now, lag_max, log_end);
        self.advance()
    }

    /// The in-sync set to ask the controller for, if it should be another one. Until the metadata
    /// changes or the request is refused, records count only if both sets hold them. `is_eligible`
    /// says whether a node is alive in the given broker epoch.
    pub fn ask(&mut self, is_eligible: impl Fn(NodeId, i64) -> bool) -> Option<Members> {
        let Role::Leader(leader) = &mut self.role else { return None };
        leader.ask(self.high_watermark, is_eligible)
    }

    /// Whether [`Replica::ask`] would return a set.
    #[must_use]
    pub fn wants_change(&self, is_eligible: impl Fn(NodeId, i64) -> bool) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.wants_change(self.high_watermark, is_eligible))
    }

    /// The controller did not answer. It may have made the change, so it still counts, and
    /// [`Replica::ask`] returns the same set again.
    pub fn unanswered(&mut self) {
        if let Role::Leader(leader) = &mut self.role {
            leader.unanswered();
        }
    }

    /// The controller refused the change and did not make it before either. Returns the high watermark
    /// if it moved.
    pub fn refused(&mut self) -> Option<Offset> {
        if let Role::Leader(leader) = &mut self.role {
            leader.refused();
        }
        self.advance()
    }

    /// What a follower has to do with the answer to a fetch, and the high watermark if it moved. `asked` is
    /// the position that the follower reported in that fetch.
    pub fn answered(
        &mut self,
        log: &impl History,
        asked: FetchPosition,
        leader: &LeaderState,
        may_lose_committed: bool,
    ) -> (Step, Option<Offset>) {
        let Role::Follower(follower) = &mut self.role else { return (Step::Ignore, None) };
        let step = follower.answered(log, asked, leader, self.high_watermark, may_lose_committed);
        (step, self.advance())
    }

    /// Records were removed from the log of a follower, which now has `start..end`. Returns the high
    /// watermark, which may have moved in either direction: everything below `start` was committed.
    pub fn cut(&mut self, start: Offset, end: Offset) -> Offset {
        if let Role::Follower(follower) = &mut self.role {
            follower.cut(end);
        }
        self.high_watermark = self.high_watermark.clamp(start, end);
        self.high_watermark
    }

    /// Whether this replica leads, and enough replicas are in sync to go on without one on a demoted node.
    #[must_use]
    pub fn can_spare_demoted(&self) -> bool {
        let needed = self.min_in_sync.max(metadata::limits::IN_SYNC_WITHOUT_DEMOTED_MIN);
        matches!(&self.role, Role::Leader(leader) if leader.in_sync() >= needed && !leader.is_held_up())
    }

    /// Sets `min.insync.replicas`. Returns the high watermark if it moved.
    pub fn set_min_in_sync(&mut self, count: usize) -> Option<Offset> {
        self.min_in_sync = count;
        self.advance()
    }

    /// A paused leader goes on replicating, but commits nothing. Returns the high watermark if it moved.
    pub fn set_paused(&mut self, is_paused: bool) -> Option<Offset> {
        self.is_paused = is_paused;
        self.advance()
    }

    /// The high watermark.
    #[must_use]
    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// The high watermark to remember for the next process, also while the log was not opened yet.
    #[must_use]
    pub fn committed(&self) -> Offset {
        self.high_watermark.max(self.remembered)
    }

    /// Whether the high watermark is at least what any earlier leader has shown. That is certain once
    /// it reaches the end that the log had when the epoch began.
    #[must_use]
    pub fn knows_high_watermark(&self) -> bool {
        matches!(&self.role, Role::Leader(leader)
            if leader.start().is_some_and(|start| self.high_watermark >= start))
    }

    /// The leader epoch.
    #[must_use]
    pub fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// The partition epoch.
    #[must_use]
    pub fn partition_epoch(&self) -> i32 {
        self.partition_epoch
    }

    /// The role.
    #[must_use]
    pub fn role(&self) -> &Role {
        &self.role
    }

    /// The leader.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        match &self.role {
            Role::Leader(_) => Some(self.node),
            Role::Follower(follower) => Some(follower.leader()),
            Role::None => None,
        }
    }

    /// Raises the high watermark to what the current role knows to be committed. Returns it if it moved.
    fn advance(&mut self) -> Option<Offset> {
        let reached = match &self.role {
            Role::Leader(_) if self.is_paused => return None,
            Role::Leader(leader) => leader.committed(self.min_in_sync)?,
            Role::Follower(follower) => follower.committed(),
            Role::None => return None,
        };
        self.raise_high_watermark(reached)
    }

    /// Sets the high watermark to `offset` if that is higher, and returns it if it moved.
    fn raise_high_watermark(&mut self, offset: Offset) -> Option<Offset> {
        if offset <= self.high_watermark {
            return None;
        }
        self.high_watermark = offset;
        Some(offset)
    }
}

/// Whether records that end at `offset` and were appended in `epoch` are committed, given the high watermark and the `current`
/// leader epoch, read in this order. `None` if that is not decided yet; `Some(false)` if the epoch is over, so that this node
/// will never know.
///
/// A new epoch is published before the high watermark can move in it. So if the epoch is still the same,
/// the high watermark was reached by the records that were appended, and not by others in their place.
#[must_use]
pub fn is_committed(
    offset: Offset,
    epoch: LeaderEpoch,
    high_watermark: Offset,
    current: LeaderEpoch,
) -> Option<bool> {
    if current != epoch && !is_planted(Mutant::WaitSurvivesEpoch) {
        Some(false)
    } else {
        (high_watermark >= offset).then_some(true)
    }
}

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;
