//! The storage for the brokers' logs during a run, the same for all programs.
//!
//! CPU time is measured on a tmpfs with a size limit if one can be mounted (as root), so that the
//! speed of the disk does not matter. Otherwise, and always for synced runs, the logs are in a new
//! directory on disk. The result records which one was used.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::ballast::Ballast;

/// A directory for the brokers' data. It is deleted on drop.
#[derive(Debug)]
pub(crate) struct Storage {
    path: PathBuf,
    /// Only for a tmpfs.
    ballast: Option<Ballast>,
}

impl Storage {
    /// Mounts a tmpfs with a size limit at `path`, or uses a plain directory if mounting is not
    /// allowed.
    pub(crate) fn in_memory(path: &Path, gib: u64) -> Result<Storage> {
        let mut storage = Storage::on_disk(path)?;
        let size = format!("size={gib}g,mode=700");
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &size, "tmpfs"])
            .arg(path)
            .output()
            .is_ok_and(|output| output.status.success());
        if !mounted {
            eprintln!("    cannot mount a tmpfs (this needs root): all logs go to the disk");
        }
        if mounted {
            storage.ballast = Some(Ballast::new(path)?);
        }
        Ok(storage)
    }

    /// Creates an empty directory.
    #[expect(
        clippy::disallowed_methods,
        reason = "the benchmark's own directory, not a broker's file"
    )]
    pub(crate) fn on_disk(path: &Path) -> Result<Storage> {
        unmount_and_delete(path)?;
        std::fs::create_dir_all(path)
            .with_context(|| format!("cannot create the directory {}", path.display()))?;
        Ok(Storage {
            path: path.to_owned(),
            ballast: None,
        })
    }

    /// The path of the directory.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The type of the file system, for the report.
    pub(crate) fn filesystem(&self) -> Result<String> {
        crate::machine::filesystem(&self.path)
    }

    /// Runs `work`, which writes up to `bytes` bytes to the brokers' logs. On a tmpfs, that memory
    /// is reserved beforehand and released as the logs grow.
    pub(crate) fn while_writing<T>(&self, bytes: u64, work: impl FnOnce() -> T) -> Result<T> {
        let Some(ballast) = &self.ballast else {
            return Ok(work());
        };
        ballast.fill(bytes)?;
        ballast.shrink_during(work)
    }

    /// The bytes not used by any broker, if the size is limited.
    pub(crate) fn free_bytes(&self) -> Result<Option<u64>> {
        let Some(ballast) = &self.ballast else {
            return Ok(None);
        };
        Ok(Some(ballast.bytes()? + ballast.free_bytes()?))
    }
}

impl Drop for Storage {
    fn drop(&mut self) {
        self.ballast = None;
        if let Err(error) = unmount_and_delete(&self.path) {
            eprintln!("    {error:#}");
        }
    }
}

/// Deletes what an earlier run has left, even if it was killed with its tmpfs mounted.
fn unmount_and_delete(path: &Path) -> Result<()> {
    if !path.exists() {
        return Ok(());
    }
    while crate::machine::filesystem(path)? == "tmpfs" && is_mount(path)? {
        let output = Command::new("umount")
            .arg(path)
            .output()
            .context("cannot start umount")?;
        if !output.status.success() {
            bail!(
                "cannot unmount {}: {}",
                path.display(),
                String::from_utf8_lossy(&output.stderr)
            );
        }
    }
    std::fs::remove_dir_all(path)
        .with_context(|| format!("cannot delete the directory {}", path.display()))
}

fn is_mount(path: &Path) -> Result<bool> {
    let path = path.canonicalize()?;
    let mounts = crate::machine::read_proc_file("/proc/self/mounts")?;
    Ok(mounts.lines().any(|line| {
        line.split_whitespace()
            .nth(1)
            .is_some_and(|mount_point| path == Path::new(mount_point))
    }))
}
