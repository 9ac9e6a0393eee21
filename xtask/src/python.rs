//! Runs the Python programs under `compat/`, after building the binary they start.
//!
//! Does not install anything: the programs do that themselves, with Python's standard library.

use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Instant;

use anyhow::{Context, anyhow};

use crate::paths;
use crate::steps::NotBegun;

/// Names the broker that the checks start, instead of the release binary.
/// `compat/harness/install.py` reads it too.
pub(crate) const BINARY_VARIABLE: &str = "XTASK_BINARY";

static BUILD_SECONDS: AtomicU64 = AtomicU64::new(0);

/// How long this process has spent in [`build_broker`].
pub(crate) fn build_seconds() -> u64 {
    BUILD_SECONDS.load(Relaxed)
}

/// Builds the release binary, unless [`BINARY_VARIABLE`] names another one.
#[expect(clippy::disallowed_methods, reason = "automation, not the broker")]
pub(crate) fn build_broker() -> anyhow::Result<()> {
    if std::env::var_os(BINARY_VARIABLE).is_none() {
        let start = Instant::now();
        let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
        let status = Command::new(cargo)
            .args(["build", "--release", "--package", "walser"])
            .current_dir(paths::repo_root()?)
            .status()
            .context("cannot start cargo")?;
        BUILD_SECONDS.fetch_add(start.elapsed().as_secs(), Relaxed);
        if !status.success() {
            return Err(anyhow!("the release binary does not build").context(NotBegun));
        }
    }
    Ok(())
}

/// Runs the Python script `program`. First builds the broker, unless the arguments have `--help` or
/// one of `flags_without_build`.
pub(crate) fn build_and_run(
    program: &str,
    arguments: &[String],
    flags_without_build: &[&str],
) -> anyhow::Result<ExitCode> {
    let skips_build = |argument: &String| {
        let name = argument.split('=').next().unwrap_or_default();
        ["--help", "-h"].contains(&name) || flags_without_build.contains(&name)
    };
    if !arguments.iter().any(skips_build) {
        build_broker()?;
    }

    run(program, arguments)
}

/// Runs the Python script `program` in the root of the checkout, and returns its exit code.
pub(crate) fn run(program: &str, arguments: &[String]) -> anyhow::Result<ExitCode> {
    let root = paths::repo_root()?;
    let status = Command::new("python3")
        .arg(root.join(program))
        .args(arguments)
        .current_dir(&root)
        .status()
        .context("cannot start python3; install Python 3.15 or newer")?;

    Ok(match status.code() {
        Some(code) => ExitCode::from(u8::try_from(code).unwrap_or(1)),
        None => ExitCode::FAILURE,
    })
}
