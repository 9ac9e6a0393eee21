//! `cargo xtask import`: builds the release binary and imports the log directory of a real Kafka
//! with it (`compat/peers/importing/run.py`).

use std::process::ExitCode;

use crate::python;

/// Runs the subcommand; the arguments are `compat/peers/importing/run.py`'s own (`--help` lists
/// them).
pub(crate) fn run(arguments: &[String]) -> anyhow::Result<ExitCode> {
    python::build_and_run("compat/peers/importing/run.py", arguments, &["--binary"])
}
