//! Compares a follower's log with the leader's, by leader epochs (KIP-101, KIP-279, KIP-595).
//!
//! In one epoch, one leader gives out offsets, and it never gives out one twice: a leader that lost
//! records leads only in a new epoch. So two logs whose records at an offset have the same epoch
//! are the same up to there.

use records::{LeaderEpoch, Offset};

use super::injected_bugs::{InjectedBug, is_injected_by_test};

/// The offsets and leader epochs of a log, which is all that a comparison of two logs needs.
pub trait EpochHistory {
    /// The first offset.
    fn log_start(&self) -> Offset;
    /// The offset after the last record.
    fn log_end(&self) -> Offset;
    /// The oldest known epoch. It begins after the log start if compaction had removed the first
    /// batches before they were copied.
    fn oldest_epoch(&self) -> Option<LeaderEpoch>;
    /// The epoch of the last record; [`LeaderEpoch::NONE`] if the log is empty.
    fn last_epoch(&self) -> LeaderEpoch;
    /// The greatest epoch that is not above `epoch`, and its end. `None` if `epoch` is newer than
    /// all known ones.
    fn end_of_epoch(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)>;
}

impl EpochHistory for log::Log {
    fn log_start(&self) -> Offset {
        self.log_start()
    }

    fn log_end(&self) -> Offset {
        self.log_end()
    }

    fn oldest_epoch(&self) -> Option<LeaderEpoch> {
        self.oldest_epoch()
    }

    fn last_epoch(&self) -> LeaderEpoch {
        let log_end = self.log_end();
        let last_epoch = (log_end > self.log_start()).then(|| self.epoch_for_offset(log_end - 1));
        last_epoch.flatten().unwrap_or(LeaderEpoch::NONE)
    }

    fn end_of_epoch(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        self.end_offset_for_epoch(epoch)
    }
}

/// How a follower's log compares with the leader's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogComparison {
    /// It is a prefix of the leader's log.
    Matches,
    /// It ends before the leader's log begins.
    BeforeStart,
    /// It ends with records that the leader does not have. The leader's newest epoch that is not
    /// above the follower's last one, and its end. See also [`end_of_unknown_epoch`].
    Diverges(LeaderEpoch, Offset),
    /// It has records of the leader's own epoch, or of a newer one, that the leader does not have.
    /// Either the leader lost records or there is another leader by now. The follower must not
    /// adapt to this one.
    Ahead,
}

/// Compares a follower's log, which ends at `fetch_offset` with a record of `last_epoch`, with the
/// leader's `log` (KIP-595). That log has already begun `leader_epoch`. An empty follower reports
/// [`LeaderEpoch::NONE`].
pub fn compare_logs(
    log: &impl EpochHistory,
    leader_epoch: LeaderEpoch,
    fetch_offset: Offset,
    last_epoch: LeaderEpoch,
) -> LogComparison {
    if is_injected_by_test(InjectedBug::NoEpochCheck) && fetch_offset <= log.log_end() {
        return LogComparison::Matches;
    }
    if fetch_offset < log.log_start() {
        return LogComparison::BeforeStart;
    }
    if last_epoch == LeaderEpoch::NONE {
        let end = log.log_end();
        return if fetch_offset <= end {
            LogComparison::Matches
        } else {
            LogComparison::Diverges(last_epoch, end)
        };
    }

    // Deleting records forgets their epochs, so the leader cannot vouch for the follower's last
    // record.
    let is_epoch_deleted = log.oldest_epoch().is_some_and(|oldest| last_epoch < oldest);
    if is_epoch_deleted && log.log_start() > Offset::ZERO && last_epoch < leader_epoch {
        return LogComparison::Diverges(last_epoch, log.log_start());
    }

    match log.end_of_epoch(last_epoch) {
        // The leader has deleted all records of that epoch, so it cannot vouch for them either.
        Some((epoch, end)) if last_epoch < leader_epoch && end <= log.log_start() => {
            LogComparison::Diverges(epoch, end)
        }
        Some((epoch, end)) if epoch == last_epoch && fetch_offset <= end => LogComparison::Matches,
        Some((epoch, end)) if last_epoch < leader_epoch => LogComparison::Diverges(epoch, end),
        // The log of a mirror (a copy of another cluster's partition) forgets the leader's epoch
        // during each append.
        None if last_epoch < leader_epoch => {
            LogComparison::Diverges(log.last_epoch(), log.log_end())
        }
        Some(_) | None => LogComparison::Ahead,
    }
}

/// If the leader has no record of a follower's `last_epoch`: the offset at which its first later
/// epoch begins, unless that is its log start.
///
/// A gap right before that offset may have held the follower's records, because a replica that
/// copies a compacted log never learns of epochs whose batches are all gone. The leader then
/// responds with [`LeaderEpoch::NONE`] as the diverging epoch: it cannot compare the logs below
/// that offset.
pub fn end_of_unknown_epoch(log: &impl EpochHistory, last_epoch: LeaderEpoch) -> Option<Offset> {
    let (floor_epoch, epoch_end) = log.end_of_epoch(last_epoch)?;
    let is_unknown = floor_epoch < last_epoch || log.oldest_epoch() > Some(last_epoch);
    (is_unknown && last_epoch != LeaderEpoch::NONE && epoch_end > log.log_start())
        .then_some(epoch_end)
}

/// The offset to which a follower's log has to be truncated if it diverges from the leader's after
/// `epoch`, which ends at `leader_end` on the leader. If the follower does not know the epoch, it
/// truncates to an older one, and the leader compares again.
pub(super) fn truncation_offset(
    log: &impl EpochHistory,
    epoch: LeaderEpoch,
    leader_end: Offset,
) -> Offset {
    let local_end = log
        .end_of_epoch(epoch)
        .map_or(log.log_end(), |(_, local_end)| local_end);
    local_end.min(leader_end)
}
