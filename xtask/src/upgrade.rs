//! `cargo xtask upgrade`: a cluster of each release is upgraded node by node under load.
//!
//! Owns the runs of the full check. The program is in `compat/faults/upgrade`.

use std::process::ExitCode;

use anyhow::Result;

use crate::ci::words;
use crate::python;

/// Runs the verb.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode> {
    python::build_and_run("compat/faults/upgrade/run.py", arguments, &["--new"])
}

/// Runs every order from a release, and then one with planted faults, which proves that the check sees them.
pub(crate) fn full(commit: &str) -> Result<ExitCode> {
    match run(&words(&format!("--release {commit}")))? {
        code if code == ExitCode::SUCCESS => {
            run(&words(&format!("--release {commit} --planted --order leader-first")))
        }
        code => Ok(code),
    }
}

/// Runs a cluster in which some nodes are built without their optional protocols.
pub(crate) fn slim() -> Result<ExitCode> {
    match crate::ci::cargo(&["build", "--no-default-features", "--target-dir", "target/slim"])? {
        code if code == ExitCode::SUCCESS => {
            python::build_and_run("compat/faults/upgrade/slim.py", &words("target/slim/debug/walser"), &[])
        }
        code => Ok(code),
    }
}
