//! Writes and removes small files as a whole. Errors name the file.

use std::io::IoSlice;
use std::path::Path;
use std::sync::Arc;

use env::disk::OpenMode;
use env::{Disk, Env, File};

use crate::error::LogError;

/// How much [`shrink`] truncates in one step. Tests use a small value because their files are
/// small.
const SHRUNK_AT_ONCE: u64 = if cfg!(test) { 50 } else { 1 << 20 };

/// Writes a whole file in place. The caller syncs it.
pub(crate) fn write(
    disk: &dyn Disk,
    path: &Path,
    content: &[u8],
) -> Result<Arc<dyn File>, LogError> {
    let failed = |error| LogError::of_write(path, "write", error);
    let file = disk.open(path, OpenMode::Create).map_err(failed)?;
    if !file.is_empty().map_err(failed)? {
        file.set_len(0).map_err(failed)?;
    }

    if let Err(error) = file.write_all_at(&[IoSlice::new(content)], 0) {
        // Free the space of the partial file. It is useless, and may hold the last free blocks.
        let _ = file.set_len(0);
        return Err(failed(error));
    }
    Ok(file)
}

/// Writes a whole file whose old content may be durable and still needed. Leaves the file alone if
/// the content is the same, and otherwise replaces it atomically. The caller syncs the file.
pub(crate) fn write_once(
    disk: &dyn Disk,
    path: &Path,
    content: &[u8],
) -> Result<Arc<dyn File>, LogError> {
    let len_max = u64::try_from(content.len()).unwrap_or(u64::MAX);
    match disk.read(path, len_max) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => write(disk, path, content),
        Ok(found) if found == content => {
            disk.open(path, OpenMode::Write).map_err(|error| LogError::io(path, "open", error))
        }
        Ok(_) | Err(_) => {
            replace(disk, path, content)?;
            disk.open(path, OpenMode::Write).map_err(|error| LogError::io(path, "open", error))
        }
    }
}

/// Replaces a file atomically: a crash leaves either the old or the new content.
pub(crate) fn replace(disk: &dyn Disk, path: &Path, content: &[u8]) -> Result<(), LogError> {
    let replaced = disk.replace(path, content);
    let replaced = replaced.map_err(|error| LogError::of_write(path, "replace", error));
    if replaced.as_ref().is_err_and(LogError::is_full)
        && let Some(dir) = path.parent()
    {
        // The temporary file was removed. If a crash brought it back in the middle of the next
        // replacement, its incomplete content could get the final name.
        let _ = disk.sync_dir(dir);
    }
    replaced
}

pub(crate) fn sync_dir(disk: &dyn Disk, path: &Path) -> Result<(), LogError> {
    disk.sync_dir(path).map_err(|error| LogError::io(path, "sync directory", error))
}

/// Truncates a file in steps before it is removed, so that commits do not have to wait. Not for
/// files that somebody reads.
///
/// Removing a large file at once makes the file system free all its blocks in one go, and with the
/// `discard` option also tell the disk. Commits wait for that: 16 ms for 100 MiB on one disk, 39 ms
/// for 64 MiB on another, but only 0.7 to 0.9 ms for one step. After each step, this pauses for as
/// long as the step took. Errors are ignored because the removal that follows will report them.
pub(crate) fn shrink(env: &Env, path: &Path) {
    shrink_while(env, path, || true);
}

/// Like [`shrink`], but calls `may_go_on` before each step and stops when it returns false.
pub(crate) fn shrink_while(env: &Env, path: &Path, may_go_on: impl Fn() -> bool) {
    let Ok(file) = env.disk.open(path, OpenMode::Write) else { return };
    let mut len = file.len().unwrap_or(0);
    while len > SHRUNK_AT_ONCE && may_go_on() {
        len -= SHRUNK_AT_ONCE;
        let began = env.clock.monotonic();
        if file.set_len(len).is_err() {
            return;
        }
        env::thread::rest(env.clock.monotonic().saturating_sub(began));
    }
}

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
    fn files_shrink_in_steps_and_missing_ones_are_ignored() {
        let sim = Sim::new(1);
        let env = sim.env();
        let disk: &dyn Disk = &*sim.disk;
        let path = Path::new("/large");
        write(disk, path, &[7; 120]).unwrap();

        let before = sim.disk.changes();
        shrink(&env, path);
        assert_eq!(disk.read(path, 1000).unwrap(), [7; 20]);
        assert_eq!(sim.disk.changes() - before, 2);

        shrink(&env, path);
        assert_eq!(sim.disk.changes() - before, 2, "the file is already small");
        shrink(&env, Path::new("/missing"));
    }
}
