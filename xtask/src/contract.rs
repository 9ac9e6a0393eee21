//! `cargo xtask contract`: every rule, for every way in, under every event.
//!
//! The program is in `compat/faults/contract`, and writes `docs/contract.md`.

use std::process::ExitCode;

use anyhow::Result;

use crate::python;

/// Runs the subcommand.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode> {
    python::build_and_run("compat/faults/contract/run.py", arguments, &["--binary"])
}
