//! The `.txnindex` file, and searches in a list.

use super::*;

fn entry(producer: i64, first: i64, last: i64, stable: i64) -> TxnIndexEntry {
    let producer_id = ProducerId(producer);
    let transaction = AbortedTransaction {
        producer_id,
        first_offset: Offset(first),
        marker_offset: Offset(last),
    };
    TxnIndexEntry {
        transaction,
        last_stable_offset: Offset(stable),
    }
}

/// Producer 2 begins before producer 1 and ends after it.
fn sample() -> Vec<TxnIndexEntry> {
    vec![
        entry(1, 12, 14, 10),
        entry(2, 10, 17, 18),
        entry(1, 20, 21, 22),
    ]
}

#[test]
fn files_round_trip_and_damaged_ones_are_refused() {
    let file = TxnIndexFile::encode(&sample(), 777);
    let decoded = TxnIndexFile {
        entries: sample(),
        segment_size: Some(777),
    };
    assert_eq!(TxnIndexFile::decode(&file), Ok(decoded));

    for bit in 0..file.len() * 8 {
        let mut flipped = file.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        assert!(TxnIndexFile::decode(&flipped).is_err(), "bit {bit}");
    }

    // Without our part, this is a file by Kafka.
    for len in (0..file.len()).filter(|len| len % ENTRY_LEN != 0) {
        assert!(TxnIndexFile::decode(&file[..len]).is_err(), "{len} bytes");
    }
}

#[test]
fn files_by_kafka_are_read() {
    let mut file = TxnIndexFile::encode(&sample(), 0);
    file.truncate(3 * ENTRY_LEN);
    assert_eq!(
        file[..10],
        [0, 0, 0, 0, 0, 0, 0, 0, 0, 1],
        "version and producer id"
    );
    assert_eq!(
        TxnIndexFile::decode(&file),
        Ok(TxnIndexFile {
            entries: sample(),
            segment_size: None
        })
    );
    let in_wrong_order: Vec<u8> = file.chunks(ENTRY_LEN).rev().flatten().copied().collect();
    assert!(TxnIndexFile::decode(&in_wrong_order).is_err());
    file[1] = 1;
    assert_eq!(
        TxnIndexFile::decode(&file),
        Err("an entry has an unknown version")
    );
}

#[test]
fn a_search_finds_what_overlaps_and_ends_early() {
    let check = |from, to, expected: &[(i64, i64)], is_over| {
        let mut found = Vec::new();
        let ended = collect_aborted(&sample(), Offset(from), Offset(to), &mut found);
        let found: Vec<_> = found
            .iter()
            .map(|it| (it.producer_id.0, it.first_offset.0))
            .collect();
        assert_eq!((&*found, ended), (expected, is_over), "{from}..{to}");
    };

    check(0, 10, &[], true);
    check(0, 11, &[(2, 10)], true);
    check(0, 13, &[(1, 12), (2, 10)], true);
    check(15, 16, &[(2, 10)], true);
    check(18, 20, &[], true);
    check(18, 22, &[(1, 20)], true);
    check(0, 23, &[(1, 12), (2, 10), (1, 20)], false);
    check(22, 30, &[], false);
}
