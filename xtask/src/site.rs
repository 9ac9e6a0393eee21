//! `cargo xtask site`: builds `docs` as a site with a search, and checks its links
//! (`compat/packages/site/run.py`).

use std::process::{Command, ExitCode};

use crate::{commands, paths};

/// Runs the subcommand; the arguments are the script's own.
pub(crate) fn run(arguments: &[String]) -> anyhow::Result<ExitCode> {
    let script = paths::repo_root()?.join("compat/packages/site/run.py");
    commands::run_checked(Command::new("python3").arg(script).args(arguments))
        .map(|()| ExitCode::SUCCESS)
}
