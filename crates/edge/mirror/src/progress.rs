//! How far the copy of one partition is. Only its leader knows that.

use serde::{Deserialize, Serialize};

use crate::fetch_group::FetchGroup;

/// What the leader has learned of the source. It travels between nodes by position.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// The high watermark of the source in its last response.
    pub(crate) source_end: Option<i64>,
    /// Whether a transaction was open there.
    pub(crate) has_open_transaction: bool,
    /// The copy has all that the source had at this time.
    pub(crate) synced_ms: Option<i64>,
    /// The timestamp of the last batch, which stands in for `synced_ms` until the copy has caught
    /// up once.
    pub(crate) last_batch_ms: Option<i64>,
    /// Whether the source is known to have the copy's records now.
    pub(crate) is_verified: bool,
    /// Why the last attempt has failed.
    pub(crate) problem: Option<String>,
    /// Since when all attempts have failed.
    pub(crate) failing_since_ms: Option<i64>,
    /// The group in which it fetches. Other nodes do not get this.
    #[serde(skip)]
    pub(crate) fetch_group: Option<FetchGroup>,
    /// Since when the check for deletions waits for the source. Other nodes do not get this either.
    #[serde(skip)]
    pub(crate) checking_since_ms: Option<i64>,
}

impl Progress {
    /// The offsets that a copy with this end lacks.
    pub(crate) fn lag(&self, end: i64) -> Option<i64> {
        self.source_end
            .map(|source_end| source_end.saturating_sub(end).max(0))
    }

    /// The time from which on the copy may lack records.
    pub(crate) fn complete_until(&self) -> Option<i64> {
        self.synced_ms.or(self.last_batch_ms)
    }
}
