//! Writes and removes small files as a whole. Errors name the file.

use std::io::IoSlice;
use std::path::Path;
use std::sync::Arc;

use env::disk::OpenMode;
use env::{Disk, Env, File};

use crate::disk_budget::DiskBudget;
use crate::error::LogError;

/// [`shrink_while`] cuts only at multiples of this, which is the largest folio of the page cache. A
/// cut inside a folio zeroes the rest of it, also in a socket to which `sendfile` has given it.
/// Tests use a small value because their files are small.
const SHRINK_STEP_BYTES: u64 = if cfg!(test) { 50 } else { 2 << 20 };

/// Creates or overwrites a whole file in place, and returns it. This is not atomic, and the caller
/// syncs the file.
pub(crate) fn write(
    disk: &dyn Disk,
    path: &Path,
    content: &[u8],
) -> Result<Arc<dyn File>, LogError> {
    let to_error = |error| LogError::from_write(path, "write", error);
    let file = disk.open(path, OpenMode::Create).map_err(to_error)?;
    if !file.is_empty().map_err(to_error)? {
        file.set_len(0).map_err(to_error)?;
    }

    if let Err(error) = file.write_all_at(&[IoSlice::new(content)], 0) {
        // Free the space of the partial file. It is useless, and may hold the last free blocks.
        let _ = file.set_len(0);
        return Err(to_error(error));
    }
    Ok(file)
}

/// Writes a whole file whose old content may be durable and still needed. Leaves the file alone if
/// the content is the same, and otherwise replaces it atomically. The caller syncs the file.
pub(crate) fn write_if_changed(
    disk: &dyn Disk,
    path: &Path,
    content: &[u8],
) -> Result<Arc<dyn File>, LogError> {
    let len_max = u64::try_from(content.len()).unwrap_or(u64::MAX);
    match disk.read(path, len_max) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => write(disk, path, content),
        Ok(old_content) if old_content == content => disk
            .open(path, OpenMode::Write)
            .map_err(|error| LogError::io(path, "open", error)),
        Ok(_) | Err(_) => {
            replace(disk, path, content)?;
            disk.open(path, OpenMode::Write)
                .map_err(|error| LogError::io(path, "open", error))
        }
    }
}

/// Replaces a file atomically, by way of a temporary file: a crash leaves either the old or the new
/// content.
pub(crate) fn replace(disk: &dyn Disk, path: &Path, content: &[u8]) -> Result<(), LogError> {
    let result = disk.replace(path, content);
    let result = result.map_err(|error| LogError::from_write(path, "replace", error));
    if result.as_ref().is_err_and(LogError::is_full)
        && let Some(dir) = path.parent()
    {
        // The temporary file was removed. If a crash brought it back in the middle of the next
        // replacement, its incomplete content could get the final name.
        let _ = disk.sync_dir(dir);
    }
    result
}

pub(crate) fn sync_dir(disk: &dyn Disk, path: &Path) -> Result<(), LogError> {
    disk.sync_dir(path)
        .map_err(|error| LogError::io(path, "sync directory", error))
}

/// Truncates a file in steps before it is removed, so that commits do not have to wait. Not for
/// files that somebody reads. Stops when `should_continue` returns false.
///
/// Removing a large file at once makes the file system free all its blocks in one go, and with the
/// `discard` option also tell the disk. Commits wait for that, about a millisecond for each
/// megabyte. While producers write, this pauses after each step for as long as it took. Errors are
/// ignored because the removal that follows will report them.
pub(crate) fn shrink_while(
    env: &Env,
    budget: &DiskBudget,
    path: &Path,
    should_continue: impl Fn() -> bool,
) {
    let Ok(file) = env.disk.open(path, OpenMode::Write) else {
        return;
    };
    let mut len = file.len().unwrap_or(0);
    loop {
        let started_at = env.clock.monotonic();
        if len <= SHRINK_STEP_BYTES || !should_continue() {
            return;
        }

        len = len.next_multiple_of(SHRINK_STEP_BYTES) - SHRINK_STEP_BYTES;
        if file.set_len(len).is_err() {
            return;
        }

        let now = env.clock.monotonic();
        let work_time = now.saturating_sub(started_at);
        env::thread::pause(work_time.min(budget.longest_pause(SHRINK_STEP_BYTES, work_time, now)));
    }
}

/// Removes a file. It is no error if the file does not exist.
pub(crate) fn remove(disk: &dyn Disk, path: &Path) -> Result<(), LogError> {
    match disk.remove_file(path) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(LogError::io(path, "remove", error)),
    }
}

#[cfg(test)]
mod tests {
    use env::sim::Sim;

    use super::*;

    #[test]
    fn files_shrink_in_aligned_steps_and_missing_ones_are_ignored() {
        let sim = Sim::new(1);
        let env = sim.env();
        let disk: &dyn Disk = &*sim.disk;
        let path = Path::new("/large");
        write(disk, path, &[7; 120]).unwrap();

        let shrink = |path| shrink_while(&env, &DiskBudget::default(), path, || true);

        let before = sim.disk.change_count();
        shrink(path);
        assert_eq!(disk.read(path, 1000).unwrap(), [7; 50]);
        assert_eq!(sim.disk.change_count() - before, 2);

        shrink(path);
        assert_eq!(
            sim.disk.change_count() - before,
            2,
            "the file is already small"
        );
        shrink(Path::new("/missing"));
    }
}
