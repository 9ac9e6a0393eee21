//! `cargo xtask bench`: compares Walser with Apache Kafka and with the floor server, and guards
//! against regressions.
//!
//! The modules in the order of a run: `scenarios` defines what is measured, and `peers` starts the
//! programs. `measure` applies load with the generator of `walser_bench` and reads the resources
//! used (`usage`). `results` stores every repeat, and `page` and `plot` present them. `counts` is
//! the guard.

mod ballast;
mod client;
mod counts;
mod device;
mod machine;
mod measure;
mod page;
mod peers;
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

use crate::measure::{Options, Session};
use crate::peers::{Kafka, Kind, Programs};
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
    /// Count instructions and system calls per request with callgrind and check the counts stored in the repository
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
    /// Directory for results and report. Runs that break the rules for publishing need one [default: docs/benchmarks]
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

fn run(cli: &Cli) -> Result<ExitCode> {
    if cli.scale {
        scale::run()?;
        return Ok(ExitCode::SUCCESS);
    }

    let root = root()?;
    let (page, all) = if cli.cluster {
        (page::CLUSTER, scenarios::cluster())
    } else if cli.coordinators {
        (page::COORDINATORS, scenarios::coordinators())
    } else {
        (page::SINGLE, scenarios::all())
    };

    let scenarios = chosen(cli, all.clone())?;
    if cli.list {
        for scenario in &scenarios {
            println!("{:<13} {}: {}", scenario.name, scenario.section.title(), scenario.title);
        }
        return Ok(ExitCode::SUCCESS);
    }

    let ours = root.join("bench");
    let scratch = cli.scratch.clone().unwrap_or_else(|| root.join("target/bench"));
    let beside = std::env::current_exe()?;
    let beside = beside.parent().context("this program has no parent directory")?;
    let walser = cli.walser.clone().unwrap_or_else(|| beside.join("walser"));
    if cli.counts {
        return counts::run(&walser, &ours.join("instructions.json"), &scratch, cli.write);
    }

    let output = cli.output.clone().unwrap_or_else(|| root.join("docs/benchmarks"));
    if cli.render {
        let raw = raw_file(cli, &output, None)?;
        page.write(&Results::load(&raw)?, &all, &raw)?;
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

    let mut programs = Programs {
        walser: walser.clone(),
        floor: beside.join("walser-bench"),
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
        publish::check(
            &root,
            &publish::Terms {
                repeats: cli.repeats,
                warm_up_share: cli.warm_up.map(|seconds| seconds / warm_up_seconds),
                has_peer: !cli.without_kafka,
                binary: &walser,
            },
        )?;
    }

    let options = |seconds: f64, repeats: u32, kinds: Vec<Kind>, output: PathBuf| Options {
        repeats: cli.repeats.unwrap_or(repeats).max(1),
        seconds: cli.seconds.unwrap_or(seconds),
        warm_up_seconds: cli.warm_up.unwrap_or(warm_up_seconds),
        idle_share: 0.85,
        needs_idle: publishes,
        idle_wait: Duration::from_secs(cli.patience),
        memory_gib: cli.memory,
        scratch: scratch.clone(),
        output,
        kinds,
        commit: publish::commit(&root).unwrap_or_default(),
        nodes: if cli.cluster { scenarios::NODES } else { 1 },
    };
    if !cli.without_kafka {
        programs.kafka = Some(Kafka::install(&root)?);
    }

    let kinds: Vec<Kind> =
        Kind::ALL.into_iter().filter(|kind| *kind != Kind::Kafka || !cli.without_kafka).collect();
    let raw = raw_file(cli, &output, programs.kafka.as_ref())?;
    let mut results = Results::load(&raw)?;
    describe(&mut results, &programs, &walser, cli.static_binary.as_deref())?;
    if cli.coordinators {
        // It has no coordinators.
        results.programs.remove(&Kind::Floor);
    }

    // A run that fails or is interrupted must not leave half of its figures in the report.
    let draft = if publishes { scratch.join("draft.json") } else { raw.clone() };
    let options = options(4.0, publish::REPEATS_MIN, kinds, draft);
    let began = machine::now();
    let mut session = Session::new(programs, options, results)?;
    session.run(&scenarios)?;

    let failures = session.failures.clone();
    let results = session.into_results();
    if failures.is_empty() || !publishes {
        results.save(&raw)?;
        page.write(&results, &all, &raw)?;
        println!("{} after {:.0} s", output.display(), began.elapsed().as_secs_f64());
    } else {
        eprintln!(
            "nothing is published; the figures so far are in {}",
            scratch.join("draft.json").display()
        );
    }

    for failure in &failures {
        eprintln!("FAILED {failure}");
    }
    Ok(if failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// The selected scenarios. A name that matches none is an error.
fn chosen(cli: &Cli, all: Vec<Scenario>) -> Result<Vec<Scenario>> {
    for name in &cli.only {
        if !all.iter().any(|scenario| scenario.is_called(name)) {
            bail!("no scenario starts with {name}; see --list");
        }
    }
    let wanted = |scenario: &Scenario| {
        cli.only.is_empty() || cli.only.iter().any(|name| scenario.is_called(name))
    };
    Ok(all.into_iter().filter(wanted).collect())
}

/// The file with the raw results. That of single nodes is named after Kafka's version, or it is the
/// existing one.
fn raw_file(cli: &Cli, dir: &Path, kafka: Option<&Kafka>) -> Result<PathBuf> {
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
    let found = entries.map(|entry| entry.path()).filter(|path| {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        name.starts_with("kafka-") && name.ends_with(".json")
    });
    // Sorting by name is good enough for the few versions there will be.
    Ok(found.max().unwrap_or_else(|| dir.join("kafka-none.json")))
}

/// Adds a description of each program to the results.
fn describe(
    results: &mut Results,
    programs: &Programs,
    walser: &Path,
    static_binary: Option<&Path>,
) -> Result<()> {
    let size = |path: &Path| -> Result<String> {
        let bytes = std::fs::metadata(path)
            .with_context(|| format!("cannot find {}", path.display()))?
            .len();
        Ok(format!("{:.1} MB", f64::from(u32::try_from(bytes / 1000)?) / 1000.0))
    };

    let mut about = BTreeMap::new();
    let version = std::process::Command::new(walser)
        .arg("--version")
        .output()
        .with_context(|| format!("cannot start {}", walser.display()))?;
    about.insert("version".to_owned(), String::from_utf8_lossy(&version.stdout).trim().to_owned());
    about.insert("binary".to_owned(), size(walser)?);

    if let Some(path) = static_binary {
        about.insert("static binary".to_owned(), size(path)?);
    } else if let Some(before) =
        results.programs.get(&Kind::Walser).and_then(|about| about.get("static binary"))
    {
        about.insert("static binary".to_owned(), before.clone());
    }

    results.programs.insert(Kind::Walser, about);
    if let Some(kafka) = &programs.kafka {
        let about = BTreeMap::from([
            ("version".to_owned(), format!("Apache Kafka {}", kafka.version)),
            ("java".to_owned(), kafka.java.clone()),
            (
                "flags".to_owned(),
                "-Xmx1G -Xms1G and the others of kafka-server-start.sh".to_owned(),
            ),
        ]);
        results.programs.insert(Kind::Kafka, about);
    }

    let floor = "one thread, one epoll: receives, checks CRC-32C, sets the offset, writes, answers; no features".to_owned();
    results.programs.insert(Kind::Floor, BTreeMap::from([("what".to_owned(), floor)]));
    Ok(())
}

/// The root directory of the repository.
fn root() -> Result<PathBuf> {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    Ok(here.parent().context("cannot find the root of the repository")?.to_owned())
}
