//! `cargo xtask console`: checks the console's sources, and runs its tests in Chromium against the release binary.
//!
//! The checks prove that the committed files, which the broker embeds, are what the sources give.

use std::process::{Command, ExitCode};

use anyhow::{Context, Result, ensure};

use crate::packages::{self, CHROMIUM, NPM};
use crate::{python, tidy};

/// Runs the verb; the arguments are those of `playwright test`.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode> {
    check()?;
    packages::install(&[&CHROMIUM])?;
    python::build_broker()?;
    npm("test --", arguments)
}

/// Checks types, lints and the embedded files, without a browser.
pub(crate) fn check() -> Result<ExitCode> {
    packages::install(&[&NPM])?;
    npm("ci", &[])?;
    npm("run check", &[])
}

fn npm(words: &str, more: &[String]) -> Result<ExitCode> {
    let folder = tidy::root()?.join("crates/http/console");
    let status = Command::new("npm").args(words.split(' ')).args(more).current_dir(folder).status();
    ensure!(status.context("cannot start npm")?.success(), "`npm {words}` failed");
    Ok(ExitCode::SUCCESS)
}
