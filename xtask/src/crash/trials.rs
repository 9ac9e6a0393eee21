//! `cargo xtask crash trials`: runs the crash tests of `crates/base/log` and
//! `crates/cluster/metadata` with many seeds, optimized.
//!
//! Does not know what a trial is. It passes seeds to the tests, shows their output, and saves their
//! figures.

use std::io::{BufRead, BufReader};
use std::process::{Command, ExitCode, Stdio};

use anyhow::{Context, Result, bail};
use serde_json::{Map, Value, json};

use crate::paths;

const HELP: &str = "cargo xtask crash trials [--trials N] [--from SEED] [--seed SEED] [--only KIND]

  --trials N   how many trials of the log (default 200000), each with its own seed; for every twenty of
               them there is one of compaction
  --from SEED  the first seed (default 0); continue a long search where the last one ended
  --seed SEED  replays one trial of the log, or of the kind that --only names, and prints each step
  --only KIND  runs only trials of `log` or `compaction`, and saves no figures
";

/// The default number of trials of the log.
const DEFAULT_TRIALS: u64 = 200_000;
/// How many trials of the log there are for each of compaction.
const LOG_TRIALS_PER_COMPACTION_TRIAL: u64 = 20;

/// A test of `crates/base/log` that runs trials: seeded operations and a crash on a simulated disk.
#[derive(Clone, Copy, PartialEq, Eq)]
struct TrialSuite {
    /// The name of the test program.
    test_binary: &'static str,
    /// The name in the report and after `--only`.
    label: &'static str,
    /// The start of the test's name.
    test_filter: &'static str,
    /// The prefix of the environment variables with its seeds.
    env_prefix: &'static str,
}

const LOG: TrialSuite = TrialSuite {
    test_binary: "crash",
    label: "log",
    test_filter: "nothing_acknowledged",
    env_prefix: "WALSER_CRASH",
};

const COMPACTION: TrialSuite = TrialSuite {
    test_binary: "compaction",
    label: "compaction",
    test_filter: "the_last_value",
    env_prefix: "WALSER_COMPACTION",
};

/// Runs `cargo xtask crash trials`: seeded crash tests on a simulated disk, of the log, compaction
/// and the metadata log. A complete run first checks that the tests catch deliberately planted
/// bugs, and at the end saves its counts as JSON.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode> {
    let mut trials = DEFAULT_TRIALS;
    let mut first_seed = 0;
    let mut seed = None;
    let mut only_suite = None;
    let mut rest = arguments.iter();
    while let Some(name) = rest.next() {
        let mut value = || rest.next().with_context(|| format!("{name} needs a value"));
        let mut parse_number = || -> Result<u64> {
            let value = value()?;
            value
                .parse()
                .with_context(|| format!("{name} needs a number, not {value}"))
        };
        match name.as_str() {
            "--trials" => trials = parse_number()?,
            "--from" => first_seed = parse_number()?,
            "--seed" => seed = Some(parse_number()?),
            "--only" => {
                let kind = value()?;
                let suite = [LOG, COMPACTION]
                    .into_iter()
                    .find(|suite| suite.label == kind);
                only_suite = Some(suite.with_context(|| format!("no trials of {kind}\n\n{HELP}"))?);
            }
            "--help" | "-h" => {
                print!("{HELP}");
                return Ok(ExitCode::SUCCESS);
            }
            other => bail!("unknown argument {other}\n\n{HELP}"),
        }
    }
    if trials == 0 {
        bail!("--trials must be at least 1");
    }
    if let Some(seed) = seed {
        let passed = only_suite.unwrap_or(LOG).replay(seed)?;
        return Ok(if passed {
            ExitCode::SUCCESS
        } else {
            ExitCode::FAILURE
        });
    }
    if let Some(kind) = only_suite {
        let report = kind.run_trials(trials, first_seed)?;
        return Ok(if report.is_some() {
            ExitCode::SUCCESS
        } else {
            ExitCode::FAILURE
        });
    }

    let mut results = Map::new();
    let mut caught_bugs = Vec::new();
    for kind in [LOG, COMPACTION] {
        let (passed, lines) = run_cargo_test(&kind.cargo_args(), "planted_bugs", &[])?;
        let suite_bugs: Vec<Value> = lines
            .iter()
            .filter_map(|line| parse_caught_bug(line))
            .collect();
        if !passed || suite_bugs.is_empty() {
            bail!("the trials did not catch a planted bug, so they would prove nothing");
        }
        caught_bugs.extend(suite_bugs);
    }
    results.insert("planted".to_owned(), Value::Array(caught_bugs));

    for (kind, divisor) in [(LOG, 1), (COMPACTION, LOG_TRIALS_PER_COMPACTION_TRIAL)] {
        let Some(report) = kind.run_trials(trials.div_ceil(divisor), first_seed / divisor)? else {
            return Ok(ExitCode::FAILURE);
        };
        results.insert(kind.label.to_owned(), report);
    }

    let metadata_args = ["test", "--quiet", "--package", "walser-metadata", "--lib"];
    let (passed, lines) = run_cargo_test(&metadata_args, "quorum::tests::crash", &[])?;
    let crashes = lines
        .iter()
        .filter_map(|line| line.split_once(" crashes over "));
    // Dots of the test runner may stand before the number.
    let counts = crashes.map(|(count, _)| count.trim_start_matches('.').trim().parse::<u64>());
    let crashes: u64 = counts.filter_map(std::result::Result::ok).sum();
    if !passed || crashes == 0 {
        bail!("the crash tests of the metadata log failed, or there were none");
    }
    results.insert("metadata".to_owned(), json!({ "crashes": crashes }));
    save_report(&Value::Object(results))?;
    Ok(ExitCode::SUCCESS)
}

impl TrialSuite {
    fn cargo_args(self) -> [&'static str; 7] {
        [
            "test",
            "--release",
            "--quiet",
            "--package",
            "walser-log",
            "--test",
            self.test_binary,
        ]
    }

    /// Runs the trial of one seed, and returns whether it has passed.
    fn replay(self, seed: u64) -> Result<bool> {
        let variable = format!("{}_SEED", self.env_prefix);
        let seed = seed.to_string();
        let (passed, lines) =
            run_cargo_test(&self.cargo_args(), self.test_filter, &[(&variable, &seed)])?;
        // A filter that matches no test succeeds too.
        Ok(passed && lines.iter().any(|line| line.contains(" 1 passed")))
    }

    /// Runs `trials` crash trials with consecutive seeds. Returns the JSON report that the test
    /// prints, or `None` if a trial failed.
    fn run_trials(self, trials: u64, first_seed: u64) -> Result<Option<Value>> {
        println!(
            "-- {trials} trials of {}, starting with seed {first_seed}",
            self.label
        );
        let trials_variable = format!("{}_TRIALS", self.env_prefix);
        let from_variable = format!("{}_FROM", self.env_prefix);
        let env_vars = [
            (&*trials_variable, &*trials.to_string()),
            (&from_variable, &first_seed.to_string()),
        ];
        let (passed, lines) = run_cargo_test(&self.cargo_args(), self.test_filter, &env_vars)?;

        if !passed {
            println!(
                "a trial failed; `cargo xtask crash trials --only {} --seed SEED` replays it",
                self.label
            );
            return Ok(None);
        }

        let report = lines.iter().find_map(|line| line.strip_prefix("REPORT "));
        Ok(Some(serde_json::from_str(
            report.context("the trials printed no report")?,
        )?))
    }
}

/// Parses a test's line `planted: NAME; noticed by trial N: WHY`, which says that a deliberate bug
/// was caught.
fn parse_caught_bug(line: &str) -> Option<Value> {
    let (name, rest) = line
        .strip_prefix("planted: ")?
        .split_once("; noticed by trial ")?;
    let (trial, _) = rest.split_once(": ")?;
    Some(json!({ "bug": name, "noticed by trial": trial.parse::<u64>().ok()? }))
}

/// Runs the tests that match `filter`, and prints their output except for the JSON report. Returns
/// whether they have passed, and all their lines.
fn run_cargo_test(
    cargo_args: &[&str],
    filter: &str,
    env_vars: &[(&str, &str)],
) -> Result<(bool, Vec<String>)> {
    let mut child = Command::new("cargo")
        .args(cargo_args)
        .args([filter, "--", "--nocapture"])
        .envs(env_vars.iter().copied())
        .current_dir(paths::repo_root()?)
        .stdout(Stdio::piped())
        .spawn()
        .context("cargo cannot be started")?;

    let mut lines = Vec::new();
    for line in BufReader::new(child.stdout.take().context("the tests have no output")?).lines() {
        let line = line?;
        if !line.trim().is_empty() && !line.starts_with("REPORT ") {
            println!("{line}");
        }
        lines.push(line);
    }
    Ok((child.wait()?.success(), lines))
}

#[expect(clippy::disallowed_methods, reason = "automation, not the broker")]
fn save_report(report: &Value) -> Result<()> {
    let directory = paths::reports_dir()?;
    std::fs::create_dir_all(&directory)?;
    let text = format!("{}\n", serde_json::to_string_pretty(report)?);
    std::fs::write(directory.join("trials.json"), text).context("cannot write trials.json")
}
