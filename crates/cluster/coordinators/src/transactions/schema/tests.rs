//! The formats against bytes that Kafka 4.3.1's own generated classes wrote, and against nonsense.
//! Kafka 4.4.0 has the same schemas.

use super::{
    Key, Producer, TransactionMetadata, TransactionPhase, decode, decode_key, encode, encode_key,
};
use crate::schema::MalformedRecord;
use crate::transactions::state::{TopicPartition, TransactionStart, TransactionStarts};
use proptest::prelude::*;
use records::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};
use std::collections::BTreeSet;

const KEY: &str = "000000076772c3bcc39f65";
/// An abort under the last epoch of 4000, in version 1 with 5000 as the next id.
const ABORTING: [&str; 2] = [
    "00000000000000000fa07fff0000ea60030000000200066f726465727300000002000000000000000700125f5f636f\
     6e73756d65725f6f66667365747300000001000000310000018bcfe568020000018bcfe56801",
    "00010000000000000fa07fff0000ea600303076f726465727303000000000000000700135f5f636f6e73756d65725f\
     6f6666736574730200000031000000018bcfe568020000018bcfe568010300080000000000000fa001080000000000\
     00138802020002",
];
const EMPTY: [&str; 2] = [
    "00000000000000000fa000050000ea6000ffffffff0000018bcfe56802ffffffffffffffff",
    "00010000000000000fa000050000ea6000000000018bcfe56802ffffffffffffffff0100080000000000000fa0",
];
/// A commit without partitions, whose client goes on as 5000 with epoch 9 (two-phase commit).
const TWO_PHASES: &str = "00010000000000000fa000050000ea6002010000018bcfe56802ffffffffffffffff040008\
    0000000000000fa0010800000000000013880202000203020009";

fn bytes(hex: &str) -> Vec<u8> {
    let digits: Vec<u8> = hex
        .chars()
        .filter(|c| !c.is_whitespace())
        .map(|c| u8::try_from(c.to_digit(16).unwrap()).unwrap())
        .collect();
    digits
        .chunks(2)
        .map(|pair| pair[0] << 4 | pair[1])
        .collect()
}

const fn producer(id: i64, epoch: i16) -> Producer {
    Producer {
        id: ProducerId(id),
        epoch: ProducerEpoch(epoch),
    }
}

fn aborting(version: usize) -> TransactionMetadata {
    let marker = producer(4_000, 32_767);
    let partitions = [("orders", 0), ("orders", 7), ("__consumer_offsets", 49)];
    let partitions = partitions
        .map(|(topic, number)| (topic.into(), number))
        .into();
    TransactionMetadata {
        producer: if version == 1 {
            producer(5_000, 0)
        } else {
            marker
        },
        previous_producer: (version == 1).then_some(producer(4_000, 32_766)),
        timeout_ms: 60_000,
        phase: TransactionPhase::Ending {
            committed: false,
            marker,
            partitions,
            starts: TransactionStarts::new(),
        },
        started: Timestamp(1_700_000_000_001),
        election_checksum: 0,
        updated: Timestamp(1_700_000_000_002),
        version: if version == 1 { 2 } else { 0 },
    }
}

#[test]
fn keys_are_kafkas() {
    assert_eq!(encode_key("grüße"), bytes(KEY));
    assert_eq!(
        decode_key(&bytes(KEY)),
        Ok(Key::TransactionalId("grüße".to_owned()))
    );
    assert_eq!(decode_key(&[0, 1, 7]), Ok(Key::Unknown(1)));
    assert_eq!(decode_key(&[0xff, 0xff]), Ok(Key::Unknown(-1)));
    assert_eq!(
        decode_key(&[0, 0, 0xff, 0xff]),
        Err(MalformedRecord::InvalidLength)
    );
}

#[test]
fn both_versions_are_read() {
    for version in [0, 1] {
        assert_eq!(
            decode(&bytes(ABORTING[version])),
            Ok(aborting(version)),
            "{version}"
        );
        let empty = decode(&bytes(EMPTY[version])).unwrap();
        assert_eq!(
            (empty.producer, empty.phase),
            (producer(4_000, 5), TransactionPhase::Empty)
        );
        assert_eq!(
            empty.previous_producer, None,
            "{version}: anybody may have asked for this epoch"
        );
    }
    let two_phases = decode(&bytes(TWO_PHASES)).unwrap();
    assert_eq!(two_phases.producer, producer(5_000, 9));
    assert_eq!(
        two_phases.phase,
        TransactionPhase::Ended { committed: true },
        "there are no markers to write"
    );
}

/// Without our own field, Kafka would have written the same, but for the order of the topics.
#[test]
fn values_are_kafkas() {
    let mut state = aborting(1);
    let TransactionPhase::Ending { partitions, .. } = &mut state.phase else {
        panic!("{state:?}")
    };
    partitions.retain(|(topic, _)| &**topic == "orders");
    let mut expected = bytes(ABORTING[1]);
    let topics = 17;
    let second = 35; // the number of topics, and where the second one begins
    expected.splice(second..second + 25, []);
    expected[topics] = 2;

    let tags = expected.len() - 25;
    assert_eq!(expected[tags], 3);
    expected[tags] = 4;
    expected.extend([0xe8, 0x07, 2, 0x7f, 0xfe]); // tag 1000: epoch 32,766
    assert_eq!(encode(&state), expected);
}

#[test]
fn our_own_tagged_fields_keep_their_bytes() {
    let mut state = aborting(0);
    state.election_checksum = 6;
    let TransactionPhase::Ending { starts, .. } = &mut state.phase else {
        panic!("{state:?}")
    };
    let start = TransactionStart {
        offset: Offset(5),
        epoch: Some(LeaderEpoch(3)),
    };
    starts.insert(("orders".into(), 0), start);

    let unknown = "ffffffffffffffff ffffffff";
    let tags =
        format!("02 e90724 {unknown} 0000000000000005 00000003 {unknown} ea0708 0000000000000006");
    let value = encode(&state);
    assert!(value.ends_with(&bytes(&tags)), "{value:02x?}");
    assert_eq!(decode(&value), Ok(state));
}

#[test]
fn every_truncation_is_an_error() {
    for hex in ABORTING.iter().chain(&EMPTY).chain([&TWO_PHASES]) {
        let bytes = bytes(hex);
        for end in 0..bytes.len() {
            assert!(decode(&bytes[..end]).is_err(), "{end} bytes of {hex}");
        }
    }
}

#[test]
fn impossible_values_are_refused() {
    let with = |at: usize, byte: u8| {
        let mut bytes = bytes(EMPTY[1]);
        bytes[at] = byte;
        decode(&bytes).unwrap_err()
    };
    assert_eq!(with(1, 2), MalformedRecord::UnknownVersion(2));
    assert_eq!(with(2, 0x80), MalformedRecord::OutOfRange, "producer id");
    assert_eq!(with(10, 0x80), MalformedRecord::OutOfRange, "epoch");

    for state in [6, 7, 0x80] {
        assert_eq!(with(16, state), MalformedRecord::OutOfRange, "state");
    }
}

#[test]
fn a_billion_partitions_are_not_allocated() {
    let mut value = bytes(ABORTING[0]);
    value[17..21].copy_from_slice(&1_000_000_000_i32.to_be_bytes());
    assert_eq!(decode(&value), Err(MalformedRecord::Truncated));
    value[17..21].copy_from_slice(&(-2_i32).to_be_bytes());
    assert_eq!(decode(&value), Err(MalformedRecord::InvalidLength));
}

fn any_producer() -> impl Strategy<Value = Producer> {
    (0..i64::MAX, 0..i16::MAX).prop_map(|(id, epoch)| producer(id, epoch))
}

fn partitions() -> impl Strategy<Value = BTreeSet<TopicPartition>> {
    let partition = ("[a-c]{1,2}", any::<i32>()).prop_map(|(topic, number)| (topic.into(), number));
    prop::collection::btree_set(partition, 1..20)
}

proptest! {
    #[test]
    fn arbitrary_bytes_never_panic(
        mut bytes in prop::collection::vec(any::<u8>(), 0..200),
        version in 0..3_u8,
        state in 0..8_u8,
    ) {
        let _ = decode_key(&bytes);
        let _ = decode(&bytes);
        bytes.splice(0..0, [0, version]);
        if let Some(byte) = bytes.get_mut(16) {
            *byte = state;
        }
        let _ = decode_key(&bytes);
        let _ = decode(&bytes);
    }

    #[test]
    fn states_survive(
        it in any_producer(),
        previous in prop::option::of(any_producer()),
        next in prop::option::of(0..i64::MAX),
        partitions in partitions(),
        starts in prop::collection::vec(prop::option::of((0..i64::MAX, prop::option::of(0..i32::MAX))), 0..8),
        phase in 0..4,
        committed in any::<bool>(),
        times in any::<[i64; 2]>(),
        timeout_ms in any::<i32>(),
        version in 0..=i8::MAX,
    ) {
        let phase = match phase {
            0 => TransactionPhase::Empty,
            1 => TransactionPhase::Ongoing { partitions },
            2 => {
                let start = |(offset, epoch): (i64, Option<i32>)| TransactionStart { offset: Offset(offset), epoch: epoch.map(LeaderEpoch) };
                let known = partitions.iter().zip(starts);
                let starts = known.filter_map(|(at, it)| Some((at.clone(), start(it?)))).collect();
                TransactionPhase::Ending { committed, marker: it, partitions, starts }
            }
            _ => TransactionPhase::Ended { committed },
        };
        let next = next.filter(|id| matches!(phase, TransactionPhase::Ending { .. }) && *id != it.id.0);
        let state = TransactionMetadata {
            producer: next.map_or(it, |id| producer(id, 0)),
            previous_producer: previous,
            timeout_ms,
            phase,
            started: Timestamp(times[0]),
            election_checksum: 0,
            updated: Timestamp(times[1]),
            version,
        };
        prop_assert_eq!(decode(&encode(&state)), Ok(state));
    }
}
