//! The journal that all partitions of a log directory share. An acknowledged batch is in the
//! journal, or its segment was synced.
//!
//! An append writes its batches into the segment through the page cache, and adds them to the next
//! journal entry. [`Journal::commit`] writes everything that was added, for whatever partitions, as
//! one entry at the end of the journal and syncs that one file. So one sync makes the appends of
//! all partitions durable. Checkpoints sync the segments later, after which the journal's files are
//! reused. After a crash, whatever the segments may have lost is written again from the journal.
//!
//! Invariant: a batch is in the journal only if everything before it in its partition is in the
//! journal too, or synced. Large batches are not worth writing twice. They bypass the journal, and
//! so does everything after them until they are synced (see `Log::write`).
//!
//! Several commits can be under way ([`commit`]). Meanwhile, a file may be filled with zeros in advance
//! ([`filling`]).
//!
//! Locks: `writer` (held while a commit begins or ends), then `pending` (held for a copy into memory,
//! never for I/O).
//!
//! What a crash leaves: the files of the ring, in which the last entries may be torn. The catalogue
//! has the number of the first entry that is needed ([`crate::catalogue`]). [`durable_ends`] and
//! [`proof`] tell a torn entry from a damaged one.

mod buffer;
pub(crate) mod chain;
mod commit;
mod durable_ends;
mod entry;
mod filling;
pub(crate) mod group;
pub(crate) mod joined;
mod member;
mod proof;
mod replay;
mod rewrite;
pub(crate) mod ring;

use std::collections::{BTreeSet, VecDeque};
use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use env::thread::Condvar;
use env::{Disk, Env};
use parking_lot::Mutex;
use records::Offset;
use uuid::Uuid;

use self::buffer::Buffer;
use self::chain::Chain;
use self::durable_ends::DurableEnds;
use self::entry::{ENTRY_MAX, HEADER_LEN, Record};
use self::group::{Group, Pending, WrittenCommit};
use self::member::Member;
use self::proof::Proof;
use self::replay::ReplayReport;
use self::ring::Ring;
use crate::catalogue::{Catalogue, Key, Marks};
use crate::disk_budget::DiskBudget;
use crate::error::LogError;
use crate::files;
use crate::room::FreeSpace;

/// The journal's directory within the log directory.
pub(crate) const DIR_NAME: &str = "journal";

/// The most commits that are under way at once. With this many, an append waits for at most about an eighth of a sync before its own
/// commit begins.
pub(crate) const COMMITS_AT_ONCE: usize = 8;
/// Space in an entry for records that are added without checking for room: marks and forget
/// records, a few bytes per partition at a time.
const UNCOUNTED_MAX: usize = 1 << 20;

/// Most partitions that one entry forgets.
const FORGOTTEN_AT_ONCE_MAX: usize = 4096;

/// The most partitions whose marks one proof entry holds. The size of these marks is part of `UNCOUNTED_MAX`.
const PROVEN_AT_ONCE_MAX: usize = 1024;

/// Default of [`JournalConfig::partition_bytes_max`].
pub(crate) const PARTITION_BYTES_MAX: usize = 32 << 10;

/// Sizes and limits of the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalConfig {
    /// Size of a journal file.
    pub file_bytes: u64,
    /// The most that one commit carries of a partition. Anything beyond that is made durable by a
    /// sync of the segment: that much data is worth a sync of its own, and is then written once and
    /// not twice.
    pub partition_bytes_max: usize,
    /// After this many bytes of a partition were synced without the journal, the journal records
    /// how far the partition is durable.
    pub unmarked_bytes_max: u64,
}

impl Default for JournalConfig {
    fn default() -> JournalConfig {
        JournalConfig {
            file_bytes: env::scheduler::limit(16 << 20, 256 << 10),
            partition_bytes_max: PARTITION_BYTES_MAX,
            unmarked_bytes_max: 16 << 20,
        }
    }
}

/// Why a partition's marks are written to the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reason {
    /// The caller wants these marks recorded.
    Requested,
    /// The log is being truncated, so earlier marks no longer hold.
    Truncated,
    /// A proof entry repeats the marks, because an entry that has them may turn out to be damaged.
    Proof,
}

#[derive(Debug)]
struct Writer {
    ring: Ring,
    /// Number of the next entry.
    next: u64,
    /// See [`JournalLevel::written`].
    written: u64,
    /// The journal file that `defined` is about, identified by the ring's count of begun files.
    defined_in_turn: u64,
    /// The numbers of the partitions that are defined in that file.
    defined: BTreeSet<u32>,
    /// Zeros are being written ahead of the entries.
    is_filling: bool,
    /// The entries before `next` that are not known to be durable yet, oldest first. Each is `None` until the disk has finished it.
    under_way: VecDeque<Option<WrittenCommit>>,
    /// The entry under way begins or grows a file.
    is_growing: bool,
    /// How many threads wait until no commit is under way.
    draining: usize,
    /// The number of the last commit group that is durable, together with all groups before it.
    durable_group: u64,
    /// How long the last commits took.
    times: [Duration; 8],
    /// Empty buffers for the next commits.
    spares: Vec<Buffer>,
    /// The groups that were not written because the disk was full, or because there was no file
    /// descriptor. They are written before all later ones.
    stuck: VecDeque<Group>,
}

/// How full the journal is.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JournalLevel {
    /// Bytes that a restart would have to read.
    pub held: u64,
    /// Bytes of the records in all entries since the start.
    pub written: u64,
    /// Too little of the journal's files is filled with zeros ahead of the entries, so another step of filling is due.
    pub is_short: bool,
}

/// The journal of a log directory.
#[derive(Debug)]
pub(crate) struct Journal {
    env: Env,
    journal_dir: PathBuf,
    directory: Uuid,
    life: u64,
    config: JournalConfig,
    writer: Mutex<Writer>,
    /// Notified when a commit, a filling or a drain has ended.
    changed: Condvar,
    pending: Mutex<Pending>,
    proof: Proof,
    durable_ends: DurableEnds,
    members: AtomicU32,
    fence: Arc<OnceLock<LogError>>,
    room: Arc<FreeSpace>,
    pub budget: Arc<DiskBudget>,
    pub latency: Arc<env::latency::DiskLatency>,
}

impl Journal {
    /// Opens the journal and replays it: writes into the segments what only the journal has, and
    /// updates the catalogue. The entries are needed until the next checkpoint has synced the
    /// segments.
    pub(crate) fn open(
        env: &Env,
        dir: &Path,
        directory: Uuid,
        config: JournalConfig,
        fence: Arc<OnceLock<LogError>>,
        room: Arc<FreeSpace>,
        catalogue: &mut Catalogue,
    ) -> Result<(Journal, ReplayReport), LogError> {
        let disk = &*env.disk;
        let journal_dir = dir.join(DIR_NAME);
        if !disk.exists(&journal_dir) {
            disk.create_private_dir(&journal_dir)
                .map_err(|error| LogError::io(&journal_dir, "create", error))?;
            files::sync_dir(disk, dir)?;
        }

        // A process that was killed may have created a file without syncing the directory.
        files::sync_dir(disk, &journal_dir)?;

        let began_at = env.clock.monotonic();
        let durable_ends = DurableEnds::read(&env.disk, dir, directory);
        let durable = catalogue.journal_start..durable_ends.next_entry();
        let chain = Chain::read(disk, &journal_dir, directory, durable)?;
        let read_at = env.clock.monotonic();
        chain.keep_torn_end(disk, &journal_dir, directory)?;
        chain.sync(disk)?;
        durable_ends.resume_at(chain.next);
        let synced_at = env.clock.monotonic();

        if room.is_used_up() {
            chain.shrink_files(disk, &journal_dir)?;
        }
        let mut replayed = replay::replay(disk, dir, &chain, catalogue)?;
        let replayed_at = env.clock.monotonic();
        replayed.took = [read_at - began_at, synced_at - read_at, replayed_at - synced_at];

        let recorded = durable_ends.partitions().into_iter();
        let valid = recorded.filter(|end| chain.is_unchanged_since(end.key, end.entry));
        replayed.durable_ends = valid.map(|end| (end.key, end.end)).collect();

        if !replayed.unsynced {
            catalogue.journal_start = chain.next;
        }

        let start = catalogue.journal_start;
        let writer = Writer {
            ring: Ring::open(disk, &journal_dir, config.file_bytes, start, &chain.last_entries())?,
            next: chain.next,
            written: 0,
            defined_in_turn: 0,
            defined: BTreeSet::new(),
            is_filling: false,
            under_way: VecDeque::new(),
            is_growing: false,
            draining: 0,
            durable_group: 0,
            times: [Duration::ZERO; 8],
            spares: Vec::new(),
            stuck: VecDeque::new(),
        };

        let journal = Journal {
            env: env.clone(),
            journal_dir,
            directory,
            life: env.random.next_u64(),
            config,
            writer: Mutex::new(writer),
            changed: Condvar::default(),
            pending: Mutex::new(Pending::empty(1, Buffer::default())),
            proof: Proof::default(),
            durable_ends,
            members: AtomicU32::new(0),
            fence,
            room,
            budget: Arc::default(),
            latency: Arc::default(),
        };
        Ok((journal, replayed))
    }

    /// Returns the number of the entry from which the journal can be replayed safely if the catalogue is missing: the first one after
    /// the last missing file. Files are reused in any order, so the missing file may have held a forget record for an earlier write.
    pub(crate) fn first_safe_entry(
        disk: &dyn Disk,
        dir: &Path,
        directory: Uuid,
    ) -> Result<u64, LogError> {
        let journal_dir = dir.join(DIR_NAME);
        if !disk.exists(&journal_dir) {
            return Ok(0);
        }

        let chain = Chain::read(disk, &journal_dir, directory, 0..0)?;
        let last_gap = chain.damage.iter().rfind(|damage| damage.position == 0);
        Ok(last_gap.map_or(0, |gap| gap.entries.1 + 1))
    }

    /// Replays the journal for the `unwritten` partitions, for which the disk had no space when the journal was opened. Returns the
    /// partitions that still lack space. Nobody may use them meanwhile.
    pub(crate) fn write_left(
        &self,
        dir: &Path,
        catalogue: Catalogue,
        unwritten: &BTreeSet<Key>,
    ) -> Result<BTreeSet<Key>, LogError> {
        let disk = &*self.env.disk;
        // Commits go on, so the newest entries may be read half written. They are about other
        // partitions.
        let durable = catalogue.journal_start..self.durable_ends.next_entry();
        let chain = Chain::read(disk, &self.journal_dir, self.directory, durable)?;
        replay::write_left(disk, dir, &chain, catalogue, unwritten)
    }

    /// Registers a partition.
    pub(crate) fn member(&self, topic: &str, partition: i32, topic_id: Uuid) -> Arc<Member> {
        let number = self.members.fetch_add(1, Ordering::Relaxed);
        Arc::new(Member::new(number, topic, partition, topic_id))
    }

    /// Adds batches to the next commit. They are at `position` in the segment `base`, and `end` is
    /// the offset after them. Returns false if the commit would carry too much of this partition,
    /// or has no room.
    pub(crate) fn write(
        &self,
        member: &Arc<Member>,
        base: Offset,
        position: u32,
        parts: &[IoSlice<'_>],
        end: Offset,
    ) -> bool {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        let mut pending = self.pending.lock();
        if pending.bytes_of(member) + len > self.config.partition_bytes_max {
            return false;
        }
        if !pending.has_room(self.entry_bytes_max(), entry::WRITE_LEN + len, member) {
            return false;
        }

        pending.add_member(member);
        member.bytes.fetch_add(len, Ordering::Relaxed);
        pending.needs_proof = true;

        let body = pending.body.records();
        entry::put_write(body, member.number, base, position, len);
        for part in parts {
            body.extend_from_slice(part);
        }

        member.written.store(end.0, Ordering::Release);
        true
    }

    /// Durably writes a *forget record* for each of these partitions: replay then skips all earlier writes to their segments with base
    /// offsets below `below`.
    pub(crate) fn forget(&self, partitions: &[Key], below: Offset) -> Result<(), LogError> {
        for chunk in partitions.chunks(FORGOTTEN_AT_ONCE_MAX) {
            self.commit_stuck()?;
            let mut pending = self.pending.lock();
            for &(topic_id, partition) in chunk {
                Record::Forget { topic_id, partition, below }.put(pending.body.records());
            }
            pending.needs_proof = true;
            drop(pending);
            self.commit()?;
        }
        Ok(())
    }

    /// Like [`Journal::forget`] for whole partitions, but with the next commit, whenever that is.
    pub(crate) fn forget_later(&self, partitions: &[Key]) {
        let mut pending = self.pending.lock();
        for &(topic_id, partition) in partitions {
            let below = Offset::MAX;
            Record::Forget { topic_id, partition, below }.put(pending.body.records());
        }
        pending.needs_proof = true;
    }

    /// Adds a partition's marks to the next commit. For a truncation, also forgets the partition's earlier entries.
    fn put_marks(&self, member: &Arc<Member>, marks: Marks, reason: Reason) {
        let mut pending = self.pending.lock();
        pending.add_member(member);
        pending.is_proof |= reason == Reason::Proof;
        pending.needs_proof |= reason != Reason::Proof;

        if reason == Reason::Truncated {
            let topic_id = member.topic_id;
            let partition = member.partition;
            let below = Offset::MAX;
            Record::Forget { topic_id, partition, below }.put(pending.body.records());
            // Replay must not apply the forget record without the marks. With the definition in the
            // same entry, they can be read even if earlier entries are damaged.
            member.definition().put(pending.body.records());
        }
        Record::Marks { log: member.number, marks }.put(pending.body.records());
    }

    /// The most bytes of batches and definitions in one entry.
    fn entry_bytes_max(&self) -> usize {
        let batches = ENTRY_MAX - UNCOUNTED_MAX;
        batches.min(usize::try_from(self.config.file_bytes).unwrap_or(batches)) - HEADER_LEN
    }

    /// Whether something was committed that no later entry proves yet.
    pub(crate) fn is_proof_missing(&self) -> bool {
        self.proof.is_missing()
    }

    /// Writes a proof entry ([`proof`]) if one is missing, and either nothing was committed since the last call, a segment was synced
    /// without the journal, or the last proof entry is long ago. Called periodically. `mark` must add marks for each of the partitions
    /// that it is given.
    pub(crate) fn prove(&self, mark: impl Fn(&[Key])) -> Result<(), LogError> {
        // If another thread is already doing this, there is nothing to add.
        let Some(mut state) = self.proof.state.try_lock() else { return Ok(()) };
        if state.ended || self.fence.get().is_some() {
            return Ok(());
        }

        let Some(proven) = self.proof.due(&mut state) else { return Ok(()) };
        let members = self.proof.take_unmarked();
        if let Err(error) = self.write_proofs(&members, mark) {
            for member in &members {
                self.proof.add_member(member);
            }
            return Err(error);
        }

        self.proof.is_done(&mut state, proven);
        drop(state);
        self.free_buffers();
        Ok(())
    }

    /// Frees the buffers that are kept for the next commit. They are seldom needed soon, because
    /// proof entries are mostly written when the journal is idle.
    fn free_buffers(&self) {
        self.writer.lock().spares.clear();
        let mut pending = self.pending.lock();
        if pending.body.is_empty() {
            pending.body = Buffer::default();
        }
    }

    /// Commits proof entries with the marks of `members`. Commits one even if there are no members.
    fn write_proofs(&self, members: &[Arc<Member>], mark: impl Fn(&[Key])) -> Result<(), LogError> {
        let key = |member: &Arc<Member>| (member.topic_id, member.partition);
        let (first, others) = members.split_at(members.len().min(PROVEN_AT_ONCE_MAX));
        for chunk in std::iter::once(first).chain(others.chunks(PROVEN_AT_ONCE_MAX)) {
            mark(&chunk.iter().map(key).collect::<Vec<_>>());
            self.pending.lock().is_proof = true;
            self.commit()?;
        }
        Ok(())
    }

    /// Stops writing proof entries, because the log directory is about to be synced and closed.
    pub(crate) fn end_proofs(&self) {
        self.proof.state.lock().ended = true;
    }

    /// Fences the log directory if `result` is an error.
    pub(crate) fn fencing<T>(&self, result: Result<T, LogError>) -> Result<T, LogError> {
        if let Err(error) = &result {
            self.fence(error);
        }
        result
    }

    fn fence(&self, error: &LogError) {
        if self.fence.set(error.clone()).is_ok() {
            tracing::error!(
                journal = %self.journal_dir.display(), %error,
                "the log directory is fenced: nothing more is written to it; check the disk, then \
                 restart the broker"
            );
        }
    }

    /// Returns the number of the next entry. Committed entries have smaller numbers. The next entry
    /// and those after it can be read without the earlier ones.
    pub(crate) fn next_entry(&self) -> u64 {
        let mut writer = self.writer.lock();
        writer.draining += 1;
        while writer.under_way.iter().any(Option::is_none) {
            self.changed.wait(&mut writer);
        }
        writer.draining -= 1;
        self.changed.notify_all();

        writer.defined.clear();
        // Entries that failed permanently are still in `under_way`, and are not committed.
        writer.next - writer.under_way.len() as u64
    }

    /// Notes that the catalogue needs no entry before `start`, so that their files can be reused.
    pub(crate) fn release(&self, start: u64) {
        self.writer.lock().ring.release(start);
        self.durable_ends.release(start);
    }

    /// Reports how full the journal is. The syncer asks after each commit.
    pub(crate) fn level(&self) -> JournalLevel {
        let writer = self.writer.lock();
        JournalLevel {
            held: writer.ring.held_bytes(),
            written: writer.written,
            is_short: !writer.is_filling && writer.ring.is_short() && !self.room.is_full(),
        }
    }
}

/// Builds an entry with this body, padded to whole pages.
#[cfg(feature = "test-support")]
pub(crate) fn entry_of(directory: Uuid, sequence: u64, body: &[u8]) -> Vec<u8> {
    let len = u32::try_from(HEADER_LEN + body.len()).unwrap_or(u32::MAX);
    let header = entry::Header { sequence, life: 1, len, behind: 0, directory };
    let mut entry = header.encode(&[body]).to_vec();
    entry.extend(body);
    entry.resize(usize::try_from(header.footprint()).unwrap_or(0), 0);
    entry
}

#[cfg(test)]
mod tests;
