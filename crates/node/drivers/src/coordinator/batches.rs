//! Splits the records of one step into batches. A crash keeps all records of a batch or none.

use coordinators::CoordinatorRecord;

/// The size at which a batch of records is closed: far below what a topic allows, and large enough
/// for almost every change.
const BATCH_BYTES: usize = 256 * 1024;
/// About what the log adds to a key and a value.
const RECORD_OVERHEAD: usize = 12;

/// Where a record goes that would make its batch reach `BATCH_BYTES`.
#[derive(Clone, Copy)]
pub(super) enum LargeRecord {
    BeginsBatch,
    /// It stays with the records before it, and ends their batch.
    JoinsBatch,
}

/// Splits a coordinator's `records` into batches of about `BATCH_BYTES`. `large_record` says
/// whether the record that fills a batch still joins it, or begins the next one.
///
/// Two neighbours stay in one batch if `belong_together` returns true for their keys. A crash could
/// keep one batch and lose the next.
pub(super) fn split_into_batches(
    records: &[CoordinatorRecord],
    large_record: LargeRecord,
    belong_together: fn(&[u8], &[u8]) -> bool,
) -> impl Iterator<Item = &[CoordinatorRecord]> {
    let size = |record: &CoordinatorRecord| {
        RECORD_OVERHEAD + record.key.len() + record.value.as_ref().map_or(0, Vec::len)
    };
    let mut batch_bytes = 0;
    records.chunk_by(move |previous, next| {
        batch_bytes += size(previous);
        let next_bytes = match large_record {
            LargeRecord::BeginsBatch => size(next),
            LargeRecord::JoinsBatch => 0,
        };
        let is_same_batch =
            batch_bytes + next_bytes < BATCH_BYTES || belong_together(&previous.key, &next.key);
        if !is_same_batch {
            batch_bytes = 0;
        }
        is_same_batch
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The sizes are in KiB.
    fn check(sizes: &[usize], large_record: LargeRecord, is_whole: bool) -> Vec<usize> {
        let record = |kib: &usize| CoordinatorRecord {
            key: vec![0],
            value: Some(vec![0; kib << 10]),
        };
        let records = Vec::from_iter(sizes.iter().map(record));
        let together = if is_whole {
            |_: &[u8], _: &[u8]| true
        } else {
            |_: &[u8], _: &[u8]| false
        };
        split_into_batches(&records, large_record, together)
            .map(<[_]>::len)
            .collect()
    }

    #[test]
    fn the_large_reply_of_an_actor_stays_with_the_state_before_it() {
        assert_eq!(
            check(&[1, 900, 1, 1], LargeRecord::JoinsBatch, false),
            [2, 2]
        );
    }

    #[test]
    fn a_record_that_fills_a_batch_begins_one() {
        assert_eq!(
            check(&[200, 960, 960, 1, 1], LargeRecord::BeginsBatch, false),
            [1, 1, 1, 2]
        );
    }

    #[test]
    fn records_that_belong_together_are_never_split() {
        assert_eq!(check(&[300, 300, 300], LargeRecord::JoinsBatch, true), [3]);
    }
}
