//! Syncs a directory tree file by file, where `syncfs` is missing or does not report write errors.
//!
//! `fsync` reports a failed write-back that nobody has seen yet, also on a descriptor that was
//! opened later. A sync needs one free descriptor, and skips what is unchanged since the last one.
#![expect(
    clippy::disallowed_methods,
    reason = "env may call the operating system"
)]

use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

/// Times of files are coarse, so a file that changed this recently can change again unnoticed.
const SETTLED_AFTER_SECONDS: i64 = 2;

/// The files and directories of a tree, as they were when they were last synced.
#[derive(Debug, Default)]
pub(super) struct SyncedTree {
    versions: BTreeMap<PathBuf, FileVersion>,
}

/// Differs after every change of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FileVersion {
    inode: u64,
    len: u64,
    changed_seconds: i64,
    changed_ns: i64,
}

impl FileVersion {
    fn from_metadata(metadata: &Metadata) -> FileVersion {
        FileVersion {
            inode: metadata.ino(),
            len: metadata.len(),
            changed_seconds: metadata.ctime(),
            changed_ns: metadata.ctime_nsec(),
        }
    }
}

impl SyncedTree {
    /// Syncs what has changed below `root`, which is open as `dir`.
    pub(super) fn sync(&mut self, dir: &File, root: &Path) -> io::Result<()> {
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        let cutoff_seconds = now.as_secs().cast_signed() - SETTLED_AFTER_SECONDS;
        self.sync_changed(root, cutoff_seconds, &mut |path| {
            Ok(rustix::fs::fsync(File::open(path)?)?)
        })?;
        // On macOS, only this call empties the cache of the drive.
        dir.sync_all()
    }

    /// Calls `sync` for each file and directory below `root` that has changed since the last call.
    ///
    /// File times are coarse, so a file that changed at or after `cutoff_seconds` (Unix time) could
    /// change again unnoticed. It is not remembered, and the next call syncs it again.
    fn sync_changed(
        &mut self,
        root: &Path,
        cutoff_seconds: i64,
        sync: &mut dyn FnMut(&Path) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut versions = BTreeMap::new();
        walk_tree(root, &mut |path, version| {
            if self.versions.get(path) != Some(&version) {
                sync(path)?;
            }
            if version.changed_seconds < cutoff_seconds {
                versions.insert(path.to_owned(), version);
            }
            Ok(())
        })?;
        self.versions = versions;
        Ok(())
    }
}

/// Visits the files and directories below `dir`, children first. It follows no link.
///
/// Entries that are missing or not accessible are skipped, because other threads may delete some
/// meanwhile, and the root of a volume has some that belong to the system.
fn walk_tree(
    dir: &Path,
    visit: &mut dyn FnMut(&Path, FileVersion) -> io::Result<()>,
) -> io::Result<()> {
    // The listing is closed before anything else is opened, so one free descriptor is enough.
    let entries = std::fs::read_dir(dir)?;
    let paths = entries
        .map(|entry| Ok(entry?.path()))
        .collect::<io::Result<Vec<_>>>()?;
    for path in paths {
        let result = path.symlink_metadata().and_then(|metadata| {
            if metadata.is_dir() {
                walk_tree(&path, visit)?;
            } else if !metadata.is_file() {
                return Ok(());
            }
            visit(&path, FileVersion::from_metadata(&metadata))
        });
        if let Err(error) = result
            && !matches!(
                error.kind(),
                ErrorKind::NotFound | ErrorKind::PermissionDenied
            )
        {
            return Err(error);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    fn tree(name: &str) -> PathBuf {
        let root = std::env::temp_dir().join(format!("walser-tree-{}-{name}", std::process::id()));
        std::fs::create_dir_all(root.join("a/b")).unwrap();
        for name in ["a/b/deep", "gone", "top"] {
            std::fs::write(root.join(name), name).unwrap();
        }
        std::os::unix::fs::symlink(&root, root.join("cycle")).unwrap();
        root
    }

    /// The paths that a sync reaches. The file `gone` vanishes whenever it is opened.
    fn reached(tree: &mut SyncedTree, root: &Path, settled: i64) -> Vec<String> {
        let mut paths = Vec::new();
        let mut sync = |path: &Path| {
            if path.ends_with("gone") {
                return Err(ErrorKind::NotFound.into());
            }
            paths.push(path.strip_prefix(root).unwrap().display().to_string());
            Ok(())
        };
        tree.sync_changed(root, settled, &mut sync).unwrap();
        paths.sort();
        paths
    }

    #[test]
    fn a_sync_reaches_everything_that_may_have_changed() {
        let root = tree("changes");
        let all = ["a", "a/b", "a/b/deep", "top"];
        let mut tree = SyncedTree::default();
        assert_eq!(reached(&mut tree, &root, i64::MIN), all);
        assert_eq!(
            reached(&mut tree, &root, i64::MAX),
            all,
            "they were too new to be remembered"
        );
        assert!(reached(&mut tree, &root, i64::MAX).is_empty());

        std::fs::write(root.join("a/b/deep"), "a longer text").unwrap();
        assert_eq!(reached(&mut tree, &root, i64::MAX), ["a/b/deep"]);
        tree.sync(&File::open(&root).unwrap(), &root).unwrap();
        std::fs::remove_dir_all(root).unwrap();
    }

    #[test]
    fn a_write_error_of_one_file_fails_the_sync() {
        let root = tree("error");
        let mut sync = |path: &Path| {
            if path.ends_with("deep") {
                Err(Errno::IO.into())
            } else {
                Ok(())
            }
        };
        let failed = SyncedTree::default().sync_changed(&root, i64::MAX, &mut sync);
        assert_eq!(
            failed.unwrap_err().raw_os_error(),
            Some(Errno::IO.raw_os_error())
        );
        std::fs::remove_dir_all(root).unwrap();
    }
}
