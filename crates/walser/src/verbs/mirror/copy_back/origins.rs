//! Tracks which records of one partition at the target are copies, and which offsets they have in the local cluster. No I/O.

use std::ops::Range;

use client::ConsumedRecord;
use records::Offset;

/// The header of a copy, with `TOPIC_ID:PARTITION:OFFSET` as they are here. The topic's id tells it from a header that a program has
/// passed on from another topic.
pub(super) const HEADER: &str = "walser-origin";

/// The offset in that header of a tombstone that compaction has removed here.
pub(super) const NO_ORIGIN: Offset = Offset(-1);

/// Copied records whose offsets are consecutive in both logs.
#[derive(Clone)]
struct CopiedRange {
    local: Range<Offset>,
    target_start: Offset,
}

/// What the target has of a partition since the promotion.
#[derive(Clone)]
pub(super) struct Origins {
    /// `TOPIC_ID:PARTITION`.
    label: String,
    /// Below this offset, both logs are the same.
    promoted_at: Offset,
    runs: Vec<CopiedRange>,
    /// The target's offsets with records that this cluster has never had.
    foreign: Vec<Range<Offset>>,
    /// The target's log is read below this offset.
    read_below: Offset,
    /// An earlier run has stored that it copied all local records below this offset.
    remembered: Offset,
}

/// The offset that a group gets at the target.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Placement {
    pub(super) offset: Offset,
    /// Whether the offset is before a record that only the target has, so that the group gets later copies a second time.
    pub(super) repeats: bool,
}

impl Origins {
    pub(super) fn new(label: String, promoted_at: Offset) -> Origins {
        Origins {
            label,
            promoted_at,
            runs: Vec::new(),
            foreign: Vec::new(),
            read_below: promoted_at,
            remembered: promoted_at,
        }
    }

    /// The value of [`HEADER`] for the record at this offset here.
    pub(super) fn header(&self, offset: Offset) -> String {
        format!("{}:{offset}", self.label)
    }

    pub(super) fn promoted_at(&self) -> Offset {
        self.promoted_at
    }

    pub(super) fn read_below(&self) -> Offset {
        self.read_below
    }

    /// Whether some run is known to have copied records.
    pub(super) fn has_copies(&self) -> bool {
        self.copied_below() > self.promoted_at
    }

    /// The local offset below which all records are copied, by the target's log or by what an earlier run has stored.
    pub(super) fn copied_below(&self) -> Offset {
        self.found_below().max(self.remembered)
    }

    /// The local offset below which all records are copied, as far as the target's log still shows.
    fn found_below(&self) -> Offset {
        self.runs.last().map_or(self.promoted_at, |run| run.local.end)
    }

    /// The metadata to commit with the offset that stores the copy's progress. It identifies this promotion, and has the target's log
    /// end.
    pub(super) fn reminder(&self) -> String {
        format!("{} {}", self.header(self.promoted_at), self.read_below)
    }

    /// Adopts the progress that an earlier run has stored: `offset`, with its metadata `reminder`. Ignores it if it is of another
    /// promotion, or if the target has lost records since. The target's log must have been read before.
    pub(super) fn recall(&mut self, offset: Offset, reminder: &str) {
        let Some((promotion, target_end)) = reminder.split_once(' ') else { return };
        if promotion == self.header(self.promoted_at)
            && target_end.parse().is_ok_and(|end: i64| end <= self.read_below.0)
        {
            self.remembered = offset;
        }
    }

    /// The local offset of a record of the target. `None` if the local cluster has never had the record.
    pub(super) fn origin_of(&self, record: &ConsumedRecord) -> Option<Offset> {
        if record.offset < self.promoted_at {
            return Some(record.offset);
        }
        let value = record.headers.iter().rfind(|it| it.name == HEADER)?.value.as_deref()?;
        let (label, offset) = std::str::from_utf8(value).ok()?.rsplit_once(':')?;
        (label == self.label).then_some(Offset(offset.parse().ok()?))
    }

    /// Registers the next record of the target's log, as a copy or as a foreign record. Ignores rebuilt tombstones.
    pub(super) fn add(&mut self, record: &ConsumedRecord) {
        match self.origin_of(record) {
            Some(NO_ORIGIN) => {}
            origin => self.add_at(record.offset, origin),
        }
    }

    /// Registers the target's record at the offset `at`. `origin` is the local offset that its header names.
    fn add_at(&mut self, at: Offset, origin: Option<Offset>) {
        // A record with an origin that was seen before is foreign too: a program has sent it again, with its header.
        let Some(origin) = origin.filter(|origin| *origin >= self.found_below()) else {
            match self.foreign.last_mut().filter(|range| range.end == at) {
                Some(range) => range.end = at.plus(1),
                None => self.foreign.push(at..at.plus(1)),
            }
            return;
        };

        match self.runs.last_mut().filter(|run| run.local.end == origin && run.target_end() == at) {
            Some(run) => run.local.end = origin.plus(1),
            None => self.runs.push(CopiedRange { local: origin..origin.plus(1), target_start: at }),
        }
    }

    /// Assumes that the local records at `missing` get copied to the end of the target's log.
    pub(super) fn assume_copied(&mut self, missing: Range<Offset>) {
        if !missing.is_empty() {
            self.runs.push(CopiedRange { local: missing, target_start: self.read_below });
        }
    }

    /// Notes that the target's log is read up to this offset.
    pub(super) fn end_at(&mut self, end: Offset) {
        self.read_below = end;
    }

    /// Translates a group's local offset into the offset that it gets at the target, where it has `target_offset` now. The group skips
    /// no record that only the target has, and never moves back.
    pub(super) fn placement_for(
        &self,
        local_offset: Offset,
        target_offset: Option<Offset>,
    ) -> Placement {
        let translated = match self.runs.iter().find(|run| run.local.end > local_offset) {
            _ if local_offset < self.promoted_at => local_offset,
            Some(run) => run.target_start.plus((local_offset - run.local.start).max(0)),
            None => self.runs.last().map_or(self.promoted_at, CopiedRange::target_end),
        };

        let read_below = target_offset.unwrap_or(Offset::ZERO);
        let unread = self
            .foreign
            .iter()
            .find(|range| range.end > read_below)
            .map(|range| range.start.max(read_below));
        let offset = unread.map_or(translated, |unread| unread.min(translated)).max(read_below);
        let repeats = self
            .runs
            .iter()
            .any(|run| run.target_start.max(offset) < run.target_end().min(translated));
        Placement { offset, repeats }
    }
}

impl CopiedRange {
    fn target_end(&self) -> Offset {
        self.target_start.plus(self.local.end - self.local.start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The target's log from the promotion at offset 10 on. A number is the origin of a copy, and `x` a record of its own.
    fn origins(log: &str) -> Origins {
        let mut origins = Origins::new(String::new(), Offset(10));
        for (at, word) in (10..).zip(log.split_whitespace()) {
            origins.add_at(Offset(at), word.parse().ok().map(Offset));
        }
        origins
    }

    #[test]
    fn a_group_goes_on_at_the_first_record_that_it_has_not_read() {
        for (log, own, theirs, offset, repeats) in [
            ("", 10, 4, 10, false),
            ("", 12, 4, 10, false),
            ("10 11 12", 7, 4, 7, false),
            ("10 11 12", 11, 4, 11, false),
            ("10 11 15 16", 13, 4, 12, false),
            ("10 11 15 16", 16, 4, 13, false),
            ("10 11 15 16", 18, 4, 14, false),
            ("10 11 12", 11, 13, 13, false),
            ("x x 10 11", 10, 4, 10, false),
            ("x x 10 11", 11, 4, 10, true),
            ("x x 10 11", 11, 11, 11, true),
            ("x x 10 11", 11, 12, 13, false),
            ("10 11 x", 12, 4, 12, false),
        ] {
            let found = origins(log).placement_for(Offset(own), Some(Offset(theirs)));
            assert_eq!(
                found,
                Placement { offset: Offset(offset), repeats },
                "{log}: {own} here, {theirs} there"
            );
        }
    }

    #[test]
    fn a_plan_places_a_group_as_the_copy_will() {
        let mut planned = origins("x x");
        planned.end_at(Offset(12));
        planned.assume_copied(Offset(10)..Offset(12));
        for (local, target) in [(10, 4), (11, 4), (11, 12)] {
            let place =
                |origins: &Origins| origins.placement_for(Offset(local), Some(Offset(target)));
            assert_eq!(place(&planned), place(&origins("x x 10 11")), "{local}, {target}");
        }
    }

    #[test]
    fn a_remembered_offset_counts_while_the_target_has_lost_nothing() {
        let mut earlier = origins("10 11 12");
        earlier.end_at(Offset(13));
        for (end, expected) in [(20, 13), (13, 13), (11, 11)] {
            let mut later = origins("10");
            later.end_at(Offset(end));
            later.recall(Offset(13), &earlier.reminder());
            assert_eq!(later.copied_below(), Offset(expected), "the target ends at {end}");
        }
    }

    #[test]
    fn a_second_run_goes_on_after_the_last_copy() {
        for (log, expected) in [("", 10), ("x", 10), ("10 14 x", 15), ("10 11 10", 12), ("3", 10)] {
            assert_eq!(origins(log).copied_below(), Offset(expected), "{log}");
        }
    }
}
