//! Keeps a copy of the bytes that a start removes from the end of the journal or of a log.
//!
//! They are almost always a write that a crash has torn, and that nobody was told of. But a power
//! cut may also have taken the record that they were durable, and then they are damage. So they go
//! into a `.torn` file, which nothing reads again.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::Path;

use env::disk::OpenMode;
use env::{Disk, File};

/// How much is copied at a time.
const COPY_STEP_BYTES: u64 = 1 << 20;

/// Saves the bytes in `range` of `source`, which recovery is about to truncate as a torn write, to
/// a new file, and logs that. A failure is only logged, because a node has to start on a full disk.
pub(crate) fn save_copy(
    disk: &dyn Disk,
    source: &dyn File,
    source_path: &Path,
    range: Range<u64>,
    copy_path: &Path,
) {
    match copy_range(disk, source, range.clone(), copy_path) {
        Ok(()) => log_saved_copy(source_path, range.start, copy_path),
        Err(error) => {
            let _ = disk.remove_file(copy_path);
            tracing::warn!(
                file = %source_path.display(), position = range.start, %error,
                "the file ends with an incomplete write, of which no copy could be kept"
            );
        }
    }
}

/// Logs that the bytes of `source_path` from `position` on, which recovery takes for a torn write,
/// were saved to `copy_path`.
pub(crate) fn log_saved_copy(source_path: &Path, position: u64, copy_path: &Path) {
    tracing::warn!(
        file = %source_path.display(), position, copy = %copy_path.display(),
        "the file ends with an incomplete write, which is normal after a power cut; nothing shows \
         that it was acknowledged, so only a copy is kept; delete it unless records are missing"
    );
}

/// Copies the bytes in `range` of `source` to a new file, and syncs it and its directory.
fn copy_range(
    disk: &dyn Disk,
    source: &dyn File,
    range: Range<u64>,
    target_path: &Path,
) -> io::Result<()> {
    let target = disk.open(target_path, OpenMode::Create)?;
    let mut position = range.start;
    while position < range.end {
        let len = COPY_STEP_BYTES.min(range.end - position);
        let mut chunk = vec![0; usize::try_from(len).unwrap_or(0)];
        source.read_exact_at(&mut chunk, position)?;
        target.write_all_at(&[IoSlice::new(&chunk)], position - range.start)?;
        position += len;
    }
    // The caller removes the original next.
    target.sync_data()?;
    target_path
        .parent()
        .map_or(Ok(()), |dir| disk.sync_dir(dir))
}
