//! `cargo xtask differential`: the tests of `compat/peers/differential`, which hold our codec
//! against others.

use std::process::{Command, ExitCode};

use anyhow::{Result, ensure};

use crate::cache::CachedBuild;

/// Runs the tests that compare our Kafka codec with other implementations. The arguments are those
/// of `cargo test`.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode> {
    let build = CachedBuild::open("differential")?;
    ensure!(
        arguments.is_empty() || selects_a_test(&build, arguments)?,
        "no test fits {arguments:?}"
    );
    let passed = build.run_cargo(
        "compat/peers/differential",
        Command::new("cargo").arg("test").args(arguments),
    )?;
    Ok(if passed {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// Whether `cargo test` with these arguments selects any test. A filter that matches none would
/// succeed silently.
fn selects_a_test(build: &CachedBuild, arguments: &[String]) -> Result<bool> {
    let (listing, writer) = std::io::pipe()?;
    let mut list = Command::new("cargo");
    list.arg("test").args(arguments);
    if !arguments.iter().any(|argument| argument == "--") {
        list.arg("--");
    }
    build.run_cargo(
        "compat/peers/differential",
        list.arg("--list").stdout(writer),
    )?;
    // The command holds the pipe's writer, and the read ends only when that is closed.
    drop(list);
    Ok(std::io::read_to_string(listing)?
        .lines()
        .any(|line| line.ends_with(": test")))
}
