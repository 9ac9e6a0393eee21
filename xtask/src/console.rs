//! `cargo xtask console`: checks the console's sources, and runs its tests in Chromium against the release binary.
//!
//! The checks prove that the committed files, which the broker embeds, are what the sources give.

use std::process::{Command, ExitCode};

use anyhow::{Context, Result, ensure};

use crate::packages::{self, CHROMIUM, NPM};
use crate::tidy;

/// Runs the verb; the arguments are those of `playwright test`.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode> {
    packages::install(&[&NPM, &CHROMIUM])?;
    let folder = tidy::root()?.join("crates/http/console");
    for (program, words, more) in [
        ("npm", "ci", &[][..]),
        ("npm", "run check", &[]),
        ("cargo", "build --release --package walser", &[]),
        ("npm", "test --", arguments),
    ] {
        let status =
            Command::new(program).args(words.split(' ')).args(more).current_dir(&folder).status();
        let status = status.with_context(|| format!("cannot start {program}"))?;
        ensure!(status.success(), "`{program} {words}` failed");
    }
    Ok(ExitCode::SUCCESS)
}
