//! The directories that several subcommands use.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// The root of the checkout.
pub(crate) fn repo_root() -> Result<PathBuf> {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    Ok(here
        .parent()
        .context("xtask lies in the repository")?
        .to_owned())
}

/// The directory in which the checks with crashes and faults save their results as JSON.
pub(crate) fn reports_dir() -> Result<PathBuf> {
    Ok(repo_root()?.join("target/reliability"))
}
