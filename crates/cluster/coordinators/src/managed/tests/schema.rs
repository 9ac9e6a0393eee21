//! Compares the records with those of Kafka. `kafka_records.txt` has a key and a value in each
//! line, as the classes in `kafka-group-coordinator` 4.4.0 encode them.

use crate::CoordinatorRecord;
use crate::managed::group::ManagedGroup;
use crate::managed::kind::GroupType;
use crate::managed::schema::RecordKey;

fn records_of_kafka() -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
    let bytes = |hex: &str| {
        (0..hex.len())
            .step_by(2)
            .map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap())
            .collect()
    };
    let lines = include_str!("kafka_records.txt")
        .lines()
        .map(|line| line.split_once(' ').unwrap());
    lines.map(move |(key, value)| (bytes(key), bytes(value)))
}

#[test]
fn records_of_kafka_are_read_and_written_back_unchanged() {
    for kind in [GroupType::Consumer, GroupType::Share, GroupType::Streams] {
        let mut group = None;
        let mut expected = Vec::new();
        for (key, value) in records_of_kafka() {
            let decoded = RecordKey::decode(&key).unwrap().unwrap();
            if decoded.group_type == kind {
                ManagedGroup::replay(&mut group, &decoded, Some(&value)).unwrap();
                expected.push(CoordinatorRecord {
                    key,
                    value: Some(value),
                });
            }
        }
        assert_eq!(group.unwrap().to_records(), expected);
    }
}

#[test]
fn a_damaged_record_is_applied_or_leaves_nothing() {
    for (key, value) in records_of_kafka() {
        let key = RecordKey::decode(&key).unwrap().unwrap();
        for at in 0..value.len() {
            let mut flipped = value.clone();
            flipped[at] ^= 0xff;
            for damaged in [&value[..at], &flipped] {
                let mut group = None;
                let outcome = ManagedGroup::replay(&mut group, &key, Some(damaged));
                assert_eq!(outcome.is_ok(), group.is_some());
            }
        }
    }
}
