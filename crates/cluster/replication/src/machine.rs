//! The state machine of replication, without I/O, clocks or randomness.
//!
//! A [`Replica`] is one node's copy of a partition. It has a role, which the metadata gives it, and
//! a high watermark, which it keeps when its role changes. Events go in: new metadata, the log end
//! offset, a follower's fetch, the leader's response, the time. Decisions come out: a new high
//! watermark, a [`FollowerAction`] for the follower's log, an ISR to propose to the controller.
//!
//! Offsets are exclusive ends. A record is *stored* once it is on stable storage, or once it is in
//! memory if the topic has `durability=relaxed`.
//!
//! Invariants:
//! - The high watermark never moves back, except when a follower discards committed records after
//!   an unclean election ([`Replica::on_truncated`]).
//! - On a leader, it never passes what a member of the ISR has written. It passes what at most one
//!   member has stored, the *straggler*, and never what a joining replica has stored. It moves only
//!   while `min.insync.replicas` are in sync, and no replica outside the ISR is eligible to lead.
//! - A follower removes committed records only if an operator has allowed it
//!   ([`FollowerAction::QuarantineAndTruncate`]), or if its leader has them all.

mod commit;
pub(crate) mod ends;
pub(crate) mod follower;
pub(crate) mod history;
mod injected_bugs;
pub(crate) mod leader;

use metadata::{NodeId, PartitionImage, SyncReplicas};
use records::{LeaderEpoch, Offset};

use self::commit::CommitRule;
use self::injected_bugs::{InjectedBug, is_injected_by_test};
pub use ends::LogEnds;
pub use follower::{CommittedRecords, FetchPosition, Follower, FollowerAction, LeaderLogState};
pub use history::{EpochHistory, LogComparison, compare_logs};
pub use leader::{FollowerFetch, IsrFollowers, Leader};

/// One node's copy of a partition.
#[derive(Debug)]
pub struct Replica {
    node: NodeId,
    leader_epoch: LeaderEpoch,
    partition_epoch: i32,
    high_watermark: Offset,
    /// The high watermark that the previous process checkpointed. It applies once the log end is
    /// known, and is zero afterwards.
    checkpointed_high_watermark: Offset,
    commit_rule: CommitRule,
    /// See [`Replica::set_paused`].
    is_paused: bool,
    role: Role,
}

/// The role of a replica in its partition.
#[derive(Debug, Default)]
pub enum Role {
    /// Takes records from clients.
    Leader(Leader),
    /// Fetches from the leader.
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
            leader_epoch: LeaderEpoch::NONE,
            partition_epoch: -1,
            high_watermark,
            checkpointed_high_watermark: Offset::ZERO,
            commit_rule: CommitRule {
                min_in_sync: usize::MAX,
                sync_replicas: SyncReplicas::All,
            },
            is_paused: false,
            role: Role::None,
        }
    }

    /// Sets the high watermark that the previous process checkpointed. It takes effect once the log
    /// end is known.
    #[must_use]
    pub fn with_checkpoint(self, high_watermark: Offset) -> Replica {
        let checkpointed = if is_injected_by_test(InjectedBug::RestartForgetsHighWatermark) {
            Offset::ZERO
        } else {
            high_watermark
        };
        Replica {
            checkpointed_high_watermark: checkpointed,
            ..self
        }
    }

    /// Applies the partition's metadata, and becomes leader or follower if the leader or its epoch
    /// has changed. Ignores metadata that is not newer than the current one.
    ///
    /// `ends` is `None` if the log has to be recovered first; see [`Replica::on_log_opened`].
    /// Returns the high watermark if it moved.
    pub fn apply_metadata(
        &mut self,
        image: &PartitionImage,
        ends: Option<LogEnds>,
    ) -> Option<Offset> {
        let current_epochs = (self.leader_epoch, self.partition_epoch);
        if (image.leader_epoch, image.partition_epoch) <= current_epochs
            && !is_injected_by_test(InjectedBug::DeposedControllerIsObeyed)
        {
            return None;
        }

        let restored = ends.and_then(|ends| self.restore_checkpoint(ends));
        let is_new_epoch = image.leader_epoch > self.leader_epoch;
        self.leader_epoch = image.leader_epoch;
        self.partition_epoch = image.partition_epoch;
        match &mut self.role {
            Role::Leader(leader) if !is_new_epoch && image.leader == Some(self.node) => {
                leader.update_replicas_and_isr(self.node, image);
            }
            Role::Follower(follower)
                if !is_new_epoch && image.leader == Some(follower.leader()) => {}
            role => {
                *role = match image.leader {
                    Some(leader) if leader == self.node => {
                        Role::Leader(Leader::new(self.node, image, ends, self.high_watermark))
                    }
                    Some(leader) if image.replicas.contains(&self.node) => Role::Follower(
                        Follower::new(self.node, leader, image, ends, self.high_watermark),
                    ),
                    Some(_) | None => Role::None,
                };
            }
        }
        self.advance_high_watermark().or(restored)
    }

    /// Raises the high watermark to the checkpointed one, but not past the stored records. Returns
    /// it if it moved.
    fn restore_checkpoint(&mut self, ends: LogEnds) -> Option<Offset> {
        let restored = std::mem::take(&mut self.checkpointed_high_watermark).min(ends.stored_end);
        self.raise_high_watermark(restored)
    }

    /// Records the end offsets of a log that was just opened, and recovered if necessary. Returns
    /// the high watermark if it moved.
    pub fn on_log_opened(&mut self, ends: LogEnds) -> Option<Offset> {
        if let Role::Leader(leader) = &mut self.role {
            leader.on_log_opened(ends);
        }
        let restored = self.restore_checkpoint(ends);
        self.on_stored(ends.stored_end).or(restored)
    }

    /// Records that this replica has stored all records below `stored_end`. Returns the high
    /// watermark if it moved.
    pub fn on_stored(&mut self, stored_end: Offset) -> Option<Offset> {
        match &mut self.role {
            Role::Leader(leader) => leader.on_stored(stored_end),
            Role::Follower(follower) => follower.on_stored(stored_end),
            Role::None => return None,
        }
        self.advance_high_watermark()
    }

    /// Records, on the leader, that a follower has stored all records below `fetch.offset`. The
    /// caller has checked that the follower's log is a prefix of the leader's. Returns the high
    /// watermark if it moved.
    pub fn on_follower_fetch(&mut self, fetch: FollowerFetch, log_end: Offset) -> Option<Offset> {
        let Role::Leader(leader) = &mut self.role else {
            return None;
        };
        leader.on_follower_fetch(fetch, log_end, self.high_watermark);
        self.advance_high_watermark()
    }

    /// Sets whether a follower lacks the oldest retained records, which keeps it out of the ISR.
    pub fn set_starts_late(&mut self, node: NodeId, is_late: bool) {
        if let Role::Leader(leader) = &mut self.role {
            leader.set_starts_late(node, is_late);
        }
    }

    /// Marks the followers that have been behind for longer than `max_lag`
    /// (`replica.lag.time.max.ms`) as lagging. Call it about once a second until
    /// [`Leader::are_followers_caught_up`]. Returns the high watermark if it moved.
    pub fn check_follower_lag(
        &mut self,
        now: std::time::Duration,
        max_lag: std::time::Duration,
        log_end: Offset,
    ) -> Option<Offset> {
        let Role::Leader(leader) = &mut self.role else {
            return None;
        };
        leader.check_follower_lag(now, max_lag, log_end);
        self.advance_high_watermark()
    }

    /// The ISR to propose to the controller, if it has to change. Until the metadata changes or the
    /// controller rejects the proposal, a record is committed only if both the old and the new ISR
    /// have it. `is_eligible` says whether a node is alive in the given broker epoch.
    pub fn propose_isr(
        &mut self,
        is_eligible: impl Fn(NodeId, i64) -> bool,
    ) -> Option<IsrFollowers> {
        let Role::Leader(leader) = &mut self.role else {
            return None;
        };
        leader.propose_isr(self.high_watermark, is_eligible)
    }

    /// Whether [`Replica::propose_isr`] would return an ISR.
    #[must_use]
    pub fn needs_isr_change(&self, is_eligible: impl Fn(NodeId, i64) -> bool) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.needs_isr_change(self.high_watermark, is_eligible))
    }

    /// Records that the controller did not respond to the proposed ISR. It may have made the
    /// change, so the proposal stays pending, and [`Replica::propose_isr`] returns it again.
    pub fn on_isr_change_unanswered(&mut self) {
        if let Role::Leader(leader) = &mut self.role {
            leader.on_isr_change_unanswered();
        }
    }

    /// Drops the proposed ISR, which the controller has rejected and has not applied earlier
    /// either. Returns the high watermark if it moved.
    pub fn on_isr_change_rejected(&mut self) -> Option<Offset> {
        if let Role::Leader(leader) = &mut self.role {
            leader.on_isr_change_rejected();
        }
        self.advance_high_watermark()
    }

    /// Decides what a follower does with the leader's response to a fetch from `fetch_position`.
    /// Returns that action, and the high watermark if it moved. A replica that is no follower
    /// ignores the response.
    pub fn on_fetch_response(
        &mut self,
        log: &impl EpochHistory,
        fetch_position: FetchPosition,
        leader: &LeaderLogState,
        committed_records: CommittedRecords,
    ) -> (FollowerAction, Option<Offset>) {
        let Role::Follower(follower) = &mut self.role else {
            return (FollowerAction::Ignore, None);
        };
        let action = follower.on_fetch_response(
            log,
            fetch_position,
            leader,
            self.high_watermark,
            committed_records,
        );
        (action, self.advance_high_watermark())
    }

    /// Records that a follower's log was truncated and now has the offsets `log_start..log_end`.
    /// Returns the high watermark, which may have moved in either direction: everything below
    /// `log_start` was committed.
    pub fn on_truncated(&mut self, log_start: Offset, log_end: Offset) -> Offset {
        if let Role::Follower(follower) = &mut self.role {
            follower.on_truncated(log_end);
        }
        self.high_watermark = self.high_watermark.clamp(log_start, log_end);
        self.high_watermark
    }

    /// Whether this replica leads, and its ISR is large enough to do without the replicas on
    /// demoted (slow) brokers.
    #[must_use]
    pub fn can_exclude_demoted(&self) -> bool {
        let min_isr_size = self
            .commit_rule
            .min_in_sync
            .max(metadata::limits::IN_SYNC_WITHOUT_DEMOTED_MIN);
        matches!(&self.role, Role::Leader(leader) if leader.isr_size() >= min_isr_size && !leader.has_eligible_leader_replicas())
    }

    /// Sets `min.insync.replicas`. Returns the high watermark if it moved.
    pub fn set_min_in_sync(&mut self, count: usize) -> Option<Offset> {
        self.commit_rule.min_in_sync = count;
        self.advance_high_watermark()
    }

    /// Sets whether a leader may commit records that one replica has only written. Returns the high
    /// watermark if it moved.
    pub fn set_sync_replicas(&mut self, sync_replicas: SyncReplicas) -> Option<Offset> {
        self.commit_rule.sync_replicas = sync_replicas;
        self.advance_high_watermark()
    }

    /// On a leader, marks a follower as lagging if it is the straggler, so that it leaves the ISR.
    /// It may return once it has stored the records below `log_end`.
    pub fn drop_straggler(&mut self, node: NodeId, now: std::time::Duration, log_end: Offset) {
        if let Role::Leader(leader) = &mut self.role
            && leader.is_straggler(node, self.commit_rule)
        {
            leader.mark_lagging(node, now, log_end);
        }
    }

    /// On a leader, the end of the committed records that all in-sync replicas have stored.
    #[must_use]
    pub fn fully_stored_end(&self) -> Option<Offset> {
        let Role::Leader(leader) = &self.role else {
            return None;
        };
        Some(leader.progress().lowest_stored.min(self.high_watermark))
    }

    /// Whether this replica leads, and all in-sync replicas have stored every record that it or an
    /// earlier leader has committed. That stays so until the settings allow a straggler again.
    #[must_use]
    pub fn has_no_straggler(&self) -> bool {
        let Role::Leader(leader) = &self.role else {
            return false;
        };
        // An earlier leader may have committed anything below the start of this epoch.
        let committed_end = leader
            .epoch_start_offset()
            .map(|epoch_start| epoch_start.max(self.high_watermark));
        self.commit_rule.sync_replicas == SyncReplicas::All
            && committed_end.is_some_and(|end| leader.progress().lowest_stored >= end)
    }

    /// Whether this replica leads, and has committed records that it has not stored itself.
    #[must_use]
    pub fn is_straggling_leader(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.stored_end() < self.high_watermark)
    }

    /// Pauses or resumes commits. A paused leader goes on replicating, but does not advance the
    /// high watermark. Returns the high watermark if it moved.
    pub fn set_paused(&mut self, is_paused: bool) -> Option<Offset> {
        self.is_paused = is_paused;
        self.advance_high_watermark()
    }

    /// The high watermark.
    #[must_use]
    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// The high watermark to checkpoint for the next process. It is also valid before the log was
    /// opened.
    #[must_use]
    pub fn high_watermark_to_checkpoint(&self) -> Offset {
        self.high_watermark.max(self.checkpointed_high_watermark)
    }

    /// Whether this replica leads, and its high watermark is at least what any earlier leader has
    /// shown. That is certain once it reaches the start offset of the leader epoch.
    #[must_use]
    pub fn is_high_watermark_current(&self) -> bool {
        matches!(&self.role, Role::Leader(leader)
            if leader.epoch_start_offset().is_some_and(|epoch_start| self.high_watermark >= epoch_start))
    }

    /// The leader epoch.
    #[must_use]
    pub fn leader_epoch(&self) -> LeaderEpoch {
        self.leader_epoch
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

    /// The partition's leader. `None` if it has none, or has no replica on this node.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        match &self.role {
            Role::Leader(_) => Some(self.node),
            Role::Follower(follower) => Some(follower.leader()),
            Role::None => None,
        }
    }

    /// Raises the high watermark to what the current role knows to be committed. Returns it if it
    /// moved.
    fn advance_high_watermark(&mut self) -> Option<Offset> {
        let committed_end = match &self.role {
            Role::Leader(_) if self.is_paused => return None,
            Role::Leader(leader) => leader.committed_end(self.commit_rule)?,
            Role::Follower(follower) => follower.committed_end(),
            Role::None => return None,
        };
        self.raise_high_watermark(committed_end)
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

/// Whether records that end at `end_offset` and were appended in `append_epoch` are committed.
/// `None` if that is not decided yet; `Some(false)` if the leader epoch is over, so that this node
/// will never know.
///
/// The caller has to read `high_watermark` before `current_epoch`. A new epoch is published before
/// the high watermark can move in it. So if the epoch is still the same, the high watermark was
/// reached by the appended records, and not by others at their offsets.
#[must_use]
pub fn is_committed(
    end_offset: Offset,
    append_epoch: LeaderEpoch,
    high_watermark: Offset,
    current_epoch: LeaderEpoch,
) -> Option<bool> {
    if current_epoch != append_epoch && !is_injected_by_test(InjectedBug::WaitSurvivesEpoch) {
        Some(false)
    } else {
        (high_watermark >= end_offset).then_some(true)
    }
}

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;
