//! Regions that are in memory completely, partly, or not at all.

use std::io::IoSlice;

use env::Disk;
use env::disk::OpenMode;
use env::sim::SimDisk;

use super::*;

const LEN: usize = 1_000_000;

fn region(disk: &SimDisk) -> Region {
    disk.create_dir_all("/d".as_ref()).unwrap();
    let file = disk.open("/d/f".as_ref(), OpenMode::CreateNew).unwrap();
    let bytes: Vec<u8> = (0..LEN + 200).map(|at| (at % 251) as u8).collect();
    file.write_all_at(&[IoSlice::new(&bytes)], 0).unwrap();
    Region { file, position: 100, len: LEN }
}

#[test]
fn a_region_is_in_memory_after_reading_it() {
    let disk = SimDisk::new();
    let region = region(&disk);
    assert!(region.is_in_memory(LEN));

    disk.forget_pages();
    assert!(!region.is_in_memory(1));
    assert_eq!(region.load_in_memory().unwrap(), None);

    region.load().unwrap();
    assert!(region.is_in_memory(usize::MAX));
    let loaded = region.load_in_memory().unwrap().unwrap();
    assert_eq!((loaded.len(), loaded[0]), (LEN, 100));
    assert_eq!(loaded, region.load().unwrap());
}

#[test]
fn only_the_read_reports_that_a_file_is_too_short() {
    let disk = SimDisk::new();
    let region = Region { position: 2 * LEN as u64, ..region(&disk) };
    disk.forget_pages();
    assert!(region.is_in_memory(LEN));
    assert_eq!(
        region.load_uncached(LEN, BytesMut::new()).unwrap_err().kind(),
        io::ErrorKind::UnexpectedEof
    );
    assert_eq!(region.load().unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
}

#[test]
fn load_aside_reads_regions_at_any_position() {
    let region = region(&SimDisk::new());
    let all = region.load().unwrap();
    let mut memory = BytesMut::new();
    for skip in [0, 1, 3_996, 3_997, 100_000, LEN - 1] {
        let region =
            Region { position: region.position + skip as u64, len: LEN - skip, ..region.clone() };
        for len in [1, 4_096, 4_097, 500_000, usize::MAX] {
            let read = region.load_uncached(len, memory).unwrap();
            assert_eq!(read.bytes(), all[skip..][..len.min(LEN - skip)], "{len} from {skip}");
            memory = read.into_memory();
            assert!(memory.len() >= len.min(LEN - skip), "the memory should be reusable");
        }
    }
}

#[test]
fn every_page_is_probed_eventually() {
    let region = region(&SimDisk::new());
    let pages = |_| region.probes(LEN).map(|at| at / PAGE_BYTES as u64).collect::<Vec<_>>();
    let mut seen: Vec<u64> = (0..PAGES_IN_STRIDE).flat_map(pages).collect();
    assert_eq!(seen.len(), PAGES_IN_STRIDE * LEN.div_ceil(PROBE_STRIDE));
    seen.sort_unstable();
    seen.dedup();
    let all = LEN / PAGE_BYTES;
    assert!(seen.len() > all * 9 / 10, "{} of {all}", seen.len());
}
