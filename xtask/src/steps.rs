//! A list of checks, run one after another: each is timed, and a table of the times ends the run.
//!
//! `cargo xtask ci` and `cargo xtask full` are two such lists. Does not know what a check does.

use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context, Result, bail};

use crate::packages::{self, Program};

/// A check.
pub(crate) struct Step {
    /// What it is called on the command line.
    pub(crate) name: &'static str,
    /// What it checks, in one line.
    pub(crate) description: &'static str,
    /// Programs it starts, which are installed if they are missing.
    pub(crate) required_programs: &'static [&'static Program],
    /// Runs it; anything but success or an exit code of zero is a failure.
    pub(crate) run: fn() -> Result<ExitCode>,
}

/// The context of an error that came before a check began, and so is no verdict of that check.
#[derive(Debug)]
pub(crate) struct NotBegun;

impl std::fmt::Display for NotBegun {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the check could not begin")
    }
}

/// What became of one check.
pub(crate) struct Outcome {
    name: &'static str,
    pub(crate) has_begun: bool,
    pub(crate) passed: bool,
    pub(crate) seconds: u64,
    cpu_seconds: Option<u64>,
}

impl Outcome {
    fn summary_line(&self) -> String {
        let Outcome { name, seconds, .. } = self;
        let verdict = if self.passed { "passed" } else { "FAILED" };
        let cpu = self.cpu_seconds.map(|cpu| format!(", {cpu} s of CPU time"));
        format!(
            "{name:<13} {verdict} after {seconds} s{}",
            cpu.unwrap_or_default()
        )
    }
}

/// Runs the checks until one fails. An error names it.
pub(crate) fn run(steps: &[&Step]) -> Result<()> {
    let mut outcomes: Vec<Outcome> = Vec::new();
    for step in steps {
        if outcomes.iter().all(|outcome| outcome.passed) {
            outcomes.push(run_one(step));
        }
    }
    summarize(&outcomes, steps.len())
}

/// Installs the programs that a check needs, runs it, and prints whether it has passed and how long
/// it took.
#[expect(clippy::disallowed_methods, reason = "automation, not the broker")]
pub(crate) fn run_one(step: &Step) -> Outcome {
    println!("== {}: {}", step.name, step.description);
    let start = Instant::now();
    let cpu_before = children_cpu_seconds();

    let result = packages::install(step.required_programs)
        .context(NotBegun)
        .and_then(|()| (step.run)());
    if let Err(error) = &result {
        println!("{}: {error:#}", step.name);
    }

    let outcome = Outcome {
        name: step.name,
        has_begun: !result.as_ref().is_err_and(anyhow::Error::is::<NotBegun>),
        passed: result.is_ok_and(|code| code == ExitCode::SUCCESS),
        seconds: start.elapsed().as_secs(),
        cpu_seconds: children_cpu_seconds()
            .zip(cpu_before)
            .map(|(after, before)| after - before),
    };
    println!("== {}", outcome.summary_line());
    outcome
}

/// Prints the table of a run that had `planned` checks. An error names those that failed.
pub(crate) fn summarize(outcomes: &[Outcome], planned: usize) -> Result<()> {
    println!("\n{} of {planned} checks ran:", outcomes.len());
    outcomes
        .iter()
        .for_each(|outcome| println!("  {}", outcome.summary_line()));
    let failed: Vec<&str> = outcomes
        .iter()
        .filter(|outcome| !outcome.passed)
        .map(|outcome| outcome.name)
        .collect();
    if !failed.is_empty() {
        bail!("failed: {}", failed.join(", "));
    }
    Ok(())
}

/// CPU time of all programs that this one has started and that have ended. It tells a check that
/// has much to do from a machine that is busy with something else. Only Linux says it.
fn children_cpu_seconds() -> Option<u64> {
    const TICKS_PER_SECOND: u64 = 100;
    let text = std::fs::read_to_string("/proc/self/stat").ok()?;
    // After the program's name, which may hold anything: fields 16 and 17 of proc(5), of which 3 is
    // the first here.
    let mut fields = text.rsplit_once(") ")?.1.split(' ').skip(13);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some((user + system) / TICKS_PER_SECOND)
}

#[cfg(test)]
mod tests;
