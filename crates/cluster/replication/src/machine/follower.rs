//! A follower: what it does with the leader's fetch responses.

use metadata::{NodeId, PartitionImage};
use records::{LeaderEpoch, Offset};

use super::ends::LogEnds;
use super::history::{EpochHistory, truncation_offset};
use super::injected_bugs::{InjectedBug, is_injected_by_test};

/// The state of a follower.
#[derive(Debug)]
pub struct Follower {
    leader: NodeId,
    /// The leader's high watermark, as last reported. Taken only from responses that found this log
    /// to be a prefix of the leader's.
    leader_high_watermark: Offset,
    /// All records below this offset are stored.
    stored_end: Offset,
    /// The last leader epoch that may have lost committed records; see
    /// [`metadata::Safety::last_loss_epoch`]. Zero if this replica has been in sync since, and so
    /// has nothing left to discard.
    last_unclean_epoch: LeaderEpoch,
    /// Compaction may have removed tombstones and transaction markers below this offset; see
    /// [`metadata::Safety::replicated_offset`]. Zero once this log is known to have missed none.
    tombstones_removed_below: Offset,
}

/// The end of a follower's log, as the follower reports it in a fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchPosition {
    /// The offset after the last record.
    pub log_end: Offset,
    /// The leader epoch of the last record.
    pub last_epoch: LeaderEpoch,
}

/// What a leader says about its log in a fetch response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderLogState {
    /// Its high watermark.
    pub high_watermark: Offset,
    /// Its first offset.
    pub log_start: Offset,
    /// The diverging epoch and its end offset; see
    /// [`LogComparison::Diverges`](super::LogComparison::Diverges).
    pub diverging: Option<(LeaderEpoch, Offset)>,
}

/// What a follower does with committed records that its leader lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommittedRecords {
    /// It keeps them, and asks for another leader.
    Keep,
    /// It quarantines and truncates them.
    MayDiscard,
}

/// What a follower has to do with its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FollowerAction {
    /// Append the batches of the response, if it has any.
    Append,
    /// Truncate the log to this offset and fetch again.
    Truncate(Offset),
    /// Remove all records, start the log at this offset and fetch again.
    TruncateFully(Offset),
    /// The leader's log lacks committed records from this offset on. Keep them, stop following, and
    /// tell the controller: only an operator can decide to discard them.
    KeepCommitted(Offset),
    /// The leader may lack committed records, but an operator has decided to discard them, or
    /// nothing proves it. Quarantine the records, truncate the log to this offset and fetch again.
    QuarantineAndTruncate(Offset),
    /// The response is stale: the log has changed since the fetch.
    Ignore,
}

impl Follower {
    /// The state of the replica on `local_node` when it begins to follow `leader`. `ends` is `None`
    /// if the log is not recovered yet.
    pub(super) fn new(
        local_node: NodeId,
        leader: NodeId,
        image: &PartitionImage,
        ends: Option<LogEnds>,
        high_watermark: Offset,
    ) -> Follower {
        let has_all_committed = image.isr_and_elr().any(|node| node == local_node);
        let last_unclean_epoch = if has_all_committed {
            // It has been in sync since any unclean election, so it has nothing left to discard.
            LeaderEpoch(0)
        } else {
            image
                .election_state
                .unclean_epoch()
                .max(image.election_state.last_loss_epoch())
        };
        Follower {
            leader,
            leader_high_watermark: high_watermark,
            stored_end: ends.map_or(high_watermark, |ends| ends.stored_end),
            last_unclean_epoch,
            tombstones_removed_below: image.election_state.replicated_offset(),
        }
    }

    /// The leader.
    #[must_use]
    pub fn leader(&self) -> NodeId {
        self.leader
    }

    /// Decides what to do with the leader's response to the fetch from `fetch_position`: append its
    /// batches, or truncate a log that diverges from the leader's or is too old to continue.
    pub(super) fn on_fetch_response(
        &mut self,
        log: &impl EpochHistory,
        fetch_position: FetchPosition,
        leader: &LeaderLogState,
        high_watermark: Offset,
        committed_records: CommittedRecords,
    ) -> FollowerAction {
        // Logs with the same end and the same last epoch are the same. The end alone does not tell:
        // the log may have been truncated and have grown again since.
        if fetch_position
            != (FetchPosition {
                log_end: log.log_end(),
                last_epoch: log.last_epoch(),
            })
        {
            return FollowerAction::Ignore;
        }

        // This log may have missed tombstones or transaction markers that compaction has removed
        // since. It is an old copy, or it began with another leader.
        let may_miss_tombstones = log.log_start() < log.log_end()
            && log.log_end() < self.tombstones_removed_below
            && !is_injected_by_test(InjectedBug::LogWithoutTombstonesIsKept);

        if let Some((epoch, end)) = leader.diverging {
            if is_injected_by_test(InjectedBug::NoTruncation) {
                return FollowerAction::Append;
            }
            // The leader's log begins where this one ends, so they share no record to compare.
            if leader.log_start == log.log_end() {
                return FollowerAction::TruncateFully(leader.log_start);
            }

            let missed_unclean_election =
                self.last_unclean_epoch > log.last_epoch().max(LeaderEpoch(0));
            // The leader cannot compare the logs below `end`, and knows only that it lacks our last
            // epoch. See `end_of_unknown_epoch`.
            let is_incomparable = epoch == LeaderEpoch::NONE && log.last_epoch() > epoch;
            let epoch = if is_incomparable {
                LeaderEpoch(log.last_epoch().0 - 1)
            } else {
                epoch
            };
            // It has a later epoch at `end`, which is evidence only if that offset is committed
            // here.
            let lacks_evidence = is_incomparable && end >= high_watermark;

            let truncate_to = truncation_offset(log, epoch, end);
            let loses_committed = truncate_to < high_watermark
                && !is_injected_by_test(InjectedBug::CommittedRecordsAreTruncated);
            let may_discard = committed_records == CommittedRecords::MayDiscard;
            return if missed_unclean_election || (loses_committed && may_discard) {
                // The high watermark is always a little behind, so any of the records may have been
                // acknowledged.
                FollowerAction::QuarantineAndTruncate(truncate_to)
            } else if loses_committed && lacks_evidence && may_miss_tombstones {
                FollowerAction::TruncateFully(leader.log_start)
            } else if loses_committed && lacks_evidence {
                FollowerAction::QuarantineAndTruncate(truncate_to)
            } else if loses_committed {
                FollowerAction::KeepCommitted(truncate_to)
            } else if truncate_to < log.log_start() {
                FollowerAction::TruncateFully(truncate_to)
            } else {
                FollowerAction::Truncate(truncate_to)
            };
        }

        if leader.log_start > log.log_end() || may_miss_tombstones {
            return FollowerAction::TruncateFully(leader.log_start);
        }

        self.tombstones_removed_below = Offset::ZERO;
        self.leader_high_watermark = self.leader_high_watermark.max(leader.high_watermark);
        FollowerAction::Append
    }

    pub(super) fn on_stored(&mut self, stored_end: Offset) {
        self.stored_end = self.stored_end.max(stored_end);
    }

    /// Records that the log was truncated and now ends at `log_end`.
    pub(super) fn on_truncated(&mut self, log_end: Offset) {
        self.stored_end = log_end;
        self.leader_high_watermark = self.leader_high_watermark.min(log_end);
    }

    /// The end of the records that this follower has stored and knows to be committed.
    pub(super) fn committed_end(&self) -> Offset {
        self.leader_high_watermark.min(self.stored_end)
    }
}
