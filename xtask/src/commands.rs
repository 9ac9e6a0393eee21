//! Runs other programs.

use std::process::{Command, ExitCode};

use anyhow::{Context, Result, bail};

use crate::paths;

pub(crate) fn run_checked(command: &mut Command) -> Result<()> {
    let status = command
        .status()
        .with_context(|| format!("{:?}", command.get_program()))?;
    if !status.success() {
        bail!("{command:?} ended with {status}");
    }
    Ok(())
}

/// The output of a command that must succeed.
pub(crate) fn capture_stdout(command: &mut Command) -> Result<String> {
    let result = command
        .output()
        .with_context(|| format!("{:?}", command.get_program()))?;
    if !result.status.success() {
        let stderr = String::from_utf8_lossy(&result.stderr);
        bail!("{command:?} ended with {}\n{stderr}", result.status);
    }
    String::from_utf8(result.stdout).context("output that is not text")
}

/// Splits a command line into arguments.
pub(crate) fn split_args(line: &str) -> Vec<String> {
    line.split_whitespace().map(str::to_owned).collect()
}

pub(crate) fn cargo(arguments: &[&str]) -> Result<ExitCode> {
    run_in_root(Command::new("cargo").args(arguments))
}

fn run_in_root(command: &mut Command) -> Result<ExitCode> {
    let status = command.current_dir(paths::repo_root()?).status();
    let status =
        status.with_context(|| format!("{:?} cannot be started", command.get_program()))?;
    Ok(if status.success() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}
