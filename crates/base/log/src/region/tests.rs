//! Fresh regions: when a log hands them out, and what they yield once they are no longer fresh.

use std::path::Path;

use env::disk::OpenMode;

use records::Offset;

use super::*;
use crate::fresh::FRESH_FOR;
use crate::testing::Bench;
use crate::{DiskWait, LogConfig, LogSlice, ReadError};

const SEGMENT: &str = "/data/t-0/00000000000000000000.log";
const BATCHES: usize = 8;

/// A log with batches of more than a page each. Also returns their size.
fn filled() -> (Bench, usize) {
    let bench = Bench::new(LogConfig::default());
    bench.append_times(BATCHES, &"x".repeat(10_000));
    bench.log.sync().unwrap();
    let size = bench.bytes().len() / BATCHES;
    (bench, size)
}

fn fetch(bench: &Bench, from: i64) -> Result<LogSlice, ReadError> {
    let offsets = Offset(from)..Offset::MAX;
    bench
        .log
        .try_read(offsets, (usize::MAX, true), DiskWait::Allowed)
        .map(Option::unwrap)
}

fn flip(bench: &Bench, position: usize) {
    assert!(
        bench
            .sim
            .disk
            .flip_bit(Path::new(SEGMENT), position as u64, 0)
    );
}

/// Loads the whole segment into the page cache, as another program would.
fn cache_from_outside(bench: &Bench) {
    let file = bench
        .sim
        .env()
        .disk
        .open(Path::new(SEGMENT), OpenMode::Read)
        .unwrap();
    let mut bytes = vec![0; usize::try_from(file.len().unwrap()).unwrap()];
    file.read_exact_at(&mut bytes, 0).unwrap();
}

fn expect_damage_only_at_two(bench: &Bench) {
    assert_eq!(
        fetch(bench, 0).unwrap().next_offset,
        Offset(2),
        "the records before it are served"
    );
    assert!(fetch(bench, 2).unwrap_err().is_damage());
    assert_eq!(
        fetch(bench, 3).unwrap().next_offset,
        Offset(8),
        "the records after it are served"
    );
}

#[test]
fn only_new_batches_are_sent_from_their_file() {
    let (bench, _) = filled();
    let is_sendable = |from| fetch(&bench, from).unwrap().regions[0].is_sendable(usize::MAX);
    assert!(is_sendable(0));

    // Steady appends keep the tail fresh, but not what lies before it.
    for _ in 0..10 {
        bench.sim.clock.advance(FRESH_FOR / 4);
        let last = bench.append(&["new"]).first_offset.0;
        assert!(is_sendable(last) && is_sendable(last - 1));
    }
    assert!(!is_sendable(0));
}

#[test]
fn damage_that_another_program_has_cached_is_not_served() {
    let (bench, size) = filled();
    bench.sim.clock.advance(FRESH_FOR);
    flip(&bench, 2 * size + 5_000);
    cache_from_outside(&bench);
    expect_damage_only_at_two(&bench);
}

#[test]
fn new_batches_that_another_reader_has_loaded_from_the_disk_are_verified() {
    let (bench, size) = filled();
    flip(&bench, 2 * size + 5_000);
    let segment = bench.log.segments.load()[0].clone();
    let file = segment
        .file(&*bench.log.env.disk, &bench.log.segment_cache)
        .unwrap();
    file.read_exact_at(&mut vec![0; BATCHES * size], 0).unwrap();
    expect_damage_only_at_two(&bench);
}

#[test]
fn a_region_that_is_no_longer_fresh_yields_the_same_bytes_in_any_parts() {
    let (bench, size) = filled();
    let all = bench.bytes();
    let whole = fetch(&bench, 0).unwrap().regions.remove(0);
    bench.sim.clock.advance(FRESH_FOR);
    assert!(whole.zero_copy_file().is_none());
    assert_eq!(whole.load_in_memory().unwrap(), None);

    for part in [999, size, size + 1, usize::MAX] {
        let mut rest = whole.clone();
        let mut loaded = Vec::new();
        while rest.len > 0 {
            let bytes = rest.prefix(part).load().unwrap();
            rest.position += bytes.len() as u64;
            rest.len -= bytes.len();
            loaded.extend(bytes);
        }
        assert!(loaded == all, "in parts of {part} bytes");
    }
}

#[test]
fn a_region_that_is_no_longer_fresh_yields_no_damage() {
    // Positions in the base offset, the length, the leader epoch and the records.
    for byte in [7, 11, 15, 5_000] {
        let (bench, size) = filled();
        let region = fetch(&bench, 0).unwrap().regions.remove(0);
        bench.sim.clock.advance(FRESH_FOR);
        flip(&bench, 2 * size + byte);
        cache_from_outside(&bench);

        assert!(region.prefix(size).load().is_ok(), "byte {byte}");
        let error = region.prefix(2 * size + 20).load().unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData, "byte {byte}");
    }
}
