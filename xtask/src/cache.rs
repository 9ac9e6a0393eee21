//! The cache of what only checks need, outside the checkout: here the builds of the fuzz targets and of
//! `compat/peers/differential`. `compat/harness/cache.py` keeps the installed clients in the same place.
//!
//! All checkouts share one target directory for each of these builds, so the libraries are compiled once
//! on a machine. Cargo sees a change by a file's path and time, which is not enough here: another
//! checkout, or an older file, would pass for what was built. So the sources are copied into the cache,
//! and a file is written only where its content differs.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::tidy;

/// Set to a directory, it is the cache. Not `WALSER_...`: the broker reads those variables as settings.
const VARIABLE: &str = "XTASK_CACHE";

/// What these builds need of the checkout: their own sources, and a workspace for the crates they use.
const SOURCES: [&str; 7] =
    ["Cargo.toml", "Cargo.lock", "crates", "bench", "xtask", "fuzz", "compat"];
/// What lies among the sources and is none.
const NOT_SOURCES: [&str; 5] = ["target", "node_modules", "__pycache__", "artifacts", "corpus"];

/// Where the cache is, by the same rules as `compat/harness/cache.py`.
fn directory() -> Result<PathBuf> {
    let set = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    if let Some(directory) = set(VARIABLE) {
        return Ok(std::path::absolute(directory)?);
    }
    let user = set("XDG_CACHE_HOME").filter(|path| path.is_absolute());
    let user = user.or_else(|| Some(std::env::home_dir()?.join(".cache")));
    Ok(user
        .with_context(|| format!("there is no home directory; set {VARIABLE}"))?
        .join("walser-checks"))
}

/// A build in the cache. No other checkout uses it until this is dropped.
pub(crate) struct Build {
    /// A copy of the checkout's sources.
    pub(crate) source: PathBuf,
    pub(crate) target: PathBuf,
    _lock: File,
}

impl Build {
    /// Waits until no other checkout uses the build of this name, and brings its sources up to date.
    #[expect(clippy::disallowed_methods, reason = "automation, not the broker")]
    pub(crate) fn open(name: &str) -> Result<Build> {
        let directory = directory()?.join("builds").join(name);
        fs::create_dir_all(&directory).with_context(|| directory.display().to_string())?;
        let lock = File::create(directory.join("lock"))?;
        if lock.try_lock().is_err() {
            println!("    waiting: another checkout builds {name}");
            lock.lock()?;
        }

        let source = directory.join("source");
        let target = directory.join("target");
        fs::create_dir_all(&source)?;
        let checkout = tidy::root()?;
        for part in SOURCES {
            mirror(&checkout.join(part), &source.join(part))?;
        }
        Ok(Build { source, target, _lock: lock })
    }

    /// Runs cargo in one of the directories of the sources, with this build's target directory; returns
    /// whether it succeeded.
    pub(crate) fn run(&self, directory: &str, cargo: &mut Command) -> Result<bool> {
        cargo.env("CARGO_TARGET_DIR", &self.target).current_dir(self.source.join(directory));
        let succeeded = cargo.status().context("cargo cannot be started")?.success();
        // Cargo has updated the lock file if a dependency has changed.
        let lock = Path::new(directory).join("Cargo.lock");
        mirror(&self.source.join(&lock), &tidy::root()?.join(&lock))?;
        Ok(succeeded)
    }
}

/// Makes `to` a copy of `from`. A file that is the same already keeps its time.
#[expect(clippy::disallowed_methods, reason = "automation, not the broker")]
fn mirror(from: &Path, to: &Path) -> Result<()> {
    let context = || format!("cannot copy {} to {}", from.display(), to.display());
    if !from.is_dir() {
        let content = fs::read(from).with_context(context)?;
        if !fs::read(to).is_ok_and(|old| old == content) {
            remove(to)?;
            fs::write(to, content).with_context(context)?;
        }
        return Ok(());
    }

    if !to.is_dir() {
        remove(to)?;
        fs::create_dir(to).with_context(context)?;
    }

    let mut names = Vec::new();
    for entry in fs::read_dir(from).with_context(context)? {
        let name = entry?.file_name();
        if !NOT_SOURCES.iter().any(|other| name == *other) {
            mirror(&from.join(&name), &to.join(&name))?;
            names.push(name);
        }
    }

    for entry in fs::read_dir(to).with_context(context)? {
        let entry = entry?;
        if !names.contains(&entry.file_name()) {
            remove(&entry.path())?;
        }
    }
    Ok(())
}

#[expect(clippy::disallowed_methods, reason = "automation, not the broker")]
fn remove(path: &Path) -> Result<()> {
    let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    match removed {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            bail!("cannot remove {}: {error}", path.display())
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
