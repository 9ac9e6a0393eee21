//! A file of the broker's write-ahead journal, whose syncs the simulation can slow down.

use std::io::{self, IoSlice};
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::time::Duration;

use env::File;
use parking_lot::Mutex;

use crate::history;

/// How long a slow sync takes.
pub(crate) const SYNC_TIME: Duration = Duration::from_millis(200);

static SLOW_HOSTS: Mutex<Vec<usize>> = Mutex::new(Vec::new());

/// Slows the syncs of these hosts, and of no others.
pub(crate) fn set_slow_hosts(hosts: impl IntoIterator<Item = usize>) {
    *SLOW_HOSTS.lock() = Vec::from_iter(hosts);
}

/// A file of a journal. Other threads run during its sync, which would block the simulator if they
/// needed a lock of the syncing thread. A truncation holds such a lock, so runs with faults have no
/// slow syncs.
#[derive(Debug)]
pub(crate) struct JournalFile(pub Arc<dyn File>);

impl File for JournalFile {
    fn sync_data(&self) -> io::Result<()> {
        let is_slow = SLOW_HOSTS.lock().contains(&history::running_host());
        if is_slow {
            env::thread::pause(SYNC_TIME);
        }
        self.0.sync_data()
    }

    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn read_at(&self, bytes: &mut [u8], position: u64) -> io::Result<usize> {
        self.0.read_at(bytes, position)
    }

    fn write_all_at(&self, parts: &[IoSlice<'_>], position: u64) -> io::Result<()> {
        self.0.write_all_at(parts, position)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn allocate(&self, position: u64, len: u64) -> io::Result<()> {
        self.0.allocate(position, len)
    }

    fn modified_ms(&self) -> io::Result<i64> {
        self.0.modified_ms()
    }

    fn set_modified_ms(&self, ms: i64) -> io::Result<()> {
        self.0.set_modified_ms(ms)
    }

    fn fd(&self) -> Option<BorrowedFd<'_>> {
        None
    }
}
