//! `cargo xtask contract`: every rule, for every way in, under every event.
//!
//! Owns the runs of the full check. The program is in `compat/faults/contract`, and writes `docs/contract.md`.

use std::process::ExitCode;

use anyhow::Result;

use crate::ci::words;
use crate::python;

/// Runs the verb.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode> {
    python::build_and_run("compat/faults/contract/run.py", arguments, &["--binary"])
}

/// Runs the upgrade from the newest release, every event, and the planted bugs, which prove that each rule can fail.
pub(crate) fn full() -> Result<ExitCode> {
    for arguments in ["--event upgrade --from-newest", "", "--plant"] {
        let code = run(&words(arguments))?;
        if code != ExitCode::SUCCESS {
            return Ok(code);
        }
    }
    Ok(ExitCode::SUCCESS)
}
