//! Reads the journal back, in the order in which its entries were written.
//!
//! Each entry says how many before it were still under way. The chain ends at the first entry that
//! is not whole, unless a later entry or [`super::durable_ends`] proves that it was durable. Then
//! it is damaged, and the chain continues after it.

mod torn_end;

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};

use ::records::Offset;
use env::disk::OpenMode;
use env::{Disk, File};
use uuid::Uuid;

use super::entry::{ALIGNMENT, HEADER_LEN, Header, Record, records};
use super::rewrite::Owners;
use super::ring;
use crate::catalogue::Key;
use crate::error::LogError;
use crate::names::id_text;

/// Entries that were durable and are now damaged or missing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct JournalDamage {
    /// The file with the damage.
    pub path: PathBuf,
    /// Position of the damage in the file.
    pub position: u64,
    /// The first and the last missing entry.
    pub entries: (u64, u64),
}

/// Identifies a record in the journal: the number of its entry, and its index within the entry.
pub(super) type RecordLocation = (u64, usize);

/// An entry with the right length and checksum, and where it is.
#[derive(Clone, Copy, Debug)]
pub(super) struct IntactEntry {
    pub header: Header,
    /// Index of its file, and its position there.
    pub file: usize,
    pub position: u64,
}

/// All entries from a certain number on. They can be read without the ones before them.
#[derive(Debug, Default)]
pub(super) struct Chain {
    files: Vec<JournalFile>,
    pub entries: Vec<IntactEntry>,
    /// For each partition, its forget records: where each is, and the base offset below which it applies.
    pub forgotten: BTreeMap<Key, Vec<(RecordLocation, Offset)>>,
    /// The partition and topic name for each pair of process (`life`) and log number, from the last entry that defines it. Needed if
    /// the entry that should define the number for a file is damaged.
    pub defined: BTreeMap<(u64, u32), (Key, String)>,
    /// The owners of partition directories, as far as they were looked up during the walk.
    pub owners: Owners,
    /// Number of the first entry that is needed.
    start: u64,
    /// The entries before this one are known to have been durable.
    durable_to: u64,
    /// The position in the last file after its last entry that counts, and the next number there.
    end: Option<(u64, u64)>,
    pub damage: Vec<JournalDamage>,
    /// Number of the next entry to be written.
    pub next: u64,
    /// The position in the last file at which the chain ends, if intact entries follow a torn one there. These orphans are not
    /// replayed.
    orphans_from: Option<u64>,
}

#[derive(Debug)]
struct JournalFile {
    path: PathBuf,
    file: Arc<dyn File>,
    len: u64,
    first: Header,
    /// The system was asked to read the file into memory up to this position.
    prefetched: AtomicU64,
}

/// Size of a request to read ahead. Of larger ones, the system reads only the beginning.
const PREFETCHED_AT_ONCE: u64 = 128 << 10;

/// How far a file is read ahead of the position that is being processed.
const PREFETCHED_AHEAD: u64 = 8 << 20;

impl JournalFile {
    fn open(disk: &dyn Disk, path: PathBuf, directory: Uuid) -> Result<JournalFile, LogError> {
        let failed = |error| LogError::io(&path, "open", error);
        let file = disk.open(&path, OpenMode::Read).map_err(failed)?;
        let len = file.len().map_err(failed)?;
        let first = Header { sequence: 0, life: 0, len: 0, behind: 0, directory };
        Ok(JournalFile { path, file, len, first, prefetched: AtomicU64::new(0) })
    }

    /// Asks the system to read ahead while the data at `position` is processed. The journal was
    /// written past the page cache, so a start right after a kill would otherwise wait for many
    /// small reads.
    fn prefetch(&self, position: u64) {
        let from = self.prefetched.load(Ordering::Relaxed);
        if from < self.len && from < position + PREFETCHED_AHEAD / 2 {
            let end = self.len.min(position + PREFETCHED_AHEAD);
            for piece in (from..end).step_by(PREFETCHED_AT_ONCE as usize) {
                self.file.prefetch(piece, PREFETCHED_AT_ONCE);
            }
            self.prefetched.store(end, Ordering::Relaxed);
        }
    }

    /// Reads the header at `position`. Returns `None` unless its entry fits into the file and is
    /// `wanted`.
    fn header(
        &self,
        position: u64,
        directory: Uuid,
        wanted: impl FnOnce(&Header) -> bool,
    ) -> Result<Option<Header>, LogError> {
        if position + HEADER_LEN as u64 > self.len {
            return Ok(None);
        }
        let mut head = [0; HEADER_LEN];
        if !self.read(&mut head, position)? {
            return Ok(None);
        }
        let Some(header) = Header::parse(&head) else { return Ok(None) };
        let fits = header.directory == directory && position + u64::from(header.len) <= self.len;
        Ok((fits && wanted(&header)).then_some(header))
    }

    /// Reads the entry at `position`, if there is a whole one that is `wanted`.
    fn entry(
        &self,
        position: u64,
        directory: Uuid,
        wanted: impl FnOnce(&Header) -> bool,
    ) -> Result<Option<(Header, Vec<u8>)>, LogError> {
        let mut bytes = Vec::new();
        let header = self.entry_into(&mut bytes, position, directory, wanted)?;
        Ok(header.map(|header| (header, bytes)))
    }

    /// Like [`JournalFile::entry`], but reads into a buffer that can be reused.
    fn entry_into(
        &self,
        bytes: &mut Vec<u8>,
        position: u64,
        directory: Uuid,
        wanted: impl FnOnce(&Header) -> bool,
    ) -> Result<Option<Header>, LogError> {
        let Some(header) = self.header(position, directory, wanted)? else { return Ok(None) };
        bytes.resize(usize::try_from(header.len).unwrap_or(0), 0);
        Ok((self.read(bytes, position)? && header.is_whole(bytes)).then_some(header))
    }

    /// Fills `bytes` from `position`. Returns false if a commit has truncated the file since it was opened.
    fn read(&self, bytes: &mut [u8], position: u64) -> Result<bool, LogError> {
        match self.file.read_exact_at(bytes, position) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => Ok(false),
            Err(error) => Err(LogError::io(&self.path, "read", error)),
        }
    }

    fn load(&self, header: &Header, position: u64) -> Result<Vec<u8>, LogError> {
        let mut bytes = vec![0; usize::try_from(header.len).unwrap_or(0)];
        self.file
            .read_exact_at(&mut bytes, position)
            .map_err(|error| LogError::io(&self.path, "read", error))?;
        Ok(bytes)
    }
}

impl Chain {
    /// Reads the journal from the entry `durable.start` on. The entries in `durable` must be there,
    /// and later ones may be.
    pub fn read(
        disk: &dyn Disk,
        journal_dir: &Path,
        directory: Uuid,
        durable: Range<u64>,
    ) -> Result<Chain, LogError> {
        let Range { start, end: durable_to } = durable;
        let mut files = Vec::new();
        for path in ring::paths(disk, journal_dir)? {
            let mut file = JournalFile::open(disk, path, directory)?;
            check_owner(&file, directory)?;
            if let Some(first) = first_header(&file, directory)? {
                file.first = first;
                files.push(file);
            }
        }

        files.sort_by_key(|file| file.first.sequence);
        let skip = files.partition_point(|file| file.first.sequence <= start).saturating_sub(1);
        files.drain(..skip);
        for file in &files {
            file.prefetch(0);
        }

        let mut chain = Chain { files, start, durable_to, next: start.max(1), ..Chain::default() };
        match journal_dir.parent() {
            Some(dir) if disk.threads_max() > 1 => {
                chain.walk_and_find_owners(disk, dir, directory)?;
            }
            _ => chain.walk(directory, |_, _| {})?,
        }

        if chain.next < durable_to {
            let path = chain.files.last().map_or(journal_dir, |file| &file.path).to_owned();
            let position = chain.end.map_or(0, |(position, _)| position);
            let entries = (chain.next, durable_to - 1);
            chain.damage.push(JournalDamage { path, position, entries });
            chain.next = durable_to;
        }

        chain.damage.retain(|damage| damage.entries.1 >= start);
        Ok(chain)
    }

    /// Whether it is certain that no entry from `entry` on has truncated or deleted the partition.
    /// About entries that are not needed any more, only the catalogue knows.
    pub fn is_unchanged_since(&self, key: Key, entry: u64) -> bool {
        let mut forgotten = self.forgotten.get(&key).into_iter().flatten();
        entry >= self.start
            && !forgotten.any(|((at, _), below)| *at >= entry && *below == Offset::MAX)
    }

    /// Walks over the entries, which mostly means waiting for the disk. Meanwhile, another thread
    /// looks up the owners of the partition directories that are mentioned. It stops when the walk
    /// ends. Several threads look up the remaining owners later, when they write to the
    /// directories.
    fn walk_and_find_owners(
        &mut self,
        disk: &dyn Disk,
        dir: &Path,
        directory: Uuid,
    ) -> Result<(), LogError> {
        let is_over = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let (sender, mentioned) = mpsc::channel();
            let mentioned = mentioned.into_iter().take_while(|_| !is_over.load(Ordering::Relaxed));
            let find_owners = move || Owners::find(disk, dir, mentioned);
            let finder =
                std::thread::Builder::new().name("replay".into()).spawn_scoped(scope, find_owners);

            // If the thread could not be started, this goes nowhere, and all owners are looked up
            // later.
            let walked = self.walk(directory, |key, topic| {
                let _ = sender.send((key, topic.to_owned()));
            });
            is_over.store(true, Ordering::Relaxed);
            drop(sender);
            if let Ok(finder) = finder {
                let owners = finder.join();
                self.owners = owners.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            }
            walked
        })
    }

    /// Walks over all entries, and calls `on_define` for each partition that they define.
    fn walk(
        &mut self,
        directory: Uuid,
        mut on_define: impl FnMut(Key, &str),
    ) -> Result<(), LogError> {
        let mut expected = None;
        let mut bytes = Vec::new();
        let forgotten = &mut self.forgotten;
        let defined = &mut self.defined;
        let mut collect_records = |header: &Header, bytes: &[u8]| {
            let body = bytes.get(HEADER_LEN..).unwrap_or_default();
            for (at, record) in records(body).flatten().enumerate() {
                match record {
                    Record::Forget { topic_id, partition, below } => forgotten
                        .entry((topic_id, partition))
                        .or_default()
                        .push(((header.sequence, at), below)),
                    Record::Define { log, topic_id, partition, topic } => {
                        let named = ((topic_id, partition), topic.to_owned());
                        if defined.insert((header.life, log), named).is_none() {
                            on_define((topic_id, partition), topic);
                        }
                    }
                    Record::Write { .. } | Record::Marks { .. } => {}
                }
            }
        };

        for (number, file) in self.files.iter().enumerate() {
            let next_file_begins = self.files.get(number + 1).map(|file| file.first.sequence);
            let first = file.first.sequence;
            // The file with the first entry that is needed is missing, and with it everything
            // before `first`.
            let lost = (first > self.start).then_some(self.start.max(1));

            if let Some(expected) = expected.or(lost)
                && expected != first
            {
                // The end of the previous file is damaged, or files are missing.
                let path = file.path.clone();
                self.damage.push(JournalDamage {
                    path,
                    position: 0,
                    entries: (expected, first - 1),
                });
            }

            let mut position = 0;
            let mut next = first;
            let mut life = file.first.life;
            while position < file.len {
                file.prefetch(position);
                // For entries that are not needed any more, the header is enough to find the next
                // one.
                let is_next = |header: &Header| {
                    header.sequence == next && (header.behind == 0 || header.life == life)
                };
                let is_needed = next >= self.start;
                let found = if is_needed {
                    file.entry_into(&mut bytes, position, directory, is_next)?
                } else {
                    file.header(position, directory, is_next)?
                };

                match found {
                    Some(header) => {
                        if is_needed {
                            collect_records(&header, &bytes);
                            self.entries.push(IntactEntry { header, file: number, position });
                        }
                        position += header.footprint();
                        next += 1;
                        life = header.life;
                    }
                    // Nothing is missing: the same process or the next one continued in another
                    // file.
                    None if next_file_begins == Some(next) => break,
                    None => match find_later(file, position, next, life, directory)? {
                        None => break,
                        // A file is begun only when all earlier entries are durable.
                        Some(NextWholeEntry { is_proof: false, .. })
                            if next_file_begins.is_none() && next >= self.durable_to =>
                        {
                            self.orphans_from = Some(position);
                            break;
                        }
                        Some(NextWholeEntry { at, header, .. }) => {
                            self.damage.push(JournalDamage {
                                path: file.path.clone(),
                                position,
                                entries: (next, header.sequence - 1),
                            });
                            position = at;
                            next = header.sequence;
                        }
                    },
                }
            }
            expected = Some(next);
            self.end = Some((position, next));
        }

        self.next = self.next.max(expected.unwrap_or(0));
        Ok(())
    }

    /// Returns the number of the last entry in each file.
    pub fn last_entries(&self) -> BTreeMap<PathBuf, u64> {
        let mut last_entries = BTreeMap::new();
        for found in &self.entries {
            if let Some(file) = self.files.get(found.file) {
                last_entries.insert(file.path.clone(), found.header.sequence);
            }
        }
        last_entries
    }

    /// Shrinks the journal's files to the entries of this chain. That frees entries that are not
    /// needed any more, and the zeros ahead of future ones. It is for a start on a full disk.
    /// Nothing is lost by it, but commits are slower until the files have grown again.
    pub fn shrink_files(&self, disk: &dyn Disk, journal_dir: &Path) -> Result<(), LogError> {
        if !self.damage.is_empty() {
            // Somebody may want to examine the damage.
            return Ok(());
        }

        let mut ends: BTreeMap<&Path, u64> = BTreeMap::new();
        for found in &self.entries {
            if let Some(file) = self.files.get(found.file) {
                ends.insert(&file.path, found.position + found.header.footprint());
            }
        }

        for path in ring::paths(disk, journal_dir)? {
            let failed = |error| LogError::io(&path, "shorten", error);
            let end = ends.get(&*path).copied().unwrap_or(0);
            let file = disk.open(&path, OpenMode::Write).map_err(failed)?;
            if file.len().map_err(failed)? > end {
                file.set_len(end).map_err(failed)?;
            }
        }
        Ok(())
    }

    /// Syncs the last entries, because their process may have ended before it did. Removes the entries after a torn one,
    /// because their numbers will be used again.
    pub fn sync(&self, disk: &dyn Disk) -> Result<(), LogError> {
        let Some(JournalFile { path, .. }) = self.files.last() else { return Ok(()) };
        let failed = |error| LogError::io(path, "sync", error);
        let file = disk.open(path, OpenMode::Write).map_err(failed)?;

        if let Some(end) = self.orphans_from {
            file.set_len(end).map_err(failed)?;
        }
        file.sync_data().map_err(failed)
    }

    /// Reads an entry, with its header, into `bytes`, which must have its length. The entry was
    /// found whole before.
    pub fn load(&self, found: &IntactEntry, bytes: &mut [u8]) -> Result<(), LogError> {
        let Some(JournalFile { path, file, .. }) = self.files.get(found.file) else {
            return Err(LogError::Closed);
        };
        let read = file.read_exact_at(bytes, found.position);
        read.map_err(|error| LogError::io(path, "read", error))
    }
}

/// Returns the header of the first entry in a file. If the beginning of the file is damaged,
/// returns a made-up header that stands for the entry before the first whole one.
fn first_header(file: &JournalFile, directory: Uuid) -> Result<Option<Header>, LogError> {
    let mut position = 0;
    while position < file.len {
        if let Some((header, _)) = file.entry(position, directory, |_| true)? {
            let missing = u64::from(position > 0);
            return Ok(Some(Header {
                sequence: header.sequence.saturating_sub(missing),
                ..header
            }));
        }
        position += ALIGNMENT;
    }
    Ok(None)
}

/// Lists the entries and the damage in a journal file as text, each with its position.
pub(crate) fn describe(
    path: &Path,
    file: Arc<dyn File>,
) -> Result<Vec<(u64, JournalItem)>, LogError> {
    let len = file.len().map_err(|error| LogError::io(path, "read", error))?;
    let mut head = [0; HEADER_LEN];
    let first = file.read_exact_at(&mut head, 0).ok().and_then(|()| Header::parse(&head));
    let Some(first) = first else { return Ok(Vec::new()) };
    let prefetched = AtomicU64::new(0);
    let file = JournalFile { path: path.to_owned(), file, len, first, prefetched };

    let mut described = Vec::new();
    let mut position = 0;
    let mut next = first.sequence;
    let mut life = first.life;
    while position < len {
        let found = file.entry(position, first.directory, |header| header.sequence == next)?;
        if let Some((header, bytes)) = found {
            let body = bytes.get(HEADER_LEN..).unwrap_or_default();
            let all = records(body).map(|record| match record {
                Some(record) => record.to_string(),
                None => "a record that is not known".to_owned(),
            });
            described.push((position, JournalItem::Entry(header.to_string(), all.collect())));
            position += header.footprint();
            next += 1;
            life = header.life;
        } else if let Some(NextWholeEntry { at, header, is_proof: true }) =
            find_later(&file, position, next, life, first.directory)?
        {
            let what = format!("entries {next} to {} are not whole", header.sequence - 1);
            described.push((position, JournalItem::Damage(what)));
            position = at;
            next = header.sequence;
        } else {
            break;
        }
    }
    Ok(described)
}

/// A part of a journal file, as text.
pub(crate) enum JournalItem {
    Entry(String, Vec<String>),
    Damage(String),
}

/// Refuses the journal of another log directory, which must not be taken for an empty one. Only the
/// beginning of each file is checked, because further on, the records of clients could imitate an
/// entry.
fn check_owner(file: &JournalFile, directory: Uuid) -> Result<(), LogError> {
    let mut head = [0; HEADER_LEN];
    if file.file.read_exact_at(&mut head, 0).is_err() {
        return Ok(());
    }

    let Some(header) = Header::parse(&head) else { return Ok(()) };
    let foreign = header.directory != directory && u64::from(header.len) <= file.len;
    if foreign && header.is_whole(&file.load(&header, 0)?) {
        let owner = id_text(header.directory);
        let ours = id_text(directory);
        return Err(LogError::Damaged {
            path: file.path.clone(),
            position: 0,
            offset: Offset::ZERO,
            what: format!(
                "the journal belongs to the log directory with directory.id={owner}, but \
                 meta.properties has {ours}; restore the right one of the two, or remove the \
                 journal if it was never part of this log directory"
            ),
        });
    }
    Ok(())
}

/// The first whole entry after one that is not whole.
struct NextWholeEntry {
    at: u64,
    header: Header,
    /// It or a later one proves that the other entry was durable.
    is_proof: bool,
}

/// Searches after the broken entry at `position`, whose number is `expected`, for the next intact entry of the process `life`. Also
/// finds out whether any later entry proves that the broken one was durable.
fn find_later(
    file: &JournalFile,
    position: u64,
    expected: u64,
    life: u64,
    directory: Uuid,
) -> Result<Option<NextWholeEntry>, LogError> {
    let mut at = position + ALIGNMENT;
    let mut next = None;
    while at < file.len {
        file.prefetch(at);
        let wanted = |header: &Header| header.sequence > expected && header.life == life;
        if let Some((header, _)) = file.entry(at, directory, wanted)? {
            let first = next.get_or_insert(NextWholeEntry { at, header, is_proof: false });
            if header.proves(expected) {
                first.is_proof = true;
                break;
            }
        }
        at += ALIGNMENT;
    }
    Ok(next)
}
