//! Tests reads that must not wait for the disk.

use super::*;
use crate::LogConfig;
use crate::testing::Bench;

const BATCHES: usize = 60;

/// A log with several segments that have several index entries each, and with batches below and
/// above the size of a page.
fn bench() -> Bench {
    let config = LogConfig {
        segment_bytes: 100_000,
        retention_ms: None,
        ..LogConfig::default()
    };
    let bench = Bench::new(config);
    for index in 0..BATCHES {
        bench.append(&[&"x".repeat(if index % 3 == 0 { 20_000 } else { 500 })]);
    }
    assert!(bench.log.segments.load().len() > 3);
    bench
}

fn offsets() -> impl Iterator<Item = Offset> {
    (0..i64::try_from(BATCHES).unwrap()).map(Offset)
}

fn in_memory(bench: &Bench, from: Offset, bytes_max: usize) -> Option<LogSlice> {
    bench
        .log
        .try_read(from..Offset::MAX, (bytes_max, true), DiskWait::Never)
        .unwrap()
}

fn content(slice: &LogSlice) -> (Offset, Offset, bytes::Bytes) {
    (slice.start_offset, slice.next_offset, slice.load().unwrap())
}

#[test]
fn new_records_are_read_without_the_disk() {
    let bench = bench();
    bench.sim.disk.drop_page_cache();
    bench.sim.disk.stall_reads(true);
    // The search for a batch starts at the last index entry before it, so that has to be in memory
    // as well.
    bench.append_times(2, &"x".repeat(20_000));
    let at = bench.append(&["new"]).first_offset;
    let slice = in_memory(&bench, at, 1 << 20).unwrap();
    assert_eq!((slice.start_offset, slice.next_offset), (at, at.next()));
    assert!(slice.regions[0].load_in_memory().unwrap().is_some());
}

#[test]
fn a_reader_at_the_tail_reads_no_header() {
    let bench = Bench::new(LogConfig::default());
    let starts = Vec::from_iter((0..20).map(|_| bench.append(&["a", "b"]).first_offset));
    let expected = bench.log.read(starts[10], Offset::MAX, 1 << 20).unwrap();

    // Any read of the file would now miss the page cache.
    bench.sim.disk.drop_page_cache();
    let slice = in_memory(&bench, starts[10], 1 << 20).expect("no header is read");
    assert!(!slice.regions[0].is_sendable(slice.len()));
    assert_eq!(content(&slice), content(&expected));
}

#[test]
fn reads_from_memory_and_from_disk_return_the_same_batches() {
    let bench = bench();
    for bytes_max in [1, 1_000, 50_000, 1 << 20] {
        for from in offsets() {
            bench.sim.disk.drop_page_cache();
            let cold = in_memory(&bench, from, bytes_max);
            let waited = bench.log.read(from, Offset::MAX, bytes_max).unwrap();
            let warm = in_memory(&bench, from, bytes_max);
            if let Some(cold) = cold {
                assert_eq!(
                    content(&cold),
                    content(&waited),
                    "from {from}, {bytes_max} bytes"
                );
            }

            // A read across several segments may fail, because only the index of the last one is
            // kept.
            if let Some(warm) = warm {
                assert_eq!(
                    content(&warm),
                    content(&waited),
                    "from {from}, {bytes_max} bytes"
                );
            } else {
                assert!(waited.regions.len() > 1, "from {from}, {bytes_max} bytes");
            }
        }
    }
}

#[test]
fn a_read_from_memory_never_waits() {
    let bench = bench();
    // Only synced pages can be dropped.
    bench.log.sync().unwrap();
    bench.sim.disk.drop_page_cache();
    bench.sim.disk.stall_reads(true);

    // A read that begins at a recent append finds its region without the file.
    let read = |from| {
        in_memory(&bench, from, 1 << 20)?.regions[0]
            .load_in_memory()
            .unwrap()
    };
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| bench.log.read(Offset(0), Offset::MAX, 1 << 20));
        for _ in 0..100 {
            for from in offsets() {
                assert!(read(from).is_none(), "from {from}");
            }
        }
        bench.sim.disk.stall_reads(false);
        assert_eq!(waiting.join().unwrap().unwrap().start_offset, Offset(0));
    });
}
