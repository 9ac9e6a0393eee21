//! Reads the journal back, in the order in which its entries were written.
//!
//! Each entry says how many before it were still in flight. The chain ends at the first entry that
//! is not intact, unless a later entry or [`super::durable_ends`] proves that it was durable. Then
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

use super::entry::{ALIGNMENT, EntryHeader, HEADER_LEN, JournalRecord, decode_records};
use super::rewrite::DirTopicIds;
use super::ring;
use crate::catalogue::TopicIdPartition;
use crate::error::LogError;
use crate::names::format_id;

/// Entries that were durable and are now damaged or missing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct JournalDamage {
    /// The file with the damage.
    pub path: PathBuf,
    /// Position of the damage in the file.
    pub position: u64,
    /// The sequence numbers of the first and the last missing entry.
    pub first_sequence: u64,
    pub last_sequence: u64,
}

/// Identifies a record in the journal: the number of its entry, and its index within the entry.
pub(super) type RecordLocation = (u64, usize);

/// An entry with the right length and checksum, and where it is.
#[derive(Clone, Copy, Debug)]
pub(super) struct IntactEntry {
    pub header: EntryHeader,
    /// Index of its file, and its position there.
    pub file_index: usize,
    pub position: u64,
}

/// All entries from a certain number on. They can be read without the ones before them.
#[derive(Debug, Default)]
pub(super) struct EntryChain {
    files: Vec<JournalFile>,
    pub entries: Vec<IntactEntry>,
    /// For each partition, its forget records: where each is, and the base offset below which it
    /// applies.
    pub forget_records: BTreeMap<TopicIdPartition, Vec<(RecordLocation, Offset)>>,
    /// The partition and topic name for each pair of process nonce and log id, from the last entry
    /// that defines it. Needed if the entry that should define the id for a file is damaged.
    pub definitions: BTreeMap<(u64, u32), (TopicIdPartition, String)>,
    /// The topic ids of partition directories, as far as they were looked up during the walk.
    pub dir_topic_ids: DirTopicIds,
    /// Number of the first entry that is needed.
    first_needed: u64,
    /// The entries before this one are known to have been durable.
    durable_end_sequence: u64,
    /// The position in the last file after its last entry that counts, and the next sequence number
    /// there.
    tail: Option<(u64, u64)>,
    pub damage: Vec<JournalDamage>,
    /// Number of the next entry to be written.
    pub next_sequence: u64,
    /// The position in the last file at which the chain ends, if intact entries follow a torn one
    /// there. These orphans are not replayed.
    orphans_from: Option<u64>,
}

#[derive(Debug)]
struct JournalFile {
    path: PathBuf,
    file: Arc<dyn File>,
    len: u64,
    first_header: EntryHeader,
    /// The system was asked to read the file into memory up to this position.
    prefetched_end: AtomicU64,
}

/// Size of a request to read ahead. Of larger ones, the system reads only the beginning.
const PREFETCH_STEP_BYTES: u64 = 128 << 10;

/// How far a file is read ahead of the position that is being processed.
const PREFETCH_AHEAD_BYTES: u64 = 8 << 20;

impl JournalFile {
    /// Opens a file of the write-ahead journal for reading. The caller fills in the header of its
    /// first entry.
    fn open(disk: &dyn Disk, path: PathBuf, directory_id: Uuid) -> Result<JournalFile, LogError> {
        let to_error = |error| LogError::io(&path, "open", error);
        let file = disk.open(&path, OpenMode::Read).map_err(to_error)?;
        let len = file.len().map_err(to_error)?;
        let placeholder_header = EntryHeader {
            sequence: 0,
            process_nonce: 0,
            len: 0,
            in_flight_before: 0,
            directory_id,
        };
        Ok(JournalFile {
            path,
            file,
            len,
            first_header: placeholder_header,
            prefetched_end: AtomicU64::new(0),
        })
    }

    /// Asks the system to read ahead while the data at `position` is processed. The journal was
    /// written past the page cache, so a start right after a kill would otherwise wait for many
    /// small reads.
    fn prefetch(&self, position: u64) {
        let prefetched_end = self.prefetched_end.load(Ordering::Relaxed);
        if prefetched_end < self.len && prefetched_end < position + PREFETCH_AHEAD_BYTES / 2 {
            let end = self.len.min(position + PREFETCH_AHEAD_BYTES);
            for step_start in (prefetched_end..end).step_by(PREFETCH_STEP_BYTES as usize) {
                self.file.prefetch(step_start, PREFETCH_STEP_BYTES);
            }
            self.prefetched_end.store(end, Ordering::Relaxed);
        }
    }

    /// Reads the header of the journal entry at `position`, without verifying its checksum. Returns
    /// `None` unless the entry belongs to this log directory, fits into the file and passes
    /// `accept`.
    fn read_header(
        &self,
        position: u64,
        directory_id: Uuid,
        accept: impl FnOnce(&EntryHeader) -> bool,
    ) -> Result<Option<EntryHeader>, LogError> {
        if position + HEADER_LEN as u64 > self.len {
            return Ok(None);
        }
        let mut header_bytes = [0; HEADER_LEN];
        if !self.try_read_exact(&mut header_bytes, position)? {
            return Ok(None);
        }
        let Some(header) = EntryHeader::parse(&header_bytes) else {
            return Ok(None);
        };
        let fits =
            header.directory_id == directory_id && position + u64::from(header.len) <= self.len;
        Ok((fits && accept(&header)).then_some(header))
    }

    /// Reads the journal entry at `position`, and returns its header and all its bytes. `None`
    /// unless it has a valid checksum and passes `accept`.
    fn read_entry(
        &self,
        position: u64,
        directory_id: Uuid,
        accept: impl FnOnce(&EntryHeader) -> bool,
    ) -> Result<Option<(EntryHeader, Vec<u8>)>, LogError> {
        let mut bytes = Vec::new();
        let header = self.read_entry_into(&mut bytes, position, directory_id, accept)?;
        Ok(header.map(|header| (header, bytes)))
    }

    /// Reads the journal entry at `position` into the reusable buffer `bytes`, and returns its
    /// header. `None` unless it has a valid checksum and passes `accept`.
    fn read_entry_into(
        &self,
        bytes: &mut Vec<u8>,
        position: u64,
        directory_id: Uuid,
        accept: impl FnOnce(&EntryHeader) -> bool,
    ) -> Result<Option<EntryHeader>, LogError> {
        let Some(header) = self.read_header(position, directory_id, accept)? else {
            return Ok(None);
        };
        bytes.resize(usize::try_from(header.len).unwrap_or(0), 0);
        Ok((self.try_read_exact(bytes, position)? && header.is_intact(bytes)).then_some(header))
    }

    /// Fills `bytes` from `position`. Returns false if a commit has truncated the file since it was
    /// opened.
    fn try_read_exact(&self, bytes: &mut [u8], position: u64) -> Result<bool, LogError> {
        match self.file.read_exact_at(bytes, position) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => Ok(false),
            Err(error) => Err(LogError::io(&self.path, "read", error)),
        }
    }

    /// Reads all bytes of the journal entry with this `header`, without verifying them.
    fn read_unverified(&self, header: &EntryHeader, position: u64) -> Result<Vec<u8>, LogError> {
        let mut bytes = vec![0; usize::try_from(header.len).unwrap_or(0)];
        self.file
            .read_exact_at(&mut bytes, position)
            .map_err(|error| LogError::io(&self.path, "read", error))?;
        Ok(bytes)
    }
}

impl EntryChain {
    /// Finds the intact entries of the write-ahead journal in the order of their sequence numbers,
    /// from `durable_entries.start` on. The entries in that range are known to have been durable,
    /// so missing ones are recorded as damage. Later ones may be torn.
    pub fn read(
        disk: &dyn Disk,
        journal_dir: &Path,
        directory_id: Uuid,
        durable_entries: Range<u64>,
    ) -> Result<EntryChain, LogError> {
        let Range {
            start: first_needed,
            end: durable_end_sequence,
        } = durable_entries;
        let mut files = Vec::new();
        for path in ring::list_journal_files(disk, journal_dir)? {
            let mut file = JournalFile::open(disk, path, directory_id)?;
            check_directory_id(&file, directory_id)?;
            if let Some(header) = find_first_header(&file, directory_id)? {
                file.first_header = header;
                files.push(file);
            }
        }

        // The files are reused in any order, so only their entries tell their order.
        files.sort_by_key(|file| file.first_header.sequence);
        let outdated_count = files
            .partition_point(|file| file.first_header.sequence <= first_needed)
            .saturating_sub(1);
        files.drain(..outdated_count);
        for file in &files {
            file.prefetch(0);
        }

        let mut chain = EntryChain {
            files,
            first_needed,
            durable_end_sequence,
            next_sequence: first_needed.max(1),
            ..EntryChain::default()
        };
        match journal_dir.parent() {
            Some(dir) if disk.threads_max() > 1 => {
                chain.scan_and_read_topic_ids(disk, dir, directory_id)?;
            }
            _ => chain.scan_entries(directory_id, |_, _| {})?,
        }

        if chain.next_sequence < durable_end_sequence {
            let path = chain
                .files
                .last()
                .map_or(journal_dir, |file| &file.path)
                .to_owned();
            let position = chain.tail.map_or(0, |(position, _)| position);
            chain.damage.push(JournalDamage {
                path,
                position,
                first_sequence: chain.next_sequence,
                last_sequence: durable_end_sequence - 1,
            });
            chain.next_sequence = durable_end_sequence;
        }

        chain
            .damage
            .retain(|damage| damage.last_sequence >= first_needed);
        Ok(chain)
    }

    /// Whether it is certain that no journal entry from `sequence` on has truncated or deleted the
    /// partition. About entries that are not needed any more, only the catalogue knows.
    pub fn is_unchanged_since(&self, key: TopicIdPartition, sequence: u64) -> bool {
        let mut forget_records = self.forget_records.get(&key).into_iter().flatten();
        sequence >= self.first_needed
            && !forget_records.any(|((forget_sequence, _), below)| {
                *forget_sequence >= sequence && *below == Offset::MAX
            })
    }

    /// Scans all journal entries, which mostly means waiting for the disk. Meanwhile, another
    /// thread reads the topic id in each partition directory that the entries mention, which replay
    /// needs before it writes there. That thread stops when the scan ends, and replay looks up the
    /// remaining ids.
    fn scan_and_read_topic_ids(
        &mut self,
        disk: &dyn Disk,
        dir: &Path,
        directory_id: Uuid,
    ) -> Result<(), LogError> {
        let is_scan_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let (sender, partitions) = mpsc::channel();
            let partitions = partitions
                .into_iter()
                .take_while(|_| !is_scan_done.load(Ordering::Relaxed));
            let read_topic_ids = move || DirTopicIds::read(disk, dir, partitions);
            let reader_thread = std::thread::Builder::new()
                .name("replay".into())
                .spawn_scoped(scope, read_topic_ids);

            // If the thread could not be started, this goes nowhere, and all ids are looked up
            // later.
            let scan_result = self.scan_entries(directory_id, |key, topic| {
                let _ = sender.send((key, topic.to_owned()));
            });
            is_scan_done.store(true, Ordering::Relaxed);
            drop(sender);
            if let Ok(reader_thread) = reader_thread {
                let topic_ids = reader_thread.join();
                self.dir_topic_ids =
                    topic_ids.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            }
            scan_result
        })
    }

    /// Scans the journal's files in order, and collects the intact entries, their forget records
    /// and partition definitions, and the damage between them. A broken entry at the very end
    /// counts as torn unless something proves that it was durable. Calls `on_define` for each newly
    /// defined partition.
    fn scan_entries(
        &mut self,
        directory_id: Uuid,
        mut on_define: impl FnMut(TopicIdPartition, &str),
    ) -> Result<(), LogError> {
        let mut expected_sequence = None;
        let mut bytes = Vec::new();
        let forget_records = &mut self.forget_records;
        let definitions = &mut self.definitions;
        let mut collect_records = |header: &EntryHeader, bytes: &[u8]| {
            let body = bytes.get(HEADER_LEN..).unwrap_or_default();
            for (record_index, record) in decode_records(body).flatten().enumerate() {
                match record {
                    JournalRecord::Forget {
                        topic_id,
                        partition,
                        below,
                    } => forget_records
                        .entry((topic_id, partition))
                        .or_default()
                        .push(((header.sequence, record_index), below)),
                    JournalRecord::Define {
                        log_id,
                        topic_id,
                        partition,
                        topic,
                    } => {
                        let definition = ((topic_id, partition), topic.to_owned());
                        if definitions
                            .insert((header.process_nonce, log_id), definition)
                            .is_none()
                        {
                            on_define((topic_id, partition), topic);
                        }
                    }
                    JournalRecord::Write { .. } | JournalRecord::Marks { .. } => {}
                }
            }
        };

        for (file_index, file) in self.files.iter().enumerate() {
            let next_file_sequence = self
                .files
                .get(file_index + 1)
                .map(|file| file.first_header.sequence);
            let first_sequence = file.first_header.sequence;
            // The file with the first entry that is needed is missing, and with it everything
            // before this file.
            let first_lost =
                (first_sequence > self.first_needed).then_some(self.first_needed.max(1));

            if let Some(expected_sequence) = expected_sequence.or(first_lost)
                && expected_sequence != first_sequence
            {
                // The end of the previous file is damaged, or files are missing.
                let path = file.path.clone();
                self.damage.push(JournalDamage {
                    path,
                    position: 0,
                    first_sequence: expected_sequence,
                    last_sequence: first_sequence - 1,
                });
            }

            let mut position = 0;
            let mut next_sequence = first_sequence;
            let mut process_nonce = file.first_header.process_nonce;
            while position < file.len {
                file.prefetch(position);
                // For entries that are not needed any more, the header is enough to find the next
                // one.
                let is_next = |header: &EntryHeader| {
                    header.sequence == next_sequence
                        && (header.in_flight_before == 0 || header.process_nonce == process_nonce)
                };
                let is_needed = next_sequence >= self.first_needed;
                let header_if_next = if is_needed {
                    file.read_entry_into(&mut bytes, position, directory_id, is_next)?
                } else {
                    file.read_header(position, directory_id, is_next)?
                };

                match header_if_next {
                    Some(header) => {
                        if is_needed {
                            collect_records(&header, &bytes);
                            self.entries.push(IntactEntry {
                                header,
                                file_index,
                                position,
                            });
                        }
                        position += header.padded_len();
                        next_sequence += 1;
                        process_nonce = header.process_nonce;
                    }
                    // Nothing is missing: the same process or the next one continued in another
                    // file.
                    None if next_file_sequence == Some(next_sequence) => break,
                    None => match find_next_intact(
                        file,
                        position,
                        next_sequence,
                        process_nonce,
                        directory_id,
                    )? {
                        None => break,
                        // A file is begun only when all earlier entries are durable.
                        Some(NextIntactEntry {
                            proves_durable: false,
                            ..
                        }) if next_file_sequence.is_none()
                            && next_sequence >= self.durable_end_sequence =>
                        {
                            self.orphans_from = Some(position);
                            break;
                        }
                        Some(NextIntactEntry {
                            position: later_position,
                            header,
                            ..
                        }) => {
                            self.damage.push(JournalDamage {
                                path: file.path.clone(),
                                position,
                                first_sequence: next_sequence,
                                last_sequence: header.sequence - 1,
                            });
                            position = later_position;
                            next_sequence = header.sequence;
                        }
                    },
                }
            }
            expected_sequence = Some(next_sequence);
            self.tail = Some((position, next_sequence));
        }

        self.next_sequence = self.next_sequence.max(expected_sequence.unwrap_or(0));
        Ok(())
    }

    /// Returns the sequence number of the last entry in each journal file.
    pub fn last_sequence_by_file(&self) -> BTreeMap<PathBuf, u64> {
        let mut last_sequences = BTreeMap::new();
        for entry in &self.entries {
            if let Some(file) = self.files.get(entry.file_index) {
                last_sequences.insert(file.path.clone(), entry.header.sequence);
            }
        }
        last_sequences
    }

    /// Truncates each file of the write-ahead journal after its last needed entry, for a start on a
    /// full disk. That frees outdated entries and preallocated zeros. Nothing is lost, but commits
    /// are slower until the files have grown again.
    pub fn shrink_files(&self, disk: &dyn Disk, journal_dir: &Path) -> Result<(), LogError> {
        if !self.damage.is_empty() {
            // Somebody may want to examine the damage.
            return Ok(());
        }

        let mut ends: BTreeMap<&Path, u64> = BTreeMap::new();
        for entry in &self.entries {
            if let Some(file) = self.files.get(entry.file_index) {
                ends.insert(&file.path, entry.position + entry.header.padded_len());
            }
        }

        for path in ring::list_journal_files(disk, journal_dir)? {
            let to_error = |error| LogError::io(&path, "shorten", error);
            let end = ends.get(&*path).copied().unwrap_or(0);
            let file = disk.open(&path, OpenMode::Write).map_err(to_error)?;
            if file.len().map_err(to_error)? > end {
                file.set_len(end).map_err(to_error)?;
            }
        }
        Ok(())
    }

    /// Syncs the last journal file, because the process that wrote it may have ended before it did.
    /// First cuts off the intact entries after a torn one, because their sequence numbers will be
    /// used again.
    pub fn sync_last_file(&self, disk: &dyn Disk) -> Result<(), LogError> {
        let Some(JournalFile { path, .. }) = self.files.last() else {
            return Ok(());
        };
        let to_error = |error| LogError::io(path, "sync", error);
        let file = disk.open(path, OpenMode::Write).map_err(to_error)?;

        if let Some(end) = self.orphans_from {
            file.set_len(end).map_err(to_error)?;
        }
        file.sync_data().map_err(to_error)
    }

    /// Reads a journal entry, with its header, into `bytes`, which must have its length. Its
    /// checksum was verified when it was found.
    pub fn read_entry(&self, entry: &IntactEntry, bytes: &mut [u8]) -> Result<(), LogError> {
        let Some(JournalFile { path, file, .. }) = self.files.get(entry.file_index) else {
            return Err(LogError::Closed);
        };
        let result = file.read_exact_at(bytes, entry.position);
        result.map_err(|error| LogError::io(path, "read", error))
    }
}

/// Returns the header of the first entry in a journal file, or `None` if it has no intact entry. If
/// the beginning of the file is damaged, returns a made-up header that stands for the entry before
/// the first intact one.
fn find_first_header(
    file: &JournalFile,
    directory_id: Uuid,
) -> Result<Option<EntryHeader>, LogError> {
    let mut position = 0;
    while position < file.len {
        if let Some((header, _)) = file.read_entry(position, directory_id, |_| true)? {
            let damaged_entries = u64::from(position > 0);
            return Ok(Some(EntryHeader {
                sequence: header.sequence.saturating_sub(damaged_entries),
                ..header
            }));
        }
        position += ALIGNMENT;
    }
    Ok(None)
}

/// Lists the entries and the damage in a journal file as text for the dump tool, each with its
/// position. Ends at the first broken entry, unless a later one proves that it was durable.
pub(crate) fn describe(
    path: &Path,
    file: Arc<dyn File>,
) -> Result<Vec<(u64, JournalItem)>, LogError> {
    let len = file
        .len()
        .map_err(|error| LogError::io(path, "read", error))?;
    let mut header_bytes = [0; HEADER_LEN];
    let first_header = file
        .read_exact_at(&mut header_bytes, 0)
        .ok()
        .and_then(|()| EntryHeader::parse(&header_bytes));
    let Some(first_header) = first_header else {
        return Ok(Vec::new());
    };
    let prefetched = AtomicU64::new(0);
    let file = JournalFile {
        path: path.to_owned(),
        file,
        len,
        first_header,
        prefetched_end: prefetched,
    };

    let mut items = Vec::new();
    let mut position = 0;
    let mut next_sequence = first_header.sequence;
    let mut process_nonce = first_header.process_nonce;
    while position < len {
        let entry = file.read_entry(position, first_header.directory_id, |header| {
            header.sequence == next_sequence
        })?;
        if let Some((header, bytes)) = entry {
            let body = bytes.get(HEADER_LEN..).unwrap_or_default();
            let record_lines = decode_records(body).map(|record| match record {
                Some(record) => record.to_string(),
                None => "a record that is not known".to_owned(),
            });
            items.push((
                position,
                JournalItem::Entry(header.to_string(), record_lines.collect()),
            ));
            position += header.padded_len();
            next_sequence += 1;
            process_nonce = header.process_nonce;
        } else if let Some(NextIntactEntry {
            position: later_position,
            header,
            proves_durable: true,
        }) = find_next_intact(
            &file,
            position,
            next_sequence,
            process_nonce,
            first_header.directory_id,
        )? {
            let what = format!(
                "entries {next_sequence} to {} are not whole",
                header.sequence - 1
            );
            items.push((position, JournalItem::Damage(what)));
            position = later_position;
            next_sequence = header.sequence;
        } else {
            break;
        }
    }
    Ok(items)
}

/// A part of a journal file, as text.
pub(crate) enum JournalItem {
    Entry(String, Vec<String>),
    Damage(String),
}

/// Rejects a journal file of another log directory, which must not be taken for an empty one. Only
/// the first entry is checked, because further on, the records of clients could imitate an entry. A
/// file without an intact first entry passes.
fn check_directory_id(file: &JournalFile, directory_id: Uuid) -> Result<(), LogError> {
    let mut header_bytes = [0; HEADER_LEN];
    if file.file.read_exact_at(&mut header_bytes, 0).is_err() {
        return Ok(());
    }

    let Some(header) = EntryHeader::parse(&header_bytes) else {
        return Ok(());
    };
    let is_foreign = header.directory_id != directory_id && u64::from(header.len) <= file.len;
    if is_foreign && header.is_intact(&file.read_unverified(&header, 0)?) {
        let journal_id = format_id(header.directory_id);
        let expected_id = format_id(directory_id);
        return Err(LogError::Damaged {
            path: file.path.clone(),
            position: 0,
            offset: Offset::ZERO,
            what: format!(
                "the journal belongs to the log directory with directory.id={journal_id}, but \
                 meta.properties has {expected_id}; restore the right one of the two, or remove the \
                 journal if it was never part of this log directory"
            ),
        });
    }
    Ok(())
}

/// The first intact entry after a broken one.
struct NextIntactEntry {
    position: u64,
    header: EntryHeader,
    /// It or a later one proves that the other entry was durable.
    proves_durable: bool,
}

/// Searches after the broken journal entry at `position`, whose sequence number is
/// `broken_sequence`, for the next intact entry that the same process wrote. Also finds out whether
/// any later entry proves that the broken one was durable, which makes it damage and not a torn
/// write.
fn find_next_intact(
    file: &JournalFile,
    position: u64,
    broken_sequence: u64,
    process_nonce: u64,
    directory_id: Uuid,
) -> Result<Option<NextIntactEntry>, LogError> {
    let mut search_position = position + ALIGNMENT;
    let mut next_intact = None;
    while search_position < file.len {
        file.prefetch(search_position);
        let is_later = |header: &EntryHeader| {
            header.sequence > broken_sequence && header.process_nonce == process_nonce
        };
        if let Some((header, _)) = file.read_entry(search_position, directory_id, is_later)? {
            let first_intact = next_intact.get_or_insert(NextIntactEntry {
                position: search_position,
                header,
                proves_durable: false,
            });
            if header.proves_durable(broken_sequence) {
                first_intact.proves_durable = true;
                break;
            }
        }
        search_position += ALIGNMENT;
    }
    Ok(next_intact)
}
