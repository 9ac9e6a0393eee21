//! `cargo xtask compat`: builds the release binary and runs the real clients against it
//! (`compat/clients/kafka/run.py`).

use std::process::ExitCode;

use crate::python;

/// Runs the subcommand; the arguments are `compat/clients/kafka/run.py`'s own (`--help` lists
/// them).
pub(crate) fn run(arguments: &[String]) -> anyhow::Result<ExitCode> {
    python::build_and_run(
        "compat/clients/kafka/run.py",
        arguments,
        &["--binary", "--kafka", "--bootstrap", "--install-only"],
    )
}
