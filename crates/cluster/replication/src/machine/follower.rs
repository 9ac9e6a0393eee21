//! A follower: what it does with the leader's answers.

use metadata::{NodeId, Safety};
use records::{LeaderEpoch, Offset};

use super::ends::Ends;
use super::history::{History, common_end};
use super::mutant::{Mutant, is_planted};

/// The state of a follower.
#[derive(Debug)]
pub struct Follower {
    leader: NodeId,
    /// The leader's high watermark, as far as it has told. Taken only from answers that found this log to be a prefix of the
    /// leader's.
    told: Offset,
    /// Everything below this offset is held.
    held: Offset,
    /// See [`Safety::last_loss`]. Zero if this replica has been in sync since, and so has nothing left to discard.
    forced_epoch: LeaderEpoch,
    /// See [`Safety::settled`]. Zero once this log is known to have missed nothing.
    settled: Offset,
}

/// The end of a follower's log, as the follower reports it in a fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchPosition {
    /// The offset after the last record.
    pub log_end: Offset,
    /// The leader epoch of the last record.
    pub last_epoch: LeaderEpoch,
}

/// What a leader says about its log in an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderState {
    /// Its high watermark.
    pub high_watermark: Offset,
    /// Its first offset.
    pub log_start: Offset,
    /// See [`LogComparison::Diverges`](super::Standing::Diverges).
    pub diverging: Option<(LeaderEpoch, Offset)>,
}

/// What a follower has to do with its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Append the batches of the answer, if it has any.
    Append,
    /// Truncate the log to this offset and ask again.
    Truncate(Offset),
    /// Remove everything, continue at this offset and ask again.
    Restart(Offset),
    /// The leader's log lacks committed records from this offset on. Keep them, stop following, and tell the controller: only an
    /// operator can decide to discard them.
    KeepCommitted(Offset),
    /// The leader may lack committed records, but an operator has decided to discard them, or
    /// nothing proves it. Quarantine the records, truncate the log to this offset and ask again.
    GiveUp(Offset),
    /// The answer belongs to another state of the log.
    Ignore,
}

impl Follower {
    /// The state of a replica that begins to follow `leader`. `is_complete` says that it has all committed records.
    pub(super) fn new(
        leader: NodeId,
        safety: &Safety,
        is_complete: bool,
        ends: Option<Ends>,
        high_watermark: Offset,
    ) -> Follower {
        let held = ends.map_or(high_watermark, |ends| ends.held);
        Follower {
            leader,
            told: high_watermark,
            held,
            forced_epoch: if is_complete {
                LeaderEpoch(0)
            } else {
                safety.forced_epoch().max(safety.last_loss())
            },
            settled: safety.settled(),
        }
    }

    /// The leader.
    #[must_use]
    pub fn leader(&self) -> NodeId {
        self.leader
    }

    /// Decides what to do with the leader's answer to the fetch from `asked`.
    pub(super) fn answered(
        &mut self,
        log: &impl History,
        asked: FetchPosition,
        leader: &LeaderState,
        high_watermark: Offset,
        may_lose_committed: bool,
    ) -> Step {
        // Logs with the same end and the same last epoch are the same. The end alone does not tell: the log
        // may have been truncated and have grown again since.
        if asked != (FetchPosition { log_end: log.log_end(), last_epoch: log.last_epoch() }) {
            return Step::Ignore;
        }

        // A log that ends below the settled offset may have missed tombstones or transaction markers, which compaction has
        // removed since. It is an old copy, or it began with another leader.
        let is_outdated = log.log_start() < log.log_end()
            && log.log_end() < self.settled
            && !is_planted(Mutant::UnsettledLogIsKept);

        if let Some((epoch, end)) = leader.diverging {
            if is_planted(Mutant::NoTruncation) {
                return Step::Append;
            }
            if leader.log_start == log.log_end() {
                return Step::Restart(leader.log_start);
            }

            let is_forced = self.forced_epoch > log.last_epoch().max(LeaderEpoch(0));
            // The leader cannot compare the logs below `end`, and knows only that it lacks our last
            // epoch. See `end_of_unknown_epoch`.
            let is_incomparable = epoch == LeaderEpoch::NONE && log.last_epoch() > epoch;
            let epoch = if is_incomparable { LeaderEpoch(log.last_epoch().0 - 1) } else { epoch };
            // It has a later epoch at `end`, which is evidence only if that offset is committed here.
            let lacks_evidence = is_incomparable && end >= high_watermark;

            let to = common_end(log, epoch, end);
            let is_committed = to < high_watermark && !is_planted(Mutant::CommittedRecordsAreCut);
            return match to {
                // The high watermark is always a little behind, so any of the records may have been acknowledged.
                to if is_forced || (is_committed && may_lose_committed) => Step::GiveUp(to),
                _ if is_committed && lacks_evidence && is_outdated => {
                    Step::Restart(leader.log_start)
                }
                to if is_committed && lacks_evidence => Step::GiveUp(to),
                to if is_committed => Step::KeepCommitted(to),
                to if to < log.log_start() => Step::Restart(to),
                to => Step::Truncate(to),
            };
        }

        if leader.log_start > log.log_end() || is_outdated {
            return Step::Restart(leader.log_start);
        }

        self.settled = Offset::ZERO;
        self.told = self.told.max(leader.high_watermark);
        Step::Append
    }

    pub(super) fn held(&mut self, end: Offset) {
        self.held = self.held.max(end);
    }

    /// Notes that the log was truncated and now ends at `end`.
    pub(super) fn cut(&mut self, end: Offset) {
        self.held = end;
        self.told = self.told.min(end);
    }

    /// What this follower knows to be committed, and holds.
    pub(super) fn committed(&self) -> Offset {
        self.told.min(self.held)
    }
}
