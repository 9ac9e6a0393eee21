//! The cache of what only checks need, outside the checkout: here the builds of the fuzz targets
//! and of `compat/peers/differential`. `compat/harness/cache.py` keeps the installed clients in the
//! same place.
//!
//! All checkouts share one target directory for each of these builds, so the libraries are compiled
//! once on a machine. Cargo sees a change by a file's path and time, which is not enough here:
//! another checkout, or an older file, would pass for what was built. So the sources are copied
//! into the cache, and a file is written only where its content differs.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::paths;

/// Set to a directory, it is the cache. Not `WALSER_...`: the broker reads those variables as
/// settings.
const CACHE_VARIABLE: &str = "XTASK_CACHE";

/// What these builds need of the checkout: their own sources, and a workspace for the crates they
/// use.
const SOURCES: [&str; 7] = [
    "Cargo.toml",
    "Cargo.lock",
    "crates",
    "bench",
    "xtask",
    "fuzz",
    "compat",
];
/// Names of generated files and directories, which are not copied.
const IGNORED_NAMES: [&str; 5] = [
    "target",
    "node_modules",
    "__pycache__",
    "artifacts",
    "corpus",
];

/// The directory in which the checks cache their builds, by the same rules as
/// `compat/harness/cache.py`.
fn cache_dir() -> Result<PathBuf> {
    let path_from_env = |name| {
        std::env::var_os(name)
            .filter(|value| !value.is_empty())
            .map(PathBuf::from)
    };
    if let Some(directory) = path_from_env(CACHE_VARIABLE) {
        return Ok(std::path::absolute(directory)?);
    }
    let user_cache = path_from_env("XDG_CACHE_HOME").filter(|path| path.is_absolute());
    let user_cache = user_cache.or_else(|| Some(std::env::home_dir()?.join(".cache")));
    Ok(user_cache
        .with_context(|| format!("there is no home directory; set {CACHE_VARIABLE}"))?
        .join("walser-checks"))
}

/// A build in the cache. No other checkout uses it until this is dropped.
pub(crate) struct CachedBuild {
    /// A copy of the checkout's sources.
    pub(crate) source: PathBuf,
    pub(crate) target: PathBuf,
    _lock: File,
}

impl CachedBuild {
    /// Locks the build directory `name`, which all checkouts of this machine share, and copies this
    /// checkout's sources into it.
    #[expect(clippy::disallowed_methods, reason = "automation, not the broker")]
    pub(crate) fn open(name: &str) -> Result<CachedBuild> {
        let directory = cache_dir()?.join("builds").join(name);
        fs::create_dir_all(&directory).with_context(|| directory.display().to_string())?;
        let lock = File::create(directory.join("lock"))?;
        if lock.try_lock().is_err() {
            println!("    waiting: another checkout builds {name}");
            lock.lock()?;
        }

        let source = directory.join("source");
        let target = directory.join("target");
        fs::create_dir_all(&source)?;
        let checkout = paths::repo_root()?;
        for part in SOURCES {
            sync_tree(&checkout.join(part), &source.join(part))?;
        }
        Ok(CachedBuild {
            source,
            target,
            _lock: lock,
        })
    }

    /// Runs cargo in one of the directories of the sources, with this build's target directory;
    /// returns whether it succeeded.
    pub(crate) fn run_cargo(&self, directory: &str, cargo: &mut Command) -> Result<bool> {
        cargo
            .env("CARGO_TARGET_DIR", &self.target)
            .current_dir(self.source.join(directory));
        let succeeded = cargo.status().context("cargo cannot be started")?.success();
        // Cargo has updated the lock file if a dependency has changed.
        let lock = Path::new(directory).join("Cargo.lock");
        sync_tree(&self.source.join(&lock), &paths::repo_root()?.join(&lock))?;
        Ok(succeeded)
    }
}

/// Makes `to` a copy of the file or directory `from`. An unchanged file keeps its modification
/// time, so that cargo does not rebuild it.
#[expect(clippy::disallowed_methods, reason = "automation, not the broker")]
fn sync_tree(from: &Path, to: &Path) -> Result<()> {
    let context = || format!("cannot copy {} to {}", from.display(), to.display());
    if !from.is_dir() {
        let content = fs::read(from).with_context(context)?;
        if !fs::read(to).is_ok_and(|old| old == content) {
            remove_if_exists(to)?;
            fs::write(to, content).with_context(context)?;
        }
        return Ok(());
    }

    if !to.is_dir() {
        remove_if_exists(to)?;
        fs::create_dir(to).with_context(context)?;
    }

    let mut names = Vec::new();
    for entry in fs::read_dir(from).with_context(context)? {
        let name = entry?.file_name();
        if !IGNORED_NAMES.iter().any(|other| name == *other) {
            sync_tree(&from.join(&name), &to.join(&name))?;
            names.push(name);
        }
    }

    for entry in fs::read_dir(to).with_context(context)? {
        let entry = entry?;
        if !names.contains(&entry.file_name()) {
            remove_if_exists(&entry.path())?;
        }
    }
    Ok(())
}

#[expect(clippy::disallowed_methods, reason = "automation, not the broker")]
fn remove_if_exists(path: &Path) -> Result<()> {
    let removed = if path.is_dir() {
        fs::remove_dir_all(path)
    } else {
        fs::remove_file(path)
    };
    match removed {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            bail!("cannot remove {}: {error}", path.display())
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
