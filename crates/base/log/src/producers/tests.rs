//! Duplicates, gaps, epochs and expiry of idempotent producers.

use records::{BatchBuilder, Codec};

use super::*;

fn header(id: i64, epoch: i16, sequence: i32, records: i32, base: i64) -> BatchHeader {
    let mut builder = BatchBuilder::new(Codec::None)
        .producer(ProducerId(id), ProducerEpoch(epoch), sequence)
        .base_offset(Offset(base));
    for _ in 0..records {
        builder.push(Timestamp(1000), None, Some(b"v"), &[]);
    }
    BatchHeader::parse(&builder.build().unwrap()).unwrap()
}

#[test]
fn duplicates_of_the_last_five_batches_are_recognized() {
    let mut producers = ProducerStates::default();
    for n in 0..7_i32 {
        let header = header(1, 0, n * 2, 2, i64::from(n) * 2);
        assert_eq!(
            producers
                .check_batch(&header, AppendOrigin::Client)
                .unwrap(),
            SequenceCheck::New,
            "batch {n}"
        );
        producers.apply_batch(&header, None, 0);
    }

    for n in 2..7_i32 {
        let again = header(1, 0, n * 2, 2, 0);
        match producers.check_batch(&again, AppendOrigin::Client).unwrap() {
            SequenceCheck::Duplicate(batch) => {
                assert_eq!(batch.first_offset(), Offset(i64::from(n) * 2), "batch {n}");
            }
            other => panic!("batch {n} was not recognized as a duplicate: {other:?}"),
        }
    }

    for sequence in [2, 16, 13] {
        let error = producers
            .check_batch(&header(1, 0, sequence, 2, 0), AppendOrigin::Client)
            .unwrap_err();
        assert!(
            matches!(error, AppendError::OutOfOrderSequence { expected: 14, .. }),
            "sequence {sequence}: {error}"
        );
    }
}

#[test]
fn a_new_epoch_fences_the_old_one_and_restarts_the_sequence() {
    let mut producers = ProducerStates::default();
    // The producer is unknown, so any sequence number is accepted.
    assert_eq!(
        producers
            .check_batch(&header(1, 3, 77, 1, 0), AppendOrigin::Client)
            .unwrap(),
        SequenceCheck::New
    );
    producers.apply_batch(&header(1, 3, 77, 1, 0), None, 0);
    let fenced = producers
        .check_batch(&header(1, 2, 78, 1, 0), AppendOrigin::Client)
        .unwrap_err();
    assert!(matches!(
        fenced,
        AppendError::ProducerFenced {
            current: ProducerEpoch(3),
            ..
        }
    ));
    let gap = producers
        .check_batch(&header(1, 4, 5, 1, 0), AppendOrigin::Client)
        .unwrap_err();
    assert!(matches!(
        gap,
        AppendError::OutOfOrderSequence { expected: 0, .. }
    ));
    assert_eq!(
        producers
            .check_batch(&header(1, 4, 0, 1, 0), AppendOrigin::Client)
            .unwrap(),
        SequenceCheck::New
    );
}

#[test]
fn sequence_numbers_wrap_around() {
    let mut producers = ProducerStates::default();
    let last = header(1, 0, i32::MAX - 1, 3, 0);
    assert_eq!(last.last_sequence(), 0);
    producers.apply_batch(&last, None, 0);
    assert_eq!(
        producers
            .check_batch(&header(1, 0, 1, 1, 0), AppendOrigin::Client)
            .unwrap(),
        SequenceCheck::New
    );
    assert_eq!(
        producers
            .batches_of(ProducerId(1))
            .next()
            .unwrap()
            .first_offset(),
        Offset(0)
    );
}

#[test]
fn silent_producers_expire() {
    let mut producers = ProducerStates::default();
    producers.apply_batch(&header(1, 0, 0, 1, 0), None, 1_000);
    producers.apply_batch(&header(2, 0, 0, 1, 1), None, 5_000);
    producers.expire(6_000, 5_000);
    let left: Vec<_> = producers
        .entries()
        .iter()
        .map(|entry| entry.producer_id.0)
        .collect();
    assert_eq!(left, [2]);
}

#[test]
fn snapshots_round_trip_and_damaged_ones_are_refused() {
    let mut producers = ProducerStates::default();
    for n in 0..7_i32 {
        producers.apply_batch(&header(9, 1, n * 3, 3, i64::from(n) * 3), None, 50);
    }

    producers.apply_batch(&header(10, 0, 0, 1, 21), None, 50);
    let file = producers.encode();
    assert_eq!(ProducerStates::decode(&file, 50), Ok(producers));

    for at in 0..file.len() {
        let mut bad = file.clone();
        bad[at] ^= 0x10;
        assert!(
            ProducerStates::decode(&bad, 50).is_err(),
            "byte {at} flipped"
        );
        assert!(
            ProducerStates::decode(&file[..at], 50).is_err(),
            "cut at {at}"
        );
    }
    assert_eq!(
        ProducerStates::decode(&ProducerStates::default().encode(), 0),
        Ok(ProducerStates::default())
    );
}

/// Found by fuzzing: encoding such a file again gave different bytes.
#[test]
fn earlier_batches_need_a_last_one_and_valid_sequences() {
    let mut producers = ProducerStates::default();
    for n in 0..2 {
        producers.apply_batch(&header(9, 1, n, 1, i64::from(n)), None, 50);
    }

    let file = producers.encode();
    let sealed = |mut file: Vec<u8>| {
        let sum = crc::crc32c(&file[6..]).to_be_bytes();
        file[2..6].copy_from_slice(&sum);
        file
    };
    let last_sequence = 6 + 4 + 8 + 2;
    let mut without_last = file.clone();
    without_last[last_sequence..last_sequence + 4].copy_from_slice(&(-1_i32).to_be_bytes());

    let earlier_sequence = 6 + 4 + ENTRY_LEN + 4 + 8 + 4;
    let mut negative = file;
    negative[earlier_sequence..earlier_sequence + 4].copy_from_slice(&(-5_i32).to_be_bytes());
    for bad in [without_last, negative] {
        assert_eq!(
            ProducerStates::decode(&sealed(bad), 50),
            Err(SnapshotError::TrailingBytes)
        );
    }
}

#[test]
fn the_newest_idempotency_keys_are_remembered_also_after_a_snapshot() {
    let id = |n: i64| {
        ProducerId::for_idempotency_key(n.wrapping_mul(0x1e37_79b9_7f4a_7c15).to_be_bytes()).0
    };
    let mut producers = ProducerStates::default();
    let count = i64::try_from(IDEMPOTENCY_KEYS_MAX).unwrap();
    producers.apply_batch(&header(7, 0, 0, 1, 0), None, 0);
    for n in 1..=count + 2 {
        producers.apply_batch(&header(id(n), 0, 9, 1, n), None, 0);
        if n == count {
            producers = ProducerStates::decode(&producers.encode(), 0).unwrap();
        }
    }

    let is_new = |id, sequence| {
        producers
            .check_batch(&header(id, 0, sequence, 1, 0), AppendOrigin::Client)
            .unwrap()
            == SequenceCheck::New
    };
    assert_eq!(
        [is_new(7, 0), is_new(id(2), 9), is_new(id(3), 9)],
        [false, true, false]
    );
}

#[test]
fn a_new_era_forgets_the_producers_of_another_cluster() {
    let copied = header(1, 0, 0, 1, 0);
    let mut producers = ProducerStates::default();
    producers.apply_batch(&copied, None, 0);
    let is_new = |it: &ProducerStates| {
        it.check_batch(&copied, AppendOrigin::Client).unwrap() == SequenceCheck::New
    };
    producers.enter_era(LeaderEpoch(5_000));
    assert!(
        !is_new(&producers),
        "an election alone would lose a new producer's first batch"
    );

    let promoted = LeaderEpoch(5_000).first_of_next_era().unwrap();
    producers.enter_era(promoted);
    assert!(is_new(&producers));

    producers.apply_batch(
        &BatchHeader {
            leader_epoch: promoted,
            ..copied
        },
        None,
        0,
    );
    let mut loaded = ProducerStates::decode(&producers.encode(), 0).unwrap();
    loaded.enter_era(promoted);
    assert!(
        !is_new(&loaded),
        "a snapshot keeps the era, so a restart forgets nobody"
    );
}
