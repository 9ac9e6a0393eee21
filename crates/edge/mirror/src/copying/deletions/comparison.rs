//! Compares the copy of a compacted partition with its source, record by record. No I/O.
//!
//! The replicas of the source are compacted one by one. So this source may still have a tombstone
//! that the last one had removed. Such a tombstone counts only if the copy has a value for it,
//! which a second pass finds out.

use std::collections::{BTreeMap, HashMap, HashSet};

use records::{Batch, Offset, ProducerId, batches};

use crate::limits::{SUSPECT_BYTES_MAX, UNPACKED_BYTES_MAX};

/// The copy may lack a deletion, or the comparison cannot tell.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct MayLackDeletion;

/// One or two passes over both logs.
#[derive(Default)]
pub(super) struct LogComparison {
    /// The copy is compared below this offset.
    next_offset: Offset,
    /// The keys whose last value so far is gone at the source, with the offsets of those values.
    vanished_values: HashMap<Vec<u8>, Offset>,
    /// The records that have replaced those values lie below this offset.
    replaced_below: Offset,
    /// The keys and offsets of the tombstones that only the source has.
    missed_tombstones: HashMap<Vec<u8>, Offset>,
    /// The memory of the keys in `vanished_values` and `missed_tombstones`.
    key_bytes: usize,
    is_second_pass: bool,
    /// The producers with a transaction that is open in the copy at `next_offset`.
    open_transactions: HashSet<Option<ProducerId>>,
}

/// The batches of both logs with one base offset.
#[derive(Default)]
struct BatchPair<'a> {
    local: Option<Batch<'a>>,
    source: Option<Batch<'a>>,
}

/// The parts of a record that the comparison needs.
struct KeyedRecord {
    key: Vec<u8>,
    is_tombstone: bool,
}

impl LogComparison {
    pub(super) fn next_offset(&self) -> Offset {
        self.next_offset
    }

    /// Leaves out the offsets below this one, which the copy no longer has.
    pub(super) fn skip_to(&mut self, offset: Offset) {
        self.next_offset = self.next_offset.max(offset);
        for (key, _) in self.vanished_values.extract_if(|_, value| *value < offset) {
            self.key_bytes -= size_in_memory(&key);
        }
    }

    /// Decides whether the mirror of a compacted partition may have missed a tombstone. `None`
    /// while the comparison has to go on.
    ///
    /// The local log ends at `end`. It has all records that the source has below `copied_below`.
    pub(super) fn verdict(
        &mut self,
        end: Offset,
        copied_below: Offset,
    ) -> Option<Result<(), MayLackDeletion>> {
        if self.next_offset < end {
            return None;
        }
        // The source has compacted these values away. That is fine if a later record replaces them,
        // which would lie below `replaced_below`. So fail only once the copy has got that far.
        if !self.vanished_values.is_empty() {
            return (copied_below >= self.replaced_below).then_some(Err(MayLackDeletion));
        }
        if self.missed_tombstones.is_empty() || self.is_second_pass {
            return Some(Ok(()));
        }

        // Go through the log again, to see whether it has values for the tombstones that only the
        // source has.
        self.is_second_pass = true;
        self.next_offset = Offset::ZERO;
        self.open_transactions.clear();
        None
    }

    /// Compares the next batches of a mirrored partition's `local` log with those of its `source`.
    /// Both begin at the same offset. `source` is complete up to `covered_end`, and `source_end` is
    /// the source's high watermark.
    ///
    /// Fails if a tombstone may have been missed, or if the tracked keys take too much memory.
    pub(super) fn compare_batches(
        &mut self,
        local: &[u8],
        source: &[u8],
        covered_end: Offset,
        source_end: Offset,
    ) -> Result<(), MayLackDeletion> {
        let mut pairs = BTreeMap::<Offset, BatchPair<'_>>::new();
        let mut compared_end = covered_end;
        for batch in batches(local) {
            let batch = batch.map_err(|_| MayLackDeletion)?;
            compared_end = batch.header.next_offset().min(covered_end);
            pairs.entry(batch.header.base_offset).or_default().local = Some(batch);
        }
        for batch in batches(source).tolerating_partial_tail().flatten() {
            pairs.entry(batch.header.base_offset).or_default().source = Some(batch);
        }

        for (base, pair) in pairs.range(..compared_end) {
            self.compare_pair(*base, pair, source_end)?;
        }
        self.next_offset = compared_end;
        if self.key_bytes > SUSPECT_BYTES_MAX {
            Err(MayLackDeletion)
        } else {
            Ok(())
        }
    }

    /// Compares the local and the source batch at one base offset, to detect missed tombstones.
    /// Tracks open transactions, the keys whose value is gone at the source, and the tombstones
    /// that only the source has. Fails if the outcome of a transaction may be lost.
    fn compare_pair(
        &mut self,
        base: Offset,
        pair: &BatchPair<'_>,
        source_end: Offset,
    ) -> Result<(), MayLackDeletion> {
        let Some(header) = pair
            .local
            .as_ref()
            .or(pair.source.as_ref())
            .map(|batch| batch.header)
        else {
            return Ok(());
        };
        if header.attributes.is_control() {
            let was_open = self.open_transactions.remove(&header.producer_id);
            return if was_open && pair.local.is_none() {
                Err(MayLackDeletion)
            } else {
                Ok(())
            };
        }
        let is_transactional = header.attributes.is_transactional();
        if is_transactional
            && pair
                .local
                .is_some_and(|batch| batch.header.record_count > 0)
        {
            self.open_transactions.insert(header.producer_id);
        }

        let crc = |batch: Option<Batch<'_>>| batch.map(|batch| batch.header.crc);
        // Equal batches add nothing, unless they could replace a tracked value or belong to the
        // second pass.
        if crc(pair.local) == crc(pair.source)
            && self.vanished_values.is_empty()
            && !self.is_second_pass
        {
            return Ok(());
        }

        let local_records = keyed_records(base, pair.local)?;
        let source_records = keyed_records(base, pair.source)?;
        for (offset, KeyedRecord { key, is_tombstone }) in &local_records {
            let is_gone = !source_records.contains_key(offset);
            // The record may be aborted. Then it replaces no earlier value, and its marker may be
            // gone too.
            if is_transactional && is_gone {
                return Err(MayLackDeletion);
            }
            if !is_transactional {
                let replaced = self.vanished_values.remove(key);
                if replaced.is_some() {
                    self.key_bytes -= size_in_memory(key);
                }
            }

            let is_deleted = self
                .missed_tombstones
                .get(key)
                .is_some_and(|tombstone| tombstone > offset);
            if !is_tombstone && (is_gone || is_deleted) {
                let is_new_key = self.vanished_values.insert(key.clone(), *offset).is_none();
                if is_new_key {
                    self.key_bytes += size_in_memory(key);
                    self.replaced_below = source_end;
                }
            }
        }

        for (offset, KeyedRecord { key, is_tombstone }) in source_records {
            let size = size_in_memory(&key);
            if is_tombstone && !local_records.contains_key(&offset) && !self.is_second_pass {
                let is_new_key = self.missed_tombstones.insert(key, offset).is_none();
                if is_new_key {
                    self.key_bytes += size;
                }
            }
        }
        Ok(())
    }
}

/// The records of a batch that have a key, by offset. A batch that cannot be read fails the check
/// for missed tombstones, as it might hide one.
fn keyed_records(
    base: Offset,
    batch: Option<Batch<'_>>,
) -> Result<BTreeMap<Offset, KeyedRecord>, MayLackDeletion> {
    let mut records = BTreeMap::new();
    let Some(batch) = batch else {
        return Ok(records);
    };

    let section = batch
        .uncompressed_records(UNPACKED_BYTES_MAX)
        .map_err(|_| MayLackDeletion)?;
    for record in batch.records(&section) {
        let record = record.map_err(|_| MayLackDeletion)?;
        if let Some(key) = record.key {
            let entry = KeyedRecord {
                key: key.to_vec(),
                is_tombstone: record.value.is_none(),
            };
            records.insert(base.plus(record.offset_delta.into()), entry);
        }
    }
    Ok(records)
}

fn size_in_memory(key: &[u8]) -> usize {
    key.len() + size_of::<Vec<u8>>()
}

#[cfg(test)]
mod tests {
    use records::{BatchBuilder, Codec, ProducerEpoch, Timestamp};

    use super::*;

    /// One batch for each word. `a` is a value of that key, `a-` its tombstone, `a?` a value in a
    /// transaction, `!` a marker, and `.` a gap.
    fn log(words: &str) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (offset, word) in (0..).zip(words.split(' ')).filter(|(_, word)| *word != ".") {
            let mut batch = BatchBuilder::new(Codec::None).base_offset(Offset(offset));
            if word.ends_with(['?', '!']) {
                batch = batch
                    .producer(ProducerId(1), ProducerEpoch(0), 0)
                    .transactional();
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
            [ours, theirs].map(|words| Offset(words.split(' ').count().try_into().unwrap()));
        let mut comparison = LogComparison::default();
        while comparison.next_offset() < end {
            if comparison
                .compare_batches(&log(ours), &log(theirs), end, source_end)
                .is_err()
            {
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
            assert_eq!(
                verdict(ours, theirs),
                expected,
                "the copy {ours}, the source {theirs}"
            );
        }
    }

    #[test]
    fn a_value_that_has_expired_here_is_no_suspect() {
        let mut comparison = LogComparison::default();
        comparison
            .compare_batches(&log("a b"), &log(". b"), Offset(2), Offset(2))
            .unwrap();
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
