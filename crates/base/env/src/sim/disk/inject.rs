//! The methods with which tests inject faults, and ways in which a healthy disk can be difficult:
//! slow, small, or returning short reads.

use std::path::Path;

use super::SimDisk;
use super::content::FileContent;
use super::faults::SkippedSyncs;
use super::stall::StallCallback;

impl SimDisk {
    /// Stops the machine inside the `nth` change from now (1 is the next). That change may be done
    /// in part. It fails, and so do all later ones, but reads still work.
    pub fn stop_at(&self, nth: u64) {
        let mut state = self.state.lock();
        state.faults.stop_at = Some(state.change_count.saturating_add(nth));
    }

    /// Whether the machine has stopped because of [`SimDisk::stop_at`].
    #[must_use]
    pub fn stopped(&self) -> bool {
        let state = self.state.lock();
        state
            .faults
            .stop_at
            .is_some_and(|stop| state.change_count >= stop)
    }

    /// Makes the `nth` write from now (1 is the next) fail after part of it was done.
    pub fn fail_write(&self, nth: u64) {
        self.state.lock().faults.writes_until_failure = Some(nth);
    }

    /// Makes the `nth` sync of a file or directory from now (1 is the next) fail. What it should
    /// have made durable is not durable. For a file, no later sync helps either, because Linux
    /// drops dirty pages that it could not write. The data must be written again.
    pub fn fail_sync(&self, nth: u64) {
        self.state.lock().faults.syncs_until_failure = Some(nth);
    }

    /// Makes the `nth` change of any kind from now (1 is the next) fail. A write fails after part
    /// of it was done, a sync as with [`SimDisk::fail_sync`], and any other change without an
    /// effect.
    pub fn fail_change(&self, nth: u64) {
        self.state.lock().faults.changes_until_failure = Some(nth);
    }

    /// Breaks the disk that is mounted at `dir`: from now on every change below it fails. Reads
    /// still work.
    pub fn break_under(&self, dir: &Path) {
        self.state.lock().faults.broken_dir = Some(dir.to_owned());
    }

    /// The number of requested faults that have occurred since the last crash. Failures because of
    /// a full disk do not count.
    #[must_use]
    pub fn faults_delivered(&self) -> u64 {
        self.state.lock().faults.delivered
    }

    /// From now on, some syncs report success but do nothing. This persists across crashes.
    pub fn skip_syncs(&self, skipped: SkippedSyncs) {
        self.state.lock().skipped_syncs = Some(skipped);
    }

    /// Blocks all syncs, or lets them continue.
    pub fn stall_syncs(&self, on: bool) {
        self.sync_stall.set_blocked(on);
    }

    /// Drops all file content from memory, so that the next reads have to wait for the disk.
    pub fn drop_page_cache(&self) {
        self.state
            .lock()
            .files
            .values_mut()
            .for_each(FileContent::evict);
    }

    /// Blocks all reads from the disk, or lets them continue.
    pub fn stall_reads(&self, on: bool) {
        self.read_stall.set_blocked(on);
    }

    /// Delays the `nth` sync from now (1 is the next). Once it has started, `meanwhile` runs and
    /// may use the disk. The sync continues when `meanwhile` returns, and does not cover changes
    /// made in between. A crash does not cancel the delay.
    pub fn stall_sync(&self, nth: u64, meanwhile: StallCallback) {
        self.sync_stall.plan_delay(nth, meanwhile);
    }

    /// Delays the `nth` read from the disk in the same way; see [`SimDisk::drop_page_cache`].
    pub fn stall_read(&self, nth: u64, meanwhile: StallCallback) {
        self.read_stall.plan_delay(nth, meanwhile);
    }

    /// Makes all reads from the disk fail, or succeed again.
    pub fn fail_reads(&self, on: bool) {
        self.state.lock().faults.reads_fail = on;
    }

    /// Limits the files that may be kept open for a long time to `max`. As with the real disk, some
    /// more may be open briefly. Beyond that, opening a file fails with the kernel's error.
    pub fn limit_open_files(&self, max: usize) {
        self.state.lock().faults.open_files_max = Some(max);
    }

    /// Leaves room for `bytes` more. Writes beyond that fail as on a full disk. Deleting files
    /// makes room, and so does calling this again.
    pub fn limit_space(&self, bytes: u64) {
        let mut state = self.state.lock();
        let used = state.used_bytes();
        state.faults.capacity_bytes = Some(used.saturating_add(bytes));
    }

    /// Fills the disk right before the `nth` change from now (1 is the next), as another program
    /// would. From then on, only deleting files makes room.
    pub fn fill_at(&self, nth: u64) {
        let mut state = self.state.lock();
        state.faults.fill_at = Some(state.change_count.saturating_add(nth));
    }

    /// Removes the limit on space.
    pub fn remove_space_limit(&self) {
        let mut state = self.state.lock();
        state.faults.fill_at = None;
        state.faults.capacity_bytes = None;
    }

    /// Limits every read to `bytes_max` bytes.
    pub fn shorten_reads(&self, bytes_max: usize) {
        self.state.lock().faults.read_bytes_max = Some(bytes_max.max(1));
    }

    /// Flips one bit of a file, in its current and its durable content, and drops its page from
    /// memory. Returns false if there is no such byte.
    pub fn flip_bit(&self, path: &Path, position: u64, bit: u32) -> bool {
        let mut state = self.state.lock();
        let Ok(inode) = state.file_at(path) else {
            return false;
        };
        state
            .content(inode)
            .is_ok_and(|content| content.flip_bit(position, bit))
    }
}
