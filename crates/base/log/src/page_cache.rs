//! Finds out whether a part of a file is in the page cache, and reads past the page cache.
//!
//! Only some pages are probed, and each check probes other ones. The kernel counts a probe as a use
//! of the page, so if the same pages were always probed, it would keep only those.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use env::File;
use env::disk::PAGE_BYTES;

/// Distance between two probes. A megabyte takes 16 probes of 0.2 µs, compared with 250 µs to send
/// it.
const PROBE_STRIDE: usize = 64 * 1024;
const PAGES_IN_STRIDE: usize = PROBE_STRIDE / PAGE_BYTES;
/// Number of pages by which the probed page moves from one check to the next. It is odd, so that
/// every page gets its turn.
const PAGES_SKIPPED: usize = 7;

/// The largest single read from the disk. The commits of producers queue behind it.
const STEP_BYTES: usize = 1 << 20;

/// Whether the `len` bytes at `position` seem to be in the page cache, judging by one non-blocking
/// read in every 64 KiB. Errors, such as the end of the file, are left to the actual read.
pub(crate) fn is_cached(file: &dyn File, position: u64, len: usize) -> bool {
    let is_miss = |probe_position| {
        let result = file.read_in_memory_at(&mut [0], probe_position);
        result.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    };
    !probe_positions(position, len).any(is_miss)
}

/// The positions at which to probe whether `len` bytes at `position` are in the page cache: one in
/// each stride. Each call picks other pages, because the kernel counts a probe as a use and would
/// otherwise keep only those.
fn probe_positions(position: u64, len: usize) -> impl Iterator<Item = u64> {
    static CALL_COUNT: AtomicUsize = AtomicUsize::new(0);
    let call_index = CALL_COUNT.fetch_add(1, Ordering::Relaxed);
    (0..len)
        .step_by(PROBE_STRIDE)
        .enumerate()
        .map(move |(stride_index, stride_start)| {
            let page = call_index
                .wrapping_add(stride_index)
                .wrapping_mul(PAGES_SKIPPED)
                % PAGES_IN_STRIDE;
            let stride_end = len.min(stride_start + PROBE_STRIDE);
            position + (stride_end - 1).min(stride_start + page * PAGE_BYTES) as u64
        })
}

/// Reads `len` bytes at `position` past the page cache. This is for readers that read a lot and
/// only once: they would push out data that others read repeatedly.
pub(crate) fn read_uncached(file: &dyn File, position: u64, len: usize) -> io::Result<Bytes> {
    // Direct I/O reads whole, aligned pages, including some bytes before and after the requested
    // ones.
    let leading_bytes = usize::try_from(position % PAGE_BYTES as u64).unwrap_or(0);
    let aligned_len = (leading_bytes + len).next_multiple_of(PAGE_BYTES);
    let mut memory = vec![0; PAGE_BYTES + aligned_len];
    let buffer_start = memory.as_ptr().align_offset(PAGE_BYTES);
    let aligned_position = position - leading_bytes as u64;

    let mut bytes_read = 0;
    while bytes_read < leading_bytes + len {
        // One page more, so that a mebibyte that begins inside a page takes a single read.
        let step_end = aligned_len.min(bytes_read + STEP_BYTES + PAGE_BYTES);
        let step = memory
            .get_mut(buffer_start + bytes_read..buffer_start + step_end)
            .unwrap_or_default();
        match file.read_uncached(step, aligned_position + bytes_read as u64) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(count) => bytes_read += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }

    let data_start = buffer_start + leading_bytes;
    Ok(Bytes::from(memory).slice(data_start..data_start + len))
}

#[cfg(test)]
mod tests {
    use std::io::IoSlice;
    use std::sync::Arc;

    use env::Disk;
    use env::disk::OpenMode;
    use env::sim::SimDisk;

    use super::*;

    const LEN: usize = 2_500_000;

    fn content() -> Vec<u8> {
        (0..LEN).map(|at| (at % 251) as u8).collect()
    }

    fn file(disk: &SimDisk) -> Arc<dyn File> {
        disk.create_dir_all("/d".as_ref()).unwrap();
        let file = disk.open("/d/f".as_ref(), OpenMode::CreateNew).unwrap();
        file.write_all_at(&[IoSlice::new(&content())], 0).unwrap();
        file
    }

    #[test]
    fn a_file_is_cached_after_reading_it() {
        let disk = SimDisk::new();
        let file = file(&disk);
        assert!(is_cached(&*file, 0, LEN));

        disk.drop_page_cache();
        assert!(!is_cached(&*file, 100, 1));
        file.read_exact_at(&mut vec![0; LEN], 0).unwrap();
        assert!(is_cached(&*file, 0, LEN));
    }

    #[test]
    fn only_the_read_reports_that_a_file_is_too_short() {
        let disk = SimDisk::new();
        let file = file(&disk);
        disk.drop_page_cache();
        assert!(is_cached(&*file, 2 * LEN as u64, LEN));
        let error = read_uncached(&*file, 2 * LEN as u64, LEN).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
    }

    #[test]
    fn an_uncached_read_begins_and_ends_anywhere() {
        let file = file(&SimDisk::new());
        let content = content();
        for position in [0, 1, 4_096, 4_097, 100_000, LEN - 1] {
            for len in [1, 4_096, 4_097, 500_000, LEN].map(|len| len.min(LEN - position)) {
                let read = read_uncached(&*file, position as u64, len).unwrap();
                assert!(read == content[position..][..len], "{len} from {position}");
            }
        }
    }

    #[test]
    fn every_page_is_probed_eventually() {
        // Other tests move the probed page too, so this takes more than one round.
        let probed = (0..20 * PAGES_IN_STRIDE).flat_map(|_| probe_positions(0, LEN));
        let mut seen: Vec<u64> = probed.map(|at| at / PAGE_BYTES as u64).collect();
        assert_eq!(
            seen.len(),
            20 * PAGES_IN_STRIDE * LEN.div_ceil(PROBE_STRIDE)
        );
        seen.sort_unstable();
        seen.dedup();
        let all = LEN / PAGE_BYTES;
        assert!(seen.len() > all * 9 / 10, "{} of {all}", seen.len());
    }
}
