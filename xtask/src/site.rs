//! `cargo xtask site`: builds `docs` as a site with a search, and checks its links (`compat/packages/site/run.py`).

use std::process::{Command, ExitCode};

use crate::{dist, tidy};

/// Runs the verb; the arguments are the script's own.
pub(crate) fn run(arguments: &[String]) -> anyhow::Result<ExitCode> {
    let script = tidy::root()?.join("compat/packages/site/run.py");
    dist::done(Command::new("python3").arg(script).args(arguments)).map(|()| ExitCode::SUCCESS)
}
