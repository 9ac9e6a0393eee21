//! Splits the records of one step into batches. A crash keeps all records of a batch or none.

use coordinators::CoordinatorRecord;

/// The size at which a batch of records is closed: far below what a topic allows, and large enough for
/// almost every change.
const BATCH_BYTES: usize = 256 * 1024;
/// About what the log adds to a key and a value.
const RECORD_OVERHEAD: usize = 12;

/// Splits `records` into batches of about `BATCH_BYTES`. With `has_full_records`, a record that would reach that size begins a new
/// batch. Two neighbours are never split if `belong_together` returns true for their keys.
pub(super) fn split(
    records: &[CoordinatorRecord],
    has_full_records: bool,
    belong_together: fn(&[u8], &[u8]) -> bool,
) -> impl Iterator<Item = &[CoordinatorRecord]> {
    let size = |it: &CoordinatorRecord| {
        RECORD_OVERHEAD + it.key.len() + it.value.as_ref().map_or(0, Vec::len)
    };
    let mut bytes = 0;
    records.chunk_by(move |last, next| {
        bytes += size(last);
        let next_bytes = if has_full_records { size(next) } else { 0 };
        let is_same_batch =
            bytes + next_bytes < BATCH_BYTES || belong_together(&last.key, &next.key);
        if !is_same_batch {
            bytes = 0;
        }
        is_same_batch
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The sizes are in KiB.
    fn check(sizes: &[usize], has_full_records: bool, is_whole: bool) -> Vec<usize> {
        let record =
            |it: &usize| CoordinatorRecord { key: vec![0], value: Some(vec![0; it << 10]) };
        let records = Vec::from_iter(sizes.iter().map(record));
        let together =
            if is_whole { |_: &[u8], _: &[u8]| true } else { |_: &[u8], _: &[u8]| false };
        split(&records, has_full_records, together).map(<[_]>::len).collect()
    }

    #[test]
    fn the_large_reply_of_an_actor_stays_with_the_state_before_it() {
        assert_eq!(check(&[1, 900, 1, 1], false, false), [2, 2]);
    }

    #[test]
    fn a_record_that_fills_a_batch_begins_one() {
        assert_eq!(check(&[200, 960, 960, 1, 1], true, false), [1, 1, 1, 2]);
    }

    #[test]
    fn records_that_belong_together_are_never_split() {
        assert_eq!(check(&[300, 300, 300], false, true), [3]);
    }
}
