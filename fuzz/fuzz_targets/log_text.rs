//! The small files of a log directory, chosen by the first byte: the leader epochs of a partition,
//! a checkpoint of all partitions (recovery points, log starts), the metadata of a partition,
//! directory names, the catalogue, and the high watermarks. Reading, writing and reading again
//! gives the same content.
#![no_main]

use log::{HighWatermarks, LeaderEpochCache, names, reread};

/// `reread` returns its own output unchanged.
fn stable(bytes: &[u8], reread: impl Fn(&[u8]) -> Option<String>) {
    if let Some(once) = reread(bytes) {
        assert_eq!(reread(once.as_bytes()).as_ref(), Some(&once));
    }
}

fn check(data: &[u8]) {
    let mut rest = data;
    let [which] = walser_fuzz::number(&mut rest);
    match which % 6 {
        0 => stable(rest, |bytes| {
            Some(LeaderEpochCache::decode(bytes)?.encode())
        }),
        1 => stable(rest, reread::checkpoint),
        2 => stable(rest, reread::partition_metadata),
        4 => {
            if let Some(once) = reread::catalogue(rest) {
                assert_eq!(reread::catalogue(&once).as_ref(), Some(&once));
            }
        }
        5 => {
            // With the magic number and the checksum, so that fuzzing gets past them.
            let mut bytes = [b"WH\0\x01", rest].concat();
            bytes.extend(records::crc::crc32c(&bytes).to_be_bytes());
            if let Some(once) = HighWatermarks::decode(&bytes) {
                assert_eq!(HighWatermarks::decode(&once.encode()), Some(once));
            }
        }
        _ => file_names(&String::from_utf8_lossy(rest)),
    }
}

fn file_names(name: &str) {
    if let Some((base, kind)) = names::parse_segment_file(name) {
        assert_eq!(names::segment_file(base, kind), name);
    }
    if let Some((topic, partition)) = names::parse_partition_dir(name) {
        assert_eq!(names::partition_dir(topic, partition), name);
    }
    if let Some(id) = names::parse_id(name) {
        assert_eq!(names::format_id(id), name);
    }
    assert!(
        names::renamed_dir(name, "0123", names::STRAY_DIR)
            .chars()
            .count()
            <= 255
    );
}

fn seeds() -> Vec<Vec<u8>> {
    [
        "\u{0}0\n2\n0 0\n3 17\n",
        "\u{1}0\n2\norders 0 42\norders 1 7\n",
        "\u{2}version: 0\ntopic_id: AAAAAAAAAAAAAAAAAAAATQ",
        "\u{3}00000000000000000042.timeindex",
        "\u{3}orders-7",
    ]
    .map(|text| text.as_bytes().to_vec())
    .to_vec()
}

walser_fuzz::target!(check, seeds);
