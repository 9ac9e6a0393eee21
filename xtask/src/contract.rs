//! `cargo xtask contract`: every rule, for every way in, under every event.
//!
//! Owns the runs of the full check. The program is in `compat/contract`, and writes `docs/contract.md`.

use std::process::ExitCode;

use anyhow::Result;

use crate::ci::words;
use crate::python;

/// Runs the verb.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode> {
    python::build_and_run("compat/contract/run.py", arguments, &["--binary"])
}

/// Runs an hour of chaos, which has every event, and then the planted bugs, which prove that each rule can fail.
pub(crate) fn full() -> Result<ExitCode> {
    match run(&words("--chaos 60 --rate 7000"))? {
        code if code == ExitCode::SUCCESS => run(&words("--plant")),
        code => Ok(code),
    }
}
