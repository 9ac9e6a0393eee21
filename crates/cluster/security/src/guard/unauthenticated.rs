//! Counts the connections of each address that have not logged in yet.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

#[derive(Clone, Debug, Default)]
pub(super) struct UnauthenticatedCounts(Arc<Mutex<HashMap<IpAddr, usize>>>);

/// A connection that has not logged in yet. It counts towards its address's limit until this is
/// dropped.
#[derive(Debug)]
pub struct UnauthenticatedConnection(UnauthenticatedCounts, IpAddr);

impl UnauthenticatedCounts {
    /// Counts a connection that has not authenticated yet. `None` if its address already has
    /// `limit` of those.
    pub(super) fn track(
        &self,
        address: IpAddr,
        limit: Option<usize>,
    ) -> Option<UnauthenticatedConnection> {
        let mut counts = self.0.lock();
        let count = counts.entry(address).or_default();
        if limit.is_some_and(|limit| *count >= limit) {
            return None;
        }

        *count += 1;
        Some(UnauthenticatedConnection(self.clone(), address))
    }
}

impl Drop for UnauthenticatedConnection {
    fn drop(&mut self) {
        if let Entry::Occupied(mut count) = self.0.0.lock().entry(self.1) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}
