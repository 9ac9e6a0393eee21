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
const PART_BYTES: u64 = 1 << 20;

/// Copies `range` of the file `source`, whose path is `from`, to `to`, and logs that. A failure is
/// only logged, because a node has to start on a full disk.
pub(crate) fn keep(disk: &dyn Disk, source: &dyn File, from: &Path, range: Range<u64>, to: &Path) {
    match copy(disk, source, range.clone(), to) {
        Ok(()) => report(from, range.start, to),
        Err(error) => {
            let _ = disk.remove_file(to);
            tracing::warn!(
                file = %from.display(), position = range.start, %error,
                "the file ends with an incomplete write, of which no copy could be kept"
            );
        }
    }
}

/// Logs that the bytes of `from`, from `position` on, are in the file `to` now.
pub(crate) fn report(from: &Path, position: u64, to: &Path) {
    tracing::warn!(
        file = %from.display(), position, copy = %to.display(),
        "the file ends with an incomplete write, which is normal after a power cut; nothing shows \
         that it was acknowledged, so only a copy is kept; delete it unless records are missing"
    );
}

fn copy(disk: &dyn Disk, source: &dyn File, range: Range<u64>, to: &Path) -> io::Result<()> {
    let copy = disk.open(to, OpenMode::Create)?;
    let mut position = range.start;
    while position < range.end {
        let len = PART_BYTES.min(range.end - position);
        let mut part = vec![0; usize::try_from(len).unwrap_or(0)];
        source.read_exact_at(&mut part, position)?;
        copy.write_all_at(&[IoSlice::new(&part)], position - range.start)?;
        position += len;
    }
    // The caller removes the original next.
    copy.sync_data()?;
    to.parent().map_or(Ok(()), |dir| disk.sync_dir(dir))
}
