//! Counts the connections of each address that have not logged in yet.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::limits::STRANGERS_PER_ADDRESS_MAX;

#[derive(Clone, Debug, Default)]
pub(super) struct Strangers(Arc<Mutex<HashMap<IpAddr, usize>>>);

/// A connection that has not logged in yet. It counts towards its address's limit until this is dropped.
#[derive(Debug)]
pub struct Stranger(Strangers, IpAddr);

impl Strangers {
    /// Counts a connection, unless its address is at the limit. There is no limit if the node `is_open`, that is, checks no permissions.
    pub(super) fn count(&self, address: IpAddr, is_open: bool) -> Option<Stranger> {
        let mut counts = self.0.lock();
        let count = counts.entry(address).or_default();
        if !is_open && *count >= STRANGERS_PER_ADDRESS_MAX {
            return None;
        }

        *count += 1;
        Some(Stranger(self.clone(), address))
    }
}

impl Drop for Stranger {
    fn drop(&mut self) {
        if let Entry::Occupied(mut count) = self.0.0.lock().entry(self.1) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}
