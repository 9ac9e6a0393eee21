//! `cargo xtask programs`: builds the release binary and runs whole applications against it
//! (`compat/clients/programs/run.py`).

use std::process::ExitCode;

use crate::python;

/// Runs the subcommand; the arguments are `compat/clients/programs/run.py`'s own (`--help` lists
/// them).
pub(crate) fn run(arguments: &[String]) -> anyhow::Result<ExitCode> {
    python::build_and_run("compat/clients/programs/run.py", arguments, &["--binary"])
}
