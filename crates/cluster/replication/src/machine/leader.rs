//! A leader: which replicas are in sync, and what they have written and stored.
//!
//! A replica counts for the high watermark if the metadata has it in the ISR, if it was proposed to
//! the controller, or if it is about to be ([`FollowerProgress::joining_ticks_left`]). The
//! controller may make a change at any moment after the proposal, and elect a replica that was only
//! just added.

use std::time::Duration;

use metadata::{NodeId, PartitionImage};
use records::Offset;

use super::commit::{CommitRule, IsrProgress};
use super::ends::LogEnds;
use super::injected_bugs::{InjectedBug, is_injected_by_test};

/// A replica that is about to join the ISR counts for the high watermark during this many lag
/// checks. It normally takes one more fetch. If it stops fetching just then, the high watermark
/// must not wait for it for long.
const JOINING_TICKS: u8 = 2;

/// The in-sync replicas other than the leader, with the broker epoch in which each of them had all
/// committed records.
pub type IsrFollowers = Vec<(NodeId, i64)>;

/// The state of a leader.
#[derive(Debug)]
pub struct Leader {
    /// The log end when the epoch began. `None` until the log was opened.
    epoch_start_offset: Option<Offset>,
    /// The leader has stored all records below this offset.
    stored_end: Offset,
    /// All other replicas.
    followers: Vec<FollowerProgress>,
    pending_isr_change: Option<PendingIsrChange>,
    /// Replicas outside the ISR may lead (KIP-966), so nothing may be committed without them.
    has_eligible_leader_replicas: bool,
}

/// Another replica, as its leader sees it.
#[derive(Debug)]
struct FollowerProgress {
    node: NodeId,
    /// The broker epoch of its last fetch.
    broker_epoch: i64,
    /// It has stored all records below this offset. `None` before its first fetch in this leader
    /// epoch.
    stored_end: Option<Offset>,
    /// Its log has all records below this offset, though a power cut may take those after
    /// `stored_end`.
    written_end: Offset,
    /// The metadata has it in the ISR.
    is_in_isr: bool,
    /// The pending proposal to the controller adds it to the ISR.
    is_proposed_for_isr: bool,
    /// See [`JOINING_TICKS`].
    joining_ticks_left: u8,
    /// It left the ISR since the last lag check. If it was taken for dead, or stops, its last
    /// fetches must not hold back the high watermark.
    just_left_isr: bool,
    /// Set by a lag check that found it behind.
    catch_up_target: Option<CatchUpTarget>,
    /// It did not reach its catch-up target in time.
    is_lagging: bool,
    log_start_state: LogStartState,
    /// The leader's log end at its last fetch.
    leader_end_at_last_fetch: Offset,
}

/// The offset that a follower has to reach within `replica.lag.time.max.ms`.
#[derive(Clone, Copy, Debug)]
struct CatchUpTarget {
    offset: Offset,
    since: Duration,
}

/// An ISR that was proposed to the controller.
#[derive(Debug)]
struct PendingIsrChange {
    followers: IsrFollowers,
    /// The controller did not respond, so the proposal has to be sent again.
    needs_retry: bool,
}

/// A fetch of a follower.
#[derive(Clone, Copy, Debug)]
pub struct FollowerFetch {
    /// The follower.
    pub node: NodeId,
    /// Its broker epoch.
    pub broker_epoch: i64,
    /// It has stored all records below this offset.
    pub offset: Offset,
    /// It has written all records below this offset, which is at least `offset`.
    pub written_end: Offset,
    /// The follower counts as alive, so it may join the ISR.
    pub is_alive: bool,
    /// Its log begins after the leader's.
    pub starts_after_leader: bool,
}

/// Where a follower's log begins, compared with the leader's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum LogStartState {
    /// Not after the leader's.
    Complete,
    /// After the leader's, and nobody has looked at the records in between yet.
    LaterUnchecked,
    /// After the leader's, but it may join: retention would delete the records in between, or the
    /// partition cannot spare it.
    LaterAccepted,
    /// After the leader's, and the topic retains the records in between. It stays out of the ISR.
    MissesRetainedRecords,
}

impl LogStartState {
    fn allows_joining_isr(self) -> bool {
        matches!(self, LogStartState::Complete | LogStartState::LaterAccepted)
    }
}

impl Leader {
    /// The state of a replica that begins to lead, with the other replicas in `image` as its
    /// followers. `ends` is `None` if the log is not recovered yet.
    pub(super) fn new(
        local_node: NodeId,
        image: &PartitionImage,
        ends: Option<LogEnds>,
        high_watermark: Offset,
    ) -> Leader {
        let mut leader = Leader {
            epoch_start_offset: ends.map(|ends| ends.log_end),
            stored_end: ends.map_or(high_watermark, |ends| ends.stored_end),
            followers: Vec::new(),
            pending_isr_change: None,
            has_eligible_leader_replicas: false,
        };
        leader.update_replicas_and_isr(local_node, image);
        leader
    }

    /// Adopts the replicas and the ISR from the metadata. That completes any pending proposal to
    /// the controller.
    pub(super) fn update_replicas_and_isr(&mut self, local_node: NodeId, image: &PartitionImage) {
        self.pending_isr_change = None;
        self.has_eligible_leader_replicas = !image.election_state.eligible.is_empty()
            && !is_injected_by_test(InjectedBug::EligibleReplicaIsIgnored);
        self.followers
            .retain(|follower| image.replicas.contains(&follower.node));
        for node in image
            .replicas
            .iter()
            .copied()
            .filter(|node| *node != local_node)
        {
            if !self.followers.iter().any(|follower| follower.node == node) {
                self.followers.push(FollowerProgress::new(node));
            }
        }

        for follower in &mut self.followers {
            let was_in_isr = follower.is_in_isr;
            follower.is_in_isr = image.isr.contains(&follower.node);
            follower.just_left_isr |= was_in_isr && !follower.is_in_isr;
            follower.is_proposed_for_isr = false;
        }
    }

    pub(super) fn on_log_opened(&mut self, ends: LogEnds) {
        self.epoch_start_offset.get_or_insert(ends.log_end);
    }

    pub(super) fn on_stored(&mut self, stored_end: Offset) {
        self.stored_end = self.stored_end.max(stored_end);
    }

    /// Records how much a follower has stored. If it has caught up outside the ISR, it begins to
    /// count for the high watermark. A newer broker epoch resets what is known of the follower, and
    /// a fetch with an older one is ignored.
    pub(super) fn on_follower_fetch(
        &mut self,
        fetch: FollowerFetch,
        log_end: Offset,
        high_watermark: Offset,
    ) {
        let epoch_start = self.epoch_start_offset;
        let Some(follower) = self
            .followers
            .iter_mut()
            .find(|follower| follower.node == fetch.node)
        else {
            return;
        };
        if fetch.broker_epoch < follower.broker_epoch {
            // Sent by a process that has ended. What it had stored may be lost.
            return;
        }

        if fetch.broker_epoch > follower.broker_epoch {
            *follower = FollowerProgress {
                broker_epoch: fetch.broker_epoch,
                is_in_isr: follower.is_in_isr,
                is_proposed_for_isr: follower.is_proposed_for_isr,
                stored_end: follower
                    .stored_end
                    .filter(|_| is_injected_by_test(InjectedBug::LostDiskCountsAsInSync)),
                written_end: if is_injected_by_test(InjectedBug::WrittenEndSurvivesRestart) {
                    follower.written_end
                } else {
                    Offset::ZERO
                },
                ..FollowerProgress::new(follower.node)
            };
        }

        follower.stored_end = follower.stored_end.max(Some(fetch.offset));
        follower.written_end = follower.written_end.max(fetch.written_end);
        follower.log_start_state = if fetch.starts_after_leader {
            follower.log_start_state.max(LogStartState::LaterUnchecked)
        } else {
            LogStartState::Complete
        };
        if follower
            .catch_up_target
            .is_some_and(|target| fetch.offset >= target.offset)
        {
            follower.catch_up_target = None;
            follower.is_lagging = false;
        }

        // With a steady load, the high watermark has always moved on when a follower returns. So a
        // follower that has reached the leader's log end of its last fetch holds back the high
        // watermark, and reaches it with its next fetch.
        let caught_up =
            fetch.offset >= follower.leader_end_at_last_fetch || fetch.offset >= high_watermark;
        let has_records_to_join =
            caught_up && epoch_start.is_some_and(|epoch_start| fetch.offset >= epoch_start);
        let is_healthy = fetch.is_alive
            && !follower.just_left_isr
            && !follower.is_lagging
            && follower.log_start_state.allows_joining_isr();
        if has_records_to_join && !follower.is_in_isr && is_healthy {
            follower.joining_ticks_left = JOINING_TICKS;
        }
        follower.leader_end_at_last_fetch = log_end;
    }

    /// Sets whether a follower whose log begins after the leader's lacks records that the topic
    /// retains, which keeps it out of the ISR.
    pub(super) fn set_starts_late(&mut self, node: NodeId, is_late: bool) {
        for follower in &mut self.followers {
            if follower.node == node && follower.log_start_state != LogStartState::Complete {
                follower.log_start_state = if is_late {
                    LogStartState::MissesRetainedRecords
                } else {
                    LogStartState::LaterAccepted
                };
            }
        }
    }

    /// The followers that cannot join the ISR because their logs begin too late.
    pub fn followers_blocked_by_log_start(&self) -> impl Iterator<Item = NodeId> {
        self.followers
            .iter()
            .filter(|follower| {
                !follower.is_in_isr && !follower.log_start_state.allows_joining_isr()
            })
            .map(|follower| follower.node)
    }

    /// Advances the timers of all followers. One that is behind gets the current log end as its
    /// catch-up target, and counts as lagging if it has not reached that within `max_lag`.
    pub(super) fn check_follower_lag(&mut self, now: Duration, max_lag: Duration, log_end: Offset) {
        for follower in &mut self.followers {
            follower.joining_ticks_left = follower.joining_ticks_left.saturating_sub(1);
            follower.just_left_isr = false;
            match follower.catch_up_target {
                Some(target) => follower.is_lagging |= now.saturating_sub(target.since) > max_lag,
                None if follower.is_behind(log_end) => {
                    follower.catch_up_target = Some(CatchUpTarget {
                        offset: log_end,
                        since: now,
                    });
                }
                None => {}
            }
        }
    }

    /// Whether all followers are in the ISR and have reached `log_end`, so that no lag check is
    /// needed.
    #[must_use]
    pub fn are_followers_caught_up(&self, log_end: Offset) -> bool {
        self.followers.iter().all(|follower| {
            follower.is_in_isr && !follower.is_behind(log_end) && follower.joining_ticks_left == 0
        })
    }

    /// The followers of the ISR to propose to the controller, which is pending from now on. `None`
    /// if the ISR needs no change, or if an earlier proposal still waits for its response.
    /// `is_eligible` says whether a node is alive in the given broker epoch.
    pub(super) fn propose_isr(
        &mut self,
        high_watermark: Offset,
        is_eligible: impl Fn(NodeId, i64) -> bool,
    ) -> Option<IsrFollowers> {
        if let Some(pending) = &mut self.pending_isr_change {
            if !pending.needs_retry {
                return None;
            }
            // An unanswered proposal is repeated unchanged, as the controller may have made the
            // change.
            pending.needs_retry = false;
            return Some(pending.followers.clone());
        }

        // Each replica is judged once, because a node can die at any moment. If the proposal were
        // the current ISR, the controller would change nothing, and nothing would end the wait for
        // its decision.
        let belongs_in_isr = |follower: &FollowerProgress| {
            follower.belongs_in_isr(self.epoch_start_offset, high_watermark, &is_eligible)
        };
        let desired_membership: Vec<bool> = self.followers.iter().map(belongs_in_isr).collect();
        let current_membership = self.followers.iter().map(|follower| follower.is_in_isr);
        if current_membership.eq(desired_membership.iter().copied()) {
            return None;
        }

        let mut isr_followers = IsrFollowers::new();
        for (follower, is_member) in self.followers.iter_mut().zip(desired_membership) {
            if is_member {
                follower.is_proposed_for_isr = !follower.is_in_isr;
                isr_followers.push((follower.node, follower.broker_epoch));
            }
        }

        self.pending_isr_change = Some(PendingIsrChange {
            followers: isr_followers.clone(),
            needs_retry: false,
        });
        Some(isr_followers)
    }

    /// Whether there is an ISR to propose to the controller: an unanswered proposal has to be sent
    /// again, or a follower has to join or leave. `is_eligible` says whether a node is alive in the
    /// given broker epoch.
    pub(super) fn needs_isr_change(
        &self,
        high_watermark: Offset,
        is_eligible: impl Fn(NodeId, i64) -> bool,
    ) -> bool {
        match &self.pending_isr_change {
            Some(pending) => pending.needs_retry,
            None => self.followers.iter().any(|follower| {
                follower.is_in_isr
                    != follower.belongs_in_isr(
                        self.epoch_start_offset,
                        high_watermark,
                        &is_eligible,
                    )
            }),
        }
    }

    pub(super) fn on_isr_change_unanswered(&mut self) {
        if let Some(pending) = &mut self.pending_isr_change {
            pending.needs_retry = true;
        }
    }

    pub(super) fn on_isr_change_rejected(&mut self) {
        self.pending_isr_change = None;
        for follower in &mut self.followers {
            follower.is_proposed_for_isr = false;
        }
    }

    /// The offset that the high watermark may advance to, by the [commit rule](super::commit).
    /// `None` if nothing may be committed, because too few replicas are in sync, or a replica
    /// outside the ISR may be elected (KIP-966).
    pub(super) fn committed_end(&self, rule: CommitRule) -> Option<Offset> {
        if self.followers.is_empty() || is_injected_by_test(InjectedBug::LeaderCommitsAlone) {
            return Some(self.stored_end);
        }
        let isr_size = self.isr_size();
        let min_isr_size = rule.min_in_sync.min(self.replica_count());
        if self.has_eligible_leader_replicas || isr_size < min_isr_size {
            return None;
        }

        let progress = self.progress();
        let isr_end = match self.epoch_start_offset {
            Some(epoch_start) if rule.allows_straggler(isr_size, self.replica_count()) => {
                progress.end_with_straggler(epoch_start)
            }
            Some(_) | None => progress.lowest_stored,
        };
        // The controller may add a joining replica while another one is the straggler.
        let committed_end = self
            .followers
            .iter()
            .filter(|follower| follower.is_joining())
            .map(FollowerProgress::stored_end)
            .fold(isr_end, Offset::min);
        if is_injected_by_test(InjectedBug::HighWatermarkOneTooHigh) {
            return Some(committed_end.next());
        }
        Some(committed_end)
    }

    /// How far the replicas in the ISR are.
    pub(super) fn progress(&self) -> IsrProgress {
        let in_sync = self.followers.iter().filter(|follower| follower.is_in_isr);
        in_sync.fold(
            IsrProgress::of_leader(self.stored_end),
            |progress, follower| {
                progress.with_follower(follower.written_end, follower.stored_end())
            },
        )
    }

    /// Whether a follower has stored less than all other in-sync replicas, and those may commit
    /// without its sync.
    pub(super) fn is_straggler(&self, node: NodeId, rule: CommitRule) -> bool {
        let others_end = self.progress().second_lowest_stored;
        rule.allows_straggler(self.isr_size(), self.replica_count())
            && self.followers.iter().any(|follower| {
                follower.node == node && follower.is_in_isr && follower.stored_end() < others_end
            })
    }

    /// Makes a follower count as lagging until it has stored the records below `log_end`.
    pub(super) fn mark_lagging(&mut self, node: NodeId, now: Duration, log_end: Offset) {
        if let Some(follower) = self
            .followers
            .iter_mut()
            .find(|follower| follower.node == node)
        {
            follower.is_lagging = true;
            follower.catch_up_target = Some(CatchUpTarget {
                offset: log_end,
                since: now,
            });
        }
    }

    pub(super) fn stored_end(&self) -> Offset {
        self.stored_end
    }

    fn replica_count(&self) -> usize {
        self.followers.len() + 1
    }

    /// Whether a follower is in the ISR.
    #[must_use]
    pub fn is_in_isr(&self, node: NodeId) -> bool {
        self.followers
            .iter()
            .any(|follower| follower.node == node && follower.is_in_isr)
    }

    /// The followers that the metadata may list as in sync by now.
    pub fn possibly_in_sync_followers(&self) -> impl Iterator<Item = NodeId> {
        self.followers
            .iter()
            .filter(|follower| follower.is_in_isr || follower.is_joining())
            .map(|follower| follower.node)
    }

    /// How many replicas are in sync, with the leader.
    #[must_use]
    pub fn isr_size(&self) -> usize {
        1 + self
            .followers
            .iter()
            .filter(|follower| follower.is_in_isr)
            .count()
    }

    /// Whether the metadata names eligible leader replicas (KIP-966) outside the ISR. The leader
    /// then commits nothing, whatever this node's settings say.
    #[must_use]
    pub fn has_eligible_leader_replicas(&self) -> bool {
        self.has_eligible_leader_replicas
    }

    /// The log end when the epoch began, if it is known.
    #[must_use]
    pub fn epoch_start_offset(&self) -> Option<Offset> {
        self.epoch_start_offset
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
            broker_epoch: -1,
            stored_end: None,
            written_end: Offset::ZERO,
            is_in_isr: false,
            is_proposed_for_isr: false,
            joining_ticks_left: 0,
            just_left_isr: false,
            catch_up_target: None,
            is_lagging: false,
            log_start_state: LogStartState::Complete,
            // So that only the high watermark decides whether its first fetch has caught up.
            leader_end_at_last_fetch: Offset::MAX,
        }
    }

    /// The end of what it is known to have stored.
    fn stored_end(&self) -> Offset {
        self.stored_end.unwrap_or(Offset::ZERO)
    }

    /// Whether it is outside the ISR, but the high watermark has to wait for it already.
    fn is_joining(&self) -> bool {
        !self.is_in_isr
            && (self.is_proposed_for_isr || self.joining_ticks_left > 0)
            && !is_injected_by_test(InjectedBug::ProposedReplicaIsIgnored)
    }

    fn is_behind(&self, log_end: Offset) -> bool {
        self.stored_end
            .is_none_or(|stored_end| stored_end < log_end)
    }

    /// Whether this follower should be in the ISR. To join, it needs all committed records: those
    /// below the high watermark, and those below `epoch_start`, which an earlier leader may have
    /// committed. `is_eligible` says whether a node is alive in the given broker epoch.
    fn belongs_in_isr(
        &self,
        epoch_start: Option<Offset>,
        high_watermark: Offset,
        is_eligible: impl Fn(NodeId, i64) -> bool,
    ) -> bool {
        if self.is_lagging || self.log_start_state == LogStartState::MissesRetainedRecords {
            return false;
        }
        let stored_end = if is_injected_by_test(InjectedBug::JoinsByWrittenEnd) {
            Some(self.written_end)
        } else {
            self.stored_end
        };
        let has_all_committed = stored_end.is_some_and(|stored_end| {
            stored_end >= high_watermark
                && epoch_start.is_some_and(|epoch_start| stored_end >= epoch_start)
        });
        self.is_in_isr
            || (has_all_committed
                && self.log_start_state.allows_joining_isr()
                && is_eligible(self.node, self.broker_epoch))
    }
}
