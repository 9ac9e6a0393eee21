//! `cargo xtask full`: runs checks in their full size, and records each run. All of them together
//! take hours.
//!
//! A failed check does not stop the others; the last lines say what failed.

mod checkout;
mod checks;
mod record;
mod stale;

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use self::record::Run;
use crate::steps::{self, Outcome, Step};
use crate::{paths, python};

const HELP: &str = "cargo xtask full [--list] [--stale [--minutes N]] [CHECK...]

Runs all checks in full size, or those named, and records each run in docs/checks.md.

  --stale      only those that have not passed on this code, the most overdue first
  --minutes N  starts a check only if its last duration fits into what is left of N minutes;
               a check is never cut short, and the build of the broker does not count
  --list       prints what would run
";

#[derive(Debug, Default, PartialEq, Eq)]
struct Options {
    check_names: Vec<String>,
    lists: bool,
    shows_help: bool,
    only_stale: bool,
    time_limit: Option<Duration>,
}

impl Options {
    fn parse(arguments: &[String]) -> Result<Options> {
        let mut options = Options::default();
        let mut words = arguments
            .iter()
            .flat_map(|argument| argument.splitn(2, '='));
        while let Some(word) = words.next() {
            match word {
                "--help" | "-h" => options.shows_help = true,
                "--list" => options.lists = true,
                "--stale" => options.only_stale = true,
                "--minutes" => {
                    let minutes = words.next().and_then(|text| text.parse::<u32>().ok());
                    let minutes = minutes.context("--minutes takes a whole number")?;
                    options.time_limit = Some(Duration::from_mins(minutes.into()));
                }
                _ if word.starts_with('-') => bail!("unknown option {word}; see --help"),
                _ => options
                    .check_names
                    .push(checks::find_by_name(word)?.name.to_owned()),
            }
        }

        ensure!(
            options.only_stale || options.time_limit.is_none(),
            "--minutes needs --stale"
        );
        Ok(options)
    }
}

/// Runs `cargo xtask full`: the named checks or all, each in its full size. With `--stale`, only
/// those that have not passed on this code. With `--minutes`, it postpones a check whose expected
/// duration no longer fits.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode> {
    let options = Options::parse(arguments)?;
    if options.shows_help {
        println!("{HELP}");
    }

    let root = paths::repo_root()?;
    let runs = record::read(&root)?;
    let mut names: Vec<&str> = options.check_names.iter().map(String::as_str).collect();
    if names.is_empty() {
        names = checks::names();
    }
    if options.only_stale {
        names = stale::overdue(&names, &runs, |commit| {
            checkout::matches_commit(&root, commit)
        });
    }
    if names.is_empty() {
        println!("nothing is overdue");
        return Ok(ExitCode::SUCCESS);
    }

    let only_lists = options.lists || options.shows_help;
    let mut time_left = options.time_limit.unwrap_or(Duration::MAX);
    let mut outcomes = Vec::new();
    let mut postponed = Vec::new();
    for &name in &names {
        let step = checks::find_by_name(name)?;
        let expected_duration = stale::expected_duration(name, &runs);
        if expected_duration > time_left {
            postponed.push(format!(
                "{name} ({})",
                expected_duration.as_secs().div_ceil(60)
            ));
        } else if only_lists {
            println!("  {name:<14} {}", step.description);
            time_left -= expected_duration;
        } else {
            let outcome = run_and_record(&root, step)?;
            time_left = time_left.saturating_sub(Duration::from_secs(outcome.seconds));
            outcomes.push(outcome);
        }
    }

    if !postponed.is_empty() {
        println!(
            "\nstill overdue, with their expected minutes: {}",
            postponed.join(", ")
        );
    }
    if !only_lists {
        ensure!(
            !outcomes.is_empty(),
            "no overdue check fits; give more --minutes"
        );
        steps::summarize(&outcomes, names.len())?;
    }
    Ok(ExitCode::SUCCESS)
}

/// The commit of a check's last run. Fails unless that run has passed on a clean commit.
pub(crate) fn passed_commit(root: &Path, name: &str) -> Result<String> {
    record::passed_commit(&record::read(root)?, name)
}

/// Runs a check, and records its result, commit and duration in `docs/checks.md`. A check that
/// could not begin keeps its earlier record. The duration leaves out the build of the broker, which
/// only the first check pays for.
fn run_and_record(root: &Path, step: &Step) -> Result<Outcome> {
    let commit = checkout::current_commit(root)?;
    // A `+` marks code that differs from the commit.
    if commit.ends_with('+') {
        println!(
            "== {} will stay overdue: `git status` lists changes, or XTASK_BINARY is set",
            step.name
        );
    }

    let earlier_build_seconds = python::build_seconds();
    let mut outcome = steps::run_one(step);
    if !outcome.has_begun {
        return Ok(outcome);
    }
    outcome.seconds = outcome
        .seconds
        .saturating_sub(python::build_seconds() - earlier_build_seconds);

    let run = Run {
        passed: outcome.passed,
        commit,
        ended_at: checkout::utc_now()?,
        seconds: outcome.seconds,
    };
    record::add(root, &checks::names(), step.name, run)?;
    Ok(outcome)
}

#[cfg(test)]
mod tests;
