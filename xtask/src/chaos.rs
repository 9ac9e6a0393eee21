//! `cargo xtask chaos`: a cluster of real processes under faults, and the check of everything its
//! clients saw.
//!
//! The programs are in `compat/faults/chaos`. They write their figures as JSON to
//! `target/reliability`.

use std::process::ExitCode;

use anyhow::Result;

use crate::python;

/// Runs the subcommand.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode> {
    python::build_and_run(
        "compat/faults/chaos/run.py",
        arguments,
        &["--binary", "--kafka", "--self-test"],
    )
}
