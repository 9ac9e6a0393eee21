//! Replays the journal: writes the records that a crash may have taken from the segments into them
//! again.
//!
//! Every write is repeated at its position, in the order of the journal. Data that is still there
//! is overwritten with the same bytes. The next checkpoint syncs the segments, and a crash before
//! that only means another replay. Directories and files that the crash took are created again.
//! Partitions that were forgotten are not.
//!
//! A start succeeds even if the disk has no room for this. Whatever is missing from a partition is
//! written later ([`write_left`]). Until then, the partition is not opened and the journal is kept.
//!
//! The journal is read one window at a time. First, the records of the window are processed in
//! order. Then its writes are done, partition by partition ([`super::rewrite`]), and only then does
//! the catalogue learn what they made durable. The delay does no harm: whatever invalidates an
//! earlier write also has it forgotten, so that it is not replayed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use env::Disk;
use records::Offset;

use super::chain::{Chain, IntactEntry, JournalDamage, RecordLocation};
use super::entry::{HEADER_LEN, Record, records_with_ends};
use super::rewrite::{self, PartitionReplay, Write};
use crate::catalogue::{Catalogue, CatalogueEntry, Key};
use crate::error::LogError;

/// How much of the journal is read before its writes are done. It may be exceeded by one entry. The
/// larger the window, the fewer times each partition is visited.
const WINDOW_BYTES: usize = if cfg!(test) { 10_000 } else { 32 << 20 };

/// The result of a replay.
#[derive(Debug, Default)]
pub(crate) struct ReplayReport {
    /// Partitions that the journal had records of.
    pub partitions: BTreeSet<Key>,
    /// Partitions with records that are still only in the journal, because the disk has no room for
    /// them.
    pub unwritten: BTreeSet<Key>,
    /// Number of entries.
    pub entries: usize,
    /// The segments are not synced yet, and the journal is needed until they are.
    pub unsynced: bool,
    /// Bytes written into segments.
    pub bytes: u64,
    /// Writes were skipped because the partition directory belongs to another topic.
    pub skipped: bool,
    /// Entries that are damaged or missing.
    pub damage: Vec<JournalDamage>,
    /// How far partitions were durable according to [`super::durable_ends`]. The catalogue does not
    /// have these ends yet.
    pub durable_ends: BTreeMap<Key, Offset>,
    /// How long it took to find the entries, to sync the last one, and to write.
    pub took: [Duration; 3],
}

impl ReplayReport {
    /// Logs what was replayed, what was damaged, and what the disk had no room for.
    pub(crate) fn report(&self, dir: &Path) {
        for damage in &self.damage {
            let (first, last) = damage.entries;
            tracing::error!(
                file = %damage.path.display(), position = damage.position, first, last,
                "durable journal entries are damaged or missing; records that were only there are \
                 lost, and quarantined in each partition that is known to have had them"
            );
        }
        if self.entries > 0 {
            let [looked, synced, wrote] = self.took.map(|took| took.as_millis());
            tracing::info!(
                dir = %dir.display(), entries = self.entries, bytes = self.bytes,
                partitions = self.partitions.len(), look_ms = looked, sync_ms = synced, write_ms = wrote,
                "journal replayed into the segments"
            );
        }
        if !self.unwritten.is_empty() {
            tracing::error!(
                dir = %dir.display(), partitions = self.unwritten.len(),
                "the disk is full: records of these partitions are only in the journal and cannot \
                 be read until there is room; delete topics or records, or make the disk larger"
            );
        }
    }
}

/// Replays the chain and updates the catalogue.
pub(super) fn replay(
    disk: &dyn Disk,
    dir: &Path,
    chain: &Chain,
    catalogue: &mut Catalogue,
) -> Result<ReplayReport, LogError> {
    let mut replay = Replay::new(disk, dir, chain, catalogue);
    replay.done.damage.clone_from(&chain.damage);
    replay.run()?;
    let is_sound = replay.done.damage.is_empty() && !replay.done.skipped;
    if is_sound || !replay.done.unwritten.is_empty() {
        // A start does not wait for a sync. The next checkpoint does it.
        replay.done.unsynced = replay.done.entries > 0;
    } else {
        // The rest of a damaged journal is not relied on for another replay.
        rewrite::sync(disk, dir, &replay.partitions)?;
    }
    Ok(replay.done)
}

/// Replays the chain for partitions that the disk had no room for at the start. Returns those that
/// it still has no room for.
pub(super) fn write_left(
    disk: &dyn Disk,
    dir: &Path,
    chain: &Chain,
    mut catalogue: Catalogue,
    unwritten: &BTreeSet<Key>,
) -> Result<BTreeSet<Key>, LogError> {
    let mut replay = Replay::new(disk, dir, chain, &mut catalogue);
    replay.only = Some(unwritten);
    replay.run()?;
    // The other partitions are in use, or may be deleted meanwhile.
    replay.partitions.retain(|partition| unwritten.contains(&partition.key));
    rewrite::sync(disk, dir, &replay.partitions)?;
    Ok(replay.done.unwritten)
}

struct Replay<'a> {
    disk: &'a dyn Disk,
    dir: &'a Path,
    chain: &'a Chain,
    catalogue: &'a mut Catalogue,
    /// Index in `partitions` for each log number.
    named: BTreeMap<u32, usize>,
    places: BTreeMap<Key, usize>,
    partitions: Vec<PartitionReplay>,
    /// The catalogue entry that the last forget record removed, with the number of that journal entry and the partition. Marks in the
    /// same journal entry mean a truncation, and restore the epochs from it.
    cut: Option<(u64, Key, CatalogueEntry)>,
    window: Window,
    /// If set, only these partitions are written.
    only: Option<&'a BTreeSet<Key>>,
    done: ReplayReport,
}

/// The part of the journal whose writes are not done yet.
#[derive(Debug, Default)]
struct Window {
    bytes: Vec<u8>,
    filled: usize,
}

impl Window {
    /// Extends the window by `len` bytes and returns their range. They still hold old data.
    fn grow(&mut self, len: usize) -> Range<usize> {
        let range = self.filled..self.filled + len;
        self.filled = range.end;
        if self.bytes.len() < range.end {
            self.bytes.reserve_exact(range.end.max(WINDOW_BYTES) - self.bytes.len());
            self.bytes.resize(range.end, 0);
        }
        range
    }
}

impl<'a> Replay<'a> {
    fn new(
        disk: &'a dyn Disk,
        dir: &'a Path,
        chain: &'a Chain,
        catalogue: &'a mut Catalogue,
    ) -> Replay<'a> {
        Replay {
            disk,
            dir,
            chain,
            catalogue,
            named: BTreeMap::new(),
            places: BTreeMap::new(),
            partitions: Vec::new(),
            cut: None,
            window: Window::default(),
            only: None,
            done: ReplayReport::default(),
        }
    }

    /// Reads and applies all entries of the chain in order, and does the writes that are left in the last window.
    fn run(&mut self) -> Result<(), LogError> {
        let chain = self.chain;
        let mut previous_scope = None;
        for found in &chain.entries {
            let scope = (found.file, found.header.life);
            // Log numbers are valid only within one file of one process.
            if previous_scope.replace(scope) != Some(scope) {
                self.named.clear();
            }
            self.read(found)?;
            self.done.entries += 1;
        }
        self.write()
    }

    /// Reads an entry and applies its records. If the window is full, does its writes first.
    fn read(&mut self, found: &IntactEntry) -> Result<(), LogError> {
        let len = usize::try_from(found.header.len).unwrap_or(0);
        if self.window.filled + len > WINDOW_BYTES {
            self.write()?;
        }

        let range = self.window.grow(len);
        // Taken out of `self`, which `apply` changes.
        let mut bytes = std::mem::take(&mut self.window.bytes);
        let entry = bytes.get_mut(range.clone()).unwrap_or_default();
        self.chain.load(found, entry)?;

        let body = entry.get(HEADER_LEN..).unwrap_or_default();
        for (nth, (record, end)) in records_with_ends(body).enumerate() {
            let Some(record) = record else { break };
            let end = range.start + HEADER_LEN + end;
            self.apply(&record, end, found.header.life, (found.header.sequence, nth));
        }

        self.window.bytes = bytes;
        Ok(())
    }

    /// Applies a record, which ends at `end` in the window.
    fn apply(&mut self, record: &Record<'_>, end: usize, life: u64, place: RecordLocation) {
        match *record {
            // The catalogue was written after this record, and already reflects it.
            Record::Marks { .. } | Record::Forget { .. } if place.0 < self.catalogue.marks_from => {
            }
            Record::Define { log, topic_id, partition, topic } => {
                self.define(log, (topic_id, partition), topic);
            }
            Record::Write { log, base, position, batches } => {
                let batches = end.saturating_sub(batches.len())..end;
                self.find_definition(life, log);
                // The definition was in a damaged entry, and there is no other. So nobody knows
                // whose batches these are.
                let Some(index) = self.named.get(&log) else { return };
                let Some(partition) = self.partitions.get_mut(*index) else { return };
                let is_wanted = self.only.is_none_or(|only| only.contains(&partition.key));
                if is_wanted && !is_forgotten(self.chain, partition.key, base, place) {
                    partition.add(Write { base, position, batches });
                }
            }
            Record::Marks { log, marks } => {
                self.find_definition(life, log);
                let index = self.named.get(&log);
                if let Some(named) = index.and_then(|index| self.partitions.get(*index)) {
                    // Marks only rise, unless the log is truncated. Then the partition was
                    // forgotten first.
                    let listed = self.catalogue.entry(named.key, &named.topic);
                    listed.marks = listed.marks.highest(marks);
                    listed.rest = None;
                    if let Some((_, _, before)) =
                        self.cut.take_if(|(entry, key, _)| (*entry, *key) == (place.0, named.key))
                    {
                        listed.keep_epochs(&before);
                        listed.is_damaged = before.is_damaged;
                    }
                }
            }
            Record::Forget { below, .. } if below < Offset::MAX => {}
            Record::Forget { topic_id, partition, .. } => {
                // If the partition was only truncated, its new marks follow in the same entry.
                let key = (topic_id, partition);
                self.cut = self.catalogue.remove(key).map(|listed| (place.0, key, listed));
            }
        }
    }

    /// Binds the log number `log` to a partition, and creates that partition's replay state if it is new.
    fn define(&mut self, log: u32, key: Key, topic: &str) {
        let known = self.places.get(&key).copied();
        let is_same =
            |index: &usize| self.partitions.get(*index).is_some_and(|it| it.topic == topic);
        let index = known.filter(is_same).unwrap_or_else(|| {
            self.partitions.push(PartitionReplay::new(self.dir, key, topic, &self.chain.owners));
            self.partitions.len() - 1
        });
        self.places.insert(key, index);
        self.named.insert(log, index);
    }

    /// If the definition of `log` for this file is in a damaged entry, takes it from another entry.
    fn find_definition(&mut self, life: u64, log: u32) {
        let chain = self.chain;
        if !self.named.contains_key(&log)
            && let Some((key, topic)) = chain.defined.get(&(life, log))
        {
            self.define(log, *key, topic);
        }
    }

    /// Does the writes of the window, and updates the catalogue with what they made durable.
    fn write(&mut self) -> Result<(), LogError> {
        let bytes = self.window.bytes.get(..self.window.filled).unwrap_or_default();
        let threads = self.disk.threads_max();
        let done = rewrite::write_due(self.disk, threads, &mut self.partitions, bytes)?;
        self.window.filled = 0;
        self.done.bytes += done.bytes;
        self.done.skipped |= done.skipped;

        for partition in &mut self.partitions {
            if let Some(end) = partition.take_end() {
                let listed = self.catalogue.entry(partition.key, &partition.topic);
                listed.marks.durable_end = listed.marks.durable_end.max(end);
                if partition.lacks_room || end > listed.marks.recovery_point {
                    listed.rest = None;
                }
                if partition.lacks_room {
                    self.done.unwritten.insert(partition.key);
                }
                self.done.partitions.insert(partition.key);
            }
        }
        Ok(())
    }
}

/// Whether a later record says that this write must not be replayed.
fn is_forgotten(chain: &Chain, key: Key, base: Offset, place: RecordLocation) -> bool {
    let mut forgotten = chain.forgotten.get(&key).into_iter().flatten();
    forgotten.any(|(at, below)| place < *at && base < *below)
}
