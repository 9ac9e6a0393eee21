//! Stops the appends to a partition, so that what a caller finds there stays true until it has
//! acted.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::Partition;

/// While this exists, the partition rejects appends as if this node did not lead it. Writers try
/// again, as they do during a change of leader.
#[derive(Debug)]
pub struct AppendBlocker(Arc<Partition>);

impl Partition {
    /// Rejects appends until the returned guard is dropped. No append is under way when this
    /// returns.
    #[must_use]
    pub fn block_appends(self: &Arc<Partition>) -> AppendBlocker {
        // An append holds this lock for reading.
        let _no_appends = self.leader_info.write();
        self.append_blocker_count.fetch_add(1, Ordering::Release);
        AppendBlocker(self.clone())
    }

    /// Whether the partition has a [`AppendBlocker`].
    #[must_use]
    pub fn are_appends_blocked(&self) -> bool {
        self.append_blocker_count.load(Ordering::Acquire) > 0
    }
}

impl Drop for AppendBlocker {
    fn drop(&mut self) {
        self.0.append_blocker_count.fetch_sub(1, Ordering::Release);
    }
}
