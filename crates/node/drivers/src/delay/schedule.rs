//! Drives the timers of one partition in one leader epoch: finds the delayed records in the log, and appends them again when due. A
//! mark is a hidden record that says which timers have fired.
//!
//! Timers count once they are below the last stable offset. Marks count as soon as they are in the log,
//! because a leader never truncates its own. Records may be deleted only once their marks are acknowledged.
//!
//! Everything here may wait for the disk.

use std::sync::Arc;

use coordinators::delay::{
    Content, Hidden, Mark, Note, Purpose, Round, SelectedTimer, Timers, mark_batch, next_batch,
    note_batch, snapshot_batch,
};
use log::Origin;
use records::{LeaderEpoch, Offset, Record, Timestamp};
use replicas::Node;
use replication::{AppendRefusal, Partition};
use security::Author;

use super::refusal::{PendingRefusal, ScheduleError};
use super::walk;

/// The most bytes of records that one call of `round` holds in memory.
const ROUND_BYTES: usize = 8 << 20;

/// The growth of the log after which a snapshot is written. A new leader reads about that much twice.
const SNAPSHOT_EACH_BYTES: usize = 8 << 20;

/// Waiting records of up to this total size are moved to the end of the log, however little space that frees.
const SMALL_MOVE_BYTES: u64 = 1 << 20;

/// The number and size of a partition's delayed records.
#[derive(Clone, Copy, Debug, Default)]
pub struct DelayedBacklog {
    /// Their number.
    pub count: i64,
    /// About how many bytes they take in the log.
    pub bytes: i64,
}

/// The timers of a partition, and how far they match its log.
#[derive(Debug)]
pub(super) struct Schedule {
    partition: Arc<Partition>,
    epoch: LeaderEpoch,
    pub timers: Timers,
    /// Counts the delayed records that were found or appended again. The lane resets it.
    pub handled: usize,
    /// All marks that the timers know are below this offset.
    marked: Offset,
    /// The number of records that were appended again, and that the replicas have not acknowledged yet.
    in_flight: usize,
    floor: Offset,
    /// All notes are below this offset.
    noted: Offset,
    /// No half record is open below this offset, whichever replica leads next.
    half_floor: Offset,
    /// The next `half_floor`, and the offset that has to be acknowledged first.
    next_half_floor: (Offset, Offset),
    /// An upload waits for everything below this offset.
    move_below: Offset,
    bytes_since_snapshot: usize,
    /// The last snapshot, and the offset that has to be acknowledged for every later leader to have it.
    snapshot: Option<(Timers, Offset)>,
}

/// Finds the last snapshot among `offsets`, with its offset. Calls `visit` for the other hidden records from at least there on.
fn last_snapshot(
    partition: &Arc<Partition>,
    offsets: std::ops::Range<Offset>,
    mut visit: impl FnMut(Hidden<'_>),
) -> Result<Option<(Timers, Offset)>, ScheduleError> {
    // A log can only be read forwards, so this searches ever larger ranges before its end.
    let mut restored = None;
    let mut to = offsets.end;
    let mut width = 16_i64;
    while to > offsets.start && restored.is_none() {
        let from = (to - width).max(offsets.start);
        walk::notes(partition, from..to, |hidden| match hidden {
            Hidden::Snapshot(bytes, at) => {
                restored = Timers::restore(bytes, at).map(|it| (it, at)).or(restored.take());
            }
            other => visit(other),
        })?;
        to = from;
        width = width.saturating_mul(2);
    }
    Ok(restored)
}

/// The offsets that a snapshot has scanned, and at which no record waits.
fn gaps_of(timers: &Timers) -> Vec<std::ops::Range<Offset>> {
    let halves = timers.pending.newest_halves().map(|offset| offset..offset.next());
    let waiting =
        log::OffsetSet::from_iter(timers.ranges().filter(|range| !range.is_empty()).chain(halves));
    let scanned = Offset::ZERO..timers.scanned();
    if scanned.is_empty() { Vec::new() } else { waiting.gaps(&scanned).collect() }
}

impl Schedule {
    /// Rebuilds the schedule by reading the log from its last snapshot on.
    pub fn load(partition: Arc<Partition>, epoch: LeaderEpoch) -> Result<Schedule, ScheduleError> {
        let log = partition.log()?;
        let start = log.log_start();
        let end = log.log_end();
        let mut marks = Timers::default();
        marks.mark(Mark::all_below(start));

        let mut has_notes = false;
        let restored = last_snapshot(&partition, start..end, |hidden| match hidden {
            Hidden::Mark(mark) => marks.mark(mark),
            Hidden::Note(..) => has_notes = true,
            Hidden::Snapshot(..) | Hidden::Waiting(..) => {}
        })?;

        let snapshot = restored.as_ref().map(|(timers, _)| (timers.clone(), end));
        let (mut timers, since) = restored.unwrap_or((Timers::default(), start));
        if has_notes {
            // Unlike marks, notes have to be applied in order.
            walk::notes(&partition, since..end, |hidden| {
                if let Hidden::Note(note, offset) = hidden {
                    timers.pending.apply(note, offset);
                }
            })?;
        }

        timers.adopt_marks(&marks);
        let mut schedule = Schedule {
            partition,
            epoch,
            timers,
            handled: 0,
            marked: end,
            in_flight: 0,
            floor: start,
            noted: end,
            half_floor: start,
            next_half_floor: (start, end),
            move_below: start,
            bytes_since_snapshot: 0,
            snapshot,
        };
        schedule.catch_up()?;
        Ok(schedule)
    }

    /// The offset below which no record waits any more, whichever replica leads next.
    pub fn floor(&self) -> Offset {
        self.floor.min(self.half_floor)
    }

    /// The offsets that no leader will read again: a new one begins at the last snapshot, and goes back only for its waiting records.
    pub fn gaps(&self) -> Vec<std::ops::Range<Offset>> {
        let acknowledged = self
            .snapshot
            .as_ref()
            .filter(|(_, end)| self.partition.outcome(*end, self.epoch) == Some(Ok(())));
        acknowledged.map_or_else(Vec::new, |(timers, _)| gaps_of(timers))
    }

    /// Like [`Schedule::gaps`], for a mirror, which has only the snapshots of its source.
    pub fn gaps_of_mirror(
        partition: &Arc<Partition>,
        start: Offset,
    ) -> Result<Vec<std::ops::Range<Offset>>, ScheduleError> {
        let restored = last_snapshot(partition, start..partition.high_watermark(), |_| {})?;
        Ok(restored.map_or_else(Vec::new, |(timers, _)| gaps_of(&timers)))
    }

    /// Makes the next step write a snapshot, if waiting records keep other records below `end`. Returns whether it will.
    pub fn plan_snapshot(&mut self, end: Offset) -> bool {
        let covered = self.snapshot.as_ref().map_or(Offset::ZERO, |(timers, _)| timers.scanned());
        let is_worth_it = self.floor() < end && covered < end.min(self.timers.scanned());
        if is_worth_it {
            self.bytes_since_snapshot = SNAPSHOT_EACH_BYTES;
        }
        is_worth_it
    }

    /// All notes are below this offset.
    pub fn noted(&self) -> Offset {
        self.noted
    }

    /// Appends a note and applies it. Returns its offset.
    pub fn note(
        &mut self,
        note: Note,
        record: Option<&Record<'_>>,
    ) -> Result<Offset, PendingRefusal> {
        let Schedule { partition, timers, .. } = self;
        if !timers.pending.has_room_for(note) {
            return Err(PendingRefusal::Full);
        }

        let batch = note_batch(note, record, partition.stamp()).map_err(ScheduleError::from)?;
        let appended = match note {
            // The limits of the topic and the disk apply to new records.
            Note::Half(_) => partition.append(&batch, Origin::Client, partition.min_in_sync())?,
            _ => partition.append_delayed(&batch, self.epoch)?,
        };
        if appended.epoch != self.epoch {
            return Err(AppendRefusal::NotLeader.into());
        }

        timers.pending.apply(note, appended.info.first);
        self.noted = appended.acknowledged_at;
        Ok(appended.info.first)
    }

    /// Adds the timers of newly appended records, and advances the floors. Returns whether all marks are acknowledged.
    pub fn catch_up(&mut self) -> Result<bool, ScheduleError> {
        let Schedule { partition, timers, handled, .. } = self;
        let is_acknowledged = partition.outcome(self.marked, self.epoch) == Some(Ok(()));
        let stable = partition.log()?.last_stable(partition.high_watermark());
        let unread = timers.scanned()..stable;
        self.bytes_since_snapshot += walk::timers(partition, unread, |timer, _, batch| {
            timers.add(timer, batch.base_offset);
            *handled += 1;
        })?;
        timers.scanned_to(stable);
        if is_acknowledged {
            self.floor = timers.floor();
            self.in_flight = 0;
        }
        if stable >= self.marked {
            timers.forget_recalls();
        }

        // Under load the latest note is never acknowledged, so the floor follows one step behind.
        let latest = (timers.pending.floor().unwrap_or(stable).min(stable), self.noted);
        for (floor, noted) in [self.next_half_floor, latest] {
            if partition.outcome(noted, self.epoch) == Some(Ok(())) {
                self.half_floor = floor;
                self.next_half_floor = latest;
            }
        }
        Ok(is_acknowledged)
    }

    /// The delayed records that consumers cannot read yet.
    pub fn waiting(&mut self) -> Result<DelayedBacklog, ScheduleError> {
        self.catch_up()?;
        let count = self.timers.count(|range, visit| {
            walk::timers(&self.partition, range, |timer, _, _| visit(timer)).map(drop)
        })?;
        let bytes = self.timers.bytes_below(Offset::MAX).try_into().unwrap_or(i64::MAX);
        Ok(DelayedBacklog { count: count + i64::try_from(self.in_flight).unwrap_or(0), bytes })
    }

    /// Discards all delayed records that are not due yet, and returns their count and size.
    pub fn discard(&mut self) -> Result<DelayedBacklog, ScheduleError> {
        let mut waiting = self.waiting()?;
        waiting.count -= i64::try_from(self.in_flight).unwrap_or(0);
        if waiting.count > 0 {
            let mark = Mark::all_below(self.timers.scanned());
            self.append(&mark_batch(mark, self.partition.now())?)?;
            self.timers.mark(mark);
        }
        self.noted = self.noted.max(self.marked);
        Ok(waiting)
    }

    /// Decides whether to move the waiting records below `end` to the end of the log, so that `bytes` can be uploaded. Returns
    /// whether the next steps move records.
    ///
    /// A move has to free twice what it copies. Otherwise a log full of waiting records would be copied in
    /// every round of uploads.
    pub fn plan_move(&mut self, end: Offset, bytes: u64) -> bool {
        if self.timers.bytes_below(end) <= SMALL_MOVE_BYTES.max(bytes / 2) {
            self.move_below = self.move_below.max(end.min(self.timers.scanned()));
        }
        self.has_to_move()
    }

    fn has_to_move(&self) -> bool {
        self.timers.floor() < self.move_below
    }

    /// Delivers some of the records that are due, and moves some that block an upload. Returns when to call again if the high watermark
    /// does not move before.
    pub fn step(
        &mut self,
        node: &Node,
        now: Timestamp,
    ) -> Result<Option<Timestamp>, ScheduleError> {
        if !self.catch_up()? {
            // A backlog is delivered no faster than the replicas store it.
            return Ok(None);
        }

        let marked = self.marked;
        if self.bytes_since_snapshot >= env::scheduler::limit(SNAPSHOT_EACH_BYTES, 2 << 10) {
            self.append(&snapshot_batch(&self.timers, now)?)?;
            self.snapshot = Some((self.timers.clone(), self.marked));
            self.bytes_since_snapshot = 0;
        }

        self.round(node, Purpose::Fire(now))?;
        if self.has_to_move() {
            self.round(node, Purpose::Move(self.move_below))?;
        }
        if self.marked != marked {
            return Ok(None);
        }

        // The rounds may have dropped spans of an old snapshot.
        self.floor = self.timers.floor();
        Ok(self.timers.next_due())
    }

    /// Reads up to `ROUND_BYTES` of the records that `purpose` selects, and appends them again: to deliver them, or to move them.
    fn round(&mut self, node: &Node, purpose: Purpose) -> Result<(), ScheduleError> {
        let mut round = Round::new(&mut self.timers, purpose, ROUND_BYTES);
        let id = self.partition.id();
        let topic_partition = (&*id.topic, id.index);
        while let Some(range) = round.next_range() {
            walk::timers(&self.partition, range, |timer, record, batch| {
                if round.is_recalled(timer) {
                    round.offer(timer, || (Content::RECALLED, 0));
                } else {
                    round
                        .offer(timer, || Content::of(record, batch, topic_partition, timer.offset));
                }
            })?;
        }

        let mut taken = round.finish();
        if let Purpose::Fire(now) = purpose {
            self.postpone_denied(node, &mut taken, now);
        }

        self.handled += taken.len();
        self.in_flight += taken.len();
        let mut remaining = taken.as_slice();
        while let Some(batch) = next_batch(&mut remaining, purpose, self.partition.stamp()) {
            self.append(&batch?)?;
        }
        Ok(())
    }

    /// Makes the due records wait again whose authors are denied writing them by now. They were
    /// acknowledged, so they are kept until the denial is removed.
    fn postpone_denied(&self, node: &Node, due: &mut [SelectedTimer<Content>], now: Timestamp) {
        let config = node.config();
        let image = node.image();
        let topic = &self.partition.id().topic;

        let mut last_denial = None;
        for SelectedTimer { content, .. } in due {
            let Some(author) = content.author().and_then(Author::decode) else { continue };
            if let Some(denial) = author.denial(&config.security, image.policy(), topic) {
                content.postpone(now);
                last_denial = Some(denial);
            }
        }

        if let Some(denial) = last_denial {
            let reason =
                format!("a delayed message of {topic} waits, because of the ACL '{denial}'");
            replicas::refusals::note("kafka", &reason);
        }
    }

    fn append(&mut self, batch: &[u8]) -> Result<(), ScheduleError> {
        self.marked = self.partition.append_delayed(batch, self.epoch)?.acknowledged_at;
        Ok(())
    }
}
