//! `cargo xtask sim`: builds the simulator, and runs each seed in a process of its own.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::sync::mpsc;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};

use crate::{ci, tidy};

const HELP: &str = "\
cargo xtask sim [--seed N | (--seeds N | --minutes N) [--from SEED] [--twice]] [--debug]

Without options, it runs each seed of sim/seeds.txt twice, in the build of the tests.
It also counts the syncs that each acknowledgement waits for.

  --seed N      prints the history of one seed; WALSER_LOG adds lines
  --seeds N     runs so many seeds on all cores, and prints the command for each failure
  --minutes N   does the same for some time
  --from SEED   the first of those; the default is 1
  --hold-requests
                makes each seed of a series fence nodes while they purge a queue
  --accept-late-requests
                takes out the link's check, so some seeds of a series have to fail
  --twice       runs each twice, and demands the same hash
  --debug       uses the build of the tests instead of an optimized one";

/// A run that takes so much real time hangs.
const SECONDS_MAX: &str = "300";

/// The counters of the workloads and rare paths that the fixed seeds have to reach.
const REACHED: &str = "actors amqp delays groups half_messages kafka purges void_requests mqtt1 mqtt2 shares stomp transactions \
    aborts awaited_replicas compactions demotions frees shrunk_logs hung_disks majorities promotions repairs repeated_requests restores snapshots takeovers truncations uploads";

const ACCEPT_LATE: &str = "--accept-late-requests";

const HOLD_REQUESTS: &str = "--hold-requests";

/// So many seeds of [`HOLD_REQUESTS`] may run until one finds a late request.
const LATE_REQUEST_SEEDS_MAX: u64 = 40;

#[derive(Default)]
struct Options {
    seed: Option<u64>,
    seeds: Option<u64>,
    minutes: Option<u64>,
    from: Option<u64>,
    is_repeated: bool,
    is_debug: bool,
    flags: Vec<&'static str>,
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
            "--seeds" => options.seeds = Some(number()?),
            "--debug" => options.is_debug = true,
            "--minutes" => options.minutes = Some(number()?),
            "--from" => options.from = Some(number()?),
            ACCEPT_LATE => options.flags.push(ACCEPT_LATE),
            HOLD_REQUESTS => options.flags.push(HOLD_REQUESTS),
            "--twice" => options.is_repeated = true,
            "--help" | "-h" => {
                println!("{HELP}");
                return Ok(ExitCode::SUCCESS);
            }
            other => bail!("unknown argument {other}; --help lists what there is"),
        }
    }

    let is_series = options.seeds.or(options.minutes).is_some();
    ensure!(!is_series || options.seed.is_none(), "--seed runs one seed; --from begins a series");
    ensure!(
        is_series || (options.from.is_none() && !options.is_repeated),
        "--from and --twice need --seeds or --minutes"
    );

    let has_passed = if let Some(seed) = options.seed {
        Simulator::build(options.is_debug)?.command(seed).arg("--history").status()?.success()
    } else if is_series {
        let mut simulator = Simulator::build(options.is_debug)?;
        simulator.flags = options.flags;
        let begun = Instant::now();
        let seeds = (options.from.unwrap_or(1)..=u64::MAX)
            .take(options.seeds.unwrap_or(u64::MAX).try_into()?)
            .take_while(|_| {
                options.minutes.is_none_or(|most| begun.elapsed().as_secs() / 60 < most)
            });
        let tally = simulator.run_all(seeds, options.is_repeated)?;
        println!(
            "{} s on {} cores",
            begun.elapsed().as_secs(),
            std::thread::available_parallelism()?
        );
        tally.has_passed()
    } else {
        let simulator = Simulator::build(true)?;
        let counted = simulator.command(1).arg("--syncs").status()?;
        ensure!(counted.success(), "the count of the syncs has failed");

        let tally = simulator.run_all(fixed_seeds()?.into_iter(), true)?;
        let missed = Vec::from_iter(
            REACHED.split_whitespace().filter(|name| !tally.sums.contains_key(*name)),
        );
        ensure!(
            missed.is_empty() || !tally.has_passed(),
            "no seed of sim/seeds.txt reaches {missed:?}; add one"
        );
        simulator.require_late_request_found()?;
        tally.has_passed()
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
    flags: Vec<&'static str>,
    is_debug: bool,
}

impl Simulator {
    fn build(is_debug: bool) -> Result<Simulator> {
        let root = tidy::root()?;
        let profile = if is_debug { "dev" } else { "sim" };
        let folder = root.join("target").join(if is_debug { "debug" } else { "sim" });
        ensure!(
            ci::cargo(&["build", "--profile", profile, "--package", "walser-sim"])?
                == ExitCode::SUCCESS,
            "the simulator does not build"
        );

        let library = folder.join("seeded.so");
        let compiled = Command::new("cc")
            .args(["-shared", "-fPIC", "-o"])
            .arg(&library)
            .arg(root.join("sim/seeded.c"))
            .status();
        ensure!(compiled.context("cannot start cc")?.success(), "sim/seeded.c does not compile");
        Ok(Simulator { program: folder.join("walser-sim"), library, is_debug, flags: Vec::new() })
    }

    fn command(&self, seed: u64) -> Command {
        let mut command = Command::new("timeout");
        command.args(["--foreground", SECONDS_MAX]).arg(&self.program).args(&self.flags);
        command.env("LD_PRELOAD", &self.library).env("WALSER_SIM_SEED", seed.to_string());
        command
    }

    /// Finds a seed that loses a message once the link checks no request. That seed has to pass with the check.
    fn require_late_request_found(&self) -> Result<()> {
        for seed in 1..=LATE_REQUEST_SEEDS_MAX {
            let output = self.command(seed).args([HOLD_REQUESTS, ACCEPT_LATE]).output()?;
            let said = [output.stdout, output.stderr].concat();
            if String::from_utf8_lossy(&said).contains("has lost the confirmed message") {
                println!("seed {seed} finds a late request if the link accepts it");
                let checked = self.command(seed).arg(HOLD_REQUESTS).status()?;
                ensure!(checked.success(), "seed {seed} fails with {HOLD_REQUESTS}");
                return Ok(());
            }
        }
        bail!(
            "no seed finds a late request, so the simulation proves nothing about the link; see docs/design/simulation.md"
        )
    }

    /// The last line of a run.
    fn verdict(&self, seed: u64) -> Result<String> {
        let output = self.command(seed).output()?;
        let last = String::from_utf8_lossy(&output.stdout).lines().last().map(str::to_owned);
        Ok(last.unwrap_or_else(|| format!("hung or crashed, with {}", output.status)))
    }

    fn judge(&self, seed: u64, is_repeated: bool) -> Result<String> {
        let verdict = self.verdict(seed)?;
        if is_repeated && self.verdict(seed)? != verdict {
            return Ok(format!("two runs differ; the first {verdict}"));
        }
        Ok(verdict)
    }

    /// Prints each failure, and the sums of the counters.
    fn run_all(&self, mut seeds: impl Iterator<Item = u64>, is_repeated: bool) -> Result<Tally> {
        let cores = std::thread::available_parallelism()?.get();
        let (sender, verdicts) = mpsc::channel();
        let mut tally = Tally::default();
        let mut running = 0;

        std::thread::scope(|scope| {
            loop {
                for seed in seeds.by_ref().take(cores - running) {
                    let sender = sender.clone();
                    scope.spawn(move || sender.send((seed, self.judge(seed, is_repeated))));
                    running += 1;
                }
                if running == 0 {
                    return anyhow::Ok(());
                }

                let (seed, verdict) = verdicts.recv()?;
                running -= 1;
                let verdict = verdict?;
                if !tally.add(&verdict)? {
                    let build = if self.is_debug { " --debug" } else { "" };
                    println!("cargo xtask sim --seed {seed}{build}    # {verdict}");
                }
            }
        })?;

        let Tally { passed, failed, sums } = &tally;
        let sums = Vec::from_iter(sums.iter().map(|(name, sum)| format!("{name}={sum}")));
        println!("{passed} seeds passed, {failed} failed: {}", sums.join(" "));
        Ok(tally)
    }
}

#[derive(Default)]
struct Tally {
    passed: u64,
    failed: u64,
    /// The counters of the seeds that have passed.
    sums: BTreeMap<String, u64>,
}

impl Tally {
    fn has_passed(&self) -> bool {
        self.passed > 0 && self.failed == 0
    }

    /// Returns whether the seed has passed.
    fn add(&mut self, verdict: &str) -> Result<bool> {
        if !verdict.starts_with("passed") {
            self.failed += 1;
            return Ok(false);
        }

        self.passed += 1;
        for (name, count) in verdict.split(' ').filter_map(|word| word.split_once('=')) {
            *self.sums.entry(name.to_owned()).or_default() += count.parse::<u64>()?;
        }
        Ok(true)
    }
}
