//! One segment: a file of batches that starts at a base offset, and its sparse indexes.
//!
//! Only the holder of the log's append lock writes. Readers see what [`Segment::publish`] made
//! visible: `size` and `next_offset` change together, under a lock that is held for a few
//! instructions and never across I/O. Everything before `size` is whole batches.
//!
//! The active segment keeps its indexes in memory and its file open. A sealed segment loads both on
//! demand and keeps them only while somebody uses them. (The log holds on to those of the sealed
//! segment that was read last.) Index files are written after a segment is sealed. If they are
//! missing or torn, they are rebuilt from the records. [`dump_time_index`] checks what the time
//! index says.

pub(crate) mod gap;
pub(crate) mod times;

use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use env::disk::OpenMode;
use env::{Disk, File};
use parking_lot::{Mutex, RwLock};
use records::{Batch, BatchHeader, LeaderEpoch, Offset, Timestamp};

use crate::damage::DamagedRegion;
use crate::error::LogError;
use crate::fresh::{Freshness, WatchedFile};
use crate::index::{OffsetEntry, SegmentIndex, to_relative_offset};
use crate::names;
use crate::transactions::aborted::{TxnIndex, TxnIndexEntry};
use crate::walk::{BatchWalk, DamagedRegions, HeaderWalk, WalkError, to_usize};

/// The greatest timestamp of a segment and the last offset of the batch that holds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MaxTimestamp {
    pub timestamp: Timestamp,
    pub offset: Offset,
}

/// The properties of a batch that the segment keeps track of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BatchSummary {
    pub size: u32,
    pub last_offset: Offset,
    pub max_timestamp: Timestamp,
    pub leader_epoch: LeaderEpoch,
    pub crc: u32,
}

/// The last batch of a segment at some time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LastBatch {
    pub position: u32,
    pub summary: BatchSummary,
}

impl LastBatch {
    pub fn end_position(self) -> u32 {
        self.position.saturating_add(self.summary.size)
    }
}

impl BatchSummary {
    pub fn from_header(header: &BatchHeader) -> BatchSummary {
        BatchSummary {
            size: u32::try_from(header.size_in_bytes()).unwrap_or(u32::MAX),
            last_offset: header.last_offset(),
            max_timestamp: match header.record_count {
                // Compaction left a bare header, so no record has this timestamp.
                0 => Timestamp::NONE,
                _ => header.max_timestamp,
            },
            leader_epoch: header.leader_epoch,
            crc: header.crc,
        }
    }
}

/// Where the indexes of a segment are held.
#[derive(Debug)]
enum IndexLocation {
    /// The index of the active segment, which grows with it.
    Active(SegmentIndex),
    /// The index of a sealed segment. It is in the index files, and in memory while somebody uses
    /// it.
    Sealed(Weak<SegmentIndex>),
}

#[derive(Debug)]
struct SegmentState {
    size: u32,
    next_offset: Offset,
    bytes_since_index_entry: u32,
    /// The greatest timestamp. `None` means not known yet, `Some(None)` means that no record has
    /// one.
    max_timestamp: Option<Option<MaxTimestamp>>,
    index: IndexLocation,
    /// Damaged parts of the file, which are skipped.
    damaged_regions: DamagedRegions,
    /// Unknown if the segment was sealed when it was opened.
    last_batch: Option<LastBatch>,
}

/// The end of the part of a segment that readers may use. All batches before `size` have offsets
/// below `next_offset`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SegmentEnd {
    pub size: u32,
    pub next_offset: Offset,
}

#[derive(Debug)]
enum FileHandle {
    Open(Arc<dyn File>),
    OnDemand(Weak<dyn File>),
}

/// A cache that keeps the file, the indexes and the aborted transactions of the sealed segment that
/// was read last in memory.
#[derive(Clone, Debug, Default)]
pub(crate) struct SegmentCache {
    file: Option<Arc<dyn File>>,
    _index: Option<Arc<SegmentIndex>>,
    aborted: Vec<Arc<Vec<TxnIndexEntry>>>,
}

impl SegmentCache {
    /// Keeps the lists of aborted transactions that were used last.
    pub fn retain_aborted_lists(&mut self, lists: Vec<Arc<Vec<TxnIndexEntry>>>) {
        self.aborted = lists;
    }
}

/// One segment.
#[derive(Debug)]
pub(crate) struct Segment {
    pub base_offset: Offset,
    /// The path of the `.log` file. It changes when the segment is renamed.
    path: Mutex<PathBuf>,
    handle: Mutex<FileHandle>,
    state: RwLock<SegmentState>,
    /// The aborted transactions whose markers are here.
    pub txn_index: TxnIndex,
    /// The end of the file that readers may get without verification.
    pub freshness: Arc<Freshness>,
}

/// An empty placeholder, for a segment that only collects index entries and for a weak reference to
/// no file.
#[derive(Debug)]
struct NoFile;

impl File for NoFile {
    fn len(&self) -> std::io::Result<u64> {
        Ok(0)
    }
    fn read_at(&self, _bytes: &mut [u8], _position: u64) -> std::io::Result<usize> {
        Ok(0)
    }
    fn read_in_memory_at(&self, _bytes: &mut [u8], _position: u64) -> std::io::Result<usize> {
        Ok(0)
    }
    fn prefetch(&self, _position: u64, _len: u64) {}
    fn write_all_at(&self, _parts: &[IoSlice<'_>], _position: u64) -> std::io::Result<()> {
        Err(std::io::ErrorKind::Unsupported.into())
    }
    fn sync_data(&self) -> std::io::Result<()> {
        Ok(())
    }
    fn set_len(&self, _len: u64) -> std::io::Result<()> {
        Err(std::io::ErrorKind::Unsupported.into())
    }
    fn allocate(&self, _position: u64, _len: u64) -> std::io::Result<()> {
        Ok(())
    }
    fn modified_ms(&self) -> std::io::Result<i64> {
        Ok(0)
    }
    fn set_modified_ms(&self, _ms: i64) -> std::io::Result<()> {
        Ok(())
    }
    fn fd(&self) -> Option<std::os::fd::BorrowedFd<'_>> {
        None
    }
}

fn no_file() -> Weak<dyn File> {
    Weak::<NoFile>::new()
}

impl Segment {
    /// Creates an empty segment for appending.
    pub fn new_active(path: PathBuf, base_offset: Offset, file: Arc<dyn File>) -> Segment {
        Segment {
            base_offset,
            path: Mutex::new(path),
            handle: Mutex::new(FileHandle::Open(file)),
            state: RwLock::new(SegmentState {
                size: 0,
                next_offset: base_offset,
                bytes_since_index_entry: 0,
                max_timestamp: Some(None),
                index: IndexLocation::Active(SegmentIndex::default()),
                damaged_regions: None,
                last_batch: None,
            }),
            txn_index: TxnIndex::default(),
            freshness: Arc::default(),
        }
    }

    /// Creates a sealed segment that is known to be complete and durable. Its file is not opened
    /// until somebody reads it.
    pub fn new_sealed(path: PathBuf, base_offset: Offset, segment_end: SegmentEnd) -> Segment {
        Segment {
            base_offset,
            path: Mutex::new(path),
            handle: Mutex::new(FileHandle::OnDemand(no_file())),
            state: RwLock::new(SegmentState {
                size: segment_end.size,
                next_offset: segment_end.next_offset,
                bytes_since_index_entry: 0,
                // Unknown until somebody reads the time index.
                max_timestamp: None,
                index: IndexLocation::Sealed(Weak::new()),
                damaged_regions: None,
                last_batch: None,
            }),
            txn_index: TxnIndex::default(),
            freshness: Arc::default(),
        }
    }

    /// Creates a sealed segment that compaction wrote. Its index stays in memory while the caller
    /// keeps it.
    pub fn new_compacted(
        path: PathBuf,
        base_offset: Offset,
        segment_end: SegmentEnd,
        index: &Arc<SegmentIndex>,
    ) -> Segment {
        let segment = Segment::new_sealed(path, base_offset, segment_end);
        segment.state.write().index = IndexLocation::Sealed(Arc::downgrade(index));
        segment
    }

    /// Sets the segment's state from indexes that were read from disk, so that their batches need
    /// not be read again. `index` covers the batches before the position `size`, and `next_offset`
    /// follows those.
    pub fn restore_from_index(&self, index: SegmentIndex, size: u32, next_offset: Offset) {
        let mut state = self.state.write();
        state.max_timestamp = Some(index.times.last().map(|entry| MaxTimestamp {
            timestamp: entry.timestamp,
            offset: self.base_offset.plus(i64::from(entry.relative_offset)),
        }));
        state.size = size;
        state.next_offset = next_offset;
        state.bytes_since_index_entry = 0;
        state.index = IndexLocation::Active(index);
    }

    /// Sets the damaged parts of the file, which reads skip. Damage also ends the exemption of
    /// recently written bytes from verification.
    pub fn set_damaged_regions(&self, damaged_regions: Option<Vec<DamagedRegion>>) {
        if damaged_regions.is_some() {
            // The damage shows that the file differs from what this process wrote.
            self.freshness.revoke();
        }
        self.state.write().damaged_regions = damaged_regions.map(Arc::new);
    }

    /// Whether a part of the file is damaged.
    pub fn has_damage(&self) -> bool {
        self.state.read().damaged_regions.is_some()
    }

    /// While a segment is being rebuilt from its file: if a known damaged region begins at its
    /// current end, moves the end position and offset past that region.
    pub fn skip_damaged_region(&self) {
        let mut state = self.state.write();
        let Some(damaged_regions) = state.damaged_regions.clone() else {
            return;
        };
        for region in damaged_regions.iter() {
            let is_at_end = region.position <= state.size
                && (state.size < region.end_position || state.size == region.position);
            if is_at_end {
                state.size = region.end_position;
                state.next_offset = state.next_offset.max(region.end_offset);
            }
        }
    }

    /// Whether the segment ends with a damaged part, so that nothing can be appended.
    pub fn ends_in_damage(&self) -> bool {
        let state = self.state.read();
        let last = state
            .damaged_regions
            .as_ref()
            .and_then(|damaged_regions| damaged_regions.last());
        last.is_some_and(|last| {
            last.end_position == state.size && last.end_offset == state.next_offset
        })
    }

    /// The batch headers in a part of the segment, without damaged parts.
    pub fn headers<'a>(&self, file: &'a dyn File, from: u32, limit: u32) -> HeaderWalk<'a> {
        HeaderWalk::new(file, from, limit).skipping(self.state.read().damaged_regions.clone())
    }

    /// Iterates over the batch headers between the positions `from` and `limit`, without damaged
    /// parts. Starts at the index entry `hint` instead, if that points to a valid batch.
    pub fn headers_hinted<'a>(
        &self,
        file: &'a dyn File,
        hint: Option<OffsetEntry>,
        from: u32,
        limit: u32,
    ) -> HeaderWalk<'a> {
        HeaderWalk::from_index_hint(file, self.base_offset, hint, from, limit)
            .skipping(self.state.read().damaged_regions.clone())
    }

    /// The batches in a part of the segment, without damaged parts.
    pub fn batches<'a>(&self, file: &'a dyn File, from: u32, limit: u32) -> BatchWalk<'a> {
        BatchWalk::new(file, from, limit).skipping(self.state.read().damaged_regions.clone())
    }

    pub fn end(&self) -> SegmentEnd {
        let state = self.state.read();
        SegmentEnd {
            size: state.size,
            next_offset: state.next_offset,
        }
    }

    pub fn last_batch(&self) -> Option<LastBatch> {
        self.state.read().last_batch
    }

    /// The greatest timestamp, without reading anything. An active segment always knows it.
    pub fn known_max_timestamp(&self) -> Option<MaxTimestamp> {
        self.state.read().max_timestamp.flatten()
    }

    pub fn path(&self) -> PathBuf {
        self.path.lock().clone()
    }

    /// The path of this segment's file with the given extension.
    pub fn path_with_extension(&self, extension: &str) -> PathBuf {
        self.path
            .lock()
            .with_file_name(names::segment_file(self.base_offset, extension))
    }

    /// Updates the path after the partition directory was renamed.
    pub fn update_dir_path(&self, dir: &Path) {
        let mut path = self.path.lock();
        let new_path = path.file_name().map(|name| dir.join(name));
        *path = new_path.unwrap_or_default();
    }

    /// Returns the segment's open file. Opens the file of a sealed segment if necessary, and
    /// `cache` keeps it open in place of the previous one.
    pub fn file(
        &self,
        disk: &dyn Disk,
        cache: &Mutex<SegmentCache>,
    ) -> Result<Arc<dyn File>, LogError> {
        if let Some(file) = self.file_if_open() {
            return Ok(file);
        }

        // Hold the path lock while opening, so that the file cannot be renamed for deletion in
        // between. Do not hold the handle lock, because readers that must not wait take it.
        let path = self.path.lock();
        if let Some(file) = self.file_if_open() {
            return Ok(file);
        }

        let file = disk
            .open(&path, OpenMode::Read)
            .map_err(|error| LogError::io(&path, "open", error))?;
        *self.handle.lock() = FileHandle::OnDemand(Arc::downgrade(&file));
        let evicted_file = cache.lock().file.replace(file.clone());
        // The previous file is closed only after the cache's lock is released.
        drop(evicted_file);
        Ok(self.watch_cache_misses(file))
    }

    /// Like [`Segment::file`], but does not open the file.
    pub fn file_if_open(&self) -> Option<Arc<dyn File>> {
        self.raw_file_if_open()
            .map(|file| self.watch_cache_misses(file))
    }

    /// Makes sure that nobody who reads `file` loads fresh pages from the disk unnoticed.
    fn watch_cache_misses(&self, file: Arc<dyn File>) -> Arc<dyn File> {
        match self.freshness.start_position() {
            Some(_) => Arc::new(WatchedFile {
                file,
                freshness: self.freshness.clone(),
            }),
            None => file,
        }
    }

    /// The handle of the file, if it is open. Readers use [`Segment::file_if_open`].
    pub fn raw_file_if_open(&self) -> Option<Arc<dyn File>> {
        match &*self.handle.lock() {
            FileHandle::Open(file) => Some(file.clone()),
            FileHandle::OnDemand(file) => file.upgrade(),
        }
    }

    /// Makes batches that are already in the file visible to readers. Updates the segment's end and
    /// maximum timestamp, and adds an index entry after every `index_interval_bytes`. Only the
    /// writer calls this.
    pub fn publish(&self, batches: &[BatchSummary], index_interval_bytes: u32) {
        let mut guard = self.state.write();
        let state = &mut *guard;
        for batch in batches {
            let relative_offset = to_relative_offset(self.base_offset, batch.last_offset);
            let previous_max = state.max_timestamp.flatten();
            let mut max = previous_max;
            if batch.max_timestamp.is_some()
                && previous_max.is_none_or(|max| batch.max_timestamp > max.timestamp)
            {
                max = Some(MaxTimestamp {
                    timestamp: batch.max_timestamp,
                    offset: batch.last_offset,
                });
            }

            state.max_timestamp = Some(max);
            if let IndexLocation::Active(index) = &mut state.index
                && state.bytes_since_index_entry > index_interval_bytes
            {
                index.push_offset(relative_offset, state.size);
                if let Some(max) = max {
                    index.push_time(
                        max.timestamp,
                        to_relative_offset(self.base_offset, max.offset),
                    );
                }
                state.bytes_since_index_entry = 0;
            }

            state.last_batch = Some(LastBatch {
                position: state.size,
                summary: *batch,
            });
            state.size += batch.size;
            state.bytes_since_index_entry =
                state.bytes_since_index_entry.saturating_add(batch.size);
            state.next_offset = batch.last_offset.next();
        }
    }

    /// Like [`Segment::publish`], for a batch that [`Segment::batches`] has verified. A header
    /// alone is not enough, because retention would delete records by a damaged timestamp.
    pub fn publish_read(&self, batch: &Batch<'_>, index_interval_bytes: u32) {
        let summary = BatchSummary::from_header(&batch.header);
        self.publish(&[summary], index_interval_bytes);
    }

    /// Sets the position of the next published batch, which is after a damaged part.
    fn set_position(&self, position: u32) {
        self.state.write().size = position;
    }

    /// Whether another entry could make an index file larger than `bytes_max`. The time index needs
    /// one spare entry for when the segment is sealed.
    pub fn index_is_full(&self, bytes_max: u32) -> bool {
        let state = self.state.read();
        let IndexLocation::Active(index) = &state.index else {
            return true;
        };
        let bytes_max = to_usize(bytes_max);
        index.offsets.len() >= bytes_max / crate::index::OFFSET_ENTRY_LEN
            || index.times.len() + 1 >= bytes_max / crate::index::TIME_ENTRY_LEN
    }

    /// Seals the segment, which takes no more appends. Adds the maximum timestamp to the time index
    /// and returns the indexes for writing. From now on, the file and the indexes stay in memory
    /// only while somebody uses them.
    pub fn seal(&self) -> Arc<SegmentIndex> {
        self.freshness.forget_append_starts();
        let index = Arc::new(self.index_snapshot());
        let mut state = self.state.write();
        state.index = IndexLocation::Sealed(Arc::downgrade(&index));
        drop(state);
        let mut handle = self.handle.lock();
        if let FileHandle::Open(file) = &*handle {
            let file = Arc::downgrade(file);
            *handle = FileHandle::OnDemand(file);
        }
        index
    }

    /// A copy of the indexes as they would be written now, with the maximum timestamp as the last
    /// entry of the time index. Empty for a sealed segment whose indexes are not in memory.
    pub fn index_snapshot(&self) -> SegmentIndex {
        let state = self.state.read();
        match &state.index {
            IndexLocation::Active(index) => {
                let mut index = index.clone();
                if let Some(max) = state.max_timestamp.flatten() {
                    let offset = to_relative_offset(self.base_offset, max.offset);
                    // The newest batch may be a repaired one, before the last entries.
                    index.times.retain(|entry| entry.relative_offset <= offset);
                    index.push_time(max.timestamp, offset);
                }
                index
            }
            IndexLocation::Sealed(index) => index
                .upgrade()
                .map(|index| SegmentIndex::clone(&index))
                .unwrap_or_default(),
        }
    }

    /// Marks all files of the segment as deleted by renaming them.
    pub fn rename_deleted(&self, disk: &dyn Disk) -> Result<Vec<PathBuf>, LogError> {
        let extensions = [
            names::LOG,
            names::INDEX,
            names::TIME_INDEX,
            names::TXN_INDEX,
            names::SNAPSHOT,
        ];
        self.rename_with_suffix(disk, &extensions, names::DELETED)
    }

    /// Appends `suffix` to the names of the segment's files with these `extensions`, and returns
    /// the new paths. Skips index and snapshot files that do not exist. `.log` must come first.
    pub fn rename_with_suffix(
        &self,
        disk: &dyn Disk,
        extensions: &[&str],
        suffix: &str,
    ) -> Result<Vec<PathBuf>, LogError> {
        let mut renamed = Vec::new();
        let mut path = self.path.lock();
        for &extension in extensions {
            let from = path.with_file_name(names::segment_file(self.base_offset, extension));
            if extension != names::LOG && !disk.exists(&from) {
                continue;
            }
            let to = PathBuf::from(format!("{}{suffix}", from.display()));
            disk.rename(&from, &to)
                .map_err(|error| LogError::io(&from, "rename", error))?;
            renamed.push(to);
        }

        if let Some(log_path) = renamed.first() {
            path.clone_from(log_path);
        }
        Ok(renamed)
    }

    /// Renames the `.log` file. No reader can open it in the meantime.
    pub fn rename(&self, disk: &dyn Disk, to: &Path) -> Result<(), LogError> {
        let mut path = self.path.lock();
        disk.rename(&path, to)
            .map_err(|error| LogError::io(&path, "rename", error))?;
        to.clone_into(&mut path);
        Ok(())
    }

    /// Runs `inspect` on the segment's indexes, which are complete for the offsets from `from` on.
    /// If they are not in memory, loads them or rebuilds them from the batches, and keeps them in
    /// `cache` in place of the previous ones.
    pub fn with_index<T>(
        &self,
        disk: &dyn Disk,
        cache: &Mutex<SegmentCache>,
        from: Offset,
        inspect: impl FnOnce(&SegmentIndex) -> T,
    ) -> Result<T, LogError> {
        let inspect = match self.with_loaded_index(from, inspect) {
            Ok(result) => return Ok(result),
            Err(inspect) => inspect,
        };
        let file = self.file(disk, cache)?;
        self.fill_index_gap(&*file)?;
        let inspect = match self.with_loaded_index(from, inspect) {
            Ok(result) => return Ok(result),
            Err(inspect) => inspect,
        };

        let index = Arc::new(match self.load_index(disk) {
            Some(index) => index,
            None => self.build_index(&*file)?,
        });
        self.state.write().index = IndexLocation::Sealed(Arc::downgrade(&index));

        let mut cache = cache.lock();
        let aborted = std::mem::take(&mut cache.aborted);
        let new_entry = SegmentCache {
            file: Some(file),
            _index: Some(index.clone()),
            aborted,
        };
        let evicted = std::mem::replace(&mut *cache, new_entry);
        // The evicted file is closed only after the lock is released.
        drop(cache);
        drop(evicted);
        Ok(inspect(&index))
    }

    /// Runs `inspect` on the indexes if they are in memory, and complete for the offsets from
    /// `from` on. Otherwise returns `inspect` unused, as the error.
    pub fn with_loaded_index<T, F: FnOnce(&SegmentIndex) -> T>(
        &self,
        from: Offset,
        inspect: F,
    ) -> Result<T, F> {
        let loaded_index = {
            let state = self.state.read();
            match &state.index {
                IndexLocation::Active(index) if self.needs_gap_filled(index, from) => None,
                IndexLocation::Active(index) => return Ok(inspect(index)),
                IndexLocation::Sealed(index) => index.upgrade(),
            }
        };
        match loaded_index.filter(|index| !self.needs_gap_filled(index, from)) {
            Some(index) => Ok(inspect(&index)),
            None => Err(inspect),
        }
    }

    /// Converts the error of reading the segment's batches at `offset` into a [`LogError`]. A file
    /// that ends too early counts as damage. A read that must not wait does not take the path lock,
    /// which is held while the file is opened.
    pub fn to_log_error(&self, error: WalkError, offset: Offset) -> LogError {
        if error.would_block() {
            return LogError::NotInMemory;
        }
        let error = match error {
            WalkError::Io(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => {
                WalkError::Damaged {
                    position: self.end().size,
                    what: "the file has lost its end".to_owned(),
                }
            }
            other => other,
        };
        error.into_log_error(&self.path(), offset)
    }

    /// Reads the index files. Returns `None` if they are missing or invalid.
    pub fn load_index(&self, disk: &dyn Disk) -> Option<SegmentIndex> {
        let segment_end = self.end();
        let index = read_index(disk, &self.path(), self.base_offset, segment_end.size)?;
        let last_relative = index.offsets.last().map(|entry| entry.relative_offset);
        let is_inside_segment = last_relative.is_none_or(|last_relative| {
            self.base_offset.plus(i64::from(last_relative)) < segment_end.next_offset
        });
        is_inside_segment.then_some(index)
    }

    /// Rebuilds the indexes from the batches in the file, by replaying them into a scratch segment.
    fn build_index(&self, file: &dyn File) -> Result<SegmentIndex, LogError> {
        let segment_end = self.end();
        let path = self.path();
        let scratch = Segment::new_active(path.clone(), self.base_offset, Arc::new(NoFile));
        let mut walk = self.batches(file, 0, segment_end.size);
        while let Some((position, batch)) = walk
            .next()
            .map_err(|error| error.into_log_error(&path, scratch.end().next_offset))?
        {
            // The walk skips damaged parts, so the position may jump.
            scratch.set_position(position);
            scratch.publish_read(&batch, REBUILT_INDEX_INTERVAL_BYTES);
        }
        Ok(scratch.index_snapshot())
    }
}

/// Whether a record's timestamp is valid.
pub(crate) fn is_valid_timestamp(timestamp: Timestamp) -> bool {
    timestamp.0 >= 0
}

/// Bytes between the entries of an index that is rebuilt from the records.
const REBUILT_INDEX_INTERVAL_BYTES: u32 = 4096;

/// The maximum size of an index file, which is the upper bound of the setting.
const INDEX_FILE_BYTES_MAX: u64 = 1 << 31;

/// Reads the index files beside a `.log` file.
pub(crate) fn read_index(
    disk: &dyn Disk,
    log_path: &Path,
    base_offset: Offset,
    size: u32,
) -> Option<SegmentIndex> {
    let (offsets, times) = read_index_files(disk, log_path, base_offset)?;
    SegmentIndex::decode(&offsets, &times, size)
}

/// Reads the contents of the `.index` and `.timeindex` files beside a `.log` file. `None` if one of
/// them cannot be read.
pub(crate) fn read_index_files(
    disk: &dyn Disk,
    log_path: &Path,
    base_offset: Offset,
) -> Option<(Vec<u8>, Vec<u8>)> {
    let read = |extension| {
        disk.read(
            &log_path.with_file_name(names::segment_file(base_offset, extension)),
            INDEX_FILE_BYTES_MAX,
        )
        .ok()
    };
    Some((read(names::INDEX)?, read(names::TIME_INDEX)?))
}

/// The timestamp of the first batch of a segment, if it has a valid one.
pub(crate) fn read_first_timestamp(
    file: &dyn File,
    segment: &Segment,
) -> Result<Option<Timestamp>, LogError> {
    let mut walk = segment.headers(file, 0, segment.end().size);
    let first_batch = walk
        .next()
        .map_err(|error| error.into_log_error(&segment.path(), segment.base_offset))?;
    Ok(first_batch
        .map(|(_, header)| header.max_timestamp)
        .filter(|time| is_valid_timestamp(*time)))
}
