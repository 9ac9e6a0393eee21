//! `cargo xtask pytest`: the checks under `compat/`, with the pinned pytest.
//!
//! The steps of `ci` and `full` select their tests here. Does not know what a test runs: its
//! markers say whether CI wants it.

use std::process::ExitCode;

use anyhow::Result;

use crate::python;

const PROGRAM: &str = "compat/pinned_pytest.py";
/// With these options pytest starts no broker, or has been given one.
const WITHOUT_BUILD: [&str; 5] = [
    "--binary",
    "--collect-only",
    "--co",
    "--markers",
    "--fixtures",
];

/// Runs the subcommand; the arguments are pytest's own. Without a path, it looks at all of
/// `compat`.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode> {
    let mut arguments = arguments.to_vec();
    if !arguments
        .iter()
        .any(|argument| argument.starts_with("compat"))
    {
        arguments.insert(0, "compat".to_owned());
    }
    python::build_and_run(PROGRAM, &arguments, &WITHOUT_BUILD)
}

/// Runs the tests of a selection that have the marker `ci`.
pub(crate) fn ci(selection: &str) -> Result<ExitCode> {
    python::build_and_run(PROGRAM, &pytest_args(selection, "ci"), &[])
}

/// Runs the tests of a selection in their full size.
pub(crate) fn full(selection: &str) -> Result<ExitCode> {
    python::build_and_run(PROGRAM, &pytest_args(selection, "not short"), &[])
}

/// Runs tests that start no broker, and so does not build one.
pub(crate) fn without_broker(selection: &str) -> Result<ExitCode> {
    python::run(PROGRAM, &pytest_args(selection, "not short"))
}

/// A selection has paths or test ids below `compat`, with spaces between them.
///
/// The output is not captured, so a long check shows its progress and its figures.
fn pytest_args(selection: &str, markers: &str) -> Vec<String> {
    let tests = selection
        .split_whitespace()
        .map(|test| format!("compat/{test}"));
    let options = ["--verbose", "--capture=no", "--no-header", "-m", markers];
    tests.chain(options.map(str::to_owned)).collect()
}
