//! `cargo xtask upgrade`: a cluster of each release is upgraded node by node under load.
//!
//! The program is in `compat/faults/upgrade`.

use std::process::ExitCode;

use anyhow::Result;

use crate::python;

/// Runs the verb.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode> {
    python::build_and_run("compat/faults/upgrade/run.py", arguments, &["--new"])
}
