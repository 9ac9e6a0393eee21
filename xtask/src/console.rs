//! `cargo xtask console`: checks the console's sources, and runs its tests in Chromium against the
//! release binary.
//!
//! The checks prove that the committed files, which the broker embeds, are what the sources give.

use std::process::{Command, ExitCode};

use anyhow::{Context, Result, ensure};

use crate::packages::{self, CHROMIUM, NPM};
use crate::{paths, python};

/// Runs the subcommand; the arguments are those of `playwright test`.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode> {
    _ = check()?;
    packages::install(&[&CHROMIUM])?;
    python::build_broker()?;
    npm("test --", arguments)
}

/// Checks types, lints and the embedded files, without a browser.
pub(crate) fn check() -> Result<ExitCode> {
    packages::install(&[&NPM])?;
    _ = npm("ci", &[])?;
    npm("run check", &[])
}

fn npm(subcommand: &str, extra_args: &[String]) -> Result<ExitCode> {
    let directory = paths::repo_root()?.join("crates/http/console");
    let status = Command::new("npm")
        .args(subcommand.split(' '))
        .args(extra_args)
        .current_dir(directory)
        .status();
    ensure!(
        status.context("cannot start npm")?.success(),
        "`npm {subcommand}` failed"
    );
    Ok(ExitCode::SUCCESS)
}
