//! The real disk.

use super::*;

/// A temporary directory, deleted with the test.
struct TempDir(PathBuf);

impl TempDir {
    fn new(name: &str) -> TempDir {
        let unique = format!("walser-env-{}-{name}", std::process::id());
        let path = std::env::temp_dir().join(unique);
        SystemDisk::default().create_dir_all(&path).unwrap();
        TempDir(path)
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        let _ = SystemDisk::default().remove_dir_all(&self.0);
    }
}

/// A file system may refuse to bypass the page cache when the file is opened or at a write. The
/// unaligned write here provokes the second case on most file systems; some accept it.
#[test]
fn unaligned_direct_writes_fall_back_to_the_page_cache() {
    let dir = TempDir::new("direct");
    let disk = SystemDisk::default();
    let path = dir.0.join("a");
    let file = disk.open(&path, OpenMode::Direct).unwrap();
    let memory = vec![b'a'; 2 * PAGE_BYTES];
    let start = memory.as_ptr().align_offset(PAGE_BYTES);
    let page = &memory[start..][..PAGE_BYTES];
    file.write_all_at(&[IoSlice::new(page)], 0).unwrap();
    file.write_all_at(&[IoSlice::new(b"b"), IoSlice::new(b"cd")], 7)
        .unwrap();
    file.write_all_at(&[IoSlice::new(page)], PAGE_BYTES as u64)
        .unwrap();
    file.sync_data().unwrap();

    let mut expected = vec![b'a'; 2 * PAGE_BYTES];
    expected[7..10].copy_from_slice(b"bcd");
    assert!((&disk as &dyn Disk).read(&path, 1 << 20).unwrap() == expected);
}

/// A commit of the journal and the zeros ahead of it are written to one file at the same time, and
/// both may be the first to be refused.
#[test]
fn direct_writes_that_are_refused_together_all_go_through_the_page_cache() {
    const WRITERS: usize = 4;
    let dir = TempDir::new("refused");
    let disk = SystemDisk::default();
    for round in 0..50 {
        let file = disk
            .open(&dir.0.join(round.to_string()), OpenMode::Direct)
            .unwrap();
        let start = std::sync::Barrier::new(WRITERS);
        std::thread::scope(|scope| {
            for writer in 0..WRITERS {
                let file = &file;
                let start = &start;
                scope.spawn(move || {
                    start.wait();
                    file.write_all_at(&[IoSlice::new(b"odd")], writer as u64 * 3)
                        .unwrap();
                });
            }
        });
        assert_eq!(file.len().unwrap(), WRITERS as u64 * 3);
    }
}

#[test]
fn only_a_refusal_is_tried_again_through_the_page_cache() {
    assert!(
        [Errno::INVAL, Errno::OPNOTSUPP, Errno::NOSYS]
            .into_iter()
            .all(is_direct_io_unsupported)
    );
    assert!(
        ![Errno::IO, Errno::NOSPC, Errno::DQUOT, Errno::ROFS]
            .into_iter()
            .any(is_direct_io_unsupported)
    );
}

#[test]
fn read_uncached_returns_the_file_content() {
    let dir = TempDir::new("uncached");
    let disk = SystemDisk::default();
    let file = disk.open(&dir.0.join("a"), OpenMode::CreateNew).unwrap();
    let content: Vec<u8> = (0..3 * PAGE_BYTES + 100)
        .map(|at| (at % 251) as u8)
        .collect();
    file.write_all_at(&[IoSlice::new(&content)], 0).unwrap();
    file.sync_data().unwrap();

    let mut memory = vec![0; 6 * PAGE_BYTES];
    let start = memory.as_ptr().align_offset(PAGE_BYTES);
    // Aligned and unaligned reads, with the data in the page cache and without.
    for (place, position, len) in [
        (0, PAGE_BYTES, 4 * PAGE_BYTES),
        (1, 5, 9_000),
        (0, 0, 4_096),
    ] {
        for cold in [false, true] {
            if cold {
                let fd = file.fd().unwrap();
                rustix::fs::fadvise(fd, 0, None, rustix::fs::Advice::DontNeed).unwrap();
            }
            let bytes = &mut memory[start + place..][..len];
            // One read is enough: either all of the data is in memory or none of it.
            let read = file.read_uncached(bytes, position as u64).unwrap();
            let expected = &content[position..(position + len).min(content.len())];
            assert_eq!(read, expected.len(), "{len} from {position}");
            assert!(bytes[..read] == *expected, "{len} from {position}");
        }
    }
}

#[test]
fn a_copy_was_last_changed_when_the_original_was() {
    let dir = TempDir::new("copy");
    let disk = SystemDisk::default();
    let from = dir.0.join("a");
    let to = dir.0.join("b");
    disk.open(&from, OpenMode::CreateNew)
        .unwrap()
        .set_modified_ms(1_234_567_890_123)
        .unwrap();
    disk.copy(&from, &to).unwrap();
    let copy = disk.open(&to, OpenMode::Read).unwrap();
    assert_eq!(copy.modified_ms().unwrap(), 1_234_567_890_123);
}
