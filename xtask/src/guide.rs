//! `cargo xtask guide`: builds the release binary and runs the commands of docs/guide
//! (`compat/packages/guide/run.py`).

use std::process::ExitCode;

use crate::python;

/// Runs the subcommand; the arguments are `compat/packages/guide/run.py`'s own (`--help` lists
/// them).
pub(crate) fn run(arguments: &[String]) -> anyhow::Result<ExitCode> {
    python::build_and_run("compat/packages/guide/run.py", arguments, &["--list"])
}
