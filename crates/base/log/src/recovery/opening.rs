//! A log while it is being opened: what the steps of recovery share.

use std::path::Path;
use std::sync::{Arc, OnceLock};

use env::disk::DirEntry;
use env::{Disk, Env, File};
use records::Offset;
use uuid::Uuid;

use crate::config::Durability;
use crate::damage::Damage;
use crate::epochs::ListedEpochs;
use crate::error::{self, LogError};
use crate::files;
use crate::journal::joined::JournalHandle;
use crate::log::unsynced::Pending;
use crate::names;
use crate::partition_metadata::{metadata_text, parse_metadata};
use crate::producers::Producers;
use crate::quarantine::Quarantine;

/// The maximum size of a small file that is read as a whole.
pub(super) const SMALL_FILE_MAX: u64 = 64 << 20;

/// The state while a log is being opened.
pub(super) struct Opening<'a> {
    pub(super) env: &'a Env,
    pub(super) dir: &'a Path,
    pub(super) interval: u32,
    pub(super) expiration_ms: u64,
    pub(super) clean: bool,
    pub(super) index: Option<u32>,
    pub(super) epochs: Option<ListedEpochs>,
    pub(super) epochs_to: Offset,
    /// The checksum, once matching index files were found that stay valid.
    pub(super) indexed: Option<u32>,
    /// The position up to which the index files cover the segment that was read last.
    pub(super) covered: u32,
    /// The offset of the producer snapshot that was used.
    pub(super) snapshot_at: Option<Offset>,
    pub(super) recovery_point: Offset,
    /// The durable end. An invalid batch after it counts as torn, and is truncated.
    pub(super) durable: Offset,
    /// With `fsync`, the records after `durable` have to be made durable, too.
    pub(super) durability: Durability,
    /// Records may be missing between batches because the topic is compacted.
    pub(super) is_compacted: bool,
    /// Also stores the marks.
    pub(super) journal: Option<&'a JournalHandle>,
    /// Indexes and snapshots that the next sync has to write.
    pub(super) pending: Vec<Pending>,
    /// Segment files whose content may not be durable.
    pub(super) synced: Vec<Arc<dyn File>>,
    /// Files that have to be synced before any new append counts as durable.
    pub(super) small: Vec<Arc<dyn File>>,
    pub(super) names_changed: bool,
    pub(super) cut: bool,
    /// All damaged ranges, and those of them that are new.
    pub(super) quarantine: Quarantine,
    pub(super) found: Vec<Damage>,
    /// The list of damaged ranges was itself damaged.
    pub(super) is_remade: bool,
    pub(super) fence: &'a OnceLock<LogError>,
}

impl Opening<'_> {
    pub(super) fn disk(&self) -> &dyn Disk {
        &*self.env.disk
    }

    /// Fails if the log directory is fenced and must not be written to.
    pub(super) fn check_fence(&self) -> Result<(), LogError> {
        error::check_fence(self.fence)
    }

    pub(super) fn is_fenced(&self) -> bool {
        self.fence.get().is_some()
    }

    /// Removes a file that the log does not use. Does nothing if the log directory is fenced.
    pub(super) fn remove(&mut self, path: &Path) -> Result<(), LogError> {
        if self.is_fenced() {
            return Ok(());
        }
        self.names_changed = true;
        files::remove(self.disk(), path)
    }

    /// Checks the topic id of the partition directory, or writes it if it is missing. Returns true
    /// if the file may not be durable.
    pub(super) fn check_metadata(&mut self, topic_id: Uuid) -> Result<bool, LogError> {
        let path = self.dir.join(names::PARTITION_METADATA);
        if self.disk().exists(&path) {
            let bytes = self
                .disk()
                .read(&path, SMALL_FILE_MAX)
                .map_err(|error| LogError::io(&path, "read", error))?;
            match parse_metadata(&bytes) {
                Some(found) if found == topic_id => return Ok(!self.clean),
                Some(found) => {
                    return Err(LogError::TopicIdMismatch {
                        path: self.dir.to_owned(),
                        found,
                        expected: topic_id,
                    });
                }
                // A crash tore the file before the first sync, so nothing in this directory was
                // durable.
                None if !self.clean && self.recovery_point == Offset::ZERO => {}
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

        self.check_fence()?;
        let text = metadata_text(topic_id);
        files::write(self.disk(), &path, text.as_bytes()).map(|_| true)
    }

    /// Lists the partition directory.
    pub(super) fn names(&self) -> Result<Vec<DirEntry>, LogError> {
        let names = self.disk().read_dir(self.dir);
        names.map_err(|error| LogError::io(self.dir, "list", error))
    }

    /// Removes files that interrupted deletions and replacements left behind, and the copies of
    /// torn writes that `log_start` has passed.
    pub(super) fn remove_leftovers(
        &mut self,
        names: &[DirEntry],
        log_start: Offset,
    ) -> Result<(), LogError> {
        let is_passed = |name: &str| {
            name.ends_with(names::TORN)
                && names::parse_segment_file(name).is_some_and(|(first, _)| first < log_start)
        };
        let left = |name: &str| {
            name.ends_with(names::DELETED) || name.ends_with(".tmp") || is_passed(name)
        };
        for entry in names.iter().filter(|entry| left(&entry.name)) {
            self.remove(&self.dir.join(&entry.name))?;
        }
        Ok(())
    }

    /// Removes each `.start` file that is not named after `log_start`. Creates the right one if the log starts after `first`, the base
    /// offset of its first segment. Returns the value for [`Log::is_start_decided`](crate::Log::is_start_decided).
    pub(super) fn name_start(
        &mut self,
        entries: &[DirEntry],
        first: Offset,
        log_start: Offset,
    ) -> Result<bool, LogError> {
        let path = |offset| self.dir.join(names::segment_file(offset, names::START));
        let (matching, outdated): (Vec<_>, Vec<_>) =
            names::offsets_of(entries, names::START).partition(|offset| *offset == log_start);
        if matching.is_empty() && log_start > first && !self.is_fenced() {
            match files::write(self.disk(), &path(log_start), &[]) {
                Err(error) if error.is_passing() => return Ok(true),
                created => created?,
            };
            self.names_changed = true;
        }

        let outdated: Vec<_> = outdated.into_iter().map(path).collect();
        outdated.iter().try_for_each(|path| self.remove(path))?;
        Ok(log_start > first || matching.len() + outdated.len() > 0)
    }

    /// Whether the index files and snapshots for the records before `offset` can be trusted. After the recovery point, they may
    /// describe lost records that others have replaced.
    pub(super) fn trusts(&self, offset: Offset) -> bool {
        self.clean || offset <= self.recovery_point
    }

    /// The position up to which the active segment has both index files and a snapshot.
    pub(super) fn covered(&self, active: Offset) -> u32 {
        if self.snapshot_at.is_some_and(|at| at > active) { self.covered } else { 0 }
    }

    pub(super) fn snapshot(&self, offset: Offset) -> Option<Producers> {
        let path = self.dir.join(names::segment_file(offset, names::SNAPSHOT));
        let bytes = self.disk().read(&path, SMALL_FILE_MAX).ok()?;
        Producers::decode(&bytes, self.env.clock.wall_ms()).ok()
    }
}
