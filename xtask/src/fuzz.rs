//! `cargo xtask fuzz`: builds the fuzz targets of `fuzz/` and runs them.
//!
//! The targets also work with cargo-fuzz and its sanitizers, which need a nightly toolchain. This verb
//! needs only the stable toolchain and a C++ compiler. It sets the coverage flags of cargo-fuzz, but no
//! sanitizer, because none of our code is `unsafe`.
//!
//! A run first has to find a planted bug. Then each target replays its seeds and its committed corpus,
//! and fuzzes on from them. A finding is saved in `fuzz/artifacts/` and printed with the command that
//! reproduces it. Only `--keep` writes to the corpus.

use std::collections::VecDeque;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::sync::Mutex;
use std::time::Instant;

use anyhow::{Context, Result, bail};

use crate::cache::Build;
use crate::tidy;

const HELP: &str = "cargo xtask fuzz [TARGET...] [--seconds N | --minutes N] [--keep | --input FILE]

Fuzzes the targets given, or all, each for N seconds (5 if not said), two at a time on two processors.
  --list        lists the targets
  --keep        adds short inputs that cover new code to the committed corpus
  --input FILE  runs one target on one input, to reproduce a finding
";

/// The flags of cargo-fuzz without the sanitizer: counters for edges, and the operands of comparisons,
/// which let libFuzzer find magic numbers.
const FLAGS: [&str; 7] = [
    "--cfg=fuzzing",
    "-Cpasses=sancov-module",
    "-Cllvm-args=-sanitizer-coverage-level=4",
    "-Cllvm-args=-sanitizer-coverage-inline-8bit-counters",
    "-Cllvm-args=-sanitizer-coverage-pc-table",
    "-Cllvm-args=-sanitizer-coverage-trace-compares",
    "-Cllvm-args=-simplifycfg-branch-fold-threshold=0",
];

/// The targets for what a peer sends. They need no disk, so they build without the larger half of the crates.
const PEER_TARGETS: [&str; 18] = [
    "amqp",
    "batch",
    "codec",
    "consumer_protocol",
    "filters",
    "frame",
    "group_record",
    "grpc",
    "moving",
    "mqtt",
    "nats",
    "remoting",
    "request",
    "response",
    "schemas",
    "scram",
    "templates",
    "typed_record",
];

/// The target with the planted bug.
const CANARY: &str = "canary";
const CANARY_SECONDS: u64 = 60;
const SECONDS: u64 = 5;

/// libFuzzer's options for all targets. The length is enough for errors in length fields. A slow input is
/// a finding, and so is one that takes too much memory.
const OPTIONS: [&str; 4] = ["-max_len=4096", "-timeout=10", "-rss_limit_mb=2048", "-verbosity=0"];

/// The longest input in the corpus, and the most files and bytes for each target.
const KEPT_BYTES_MAX: u64 = 512;
const KEPT_FILES_MAX: usize = 24;
const KEPT_TOTAL_MAX: u64 = 6 * 1024;

struct Options {
    targets: Vec<String>,
    seconds: u64,
    keep: bool,
    input: Option<PathBuf>,
}

pub fn run(arguments: &[String]) -> Result<ExitCode> {
    let mut options = Options { targets: Vec::new(), seconds: SECONDS, keep: false, input: None };
    let all = targets()?;
    let mut arguments = arguments.iter();
    while let Some(argument) = arguments.next() {
        let mut number = || -> Result<u64> {
            let value = arguments.next().with_context(|| format!("{argument} needs a number"))?;
            value.parse().with_context(|| format!("{argument} {value}: not a number"))
        };
        match argument.as_str() {
            "--help" | "-h" => {
                print!("{HELP}");
                return Ok(ExitCode::SUCCESS);
            }
            "--list" => {
                all.iter().for_each(|target| println!("{target}"));
                return Ok(ExitCode::SUCCESS);
            }
            "--seconds" => options.seconds = number()?,
            "--minutes" => options.seconds = number()?.saturating_mul(60),
            "--keep" => options.keep = true,
            "--input" => {
                let path = arguments.next().context("--input needs a file")?;
                options.input = Some(std::path::absolute(path)?);
            }
            name if all.iter().any(|target| target == name) => options.targets.push(name.into()),
            other => bail!("no target or option {other}\n\n{HELP}"),
        }
    }

    if options.targets.is_empty() {
        options.targets = all;
    }
    fuzz(&options)
}

#[expect(clippy::disallowed_methods, reason = "automation, not the broker")]
fn fuzz(options: &Options) -> Result<ExitCode> {
    let fuzz = Fuzz::build(&options.targets)?;
    if let Some(input) = &options.input {
        let [target] = options.targets.as_slice() else { bail!("--input needs one target") };
        let status = fuzz.command(target).arg(input).status()?;
        return Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE });
    }

    let start = Instant::now();
    fuzz.canary()?;
    println!("fuzz {CANARY}: the planted bug was found after {} s", start.elapsed().as_secs());
    let waiting: Mutex<VecDeque<&String>> = Mutex::new(options.targets.iter().collect());
    let failed = Mutex::new(Vec::new());
    let lanes = std::thread::available_parallelism().map_or(1, usize::from).min(4);
    std::thread::scope(|scope| {
        for _ in 0..lanes {
            scope.spawn(|| {
                while let Some(target) = next(&waiting) {
                    match fuzz.one(target, options) {
                        Ok(line) => println!("fuzz {target}: {line}"),
                        Err(error) => {
                            println!("fuzz {target}: {error:#}");
                            failed.lock().unwrap_or_else(|lock| lock.into_inner()).push(target);
                        }
                    }
                }
            });
        }
    });

    let failed = failed.into_inner().unwrap_or_else(|lock| lock.into_inner());
    if failed.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }

    println!("fuzz: findings in {failed:?}");
    Ok(ExitCode::FAILURE)
}

fn next<'a>(waiting: &Mutex<VecDeque<&'a String>>) -> Option<&'a String> {
    waiting.lock().unwrap_or_else(|lock| lock.into_inner()).pop_front()
}

/// All targets, by their files, without the canary.
fn targets() -> Result<Vec<String>> {
    let directory = tidy::root()?.join("fuzz/fuzz_targets");
    let mut targets = Vec::new();
    for entry in std::fs::read_dir(&directory).with_context(|| directory.display().to_string())? {
        let path = entry?.path();
        if let (Some("rs"), Some(name)) =
            (path.extension().and_then(OsStr::to_str), path.file_stem().and_then(OsStr::to_str))
        {
            targets.push(name.to_owned());
        }
    }

    targets.retain(|name| name != CANARY);
    targets.sort();
    Ok(targets)
}

/// The built targets.
struct Fuzz {
    /// `fuzz/` in the checkout.
    root: PathBuf,
    /// What a run writes: the binaries, seeds, new inputs.
    work: PathBuf,
}

impl Fuzz {
    fn build(targets: &[String]) -> Result<Fuzz> {
        let root = tidy::root()?;
        let host = host()?;
        let build = Build::open("fuzz")?;

        // With `--target`, cargo does not use the flags for build scripts and macros.
        let mut cargo = Command::new("cargo");
        cargo.args(["build", "--release", "--quiet", "--target", &host, "--bin", CANARY]);
        cargo.args(targets.iter().flat_map(|target| ["--bin", target]));
        if targets.iter().all(|target| PEER_TARGETS.contains(&target.as_str())) {
            cargo.arg("--no-default-features");
        }
        if !build.run("fuzz", cargo.env("CARGO_ENCODED_RUSTFLAGS", FLAGS.join("\u{1f}")))? {
            bail!("the fuzz targets do not build (they need a C++ compiler for libFuzzer)");
        }

        // Another checkout may build its own while ours run.
        let fuzz = Fuzz { root: root.join("fuzz"), work: root.join("target/fuzz") };
        let binaries = fuzz.scratch("bin")?;
        for target in targets.iter().map(String::as_str).chain([CANARY]) {
            let built = build.target.join(&host).join("release").join(target);
            let binary = binaries.join(target);
            if std::fs::hard_link(&built, &binary).is_err() {
                std::fs::copy(&built, &binary).with_context(|| built.display().to_string())?;
            }
        }
        Ok(fuzz)
    }

    fn command(&self, target: &str) -> Command {
        let mut command = Command::new(self.work.join("bin").join(target));
        command.args(OPTIONS).current_dir(&self.root).stdin(Stdio::null());
        command
    }

    /// An empty directory of this run.
    #[expect(clippy::disallowed_methods, reason = "automation, not the broker")]
    fn scratch(&self, name: &str) -> Result<PathBuf> {
        let directory = self.work.join(name);
        if directory.exists() {
            std::fs::remove_dir_all(&directory)?;
        }
        std::fs::create_dir_all(&directory)?;
        Ok(directory)
    }

    /// Fails unless fuzzing finds a planted bug: otherwise it would not find others either.
    fn canary(&self) -> Result<()> {
        let found = self.scratch(CANARY)?;
        let ended = self
            .command(CANARY)
            .arg(format!("-max_total_time={CANARY_SECONDS}"))
            .arg(format!("-artifact_prefix={}/", found.display()))
            .output()?;
        let said = String::from_utf8_lossy(&ended.stderr);
        if ended.status.success() || !said.contains("the planted bug was found") {
            bail!("the planted bug was not found in {CANARY_SECONDS} s:\n{}", tail(&said));
        }
        Ok(())
    }

    /// Runs one target; returns its line of output.
    #[expect(clippy::disallowed_methods, reason = "automation, not the broker")]
    fn one(&self, target: &str, options: &Options) -> Result<String> {
        let seeds = self.scratch(&format!("seeds/{target}"))?;
        let written = self.command(target).env("WALSER_FUZZ_SEEDS", &seeds).output()?;
        if !written.status.success() {
            bail!(
                "it did not write its seeds:\n{}",
                tail(&String::from_utf8_lossy(&written.stderr))
            );
        }

        let found = self.scratch(&format!("found/{target}"))?;
        let corpus = self.root.join("corpus").join(target);
        let artifacts = self.root.join("artifacts").join(target);
        std::fs::create_dir_all(&corpus)?;
        std::fs::create_dir_all(&artifacts)?;

        // libFuzzer writes new inputs into the first directory. It replays all three before it tries new ones.
        let ended = self
            .command(target)
            .arg(format!("-max_total_time={}", options.seconds))
            .arg(format!("-artifact_prefix={}/", artifacts.display()))
            .arg("-print_final_stats=1")
            .args([&found, &corpus, &seeds])
            .output()?;

        let said = String::from_utf8_lossy(&ended.stderr);
        if !ended.status.success() {
            let input =
                said.lines().rev().find_map(|line| line.split("Test unit written to ").nth(1));
            let again = match input {
                Some(path) => format!("cargo xtask fuzz {target} --input {path}"),
                None => format!("cargo xtask fuzz {target}"),
            };
            bail!("a finding\n{}\n  to reproduce it: {again}", tail(&said));
        }

        let runs = said
            .lines()
            .find_map(|line| line.strip_prefix("stat::number_of_executed_units:"))
            .map_or("?", str::trim);
        let new = count(&found)?;
        let kept = if options.keep { self.keep(target, &found, &corpus, &seeds)? } else { 0 };
        Ok(format!(
            "{} in the corpus, {} seeds, {runs} runs, {new} covered something new{}",
            count(&corpus)?,
            count(&seeds)?,
            if options.keep { format!(", {kept} of them kept") } else { String::new() }
        ))
    }

    /// Adds inputs from `found` to the corpus if they cover code that the corpus and the seeds do not.
    /// It takes inputs of all lengths until the corpus is full.
    fn keep(&self, target: &str, found: &Path, corpus: &Path, seeds: &Path) -> Result<usize> {
        let merged = self.scratch(&format!("merged/{target}"))?;
        for directory in [seeds, corpus] {
            for path in files(directory)? {
                std::fs::copy(&path, merged.join(path.file_name().context("a file's name")?))?;
            }
        }

        let old = files(&merged)?;
        let ended = self.command(target).arg("-merge=1").args([&merged, found]).output()?;
        if !ended.status.success() {
            bail!("the merge failed:\n{}", tail(&String::from_utf8_lossy(&ended.stderr)));
        }

        let mut total: u64 = files(corpus)?.iter().map(|path| len(path)).sum();
        let mut new = files(&merged)?;
        new.retain(|path| !old.contains(path) && len(path) <= KEPT_BYTES_MAX);
        new.sort_by_key(|path| len(path));

        let room = KEPT_FILES_MAX.saturating_sub(count(corpus)?);
        let step = new.len().div_ceil(room.max(1)).max(1);
        let mut kept = 0;
        for path in new.into_iter().step_by(step).take(room) {
            total += len(&path);
            if total > KEPT_TOTAL_MAX {
                break;
            }
            std::fs::copy(&path, corpus.join(path.file_name().context("a file's name")?))?;
            kept += 1;
        }
        Ok(kept)
    }
}

fn files(directory: &Path) -> Result<Vec<PathBuf>> {
    let entries = std::fs::read_dir(directory).with_context(|| directory.display().to_string())?;
    entries.map(|entry| Ok(entry?.path())).collect()
}

fn count(directory: &Path) -> Result<usize> {
    Ok(files(directory)?.len())
}

fn len(path: &Path) -> u64 {
    path.metadata().map_or(0, |metadata| metadata.len())
}

/// The target triple of this machine.
fn host() -> Result<String> {
    let said = Command::new("rustc").arg("-vV").output().context("rustc cannot be started")?;
    let said = String::from_utf8_lossy(&said.stdout);
    let host = said.lines().find_map(|line| line.strip_prefix("host: "));
    Ok(host.context("rustc -vV names no host")?.to_owned())
}

/// The part of a long output that a person needs: from the panic on, or the end.
fn tail(said: &str) -> String {
    let lines: Vec<&str> = said.lines().collect();
    let panic = lines.iter().position(|line| line.contains("panicked at"));
    let from = panic.unwrap_or_else(|| lines.len().saturating_sub(20));
    let shown = lines.iter().skip(from).take(20);
    shown.map(|line| format!("  | {line}")).collect::<Vec<_>>().join("\n")
}
