//! A log while it is being opened: what the steps of recovery share.

use std::path::Path;
use std::sync::{Arc, OnceLock};

use env::disk::DirEntry;
use env::{Disk, Env, File};
use records::Offset;
use uuid::Uuid;

use crate::config::Durability;
use crate::damage::DamagedRange;
use crate::epochs::StoredEpochs;
use crate::error::{self, LogError};
use crate::files;
use crate::journal::handle::JournalHandle;
use crate::log::unsynced::PendingFile;
use crate::names;
use crate::partition_metadata::{format_partition_metadata, parse_topic_id};
use crate::producers::ProducerStates;
use crate::quarantine::Quarantine;
use crate::resume::ResumePoint;

/// The maximum size of a small file that is read as a whole.
pub(super) const SMALL_FILE_BYTES_MAX: u64 = 64 << 20;

/// The state while a log is being opened.
pub(super) struct LogRecovery<'a> {
    pub(super) env: &'a Env,
    pub(super) dir: &'a Path,
    pub(super) index_interval_bytes: u32,
    pub(super) producer_expiration_ms: u64,
    /// The log was closed cleanly, so its files are trusted.
    pub(super) is_clean: bool,
    /// The stored checksum of the active segment's durable index files.
    pub(super) stored_index_checksum: Option<u32>,
    /// Skipping less than this is not worth a gap in the index.
    pub(super) resume_point_bytes: u32,
    /// The log's resume point before the last segment is read, and afterwards if it was used.
    pub(super) stored_resume_point: Option<ResumePoint>,
    pub(super) used_resume_point: Option<ResumePoint>,
    pub(super) stored_epochs: Option<StoredEpochs>,
    pub(super) epochs_valid_end: Offset,
    /// The checksum, once matching index files were found that stay valid.
    pub(super) valid_index_checksum: Option<u32>,
    /// The position up to which the index files cover the segment that was read last.
    pub(super) indexed_position: u32,
    /// The offset of the producer snapshot that was used.
    pub(super) snapshot_offset: Option<Offset>,
    pub(super) recovery_point: Offset,
    /// The durable end. An invalid batch after it counts as torn, and is truncated.
    pub(super) durable_end: Offset,
    /// With `fsync`, the records after `durable_end` have to be made durable, too.
    pub(super) durability: Durability,
    /// Records may be missing between batches because the topic is compacted.
    pub(super) is_compacted: bool,
    /// Also stores the log's checkpoint offsets.
    pub(super) journal: Option<&'a JournalHandle>,
    /// Indexes and snapshots that the next sync has to write.
    pub(super) pending_files: Vec<PendingFile>,
    /// Segment files whose content may not be durable.
    pub(super) unsynced_segments: Vec<Arc<dyn File>>,
    /// Files that have to be synced before any new append counts as durable.
    pub(super) small_files: Vec<Arc<dyn File>>,
    pub(super) names_changed: bool,
    /// Recovery has truncated the log, so all later segments are discarded.
    pub(super) has_truncated: bool,
    /// All damaged ranges, and those of them that are new.
    pub(super) quarantine: Quarantine,
    pub(super) new_damage: Vec<DamagedRange>,
    /// The catalogue says that the log has damaged ranges, so their list must exist.
    pub(super) expects_quarantine: bool,
    /// The list of damaged ranges was itself damaged.
    pub(super) must_rebuild_quarantine: bool,
    pub(super) fatal_error: &'a OnceLock<LogError>,
}

impl LogRecovery<'_> {
    pub(super) fn disk(&self) -> &dyn Disk {
        &*self.env.disk
    }

    /// Fails if the log directory is fenced and must not be written to.
    pub(super) fn ensure_not_fenced(&self) -> Result<(), LogError> {
        error::ensure_not_fenced(self.fatal_error)
    }

    pub(super) fn is_fenced(&self) -> bool {
        self.fatal_error.get().is_some()
    }

    /// Removes a file that the log does not use. Does nothing if the log directory is fenced.
    pub(super) fn remove_file(&mut self, path: &Path) -> Result<(), LogError> {
        if self.is_fenced() {
            return Ok(());
        }
        self.names_changed = true;
        files::remove(self.disk(), path)
    }

    /// Checks the topic id in the partition's `partition.metadata`, or writes that file if it is
    /// missing. Returns true if the file may not be durable.
    pub(super) fn check_metadata(&mut self, topic_id: Uuid) -> Result<bool, LogError> {
        let path = self.dir.join(names::PARTITION_METADATA);
        if self.disk().exists(&path) {
            let bytes = self
                .disk()
                .read(&path, SMALL_FILE_BYTES_MAX)
                .map_err(|error| LogError::io(&path, "read", error))?;
            match parse_topic_id(&bytes) {
                Some(stored_id) if stored_id == topic_id => return Ok(!self.is_clean),
                Some(stored_id) => {
                    return Err(LogError::TopicIdMismatch {
                        path: self.dir.to_owned(),
                        found: stored_id,
                        expected: topic_id,
                    });
                }
                // A crash tore the file before the first sync, so nothing in this directory was
                // durable.
                None if !self.is_clean && self.recovery_point == Offset::ZERO => {}
                None => {
                    return Err(LogError::Damaged {
                        path,
                        position: 0,
                        offset: Offset::ZERO,
                        what: "it has no topic id".to_owned(),
                    });
                }
            }
        }

        self.ensure_not_fenced()?;
        let text = format_partition_metadata(topic_id);
        files::write(self.disk(), &path, text.as_bytes()).map(|_| true)
    }

    /// Lists the partition directory.
    pub(super) fn list_dir(&self) -> Result<Vec<DirEntry>, LogError> {
        let entries = self.disk().read_dir(self.dir);
        entries.map_err(|error| LogError::io(self.dir, "list", error))
    }

    /// Removes files that interrupted deletions and replacements left behind. Also removes the
    /// `.torn` files, saved copies of truncated bytes, whose offsets are now below `log_start`.
    pub(super) fn remove_leftovers(
        &mut self,
        dir_entries: &[DirEntry],
        log_start: Offset,
    ) -> Result<(), LogError> {
        let is_expired_torn_copy = |name: &str| {
            name.ends_with(names::TORN)
                && names::parse_segment_file(name)
                    .is_some_and(|(first_offset, _)| first_offset < log_start)
        };
        let is_leftover = |name: &str| {
            name.ends_with(names::DELETED) || name.ends_with(".tmp") || is_expired_torn_copy(name)
        };
        for entry in dir_entries.iter().filter(|entry| is_leftover(&entry.name)) {
            self.remove_file(&self.dir.join(&entry.name))?;
        }
        Ok(())
    }

    /// Brings the `.start` file up to date, an empty file whose name records the log start. Removes
    /// those with other offsets, and creates the right one if the log starts after
    /// `first_base_offset`, that of its first segment. Returns whether the log start was set on
    /// purpose, so that other replicas may delete what lies below it.
    pub(super) fn update_start_file(
        &mut self,
        entries: &[DirEntry],
        first_base_offset: Offset,
        log_start: Offset,
    ) -> Result<bool, LogError> {
        let path = |offset| self.dir.join(names::segment_file(offset, names::START));
        let (matching, outdated): (Vec<_>, Vec<_>) =
            names::file_offsets(entries, names::START).partition(|offset| *offset == log_start);
        if matching.is_empty() && log_start > first_base_offset && !self.is_fenced() {
            match files::write(self.disk(), &path(log_start), &[]) {
                // A lack of disk space or descriptors must not keep the log from opening. The next
                // open tries again.
                Err(error) if error.is_transient() => return Ok(true),
                result => result?,
            };
            self.names_changed = true;
        }

        let outdated: Vec<_> = outdated.into_iter().map(path).collect();
        outdated
            .iter()
            .try_for_each(|path| self.remove_file(path))?;
        Ok(log_start > first_base_offset || matching.len() + outdated.len() > 0)
    }

    /// Whether the index files and snapshots for the records before `offset` can be trusted. After
    /// the recovery point, they may describe lost records that others have replaced.
    pub(super) fn trusts_files_before(&self, offset: Offset) -> bool {
        self.is_clean || offset <= self.recovery_point
    }

    /// The position up to which the active segment has both index files and a snapshot.
    pub(super) fn indexed_and_snapshotted_position(&self, active_base_offset: Offset) -> u32 {
        if self
            .snapshot_offset
            .is_some_and(|offset| offset > active_base_offset)
        {
            self.indexed_position
        } else {
            0
        }
    }

    pub(super) fn read_snapshot(&self, offset: Offset) -> Option<ProducerStates> {
        let path = self.dir.join(names::segment_file(offset, names::SNAPSHOT));
        let bytes = self.disk().read(&path, SMALL_FILE_BYTES_MAX).ok()?;
        ProducerStates::decode(&bytes, self.env.clock.wall_ms()).ok()
    }
}
