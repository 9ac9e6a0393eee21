//! `cargo xtask crash trials`: runs the crash tests of `crates/base/log` and `crates/cluster/metadata` with many seeds,
//! optimized.
//!
//! Does not know what a trial is. It passes seeds to the tests, shows their output, and saves their
//! figures.

use std::io::{BufRead, BufReader};
use std::process::{Command, ExitCode, Stdio};

use anyhow::{Context, Result, bail};
use serde_json::{Map, Value, json};

use super::reports;
use crate::tidy;

const HELP: &str = "cargo xtask crash trials [--trials N] [--from SEED] [--seed SEED] [--only KIND]

  --trials N   how many trials of the log (default 200000), each with its own seed; for every twenty of
               them there is one of compaction
  --from SEED  the first seed (default 0); continue a long search where the last one ended
  --seed SEED  replays one trial of the log, or of the kind that --only names, and prints each step
  --only KIND  runs only trials of `log` or `compaction`, and saves no figures
";

/// The default number of trials of the log.
const TRIALS: u64 = 200_000;
/// How many trials of the log there are for each of compaction.
const FOR_EACH_OF_COMPACTION: u64 = 20;

/// Trials that are tests of `crates/base/log`.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Kind {
    /// The name of the test program.
    name: &'static str,
    /// The name in the figures and after `--only`.
    figures: &'static str,
    /// The start of the test's name.
    trials: &'static str,
    /// The prefix of the environment variables with its seeds.
    variables: &'static str,
}

const LOG: Kind = Kind {
    name: "crash",
    figures: "log",
    trials: "nothing_acknowledged",
    variables: "WALSER_CRASH",
};

const COMPACTION: Kind = Kind {
    name: "compaction",
    figures: "compaction",
    trials: "the_last_value",
    variables: "WALSER_COMPACTION",
};

pub(crate) fn run(arguments: &[String]) -> Result<ExitCode> {
    let mut trials = TRIALS;
    let mut from = 0;
    let mut seed = None;
    let mut only = None;
    let mut rest = arguments.iter();
    while let Some(name) = rest.next() {
        let mut value = || rest.next().with_context(|| format!("{name} needs a value"));
        let mut number = || -> Result<u64> {
            let value = value()?;
            value.parse().with_context(|| format!("{name} needs a number, not {value}"))
        };
        match name.as_str() {
            "--trials" => trials = number()?,
            "--from" => from = number()?,
            "--seed" => seed = Some(number()?),
            "--only" => {
                let kind = value()?;
                let known = [LOG, COMPACTION].into_iter().find(|known| known.figures == kind);
                only = Some(known.with_context(|| format!("no trials of {kind}\n\n{HELP}"))?);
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
        let passed = only.unwrap_or(LOG).replay(seed)?;
        return Ok(if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE });
    }
    if let Some(kind) = only {
        let report = kind.search(trials, from)?;
        return Ok(if report.is_some() { ExitCode::SUCCESS } else { ExitCode::FAILURE });
    }

    let mut figures = Map::new();
    let mut planted = Vec::new();
    for kind in [LOG, COMPACTION] {
        let (passed, lines) = test(&kind.command(), "planted_bugs", &[])?;
        let noticed: Vec<Value> = lines.iter().filter_map(|line| planted_bug(line)).collect();
        if !passed || noticed.is_empty() {
            bail!("the trials did not catch a planted bug, so they would prove nothing");
        }
        planted.extend(noticed);
    }
    figures.insert("planted".to_owned(), Value::Array(planted));

    for (kind, share) in [(LOG, 1), (COMPACTION, FOR_EACH_OF_COMPACTION)] {
        let Some(report) = kind.search(trials.div_ceil(share), from / share)? else {
            return Ok(ExitCode::FAILURE);
        };
        figures.insert(kind.figures.to_owned(), report);
    }

    let metadata = ["test", "--quiet", "--package", "walser-metadata", "--lib"];
    let (passed, lines) = test(&metadata, "quorum::tests::crash", &[])?;
    let crashes = lines.iter().filter_map(|line| line.split_once(" crashes over "));
    // Dots of the test runner may stand before the number.
    let counts = crashes.map(|(count, _)| count.trim_start_matches('.').trim().parse::<u64>());
    let crashes: u64 = counts.filter_map(std::result::Result::ok).sum();
    if !passed || crashes == 0 {
        bail!("the crash tests of the metadata log failed, or there were none");
    }
    figures.insert("metadata".to_owned(), json!({ "crashes": crashes }));
    keep(&Value::Object(figures))?;
    Ok(ExitCode::SUCCESS)
}

impl Kind {
    fn command(self) -> [&'static str; 7] {
        ["test", "--release", "--quiet", "--package", "walser-log", "--test", self.name]
    }

    fn replay(self, seed: u64) -> Result<bool> {
        let variable = format!("{}_SEED", self.variables);
        let seed = seed.to_string();
        let (passed, lines) = test(&self.command(), self.trials, &[(&variable, &seed)])?;
        // A filter that matches no test succeeds too.
        Ok(passed && lines.iter().any(|line| line.contains(" 1 passed")))
    }

    /// Runs trials and returns their figures, or `None` if one failed.
    fn search(self, trials: u64, from: u64) -> Result<Option<Value>> {
        println!("-- {trials} trials of {}, starting with seed {from}", self.figures);
        let names = (format!("{}_TRIALS", self.variables), format!("{}_FROM", self.variables));
        let counts = (trials.to_string(), from.to_string());
        let seeds = [(&*names.0, &*counts.0), (&*names.1, &*counts.1)];
        let (passed, lines) = test(&self.command(), self.trials, &seeds)?;

        if !passed {
            println!(
                "a trial failed; `cargo xtask crash trials --only {} --seed SEED` replays it",
                self.figures
            );
            return Ok(None);
        }

        let report = lines.iter().find_map(|line| line.strip_prefix("REPORT "));
        Ok(Some(serde_json::from_str(report.context("the trials printed no report")?)?))
    }
}

/// `planted: NAME; noticed by trial N: WHY`.
fn planted_bug(line: &str) -> Option<Value> {
    let (name, rest) = line.strip_prefix("planted: ")?.split_once("; noticed by trial ")?;
    let (trial, _) = rest.split_once(": ")?;
    Some(json!({ "bug": name, "noticed by trial": trial.parse::<u64>().ok()? }))
}

/// Runs the tests of that name; prints and returns their output.
fn test(command: &[&str], name: &str, seeds: &[(&str, &str)]) -> Result<(bool, Vec<String>)> {
    let mut child = Command::new("cargo")
        .args(command)
        .args([name, "--", "--nocapture"])
        .envs(seeds.iter().copied())
        .current_dir(tidy::root()?)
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
fn keep(figures: &Value) -> Result<()> {
    let directory = reports()?;
    std::fs::create_dir_all(&directory)?;
    let text = format!("{}\n", serde_json::to_string_pretty(figures)?);
    std::fs::write(directory.join("trials.json"), text).context("cannot write trials.json")
}
