//! Compares the copy of a compacted partition with its source, record by record. No I/O.
//!
//! The replicas of the source are compacted one by one. So this source may still have a tombstone that the last one had removed. Such a
//! tombstone counts only if the copy has a value for it, which a second pass finds out.

use std::collections::{BTreeMap, HashMap, HashSet};

use records::{Batch, Offset, ProducerId, batches};

use crate::limits::{SUSPECT_BYTES_MAX, UNPACKED_BYTES_MAX};

/// The copy may lack a deletion, or the comparison cannot tell.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct MayLackDeletion;

/// One or two passes over both logs.
#[derive(Default)]
pub(super) struct Comparison {
    /// The copy is compared below this offset.
    next: Offset,
    /// The keys whose last value so far is gone at the source, with the offsets of those values.
    suspects: HashMap<Vec<u8>, Offset>,
    /// The records that have replaced those values lie below this offset.
    replaced_below: Offset,
    /// The keys and offsets of the tombstones that only the source has.
    missed: HashMap<Vec<u8>, Offset>,
    /// The memory of the keys in `suspects` and `missed`.
    key_bytes: usize,
    is_second_pass: bool,
    /// The producers with a transaction that is open in the copy at `next`.
    open: HashSet<Option<ProducerId>>,
}

/// The batches of both logs with one base offset.
#[derive(Default)]
struct Pair<'a> {
    ours: Option<Batch<'a>>,
    theirs: Option<Batch<'a>>,
}

/// The parts of a record that the comparison needs.
struct Entry {
    key: Vec<u8>,
    is_tombstone: bool,
}

impl Comparison {
    pub(super) fn next(&self) -> Offset {
        self.next
    }

    /// Leaves out the offsets below this one, which the copy no longer has.
    pub(super) fn skip_to(&mut self, offset: Offset) {
        self.next = self.next.max(offset);
        for (key, _) in self.suspects.extract_if(|_, value| *value < offset) {
            self.key_bytes -= size_in_memory(&key);
        }
    }

    /// The result of the comparison, or `None` while it cannot tell. Begins the second pass if one is needed.
    ///
    /// The copy ends at `end`, and has all that the source has below `copied_below`.
    pub(super) fn verdict(
        &mut self,
        end: Offset,
        copied_below: Offset,
    ) -> Option<Result<(), MayLackDeletion>> {
        if self.next < end {
            return None;
        }
        if !self.suspects.is_empty() {
            return (copied_below >= self.replaced_below).then_some(Err(MayLackDeletion));
        }
        if self.missed.is_empty() || self.is_second_pass {
            return Some(Ok(()));
        }

        self.is_second_pass = true;
        self.next = Offset::ZERO;
        self.open.clear();
        None
    }

    /// Compares the next batches of the copy (`ours`) with the source's. `theirs` has all batches of the source from the same offset up
    /// to `covered`.
    pub(super) fn add(
        &mut self,
        ours: &[u8],
        theirs: &[u8],
        covered: Offset,
        source_end: Offset,
    ) -> Result<(), MayLackDeletion> {
        let mut pairs = BTreeMap::<Offset, Pair<'_>>::new();
        let mut reached = covered;
        for batch in batches(ours) {
            let batch = batch.map_err(|_| MayLackDeletion)?;
            reached = batch.header.next_offset().min(covered);
            pairs.entry(batch.header.base_offset).or_default().ours = Some(batch);
        }
        for batch in batches(theirs).tolerating_partial_tail().flatten() {
            pairs.entry(batch.header.base_offset).or_default().theirs = Some(batch);
        }

        for (base, pair) in pairs.range(..reached) {
            self.add_pair(*base, pair, source_end)?;
        }
        self.next = reached;
        if self.key_bytes > SUSPECT_BYTES_MAX { Err(MayLackDeletion) } else { Ok(()) }
    }

    /// Compares the batches of both logs at one base offset. Tracks open transactions, the keys whose value is gone at the source, and
    /// the tombstones that only the source has. Fails if the outcome of a transaction may be lost.
    fn add_pair(
        &mut self,
        base: Offset,
        pair: &Pair<'_>,
        source_end: Offset,
    ) -> Result<(), MayLackDeletion> {
        let Some(header) = pair.ours.as_ref().or(pair.theirs.as_ref()).map(|batch| batch.header)
        else {
            return Ok(());
        };
        if header.attributes.is_control() {
            let was_open = self.open.remove(&header.producer_id);
            return if was_open && pair.ours.is_none() { Err(MayLackDeletion) } else { Ok(()) };
        }
        let is_transactional = header.attributes.is_transactional();
        if is_transactional && pair.ours.is_some_and(|batch| batch.header.record_count > 0) {
            self.open.insert(header.producer_id);
        }

        let crc = |batch: Option<Batch<'_>>| batch.map(|batch| batch.header.crc);
        if crc(pair.ours) == crc(pair.theirs) && self.suspects.is_empty() && !self.is_second_pass {
            return Ok(());
        }

        let ours = entries(base, pair.ours)?;
        let theirs = entries(base, pair.theirs)?;
        for (offset, Entry { key, is_tombstone }) in &ours {
            let is_gone = !theirs.contains_key(offset);
            // The record may be aborted. Then it replaces no earlier value, and its marker may be gone too.
            if is_transactional && is_gone {
                return Err(MayLackDeletion);
            }
            if !is_transactional && self.suspects.remove(key).is_some() {
                self.key_bytes -= size_in_memory(key);
            }

            let is_deleted = self.missed.get(key).is_some_and(|tombstone| tombstone > offset);
            if !is_tombstone
                && (is_gone || is_deleted)
                && self.suspects.insert(key.clone(), *offset).is_none()
            {
                self.key_bytes += size_in_memory(key);
                self.replaced_below = source_end;
            }
        }

        for (offset, Entry { key, is_tombstone }) in theirs {
            let size = size_in_memory(&key);
            if is_tombstone
                && !ours.contains_key(&offset)
                && !self.is_second_pass
                && self.missed.insert(key, offset).is_none()
            {
                self.key_bytes += size;
            }
        }
        Ok(())
    }
}

/// The records of a batch that have a key.
fn entries(
    base: Offset,
    batch: Option<Batch<'_>>,
) -> Result<BTreeMap<Offset, Entry>, MayLackDeletion> {
    let mut entries = BTreeMap::new();
    let Some(batch) = batch else { return Ok(entries) };

    let section = batch.uncompressed_records(UNPACKED_BYTES_MAX).map_err(|_| MayLackDeletion)?;
    for record in batch.records(&section) {
        let record = record.map_err(|_| MayLackDeletion)?;
        if let Some(key) = record.key {
            let entry = Entry { key: key.to_vec(), is_tombstone: record.value.is_none() };
            entries.insert(base.plus(record.offset_delta.into()), entry);
        }
    }
    Ok(entries)
}

fn size_in_memory(key: &[u8]) -> usize {
    key.len() + size_of::<Vec<u8>>()
}

#[cfg(test)]
mod tests {
    use records::{BatchBuilder, Codec, ProducerEpoch, Timestamp};

    use super::*;

    /// One batch for each word. `a` is a value of that key, `a-` its tombstone, `a?` a value in a transaction, `!` a marker, and `.` a gap.
    fn log(words: &str) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (offset, word) in (0..).zip(words.split(' ')).filter(|(_, word)| *word != ".") {
            let mut batch = BatchBuilder::new(Codec::None).base_offset(Offset(offset));
            if word.ends_with(['?', '!']) {
                batch = batch.producer(ProducerId(1), ProducerEpoch(0), 0).transactional();
            }
            if word == "!" {
                batch = batch.control();
            }
            let value = (!word.ends_with('-')).then_some(&b"value"[..]);
            batch.push(Timestamp(1), Some(&word.as_bytes()[..1]), value, &[]);
            bytes.extend(batch.build().unwrap());
        }
        bytes
    }

    fn verdict(ours: &str, theirs: &str) -> Option<bool> {
        let [end, source_end] =
            [ours, theirs].map(|it| Offset(it.split(' ').count().try_into().unwrap()));
        let mut comparison = Comparison::default();
        while comparison.next() < end {
            if comparison.add(&log(ours), &log(theirs), end, source_end).is_err() {
                return Some(false);
            }
            if let Some(verdict) = comparison.verdict(end, end) {
                return Some(verdict.is_ok());
            }
        }
        None
    }

    #[test]
    fn only_a_value_that_nothing_replaces_fails_the_check() {
        for (ours, theirs, expected) in [
            ("a . b? . c", "a . b? . c", Some(true)),
            ("a . b", ". . b", Some(false)),
            ("a . a b", ". . a b", Some(true)),
            ("a . a- b", ". . . b", Some(true)),
            ("a a . b", ". . . b", Some(false)),
            ("a . b", ". . b a", None),
            ("a . a? b", ". . a? b", Some(false)),
            ("a? . a b", ". . a b", Some(false)),
        ] {
            assert_eq!(verdict(ours, theirs), expected, "the copy {ours}, the source {theirs}");
        }
    }

    #[test]
    fn a_value_that_has_expired_here_is_no_suspect() {
        let mut comparison = Comparison::default();
        comparison.add(&log("a b"), &log(". b"), Offset(2), Offset(2)).unwrap();
        comparison.skip_to(Offset(1));
        assert_eq!(comparison.verdict(Offset(2), Offset(2)), Some(Ok(())));
    }

    #[test]
    fn a_replica_of_the_source_that_is_less_compacted_hides_nothing() {
        for (ours, theirs, expected) in [
            ("a . b", "a a- b", false),
            ("a? ! . b", "a? ! a- b", false),
            ("a? . b? !", "a? ! b? !", false),
            ("a . a b", "a a- a b", true),
            (". . b", "a a- b", true),
            (". . b", "a? ! b", true),
        ] {
            assert_eq!(
                verdict(ours, theirs),
                Some(expected),
                "the copy {ours}, the source {theirs}"
            );
        }
    }
}
