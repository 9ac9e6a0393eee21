//! `cargo xtask sim`: builds the simulator, and runs each seed in a process of its own.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::sync::mpsc;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};

use crate::{commands, paths};

const HELP: &str = "\
cargo xtask sim [--quick | --seed N | (--seeds N | --minutes N) [--from SEED] [--twice]] [--debug]

Without options, it runs each seed of sim/seeds.txt twice, and checks that those reach each rare path.
It also counts the syncs that each acknowledgement waits for.

  --quick       counts the syncs, and runs only the first seeds of sim/seeds.txt, as CI does
  --seed N      prints the history of one seed; WALSER_LOG adds lines
  --seeds N     runs so many seeds on all cores, and prints the command for each failure
  --minutes N   does the same for some time
  --from SEED   the first of those; the default is 1
  --hold-requests
                makes each seed of a series fence nodes while they purge a queue
  --stragglers  makes each seed of a series cut the power of replicas that have not synced
  --jetstream   adds the workload of JetStream to each seed
  --accept-late-requests
                takes out the link's check, so some seeds of a series have to fail
  --twice       runs each twice, and demands the same hash
  --debug       uses the build of the tests instead of an optimized one";

/// A run that takes so much real time hangs.
const SECONDS_MAX: &str = "300";

/// The counters of the workloads and rare paths that the fixed seeds have to reach.
const REQUIRED_COUNTERS: &str = "actors amqp delays groups half_messages kafka purges void_requests mqtt1 mqtt2 shares stomp transactions \
    jetstream_jobs jetstream_publishes jetstream_removals jetstream_revisions \
    aborts awaited_replicas compactions demotions frees shrunk_logs hung_disks majorities promotions repairs repeated_requests restores snapshots takeovers truncations uploads";

const ACCEPT_LATE: &str = "--accept-late-requests";

const HOLD_REQUESTS: &str = "--hold-requests";

const JETSTREAM: &str = "--jetstream";

const STRAGGLERS: &str = "--stragglers";

/// `--quick` runs so many of the fixed seeds, and the first one twice.
const QUICK_SEEDS: usize = 12;

/// A run without options has so many seeds of [`STRAGGLERS`].
const STRAGGLER_SEEDS: u64 = 4;

/// These seeds of [`HOLD_REQUESTS`] may run until one finds a late request. About one in 35 does.
/// The first is one of those, until a change of the code gives it another history.
const LATE_REQUEST_SEEDS: std::ops::Range<u64> = 47..247;

/// How often each seed runs.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Repetition {
    #[default]
    Once,
    /// Both runs must be the same.
    Twice,
}

/// How the simulator is built.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Profile {
    #[default]
    Optimized,
    /// Shares the build of the tests.
    Debug,
}

#[derive(Default)]
struct Options {
    is_quick: bool,
    seed: Option<u64>,
    seed_count: Option<u64>,
    minutes: Option<u64>,
    first_seed: Option<u64>,
    repetition: Repetition,
    profile: Profile,
    flags: Vec<&'static str>,
}

/// Runs `cargo xtask sim`: one seed with its history, a series of seeds, or by default the fixed
/// seeds.
#[expect(clippy::disallowed_methods, reason = "automation, not the broker")]
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode> {
    let mut options = Options::default();
    let mut arguments = arguments.iter();
    while let Some(argument) = arguments.next() {
        let mut parse_number = || {
            arguments
                .next()
                .and_then(|value| value.parse().ok())
                .with_context(|| format!("{argument} needs a number"))
        };
        match argument.as_str() {
            "--seed" => options.seed = Some(parse_number()?),
            "--seeds" => options.seed_count = Some(parse_number()?),
            "--quick" => options.is_quick = true,
            "--debug" => options.profile = Profile::Debug,
            "--minutes" => options.minutes = Some(parse_number()?),
            "--from" => options.first_seed = Some(parse_number()?),
            ACCEPT_LATE => options.flags.push(ACCEPT_LATE),
            HOLD_REQUESTS => options.flags.push(HOLD_REQUESTS),
            JETSTREAM => options.flags.push(JETSTREAM),
            STRAGGLERS => options.flags.push(STRAGGLERS),
            "--twice" => options.repetition = Repetition::Twice,
            "--help" | "-h" => {
                println!("{HELP}");
                return Ok(ExitCode::SUCCESS);
            }
            other => bail!("unknown argument {other}; --help lists what there is"),
        }
    }

    let is_series = options.seed_count.or(options.minutes).is_some();
    ensure!(
        !is_series || options.seed.is_none(),
        "--seed runs one seed; --from begins a series"
    );
    ensure!(
        is_series || (options.first_seed.is_none() && options.repetition == Repetition::Once),
        "--from and --twice need --seeds or --minutes"
    );

    let has_passed = if let Some(seed) = options.seed {
        let simulator = Simulator::build(options.profile)?;
        simulator
            .command(seed)
            .args(options.flags)
            .arg("--history")
            .status()?
            .success()
    } else if is_series {
        let mut simulator = Simulator::build(options.profile)?;
        simulator.flags = options.flags;
        let started_at = Instant::now();
        let seeds = (options.first_seed.unwrap_or(1)..=u64::MAX)
            .take(options.seed_count.unwrap_or(u64::MAX).try_into()?)
            .take_while(|_| {
                options
                    .minutes
                    .is_none_or(|minutes_max| started_at.elapsed().as_secs() / 60 < minutes_max)
            });
        let summary = simulator.run_all(seeds, options.repetition)?;
        println!(
            "{} s on {} cores",
            started_at.elapsed().as_secs(),
            std::thread::available_parallelism()?
        );
        summary.has_passed()
    } else {
        let simulator = Simulator::build(options.profile)?;
        let sync_count_status = simulator.command(1).arg("--syncs").status()?;
        ensure!(
            sync_count_status.success(),
            "the count of the syncs has failed"
        );
        if options.is_quick {
            simulator.run_first_fixed_seeds()?
        } else {
            simulator.run_all_fixed_seeds()?
        }
    };
    Ok(if has_passed {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

fn fixed_seeds() -> Result<Vec<u64>> {
    let lines = include_str!("../../sim/seeds.txt")
        .lines()
        .filter(|line| !line.starts_with('#'));
    lines
        .filter_map(|line| line.split_whitespace().next())
        .map(|seed| Ok(seed.parse()?))
        .collect()
}

struct Simulator {
    program: PathBuf,
    /// Seeds the random numbers of the standard library.
    library: PathBuf,
    flags: Vec<&'static str>,
    profile: Profile,
}

impl Simulator {
    /// Builds the simulator, and the preloaded library that makes the operating system's random
    /// numbers follow the seed.
    fn build(profile: Profile) -> Result<Simulator> {
        let root = paths::repo_root()?;
        let (cargo_profile, profile_dir) = match profile {
            Profile::Debug => ("dev", "debug"),
            Profile::Optimized => ("sim", "sim"),
        };
        let build_dir = root.join("target").join(profile_dir);
        ensure!(
            commands::cargo(&[
                "build",
                "--profile",
                cargo_profile,
                "--package",
                "walser-sim"
            ])? == ExitCode::SUCCESS,
            "the simulator does not build"
        );

        let library = build_dir.join("seeded.so");
        let cc_status = Command::new("cc")
            .args(["-shared", "-fPIC", "-o"])
            .arg(&library)
            .arg(root.join("sim/seeded.c"))
            .status();
        ensure!(
            cc_status.context("cannot start cc")?.success(),
            "sim/seeded.c does not compile"
        );
        Ok(Simulator {
            program: build_dir.join("walser-sim"),
            library,
            profile,
            flags: Vec::new(),
        })
    }

    fn command(&self, seed: u64) -> Command {
        let mut command = Command::new("timeout");
        command
            .args(["--foreground", SECONDS_MAX])
            .arg(&self.program)
            .args(&self.flags);
        command
            .env("LD_PRELOAD", &self.library)
            .env("WALSER_SIM_SEED", seed.to_string());
        command
    }

    /// Returns whether they have passed.
    fn run_first_fixed_seeds(&self) -> Result<bool> {
        let mut seeds = fixed_seeds()?.into_iter().take(QUICK_SEEDS);
        let first = self.run_all(seeds.by_ref().take(1), Repetition::Twice)?;
        let others = self.run_all(seeds, Repetition::Once)?;
        Ok(first.has_passed() && others.has_passed())
    }

    /// Runs each fixed seed twice, and requires that they reach each rare code path. Returns whether
    /// they have passed.
    fn run_all_fixed_seeds(self) -> Result<bool> {
        let summary = self.run_all(fixed_seeds()?.into_iter(), Repetition::Twice)?;
        let missing_counters = Vec::from_iter(
            REQUIRED_COUNTERS
                .split_whitespace()
                .filter(|name| !summary.counter_sums.contains_key(*name)),
        );
        // Failed seeds add nothing to the counters, and their failure is the better report.
        ensure!(
            missing_counters.is_empty() || !summary.has_passed(),
            "no seed of sim/seeds.txt reaches {missing_counters:?}; add one"
        );

        self.check_late_request_detection()?;
        self.check_stragglers()?;
        Ok(summary.has_passed())
    }

    /// Checks that the simulation can catch requests which arrive after their node was fenced.
    /// Searches for a seed that loses a message when the nodes accept such requests. That seed has
    /// to pass when they reject them.
    fn check_late_request_detection(&self) -> Result<()> {
        for seed in LATE_REQUEST_SEEDS {
            let output = self
                .command(seed)
                .args([HOLD_REQUESTS, ACCEPT_LATE])
                .output()?;
            let text = [output.stdout, output.stderr].concat();
            if String::from_utf8_lossy(&text).contains("has lost the confirmed message") {
                println!("seed {seed} finds a late request if the link accepts it");
                let status = self.command(seed).arg(HOLD_REQUESTS).status()?;
                ensure!(status.success(), "seed {seed} fails with {HOLD_REQUESTS}");
                return Ok(());
            }
        }
        bail!(
            "no seed finds a late request, so the simulation proves nothing about the link; see docs/design/simulation.md"
        )
    }

    /// Checks that stragglers lose committed records in power cuts, and that no client notices.
    fn check_stragglers(mut self) -> Result<()> {
        self.flags = vec![STRAGGLERS];
        let summary = self.run_all(1..=STRAGGLER_SEEDS, Repetition::Once)?;
        ensure!(summary.has_passed(), "a seed fails with {STRAGGLERS}");
        ensure!(
            summary.counter_sums.contains_key("straggler_losses"),
            "no straggler has lost a committed record, so these seeds prove nothing about elections"
        );
        Ok(())
    }

    /// Runs a seed, and returns its last line, which says whether it has passed.
    fn run_seed(&self, seed: u64) -> Result<String> {
        let output = self.command(seed).output()?;
        let last = String::from_utf8_lossy(&output.stdout)
            .lines()
            .last()
            .map(str::to_owned);
        Ok(last.unwrap_or_else(|| format!("hung or crashed, with {}", output.status)))
    }

    fn run_seed_repeatedly(&self, seed: u64, repetition: Repetition) -> Result<String> {
        let verdict = self.run_seed(seed)?;
        if repetition == Repetition::Twice && self.run_seed(seed)? != verdict {
            return Ok(format!("two runs differ; the first {verdict}"));
        }
        Ok(verdict)
    }

    /// Runs the seeds on all cores. Prints the command that reproduces each failure, and the sums
    /// of the counters.
    fn run_all(
        &self,
        mut seeds: impl Iterator<Item = u64>,
        repetition: Repetition,
    ) -> Result<SeedSummary> {
        let cores = std::thread::available_parallelism()?.get();
        let (sender, verdicts) = mpsc::channel();
        let mut summary = SeedSummary::default();
        let mut running = 0;

        std::thread::scope(|scope| {
            loop {
                for seed in seeds.by_ref().take(cores - running) {
                    let sender = sender.clone();
                    scope.spawn(move || {
                        sender.send((seed, self.run_seed_repeatedly(seed, repetition)))
                    });
                    running += 1;
                }
                if running == 0 {
                    return anyhow::Ok(());
                }

                let (seed, verdict) = verdicts.recv()?;
                running -= 1;
                let verdict = verdict?;
                if !summary.add(&verdict)? {
                    let debug_flag = if self.profile == Profile::Debug {
                        " --debug"
                    } else {
                        ""
                    };
                    let flags = String::from_iter(self.flags.iter().flat_map(|flag| [" ", flag]));
                    println!("cargo xtask sim --seed {seed}{debug_flag}{flags}    # {verdict}");
                }
            }
        })?;

        let SeedSummary {
            passed,
            failed,
            counter_sums: sums,
        } = &summary;
        let sums = Vec::from_iter(sums.iter().map(|(name, sum)| format!("{name}={sum}")));
        println!("{passed} seeds passed, {failed} failed: {}", sums.join(" "));
        Ok(summary)
    }
}

#[derive(Default)]
struct SeedSummary {
    passed: u64,
    failed: u64,
    /// The counters of the seeds that have passed.
    counter_sums: BTreeMap<String, u64>,
}

impl SeedSummary {
    fn has_passed(&self) -> bool {
        self.passed > 0 && self.failed == 0
    }

    /// Counts the last line of a simulator run. If the seed has passed, adds its `name=count`
    /// counters and returns true.
    fn add(&mut self, verdict: &str) -> Result<bool> {
        if !verdict.starts_with("passed") {
            self.failed += 1;
            return Ok(false);
        }

        self.passed += 1;
        for (name, count) in verdict.split(' ').filter_map(|word| word.split_once('=')) {
            *self.counter_sums.entry(name.to_owned()).or_default() += count.parse::<u64>()?;
        }
        Ok(true)
    }
}
