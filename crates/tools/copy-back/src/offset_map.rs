//! Tracks which records of one partition at the target are copies, and which offsets they have in
//! the local cluster. No I/O.

use std::ops::Range;

use client::ConsumedRecord;
use records::Offset;

/// The header of a copied record, with its local `TOPIC_ID:PARTITION:OFFSET`. The topic's id
/// distinguishes it from a header that a program has passed on from another topic.
pub(crate) const ORIGIN_HEADER: &str = "walser-origin";

/// The offset in that header of a tombstone that compaction has removed here.
pub(crate) const NO_ORIGIN: Offset = Offset(-1);

/// Copied records whose offsets are consecutive in both logs.
#[derive(Clone)]
struct CopiedRange {
    local: Range<Offset>,
    target_start: Offset,
}

/// Maps the offsets of one local partition to those of its copies in the target cluster, since the
/// mirror's promotion.
#[derive(Clone)]
pub(crate) struct OffsetMap {
    /// `TOPIC_ID:PARTITION`.
    partition_label: String,
    /// Below this offset, both logs are the same.
    promotion_offset: Offset,
    copied_ranges: Vec<CopiedRange>,
    /// The target's offsets with records that this cluster has never had.
    target_only_ranges: Vec<Range<Offset>>,
    /// The target's log is read below this offset.
    scanned_end: Offset,
    /// An earlier run has stored that it copied all local records below this offset.
    saved_progress: Offset,
}

/// The offset that a group gets at the target.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TranslatedOffset {
    pub(crate) offset: Offset,
    /// Whether the offset is before a record that only the target has, so that the group gets later
    /// copies a second time.
    pub(crate) causes_duplicates: bool,
}

impl OffsetMap {
    /// Creates the map of a partition without known copies. Below `promotion_offset`, where the
    /// mirror was promoted, both clusters have the same records. `partition_label` is the local
    /// `TOPIC_ID:PARTITION`.
    pub(crate) fn new(partition_label: String, promotion_offset: Offset) -> OffsetMap {
        OffsetMap {
            partition_label,
            promotion_offset,
            copied_ranges: Vec::new(),
            target_only_ranges: Vec::new(),
            scanned_end: promotion_offset,
            saved_progress: promotion_offset,
        }
    }

    /// The value of [`ORIGIN_HEADER`] for the record at this local offset.
    pub(crate) fn origin_header(&self, offset: Offset) -> String {
        format!("{}:{offset}", self.partition_label)
    }

    pub(crate) fn promotion_offset(&self) -> Offset {
        self.promotion_offset
    }

    pub(crate) fn scanned_end(&self) -> Offset {
        self.scanned_end
    }

    /// Whether some run is known to have copied records.
    pub(crate) fn has_copies(&self) -> bool {
        self.copied_end() > self.promotion_offset
    }

    /// The local offset below which all records are copied, by the target's log or by what an
    /// earlier run has stored.
    pub(crate) fn copied_end(&self) -> Offset {
        self.copied_end_in_log().max(self.saved_progress)
    }

    /// The local offset below which all records are copied, as far as the target's log still shows.
    fn copied_end_in_log(&self) -> Offset {
        self.copied_ranges
            .last()
            .map_or(self.promotion_offset, |range| range.local.end)
    }

    /// The metadata to commit with the offset that stores the copy's progress. It identifies this
    /// promotion, and has the target's log end.
    pub(crate) fn progress_metadata(&self) -> String {
        format!(
            "{} {}",
            self.origin_header(self.promotion_offset),
            self.scanned_end
        )
    }

    /// Adopts the progress that an earlier run of copy-back has committed: `offset`, with its
    /// `metadata`. Ignores it if it belongs to another promotion, or if the target has lost records
    /// since. The target's log must have been scanned before.
    pub(crate) fn restore_progress(&mut self, offset: Offset, metadata: &str) {
        let Some((promotion, target_end)) = metadata.split_once(' ') else {
            return;
        };
        if promotion == self.origin_header(self.promotion_offset)
            && target_end
                .parse()
                .is_ok_and(|end: i64| end <= self.scanned_end.0)
        {
            self.saved_progress = offset;
        }
    }

    /// Returns the local offset of a record in the target cluster. Below the promotion, both logs
    /// have the same offsets. A later copy names its local offset in a header. `None` if the local
    /// cluster has never had the record.
    pub(crate) fn local_offset_of(&self, record: &ConsumedRecord) -> Option<Offset> {
        if record.offset < self.promotion_offset {
            return Some(record.offset);
        }
        let value = record
            .headers
            .iter()
            .rfind(|header| header.name == ORIGIN_HEADER)?
            .value
            .as_deref()?;
        let (label, offset) = std::str::from_utf8(value).ok()?.rsplit_once(':')?;
        (label == self.partition_label).then_some(Offset(offset.parse().ok()?))
    }

    /// Registers the next record of the target's log, as a copy or as a record that only the target
    /// has. Ignores rebuilt tombstones.
    pub(crate) fn add_target_record(&mut self, record: &ConsumedRecord) {
        match self.local_offset_of(record) {
            Some(NO_ORIGIN) => {}
            origin => self.add_target_offset(record.offset, origin),
        }
    }

    /// Registers the record at `target_offset` in the target cluster. `origin` is the local offset
    /// that its header names, if it is a copy. Extends the last range where the offsets are
    /// consecutive.
    fn add_target_offset(&mut self, target_offset: Offset, origin: Option<Offset>) {
        // A record with an origin that was seen before is no copy either: a program has sent it
        // again, with its header.
        let Some(origin) = origin.filter(|origin| *origin >= self.copied_end_in_log()) else {
            match self
                .target_only_ranges
                .last_mut()
                .filter(|range| range.end == target_offset)
            {
                Some(range) => range.end = target_offset.plus(1),
                None => self
                    .target_only_ranges
                    .push(target_offset..target_offset.plus(1)),
            }
            return;
        };

        match self
            .copied_ranges
            .last_mut()
            .filter(|copied| copied.local.end == origin && copied.target_end() == target_offset)
        {
            Some(copied) => copied.local.end = origin.plus(1),
            None => self.copied_ranges.push(CopiedRange {
                local: origin..origin.plus(1),
                target_start: target_offset,
            }),
        }
    }

    /// Assumes that the local records at `missing` get copied to the end of the target's log.
    pub(crate) fn assume_copied(&mut self, missing: Range<Offset>) {
        if !missing.is_empty() {
            self.copied_ranges.push(CopiedRange {
                local: missing,
                target_start: self.scanned_end,
            });
        }
    }

    /// Records that the target's log is scanned up to this offset.
    pub(crate) fn set_scanned_end(&mut self, end: Offset) {
        self.scanned_end = end;
    }

    /// Translates a group's `local_offset` into the offset that it gets in the target cluster,
    /// where it has committed `target_offset` so far. The group skips no record that only the
    /// target has, and never moves back. Stopping before such a record makes it read some copies a
    /// second time.
    pub(crate) fn translate_group_offset(
        &self,
        local_offset: Offset,
        target_offset: Option<Offset>,
    ) -> TranslatedOffset {
        let translated = match self
            .copied_ranges
            .iter()
            .find(|copied| copied.local.end > local_offset)
        {
            _ if local_offset < self.promotion_offset => local_offset,
            Some(copied) => copied
                .target_start
                .plus((local_offset - copied.local.start).max(0)),
            None => self
                .copied_ranges
                .last()
                .map_or(self.promotion_offset, CopiedRange::target_end),
        };

        let committed = target_offset.unwrap_or(Offset::ZERO);
        let first_unread_target_only = self
            .target_only_ranges
            .iter()
            .find(|range| range.end > committed)
            .map(|range| range.start.max(committed));
        let offset = first_unread_target_only
            .map_or(translated, |first| first.min(translated))
            .max(committed);
        let causes_duplicates = self
            .copied_ranges
            .iter()
            .any(|copied| copied.target_start.max(offset) < copied.target_end().min(translated));
        TranslatedOffset {
            offset,
            causes_duplicates,
        }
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

    /// The target's log from the promotion at offset 10 on. A number is the origin of a copy, and
    /// `x` a record of its own.
    fn origins(log: &str) -> OffsetMap {
        let mut origins = OffsetMap::new(String::new(), Offset(10));
        for (at, word) in (10..).zip(log.split_whitespace()) {
            origins.add_target_offset(Offset(at), word.parse().ok().map(Offset));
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
            let found = origins(log).translate_group_offset(Offset(own), Some(Offset(theirs)));
            assert_eq!(
                found,
                TranslatedOffset {
                    offset: Offset(offset),
                    causes_duplicates: repeats
                },
                "{log}: {own} here, {theirs} there"
            );
        }
    }

    #[test]
    fn a_plan_places_a_group_as_the_copy_will() {
        let mut planned = origins("x x");
        planned.set_scanned_end(Offset(12));
        planned.assume_copied(Offset(10)..Offset(12));
        for (local, target) in [(10, 4), (11, 4), (11, 12)] {
            let place = |origins: &OffsetMap| {
                origins.translate_group_offset(Offset(local), Some(Offset(target)))
            };
            assert_eq!(
                place(&planned),
                place(&origins("x x 10 11")),
                "{local}, {target}"
            );
        }
    }

    #[test]
    fn a_remembered_offset_counts_while_the_target_has_lost_nothing() {
        let mut earlier = origins("10 11 12");
        earlier.set_scanned_end(Offset(13));
        for (end, expected) in [(20, 13), (13, 13), (11, 11)] {
            let mut later = origins("10");
            later.set_scanned_end(Offset(end));
            later.restore_progress(Offset(13), &earlier.progress_metadata());
            assert_eq!(
                later.copied_end(),
                Offset(expected),
                "the target ends at {end}"
            );
        }
    }

    #[test]
    fn a_second_run_goes_on_after_the_last_copy() {
        for (log, expected) in [
            ("", 10),
            ("x", 10),
            ("10 14 x", 15),
            ("10 11 10", 12),
            ("3", 10),
        ] {
            assert_eq!(origins(log).copied_end(), Offset(expected), "{log}");
        }
    }
}
