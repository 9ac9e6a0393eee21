//! `cargo xtask bench`: compares Walser with Apache Kafka and with the floor server, and guards
//! against regressions.
//!
//! The modules in the order of a run: `scenarios` defines what is measured, and `brokers` starts
//! the programs. `measure` applies load with the generator of `walser_bench` and reads the
//! resources used (`usage`). `results` stores every repeat, and `page` and `plot` present them.
//! `counts` is the guard.

mod ballast;
mod brokers;
mod client;
mod counts;
mod device;
mod machine;
mod measure;
mod page;
mod plot;
mod publish;
mod results;
mod scale;
mod scenarios;
mod storage;
mod usage;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::Parser;

use crate::brokers::{Kafka, Program, ProgramPaths};
use crate::counts::Baseline;
use crate::measure::{BenchmarkSession, Options};
use crate::results::Results;
use crate::scenarios::Scenario;

/// Enough open files for 10,000 connections and all logs, on both sides.
const OPEN_FILES: u64 = 65_536;

/// Compares Walser with Apache Kafka and with the floor server.
///
/// Without options, measures everything and writes to docs/benchmarks. Takes about two hours on two
/// otherwise idle cores; docs/benchmarks/README.md lists the duration of each part.
#[derive(Debug, Parser)]
#[command(name = "cargo xtask bench", version)]
struct Cli {
    /// Count instructions and system calls per request with callgrind and check the counts stored
    /// in the repository
    #[arg(long, conflicts_with = "render")]
    counts: bool,
    /// Measure how fast the disk can make writes durable, without any broker
    #[arg(long, conflicts_with_all = ["counts", "render"])]
    device: bool,
    /// Time the controller and the balancer on the metadata of 100 nodes and a million partitions
    #[arg(long, conflicts_with_all = ["counts", "render", "device"])]
    scale: bool,
    /// Compare clusters of three nodes instead of single ones, in about 40 minutes, and write
    /// cluster.md
    #[arg(long, conflicts_with_all = ["counts", "device"])]
    cluster: bool,
    /// With --cluster: show where the requests above the p99 wait, and publish nothing
    #[arg(long, requires = "cluster")]
    timeline: bool,
    /// Compare transactions, share groups and a large rebalance, and write coordinators.md
    #[arg(long, conflicts_with_all = ["counts", "device", "cluster"])]
    coordinators: bool,
    /// With --counts: store the new results as the reference
    #[arg(long)]
    write: bool,
    /// Regenerate the report and its plots from the stored results
    #[arg(long)]
    render: bool,
    /// List the scenarios
    #[arg(long)]
    list: bool,
    /// Run only the scenarios whose names start with one of these; `storage` selects all scenarios
    /// of the storage engine
    #[arg(long, value_delimiter = ',', value_name = "NAME,…")]
    only: Vec<String>,
    /// Number of repeats per program
    #[arg(long, value_name = "N")]
    repeats: Option<u32>,
    /// Measured seconds per repeat
    #[arg(long, value_name = "SECONDS")]
    seconds: Option<f64>,
    /// Seconds to warm up Kafka's JVM in each turn [default: 90; 120 with --cluster]
    #[arg(long, value_name = "SECONDS")]
    warm_up: Option<f64>,
    /// Do not run Apache Kafka
    #[arg(long)]
    without_kafka: bool,
    /// The Walser binary to measure [default: the one that was built]
    #[arg(long, value_name = "FILE")]
    walser: Option<PathBuf>,
    /// A statically linked binary whose size is included in the report
    #[arg(long, value_name = "FILE")]
    static_binary: Option<PathBuf>,
    /// Directory for results and report. Runs that break the rules for publishing need one
    /// [default: docs/benchmarks]
    #[arg(long, value_name = "DIR")]
    output: Option<PathBuf>,
    /// Directory for the logs during the run [default: target/bench]
    #[arg(long, value_name = "DIR")]
    scratch: Option<PathBuf>,
    /// Size of the tmpfs for the logs
    #[arg(long, default_value_t = 12, value_name = "GIB")]
    memory: u64,
    /// How long to wait for an idle machine before each turn
    #[arg(long, default_value_t = 60, value_name = "SECONDS")]
    patience: u64,
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    match run(&cli) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("cargo xtask bench: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Does what the command line selects: one of the special measurements, or the comparison of the
/// brokers in the chosen scenarios. A comparison saves its raw results as JSON and renders a page.
/// Results for the repository's documentation must meet stricter rules.
fn run(cli: &Cli) -> Result<ExitCode> {
    if cli.scale {
        scale::run()?;
        return Ok(ExitCode::SUCCESS);
    }

    let root = root()?;
    let (page, all_scenarios) = if cli.cluster {
        (page::CLUSTER, scenarios::cluster())
    } else if cli.coordinators {
        (page::COORDINATORS, scenarios::coordinators())
    } else {
        (page::SINGLE, scenarios::all())
    };

    let scenarios = select_scenarios(cli, all_scenarios.clone())?;
    if cli.list {
        for scenario in &scenarios {
            println!(
                "{:<13} {}: {}",
                scenario.name,
                scenario.section.title(),
                scenario.title
            );
        }
        return Ok(ExitCode::SUCCESS);
    }

    let bench_dir = root.join("bench");
    let scratch = cli
        .scratch
        .clone()
        .unwrap_or_else(|| root.join("target/bench"));
    let binary_dir = std::env::current_exe()?;
    let binary_dir = binary_dir
        .parent()
        .context("this program has no parent directory")?;
    let walser = cli
        .walser
        .clone()
        .unwrap_or_else(|| binary_dir.join("walser"));
    if cli.counts {
        let baseline = if cli.write {
            Baseline::Update
        } else {
            Baseline::Compare
        };
        return counts::run(
            &walser,
            &bench_dir.join("instructions.json"),
            &scratch,
            baseline,
        );
    }

    let output = cli
        .output
        .clone()
        .unwrap_or_else(|| root.join("docs/benchmarks"));
    if cli.render {
        let results_file = results_path(cli, &output, None)?;
        page.write(
            &Results::load(&results_file)?,
            &all_scenarios,
            &results_file,
        )?;
        println!("{}", output.display());
        return Ok(ExitCode::SUCCESS);
    }

    let open_files = machine::raise_open_files(OPEN_FILES)?;
    if cli.device {
        device::run(&scratch)?;
        return Ok(ExitCode::SUCCESS);
    }
    if open_files < 12_000 {
        eprintln!("the limit is {open_files} open files, which is too low for 10,000 connections");
    }

    let mut programs = ProgramPaths {
        walser: walser.clone(),
        floor: binary_dir.join("walser-bench"),
        kafka: None,
        timelines: None,
    };
    if cli.timeline {
        measure::timeline::run(&programs, &scratch, &scenarios, cli.seconds.unwrap_or(4.0))?;
        return Ok(ExitCode::SUCCESS);
    }

    // Three JVMs that share two cores with their load compile for minutes.
    let warm_up_seconds = if cli.cluster { 120.0 } else { 90.0 };
    let publishes = publish::is_published(&output, &root);
    if publishes {
        publish::ensure_publishable(
            &root,
            &publish::RunConditions {
                repeats: cli.repeats,
                warm_up_share: cli.warm_up.map(|seconds| seconds / warm_up_seconds),
                includes_kafka: !cli.without_kafka,
                binary: &walser,
            },
        )?;
    }

    let options =
        |seconds: f64, repeats: u32, program_kinds: Vec<Program>, output: PathBuf| Options {
            repeats: cli.repeats.unwrap_or(repeats).max(1),
            seconds: cli.seconds.unwrap_or(seconds),
            warm_up_seconds: cli.warm_up.unwrap_or(warm_up_seconds),
            idle_share: 0.85,
            needs_idle: publishes,
            idle_wait: Duration::from_secs(cli.patience),
            memory_gib: cli.memory,
            scratch: scratch.clone(),
            output,
            program_kinds,
            commit: publish::commit(&root).unwrap_or_default(),
            nodes: if cli.cluster { scenarios::NODES } else { 1 },
        };
    if !cli.without_kafka {
        programs.kafka = Some(Kafka::install(&root)?);
    }

    let program_kinds: Vec<Program> = Program::ALL
        .into_iter()
        .filter(|program| *program != Program::Kafka || !cli.without_kafka)
        .collect();
    let results_file = results_path(cli, &output, programs.kafka.as_ref())?;
    let mut results = Results::load(&results_file)?;
    describe_programs(
        &mut results,
        &programs,
        &walser,
        cli.static_binary.as_deref(),
    )?;
    if cli.coordinators {
        // The baseline server has no coordinators.
        results.programs.remove(&Program::Floor);
    }

    // A run that fails or is interrupted must not leave half of its figures in the report.
    let progress_file = if publishes {
        scratch.join("draft.json")
    } else {
        results_file.clone()
    };
    let options = options(4.0, publish::REPEATS_MIN, program_kinds, progress_file);
    let started_at = machine::now();
    let mut session = BenchmarkSession::new(programs, options, results)?;
    session.run(&scenarios)?;

    let failures = session.failures.clone();
    let results = session.into_results();
    if failures.is_empty() || !publishes {
        results.save(&results_file)?;
        page.write(&results, &all_scenarios, &results_file)?;
        println!(
            "{} after {:.0} s",
            output.display(),
            started_at.elapsed().as_secs_f64()
        );
    } else {
        eprintln!(
            "nothing is published; the figures so far are in {}",
            scratch.join("draft.json").display()
        );
    }

    for failure in &failures {
        eprintln!("FAILED {failure}");
    }
    Ok(if failures.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// The selected scenarios. A name that matches none is an error.
fn select_scenarios(cli: &Cli, all: Vec<Scenario>) -> Result<Vec<Scenario>> {
    for name in &cli.only {
        if !all.iter().any(|scenario| scenario.matches_name(name)) {
            bail!("no scenario starts with {name}; see --list");
        }
    }
    let is_selected = |scenario: &Scenario| {
        cli.only.is_empty() || cli.only.iter().any(|name| scenario.matches_name(name))
    };
    Ok(all.into_iter().filter(is_selected).collect())
}

/// The JSON file with the raw results. That of single nodes is named after Kafka's version. Without
/// Kafka, it is the newest such file in `dir`.
fn results_path(cli: &Cli, dir: &Path, kafka: Option<&Kafka>) -> Result<PathBuf> {
    if cli.cluster {
        return Ok(dir.join("cluster.json"));
    }
    if cli.coordinators {
        return Ok(dir.join("coordinators.json"));
    }
    if let Some(kafka) = kafka {
        return Ok(dir.join(format!("kafka-{}.json", kafka.version)));
    }

    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let candidates = entries.map(|entry| entry.path()).filter(|path| {
        let name = path
            .file_name()
            .and_then(|name| name.to_str())
            .unwrap_or_default();
        name.starts_with("kafka-") && name.ends_with(".json")
    });
    // Sorting by name is good enough for the few versions there will be.
    Ok(candidates
        .max()
        .unwrap_or_else(|| dir.join("kafka-none.json")))
}

/// Adds a description of each measured program to the results: versions, binary sizes and JVM
/// flags. Keeps the earlier size of the static binary if none is given.
fn describe_programs(
    results: &mut Results,
    programs: &ProgramPaths,
    walser: &Path,
    static_binary: Option<&Path>,
) -> Result<()> {
    let size = |path: &Path| -> Result<String> {
        let bytes = std::fs::metadata(path)
            .with_context(|| format!("cannot find {}", path.display()))?
            .len();
        Ok(format!(
            "{:.1} MB",
            f64::from(u32::try_from(bytes / 1000)?) / 1000.0
        ))
    };

    let mut description = BTreeMap::new();
    let version = std::process::Command::new(walser)
        .arg("--version")
        .output()
        .with_context(|| format!("cannot start {}", walser.display()))?;
    description.insert(
        "version".to_owned(),
        String::from_utf8_lossy(&version.stdout).trim().to_owned(),
    );
    description.insert("binary".to_owned(), size(walser)?);

    if let Some(path) = static_binary {
        description.insert("static binary".to_owned(), size(path)?);
    } else if let Some(earlier_size) = results
        .programs
        .get(&Program::Walser)
        .and_then(|description| description.get("static binary"))
    {
        description.insert("static binary".to_owned(), earlier_size.clone());
    }

    results.programs.insert(Program::Walser, description);
    if let Some(kafka) = &programs.kafka {
        let description = BTreeMap::from([
            (
                "version".to_owned(),
                format!("Apache Kafka {}", kafka.version),
            ),
            ("java".to_owned(), kafka.java.clone()),
            (
                "flags".to_owned(),
                "-Xmx1G -Xms1G and the others of kafka-server-start.sh".to_owned(),
            ),
        ]);
        results.programs.insert(Program::Kafka, description);
    }

    let floor = "one thread, one epoll: receives, checks CRC-32C, sets the offset, writes, answers; no features".to_owned();
    results
        .programs
        .insert(Program::Floor, BTreeMap::from([("what".to_owned(), floor)]));
    Ok(())
}

/// The root directory of the repository.
fn root() -> Result<PathBuf> {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    Ok(here
        .parent()
        .context("cannot find the root of the repository")?
        .to_owned())
}
