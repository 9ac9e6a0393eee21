//! `cargo xtask sim`: builds the simulator, and runs each seed in a process of its own.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use crate::{ci, tidy};

const HELP: &str = "\
cargo xtask sim [--seed N | --minutes N [--from SEED] [--twice]]

Without options, it runs each seed of sim/seeds.txt twice.

  --seed N      prints the history of one seed; WALSER_LOG adds lines
  --minutes N   runs one seed after another, and prints the command for each failure
  --from SEED   the first of those; the default is 1
  --twice       runs each twice, and demands the same hash";

/// A run that takes so much real time hangs.
const SECONDS_MAX: &str = "300";

#[derive(Default)]
struct Options {
    seed: Option<u64>,
    minutes: Option<u64>,
    from: Option<u64>,
    is_repeated: bool,
}

#[expect(clippy::disallowed_methods, reason = "automation, not the broker")]
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode> {
    let mut options = Options::default();
    let mut arguments = arguments.iter();
    while let Some(argument) = arguments.next() {
        let mut number = || {
            arguments
                .next()
                .and_then(|it| it.parse().ok())
                .with_context(|| format!("{argument} needs a number"))
        };
        match argument.as_str() {
            "--seed" => options.seed = Some(number()?),
            "--minutes" => options.minutes = Some(number()?),
            "--from" => options.from = Some(number()?),
            "--twice" => options.is_repeated = true,
            "--help" | "-h" => {
                println!("{HELP}");
                return Ok(ExitCode::SUCCESS);
            }
            other => bail!("unknown argument {other}; --help lists what there is"),
        }
    }

    let simulator = Simulator::build()?;
    let has_passed = if let Some(seed) = options.seed {
        simulator.command(seed).arg("--history").status()?.success()
    } else if let Some(minutes) = options.minutes {
        let end = Instant::now() + Duration::from_mins(minutes);
        let seeds = (options.from.unwrap_or(1)..).take_while(|_| Instant::now() < end);
        simulator.run_all(seeds, options.is_repeated)?
    } else {
        simulator.run_all(fixed_seeds()?, true)?
    };
    Ok(if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn fixed_seeds() -> Result<Vec<u64>> {
    let lines = include_str!("../../sim/seeds.txt").lines().filter(|line| !line.starts_with('#'));
    lines.filter_map(|line| line.split_whitespace().next()).map(|seed| Ok(seed.parse()?)).collect()
}

struct Simulator {
    program: PathBuf,
    /// Seeds the random numbers of the standard library.
    library: PathBuf,
}

impl Simulator {
    fn build() -> Result<Simulator> {
        let root = tidy::root()?;
        ensure!(
            ci::cargo(&["build", "--quiet", "--package", "walser-sim"])? == ExitCode::SUCCESS,
            "the simulator does not build"
        );

        let library = root.join("target/debug/seeded.so");
        let compiled = Command::new("cc")
            .args(["-shared", "-fPIC", "-o"])
            .arg(&library)
            .arg(root.join("sim/seeded.c"))
            .status();
        ensure!(compiled.context("cannot start cc")?.success(), "sim/seeded.c does not compile");
        Ok(Simulator { program: root.join("target/debug/walser-sim"), library })
    }

    fn command(&self, seed: u64) -> Command {
        let mut command = Command::new("timeout");
        command.args(["--foreground", SECONDS_MAX]).arg(&self.program);
        command.env("LD_PRELOAD", &self.library).env("WALSER_SIM_SEED", seed.to_string());
        command
    }

    /// The last line of a run.
    fn verdict(&self, seed: u64) -> Result<String> {
        let output = self.command(seed).output()?;
        let last = String::from_utf8_lossy(&output.stdout).lines().last().map(str::to_owned);
        Ok(last.unwrap_or_else(|| format!("hung or crashed, with {}", output.status)))
    }

    /// Prints each failure, and the sums of the counters. Returns whether all seeds have passed.
    fn run_all(&self, seeds: impl IntoIterator<Item = u64>, is_repeated: bool) -> Result<bool> {
        let mut sums = BTreeMap::<String, u64>::new();
        let mut passed = 0;
        let mut failed = 0;

        for seed in seeds {
            let mut verdict = self.verdict(seed)?;
            if is_repeated && self.verdict(seed)? != verdict {
                verdict = format!("two runs differ; the first {verdict}");
            }
            if !verdict.starts_with("passed") {
                println!("cargo xtask sim --seed {seed}    # {verdict}");
                failed += 1;
                continue;
            }

            passed += 1;
            for (name, count) in verdict.split(' ').filter_map(|word| word.split_once('=')) {
                *sums.entry(name.to_owned()).or_default() += count.parse::<u64>()?;
            }
        }

        let sums = Vec::from_iter(sums.iter().map(|(name, sum)| format!("{name}={sum}")));
        println!("{passed} seeds passed, {failed} failed: {}", sums.join(" "));
        Ok(passed > 0 && failed == 0)
    }
}
