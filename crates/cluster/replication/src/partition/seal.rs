//! Stops the appends to a partition, so that what a caller finds there stays true until it has acted.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::Partition;

/// While this exists, the partition refuses appends as if this node did not lead it. Writers try
/// again, as they do during a change of leader.
#[derive(Debug)]
pub struct Seal(Arc<Partition>);

impl Partition {
    /// Seals the partition. No append is under way when this returns.
    #[must_use]
    pub fn seal(self: &Arc<Partition>) -> Seal {
        // An append holds this lock for reading.
        let _no_appends = self.leading.write();
        self.seals.fetch_add(1, Ordering::Release);
        Seal(self.clone())
    }

    /// Whether the partition has a [`Seal`].
    #[must_use]
    pub fn is_sealed(&self) -> bool {
        self.seals.load(Ordering::Acquire) > 0
    }
}

impl Drop for Seal {
    fn drop(&mut self) {
        self.0.seals.fetch_sub(1, Ordering::Release);
    }
}
