//! `cargo xtask differential`: the tests of `compat/peers/differential`, which hold our codec against others.

use std::process::{Command, ExitCode};

use anyhow::{Result, ensure};

use crate::cache::Build;

/// Runs the verb; the arguments are those of `cargo test`.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode> {
    let build = Build::open("differential")?;
    ensure!(
        arguments.is_empty() || selects_a_test(&build, arguments)?,
        "no test fits {arguments:?}"
    );
    let passed = build
        .run("compat/peers/differential", Command::new("cargo").arg("test").args(arguments))?;
    Ok(if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// A filter that matches no test succeeds too, so this asks for the list first.
fn selects_a_test(build: &Build, arguments: &[String]) -> Result<bool> {
    let (listing, writer) = std::io::pipe()?;
    let mut list = Command::new("cargo");
    list.arg("test").args(arguments);
    if !arguments.iter().any(|argument| argument == "--") {
        list.arg("--");
    }
    build.run("compat/peers/differential", list.arg("--list").stdout(writer))?;
    drop(list);
    Ok(std::io::read_to_string(listing)?.lines().any(|line| line.ends_with(": test")))
}
