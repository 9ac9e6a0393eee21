//! Reads the committed offsets of release 4a70d7a, which stored no leader epoch with a commit.

use metadata::ElectionState;
use records::LeaderEpoch;

/// The leader epoch in which an offset was committed. A commit that has none `stored` counts as
/// older than its partition's first loss of records, and is `None` if there was no loss.
pub(super) fn commit_epoch(elections: &ElectionState, stored: LeaderEpoch) -> Option<LeaderEpoch> {
    match stored {
        LeaderEpoch::NONE => elections.assumed_offset_epoch(),
        stored => Some(stored),
    }
}
