//! Compares a follower's log with the leader's, by leader epochs (KIP-101, KIP-279, KIP-595).
//!
//! In one epoch, one leader gives out offsets, and it never gives out one twice: a leader that lost
//! records leads only in a new epoch. So two logs whose records at an offset have the same epoch are the
//! same up to there.

use records::{LeaderEpoch, Offset};

use super::mutant::{Mutant, is_planted};

/// What has to be known about a log.
pub trait History {
    /// The first offset.
    fn log_start(&self) -> Offset;
    /// The offset after the last record.
    fn log_end(&self) -> Offset;
    /// The oldest known epoch. It begins after the log start if compaction had removed the first batches before they were copied.
    fn oldest_epoch(&self) -> Option<LeaderEpoch>;
    /// The epoch of the last record; [`LeaderEpoch::NONE`] if the log is empty.
    fn last_epoch(&self) -> LeaderEpoch;
    /// The greatest epoch that is not above `epoch`, and its end. `None` if `epoch` is newer than all
    /// known ones.
    fn end_of_epoch(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)>;
}

impl History for log::Log {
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
        let end = self.log_end();
        let last = (end > self.log_start()).then(|| self.epoch_of(end - 1));
        last.flatten().unwrap_or(LeaderEpoch::NONE)
    }

    fn end_of_epoch(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        self.end_of_epoch(epoch)
    }
}

/// How a follower's log compares with the leader's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogComparison {
    /// It is a prefix of the leader's log.
    Matches,
    /// It ends before the leader's log begins.
    BeforeStart,
    /// It ends with records that the leader does not have. The leader's newest epoch that is not above
    /// the follower's last one, and its end. See also [`end_of_unknown_epoch`].
    Diverges(LeaderEpoch, Offset),
    /// It has records of the leader's own epoch, or of a newer one, that the leader does not have. Either
    /// the leader lost records or there is another leader by now. The follower must not adapt to this one.
    Ahead,
}

/// Compares a follower's log, which ends at `offset` with a record of `last_epoch`, with the log of the
/// leader of `own_epoch`. The log already knows that epoch. An empty log has [`LeaderEpoch::NONE`].
pub fn stand(
    log: &impl History,
    own_epoch: LeaderEpoch,
    offset: Offset,
    last_epoch: LeaderEpoch,
) -> LogComparison {
    if is_planted(Mutant::NoEpochCheck) && offset <= log.log_end() {
        return LogComparison::Matches;
    }
    if offset < log.log_start() {
        return LogComparison::BeforeStart;
    }
    if last_epoch == LeaderEpoch::NONE {
        let end = log.log_end();
        return if offset <= end {
            LogComparison::Matches
        } else {
            LogComparison::Diverges(last_epoch, end)
        };
    }

    // Deleting records forgets their epochs, so the leader cannot vouch for the follower's last record.
    let is_forgotten = log.oldest_epoch().is_some_and(|oldest| last_epoch < oldest);
    if is_forgotten && log.log_start() > Offset::ZERO && last_epoch < own_epoch {
        return LogComparison::Diverges(last_epoch, log.log_start());
    }

    match log.end_of_epoch(last_epoch) {
        Some((epoch, end)) if last_epoch < own_epoch && end <= log.log_start() => {
            LogComparison::Diverges(epoch, end)
        }
        Some((epoch, end)) if epoch == last_epoch && offset <= end => LogComparison::Matches,
        Some((epoch, end)) if last_epoch < own_epoch => LogComparison::Diverges(epoch, end),
        // The log of a mirror forgets its own epoch during each append.
        None if last_epoch < own_epoch => LogComparison::Diverges(log.last_epoch(), log.log_end()),
        Some(_) | None => LogComparison::Ahead,
    }
}

/// If the leader has no record of a follower's `last_epoch`: the offset at which its first later
/// epoch begins, unless that is its log start.
///
/// A gap right before that offset may have held the follower's records, because a replica that copies
/// a compacted log never learns of epochs whose batches are all gone. The leader then answers
/// that the logs diverge at that offset after [`LeaderEpoch::NONE`]: it cannot compare them below it.
pub fn end_of_unknown_epoch(log: &impl History, last_epoch: LeaderEpoch) -> Option<Offset> {
    let (known, end) = log.end_of_epoch(last_epoch)?;
    let is_unknown = known < last_epoch || log.oldest_epoch() > Some(last_epoch);
    (is_unknown && last_epoch != LeaderEpoch::NONE && end > log.log_start()).then_some(end)
}

/// The offset to which a follower's log has to be truncated if it diverges from the leader's after `epoch`, which ends at `end`
/// there. If the follower does not know the epoch, it truncates to an older one, and the leader compares again.
pub(super) fn common_end(log: &impl History, epoch: LeaderEpoch, end: Offset) -> Offset {
    let own_end = log.end_of_epoch(epoch).map_or(log.log_end(), |(_, own_end)| own_end);
    own_end.min(end)
}
