//! One segment: a file of batches that starts at a base offset, and its sparse indexes.
//!
//! Only the holder of the log's append lock writes. Readers see what [`Segment::publish`] made
//! visible: `size` and `next` change together, under a lock that is held for a few instructions and
//! never across I/O. Everything before `size` is whole batches.
//!
//! The active segment keeps its indexes in memory and its file open. A sealed segment loads both on
//! demand and keeps them only while somebody uses them. (The log holds on to those of the sealed
//! segment that was read last.) Index files are written after a segment is sealed. If they are
//! missing or torn, they are rebuilt from the records. [`times`] checks what the time index says.

pub(crate) mod times;

use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use env::disk::OpenMode;
use env::{Disk, File};
use parking_lot::{Mutex, RwLock};
use records::{BatchHeader, Offset, Timestamp};

use crate::damage::Hole;
use crate::error::LogError;
use crate::fresh::{Freshness, WatchedFile};
use crate::index::{Index, OffsetEntry, relative};
use crate::names;
use crate::transactions::aborted::{Aborted, Entry};
use crate::walk::{BatchWalk, HeaderWalk, Holes, WalkError, to_usize};

/// The greatest timestamp of a segment and the last offset of the batch that holds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MaxTimestamp {
    pub timestamp: Timestamp,
    pub offset: Offset,
}

/// The properties of a batch that the segment keeps track of.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchSummary {
    pub size: u32,
    pub last: Offset,
    pub max_timestamp: Timestamp,
}

impl BatchSummary {
    pub fn of(header: &BatchHeader) -> BatchSummary {
        BatchSummary {
            size: u32::try_from(header.size_in_bytes()).unwrap_or(u32::MAX),
            last: header.last_offset(),
            max_timestamp: match header.record_count {
                // Compaction left a bare header, so no record has this timestamp.
                0 => Timestamp::NONE,
                _ => header.max_timestamp,
            },
        }
    }
}

/// Where the indexes of a segment are held.
#[derive(Debug)]
enum IndexResidence {
    /// The index of the active segment, which grows with it.
    Active(Index),
    /// The index of a sealed segment. It is in the index files, and in memory while somebody uses
    /// it.
    Sealed(Weak<Index>),
}

#[derive(Debug)]
struct State {
    size: u32,
    next: Offset,
    bytes_since_entry: u32,
    /// The greatest timestamp. `None` means not known yet, `Some(None)` means that no record has
    /// one.
    max: Option<Option<MaxTimestamp>>,
    index: IndexResidence,
    /// Damaged parts of the file, which are skipped.
    holes: Holes,
}

/// The part of the file that readers may use. All batches before `size` have offsets below `next`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Extent {
    pub size: u32,
    pub next: Offset,
}

#[derive(Debug)]
enum Handle {
    Open(Arc<dyn File>),
    OnDemand(Weak<dyn File>),
}

/// A cache that keeps the file, the indexes and the aborted transactions of the sealed segment that was read last in memory.
#[derive(Clone, Debug, Default)]
pub(crate) struct SegmentCache {
    file: Option<Arc<dyn File>>,
    _index: Option<Arc<Index>>,
    aborted: Vec<Arc<Vec<Entry>>>,
}

impl SegmentCache {
    /// Keeps the lists of aborted transactions that were used last.
    pub fn keep_aborted(&mut self, lists: Vec<Arc<Vec<Entry>>>) {
        self.aborted = lists;
    }
}

/// One segment.
#[derive(Debug)]
pub(crate) struct Segment {
    pub base: Offset,
    /// The path of the `.log` file. It changes when the segment is renamed.
    path: Mutex<PathBuf>,
    handle: Mutex<Handle>,
    state: RwLock<State>,
    /// The aborted transactions whose markers are here.
    pub aborted: Aborted,
    /// The end of the file that readers may get without verification.
    pub freshness: Arc<Freshness>,
}

/// An empty placeholder, for a segment that only collects index entries and for a weak reference to no file.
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
    pub fn active(path: PathBuf, base: Offset, file: Arc<dyn File>) -> Segment {
        Segment {
            base,
            path: Mutex::new(path),
            handle: Mutex::new(Handle::Open(file)),
            state: RwLock::new(State {
                size: 0,
                next: base,
                bytes_since_entry: 0,
                max: Some(None),
                index: IndexResidence::Active(Index::default()),
                holes: None,
            }),
            aborted: Aborted::default(),
            freshness: Arc::default(),
        }
    }

    /// Creates a sealed segment that is known to be complete and durable. Its file is not opened
    /// until somebody reads it.
    pub fn sealed(path: PathBuf, base: Offset, extent: Extent) -> Segment {
        Segment {
            base,
            path: Mutex::new(path),
            handle: Mutex::new(Handle::OnDemand(no_file())),
            state: RwLock::new(State {
                size: extent.size,
                next: extent.next,
                bytes_since_entry: 0,
                max: None,
                index: IndexResidence::Sealed(Weak::new()),
                holes: None,
            }),
            aborted: Aborted::default(),
            freshness: Arc::default(),
        }
    }

    /// Creates a sealed segment that compaction wrote. Its index stays in memory while the caller
    /// keeps it.
    pub fn compacted(path: PathBuf, base: Offset, extent: Extent, index: &Arc<Index>) -> Segment {
        let segment = Segment::sealed(path, base, extent);
        segment.state.write().index = IndexResidence::Sealed(Arc::downgrade(index));
        segment
    }

    /// Continues from indexes that were read from disk. `index` covers the batches before `size`.
    pub fn resume(&self, index: Index, size: u32, next: Offset) {
        let mut state = self.state.write();
        state.max = Some(index.times.last().map(|entry| MaxTimestamp {
            timestamp: entry.timestamp,
            offset: self.base.plus(i64::from(entry.relative)),
        }));
        state.size = size;
        state.next = next;
        state.bytes_since_entry = 0;
        state.index = IndexResidence::Active(index);
    }

    /// Sets the damaged parts of the file.
    pub fn set_holes(&self, holes: Option<Vec<Hole>>) {
        if holes.is_some() {
            // The damage shows that the file differs from what this process wrote.
            self.freshness.revoke();
        }
        self.state.write().holes = holes.map(Arc::new);
    }

    /// Whether a part of the file is damaged.
    pub fn has_holes(&self) -> bool {
        self.state.read().holes.is_some()
    }

    /// If the next part of the file is damaged, moves the end of the segment past it.
    pub fn skip_hole(&self) {
        let mut state = self.state.write();
        let Some(holes) = state.holes.clone() else { return };
        for hole in holes.iter() {
            let is_here = hole.position <= state.size
                && (state.size < hole.end_position || state.size == hole.position);
            if is_here {
                state.size = hole.end_position;
                state.next = state.next.max(hole.end);
            }
        }
    }

    /// Whether the segment ends with a damaged part, so that nothing can be appended.
    pub fn ends_in_hole(&self) -> bool {
        let state = self.state.read();
        let last = state.holes.as_ref().and_then(|holes| holes.last());
        last.is_some_and(|last| last.end_position == state.size && last.end == state.next)
    }

    /// The batch headers in a part of the segment, without damaged parts.
    pub fn headers<'a>(&self, file: &'a dyn File, from: u32, limit: u32) -> HeaderWalk<'a> {
        HeaderWalk::new(file, from, limit).over(self.state.read().holes.clone())
    }

    /// Like [`Segment::headers`], but starts at an index entry if that points to a valid batch.
    pub fn headers_hinted<'a>(
        &self,
        file: &'a dyn File,
        hint: Option<OffsetEntry>,
        from: u32,
        limit: u32,
    ) -> HeaderWalk<'a> {
        HeaderWalk::hinted(file, self.base, hint, from, limit).over(self.state.read().holes.clone())
    }

    /// The batches in a part of the segment, without damaged parts.
    pub fn batches<'a>(&self, file: &'a dyn File, from: u32, limit: u32) -> BatchWalk<'a> {
        BatchWalk::new(file, from, limit).over(self.state.read().holes.clone())
    }

    pub fn extent(&self) -> Extent {
        let state = self.state.read();
        Extent { size: state.size, next: state.next }
    }

    pub fn path(&self) -> PathBuf {
        self.path.lock().clone()
    }

    /// The path of a file of this segment.
    pub fn sibling(&self, kind: &str) -> PathBuf {
        self.path.lock().with_file_name(names::segment_file(self.base, kind))
    }

    /// Updates the path after the partition directory was renamed.
    pub fn note_moved_to(&self, dir: &Path) {
        let mut path = self.path.lock();
        let moved = path.file_name().map(|name| dir.join(name));
        *path = moved.unwrap_or_default();
    }

    /// The open file. Opens the file of a sealed segment if necessary, and `warm` keeps it open.
    pub fn file(
        &self,
        disk: &dyn Disk,
        warm: &Mutex<SegmentCache>,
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

        let file =
            disk.open(&path, OpenMode::Read).map_err(|error| LogError::io(&path, "open", error))?;
        *self.handle.lock() = Handle::OnDemand(Arc::downgrade(&file));
        let before = warm.lock().file.replace(file.clone());
        drop(before);
        Ok(self.watched(file))
    }

    /// Like [`Segment::file`], but does not open the file.
    pub fn file_if_open(&self) -> Option<Arc<dyn File>> {
        self.open_file().map(|file| self.watched(file))
    }

    /// Makes sure that nobody who reads `file` loads fresh pages from the disk unnoticed.
    fn watched(&self, file: Arc<dyn File>) -> Arc<dyn File> {
        match self.freshness.start() {
            Some(_) => Arc::new(WatchedFile { file, freshness: self.freshness.clone() }),
            None => file,
        }
    }

    /// The handle of the file, if it is open. Readers use [`Segment::file_if_open`].
    pub fn open_file(&self) -> Option<Arc<dyn File>> {
        match &*self.handle.lock() {
            Handle::Open(file) => Some(file.clone()),
            Handle::OnDemand(file) => file.upgrade(),
        }
    }

    /// Makes batches visible that are already in the file. Only the writer calls this.
    pub fn publish(&self, batches: &[BatchSummary], interval: u32) {
        let mut guard = self.state.write();
        let state = &mut *guard;
        for batch in batches {
            let at = relative(self.base, batch.last);
            let known = state.max.flatten();
            let mut max = known;
            if batch.max_timestamp.is_some()
                && known.is_none_or(|max| batch.max_timestamp > max.timestamp)
            {
                max = Some(MaxTimestamp { timestamp: batch.max_timestamp, offset: batch.last });
            }

            state.max = Some(max);
            if let IndexResidence::Active(index) = &mut state.index
                && state.bytes_since_entry > interval
            {
                index.push_offset(at, state.size);
                if let Some(max) = max {
                    index.push_time(max.timestamp, relative(self.base, max.offset));
                }
                state.bytes_since_entry = 0;
            }

            state.size += batch.size;
            state.bytes_since_entry = state.bytes_since_entry.saturating_add(batch.size);
            state.next = batch.last.next();
        }
    }

    /// Sets the position of the next published batch, which is after a damaged part.
    fn set_position(&self, position: u32) {
        self.state.write().size = position;
    }

    /// Whether another entry could make an index file larger than `bytes`.
    pub fn index_is_full(&self, bytes: u32) -> bool {
        let state = self.state.read();
        let IndexResidence::Active(index) = &state.index else { return true };
        let bytes = to_usize(bytes);
        index.offsets.len() >= bytes / crate::index::OFFSET_ENTRY_LEN
            || index.times.len() + 1 >= bytes / crate::index::TIME_ENTRY_LEN
    }

    /// Seals the segment. Adds the last timestamp to the time index and returns the indexes for
    /// writing. From now on, the file stays open only while somebody uses it.
    pub fn seal(&self) -> Arc<Index> {
        let index = Arc::new(self.finished_index());
        let mut state = self.state.write();
        state.index = IndexResidence::Sealed(Arc::downgrade(&index));
        drop(state);
        let mut handle = self.handle.lock();
        if let Handle::Open(file) = &*handle {
            let file = Arc::downgrade(file);
            *handle = Handle::OnDemand(file);
        }
        index
    }

    /// The indexes as they would be written now.
    pub fn finished_index(&self) -> Index {
        let state = self.state.read();
        match &state.index {
            IndexResidence::Active(index) => {
                let mut index = index.clone();
                if let Some(max) = state.max.flatten() {
                    index.push_time(max.timestamp, relative(self.base, max.offset));
                }
                index
            }
            IndexResidence::Sealed(index) => {
                index.upgrade().map(|index| Index::clone(&index)).unwrap_or_default()
            }
        }
    }

    /// Marks all files of the segment as deleted by renaming them.
    pub fn rename_deleted(&self, disk: &dyn Disk) -> Result<Vec<PathBuf>, LogError> {
        let kinds =
            [names::LOG, names::INDEX, names::TIME_INDEX, names::TXN_INDEX, names::SNAPSHOT];
        self.rename_with_suffix(disk, &kinds, names::DELETED)
    }

    /// Appends `ending` to the names of the given files of the segment. `.log` must come first.
    pub fn rename_with_suffix(
        &self,
        disk: &dyn Disk,
        kinds: &[&str],
        ending: &str,
    ) -> Result<Vec<PathBuf>, LogError> {
        let mut renamed = Vec::new();
        let mut path = self.path.lock();
        for &kind in kinds {
            let from = path.with_file_name(names::segment_file(self.base, kind));
            if kind != names::LOG && !disk.exists(&from) {
                continue;
            }
            let to = PathBuf::from(format!("{}{ending}", from.display()));
            disk.rename(&from, &to).map_err(|error| LogError::io(&from, "rename", error))?;
            renamed.push(to);
        }

        if let Some(log) = renamed.first() {
            path.clone_from(log);
        }
        Ok(renamed)
    }

    /// Renames the `.log` file. No reader can open it in the meantime.
    pub fn rename(&self, disk: &dyn Disk, to: &Path) -> Result<(), LogError> {
        let mut path = self.path.lock();
        disk.rename(&path, to).map_err(|error| LogError::io(&path, "rename", error))?;
        to.clone_into(&mut path);
        Ok(())
    }

    /// Runs `look` on the indexes. Loads or rebuilds them if they are not in memory.
    pub fn with_index<T>(
        &self,
        disk: &dyn Disk,
        warm: &Mutex<SegmentCache>,
        look: impl FnOnce(&Index) -> T,
    ) -> Result<T, LogError> {
        let look = match self.with_loaded_index(look) {
            Ok(seen) => return Ok(seen),
            Err(look) => look,
        };
        let file = self.file(disk, warm)?;
        let index = Arc::new(match self.load_index(disk) {
            Some(index) => index,
            None => self.build_index(&*file)?,
        });
        self.state.write().index = IndexResidence::Sealed(Arc::downgrade(&index));

        let mut warm = warm.lock();
        let aborted = std::mem::take(&mut warm.aborted);
        let now = SegmentCache { file: Some(file), _index: Some(index.clone()), aborted };
        let before = std::mem::replace(&mut *warm, now);
        drop(warm);
        drop(before);
        Ok(look(&index))
    }

    /// Runs `look` on the indexes if they are in memory. Otherwise returns `look` unused, as the error.
    pub fn with_loaded_index<T, F: FnOnce(&Index) -> T>(&self, look: F) -> Result<T, F> {
        let known = {
            let state = self.state.read();
            match &state.index {
                IndexResidence::Active(index) => return Ok(look(index)),
                IndexResidence::Sealed(index) => index.upgrade(),
            }
        };
        match known {
            Some(index) => Ok(look(&index)),
            None => Err(look),
        }
    }

    /// Turns the error of a walk over the file into a [`LogError`]. A walk that must not wait does
    /// not take the path lock, which is held while the file is opened.
    pub fn fault(&self, error: WalkError, offset: Offset) -> LogError {
        if error.would_block() {
            return LogError::NotInMemory;
        }
        let error = match error {
            WalkError::Io(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => {
                WalkError::Damaged {
                    position: self.extent().size,
                    what: "the file has lost its end".to_owned(),
                }
            }
            other => other,
        };
        error.in_file(&self.path(), offset)
    }

    /// Reads the index files. Returns `None` if they are missing or invalid.
    pub fn load_index(&self, disk: &dyn Disk) -> Option<Index> {
        let extent = self.extent();
        let index = read_index(disk, &self.path(), self.base, extent.size)?;
        let last = index.offsets.last().map(|entry| entry.relative);
        let inside = last.is_none_or(|last| self.base.plus(i64::from(last)) < extent.next);
        inside.then_some(index)
    }

    /// Rebuilds the indexes from the batch headers in the file.
    fn build_index(&self, file: &dyn File) -> Result<Index, LogError> {
        let extent = self.extent();
        let path = self.path();
        let built = Segment::active(path.clone(), self.base, Arc::new(NoFile));
        let mut walk = self.headers(file, 0, extent.size);
        while let Some((position, header)) =
            walk.next().map_err(|error| error.in_file(&path, built.extent().next))?
        {
            built.set_position(position);
            built.publish(&[BatchSummary::of(&header)], BUILT_INTERVAL);
        }
        Ok(built.finished_index())
    }
}

/// Whether a record's timestamp is valid.
pub(crate) fn is_time(timestamp: Timestamp) -> bool {
    timestamp.0 >= 0
}

/// Bytes between the entries of an index that is rebuilt from the records.
const BUILT_INTERVAL: u32 = 4096;

/// The maximum size of an index file, which is the upper bound of the setting.
const INDEX_FILE_MAX: u64 = 1 << 31;

/// Reads the index files beside a `.log` file.
pub(crate) fn read_index(disk: &dyn Disk, log: &Path, base: Offset, size: u32) -> Option<Index> {
    let (offsets, times) = read_index_files(disk, log, base)?;
    Index::decode(&offsets, &times, size)
}

/// Reads the content of the index files beside a `.log` file.
pub(crate) fn read_index_files(
    disk: &dyn Disk,
    log: &Path,
    base: Offset,
) -> Option<(Vec<u8>, Vec<u8>)> {
    let read =
        |kind| disk.read(&log.with_file_name(names::segment_file(base, kind)), INDEX_FILE_MAX).ok();
    Some((read(names::INDEX)?, read(names::TIME_INDEX)?))
}

/// The timestamp of the first batch of a segment, if it has a valid one.
pub(crate) fn first_timestamp(
    file: &dyn File,
    active: &Segment,
) -> Result<Option<Timestamp>, LogError> {
    let mut walk = active.headers(file, 0, active.extent().size);
    let first = walk.next().map_err(|error| error.in_file(&active.path(), active.base))?;
    Ok(first.map(|(_, header)| header.max_timestamp).filter(|time| is_time(*time)))
}
