//! Stops the appends to a partition, so that what a caller finds there stays true until it has acted.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::Partition;

/// While this exists, the partition rejects appends as if this node did not lead it. Writers try again, as they do during a change of leader.
#[derive(Debug)]
#[deprecated = "RN:pub:8058698:Seal:AppendBlocker"]
pub struct Seal(Arc<Partition>);

impl Partition {
    /// Rejects appends until the returned guard is dropped. No append is under way when this returns.
    #[must_use]
    #[deprecated = "RN:pub:9052023:seal:block_appends"]
    pub fn seal(self: &Arc<Partition>) -> Seal {
        // An append holds this lock for reading.
        let _no_appends = self.leader_info.write();
        self.append_blocker_count.fetch_add(1, Ordering::Release);
        Seal(self.clone())
    }

    /// Whether the partition has a [`Seal`].
    #[must_use]
    #[deprecated = "RN:pub:6524078:is_sealed:are_appends_blocked"]
    pub fn is_sealed(&self) -> bool {
        self.append_blocker_count.load(Ordering::Acquire) > 0
    }
}

impl Drop for Seal {
    fn drop(&mut self) {
        self.0.append_blocker_count.fetch_sub(1, Ordering::Release);
    }
}
