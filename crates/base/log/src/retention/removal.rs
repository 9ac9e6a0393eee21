//! Removes the files of segments that retention or compaction has taken out of the log.
//!
//! Freeing blocks keeps the disk busy, so a file is first truncated in steps, with pauses. No lock
//! of the log is held meanwhile. After a crash, the next opening removes what is left.

use std::sync::Arc;
use std::time::Duration;

use crate::disk_budget::DiskBudget;
use crate::error::LogError;
use crate::files;
use crate::log::{DeletedSegments, Log};
use crate::segment::{Segment, SegmentCache};

impl Log {
    /// Removes files whose delay is over. If the disk is short of space, removes them without
    /// delay. The caller must not hold the deleted segments, or they look as if they were read.
    pub(crate) fn remove_expired_files(&self) -> Result<usize, LogError> {
        let now = self.env.clock.monotonic();
        self.remove_files_due_at(if self.is_low_on_disk_space() {
            Duration::MAX
        } else {
            now
        })
    }

    /// Removes all files of deleted segments without delay. For a closed log, which has no readers
    /// that could come back for them.
    pub(crate) fn remove_all_deleted_files(&self) -> Result<(), LogError> {
        self.remove_files_due_at(Duration::MAX).map(|_| ())
    }

    /// Removes the files of deleted segments whose `file.delete.delay.ms` is over at `now`, and
    /// returns their number.
    fn remove_files_due_at(&self, now: Duration) -> Result<usize, LogError> {
        let idle_budget = DiskBudget::default();
        let budget = self
            .journal
            .as_ref()
            .map_or(&idle_budget, |handle| &handle.journal.budget);

        let mut removed_count = 0;
        while let Some(deletion) = self.take_deletion_due_at(now) {
            for (segment, paths) in deletion.segments {
                let is_read = self.is_still_read(&segment);
                for path in paths {
                    if !is_read {
                        files::shrink_while(&self.env, budget, &path, || !self.is_deleted());
                    }
                    files::remove(&*self.env.disk, &path)?;
                    removed_count += 1;
                }
            }
        }
        Ok(removed_count)
    }

    fn take_deletion_due_at(&self, now: Duration) -> Option<DeletedSegments> {
        let mut deletions = self.pending_deletions.lock();
        let index = deletions
            .iter()
            .position(|deletion| deletion.delete_at <= now)?;
        Some(deletions.remove(index))
    }

    /// Whether a reader that has found a deleted segment earlier may continue to read its file.
    fn is_still_read(&self, segment: &Arc<Segment>) -> bool {
        if segment.raw_file_if_open().is_some() {
            // The cache may be all that keeps the file open. Its blocks would then be freed at
            // once, by whichever reader replaces it there.
            let evicted: SegmentCache = std::mem::take(&mut self.segment_cache.lock());
            drop(evicted);
        }
        Arc::strong_count(segment) > 1 || segment.raw_file_if_open().is_some()
    }
}

#[cfg(test)]
mod tests {
    use env::Disk;
    use records::Offset;

    use crate::LogConfig;
    use crate::testing::Bench;

    /// A log whose first segment of about 1,000 bytes is due for removal, without a delay.
    fn bench() -> Bench {
        let bench = Bench::new(LogConfig {
            segment_bytes: 1200,
            retention_bytes: Some(1),
            file_delete_delay_ms: 0,
            ..LogConfig::default()
        });
        bench.append_times(2, &"a".repeat(1000));
        bench.log.sync().unwrap();
        bench
    }

    /// How long the first segment is when it loses its name.
    fn len_at_removal(bench: &Bench) -> u64 {
        let path = bench.log.segments.load()[0].path();
        let file = bench.sim.disk.open(&path, env::disk::OpenMode::Read);
        assert_eq!(bench.log.apply_retention().unwrap().segments_deleted, 1);
        file.unwrap().len().unwrap()
    }

    #[test]
    fn a_segment_shrinks_before_a_removal_without_delay() {
        assert!(len_at_removal(&bench()) <= 50);
    }

    #[test]
    fn a_segment_shrinks_although_it_was_read_last() {
        let bench = bench();
        drop(bench.log.read(Offset::ZERO, Offset(1), 1).unwrap());
        assert!(len_at_removal(&bench) <= 50);
    }

    #[test]
    fn a_segment_that_is_still_read_does_not_shrink() {
        let bench = bench();
        let _segments = bench.log.segments.load_full();
        assert!(len_at_removal(&bench) > 1000);
    }
}
