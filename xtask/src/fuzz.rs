//! `cargo xtask fuzz`: builds the fuzz targets of `fuzz/` and runs them.
//!
//! The targets also work with cargo-fuzz and its sanitizers, which need a nightly toolchain. This
//! subcommand needs only the stable toolchain and a C++ compiler. It sets the coverage flags of
//! cargo-fuzz, but no sanitizer, because none of our code is `unsafe`.
//!
//! A run first has to find a planted bug. Then each target replays its seeds and its committed
//! corpus, and fuzzes on from them. A finding is saved in `fuzz/artifacts/` and printed with the
//! command that reproduces it. Only `--keep` writes to the corpus.

use std::collections::VecDeque;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::sync::Mutex;
use std::time::Instant;

use anyhow::{Context, Result, bail};

use crate::cache::CachedBuild;
use crate::paths;

const HELP: &str = "cargo xtask fuzz [TARGET...] [--seconds N | --minutes N] [--keep | --input FILE]

Fuzzes the targets given, or all, each for N seconds (5 if not said), two at a time on two processors.
  --list        lists the targets
  --keep        adds short inputs that cover new code to the committed corpus
  --input FILE  runs one target on one input, to reproduce a finding
";

/// The flags of cargo-fuzz without the sanitizer: counters for edges, and the operands of
/// comparisons, which let libFuzzer find magic numbers.
const COVERAGE_FLAGS: [&str; 7] = [
    "--cfg=fuzzing",
    "-Cpasses=sancov-module",
    "-Cllvm-args=-sanitizer-coverage-level=4",
    "-Cllvm-args=-sanitizer-coverage-inline-8bit-counters",
    "-Cllvm-args=-sanitizer-coverage-pc-table",
    "-Cllvm-args=-sanitizer-coverage-trace-compares",
    "-Cllvm-args=-simplifycfg-branch-fold-threshold=0",
];

/// The targets for what a peer sends. They need no disk, so they build without the larger half of
/// the crates.
const NETWORK_TARGETS: [&str; 19] = [
    "amqp",
    "batch",
    "codec",
    "consumer_protocol",
    "filters",
    "frame",
    "group_record",
    "grpc",
    "jetstream",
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
const DEFAULT_SECONDS: u64 = 5;

/// libFuzzer's options for all targets. The length is enough for errors in length fields. A slow
/// input is a finding, and so is one that takes too much memory.
const LIBFUZZER_OPTIONS: [&str; 4] = [
    "-max_len=4096",
    "-timeout=10",
    "-rss_limit_mb=2048",
    "-verbosity=0",
];

/// The longest input in the corpus, and the most files and bytes for each target.
const CORPUS_INPUT_BYTES_MAX: u64 = 512;
const CORPUS_FILES_MAX: usize = 24;
const CORPUS_BYTES_MAX: u64 = 6 * 1024;

struct Options {
    targets: Vec<String>,
    seconds: u64,
    updates_corpus: bool,
    input: Option<PathBuf>,
}

/// Parses the arguments of `cargo xtask fuzz`, and fuzzes the named targets or all.
pub fn run(arguments: &[String]) -> Result<ExitCode> {
    let mut options = Options {
        targets: Vec::new(),
        seconds: DEFAULT_SECONDS,
        updates_corpus: false,
        input: None,
    };
    let all_targets = list_targets()?;
    let mut arguments = arguments.iter();
    while let Some(argument) = arguments.next() {
        let mut parse_number = || -> Result<u64> {
            let value = arguments
                .next()
                .with_context(|| format!("{argument} needs a number"))?;
            value
                .parse()
                .with_context(|| format!("{argument} {value}: not a number"))
        };
        match argument.as_str() {
            "--help" | "-h" => {
                print!("{HELP}");
                return Ok(ExitCode::SUCCESS);
            }
            "--list" => {
                all_targets.iter().for_each(|target| println!("{target}"));
                return Ok(ExitCode::SUCCESS);
            }
            "--seconds" => options.seconds = parse_number()?,
            "--minutes" => options.seconds = parse_number()?.saturating_mul(60),
            "--keep" => options.updates_corpus = true,
            "--input" => {
                let path = arguments.next().context("--input needs a file")?;
                options.input = Some(std::path::absolute(path)?);
            }
            name if all_targets.iter().any(|target| target == name) => {
                options.targets.push(name.into());
            }
            other => bail!("no target or option {other}\n\n{HELP}"),
        }
    }

    if options.targets.is_empty() {
        options.targets = all_targets;
    }
    fuzz_targets(&options)
}

/// Builds the targets, and fuzzes up to four at a time. First checks that fuzzing finds the
/// deliberate bug of the canary target. With `--input`, only runs one target on that file.
#[expect(clippy::disallowed_methods, reason = "automation, not the broker")]
fn fuzz_targets(options: &Options) -> Result<ExitCode> {
    let fuzzer = Fuzzer::build(&options.targets)?;
    if let Some(input) = &options.input {
        let [target] = options.targets.as_slice() else {
            bail!("--input needs one target")
        };
        let status = fuzzer.command(target).arg(input).status()?;
        return Ok(if status.success() {
            ExitCode::SUCCESS
        } else {
            ExitCode::FAILURE
        });
    }

    let start = Instant::now();
    fuzzer.check_canary()?;
    println!(
        "fuzz {CANARY}: the planted bug was found after {} s",
        start.elapsed().as_secs()
    );
    let pending_targets: Mutex<VecDeque<&String>> = Mutex::new(options.targets.iter().collect());
    let failed = Mutex::new(Vec::new());
    let worker_count = std::thread::available_parallelism()
        .map_or(1, usize::from)
        .min(4);
    std::thread::scope(|scope| {
        for _ in 0..worker_count {
            scope.spawn(|| {
                while let Some(target) = pop_target(&pending_targets) {
                    match fuzzer.fuzz_target(target, options) {
                        Ok(summary) => println!("fuzz {target}: {summary}"),
                        Err(error) => {
                            println!("fuzz {target}: {error:#}");
                            failed
                                .lock()
                                .unwrap_or_else(|lock| lock.into_inner())
                                .push(target);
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

fn pop_target<'a>(waiting: &Mutex<VecDeque<&'a String>>) -> Option<&'a String> {
    waiting
        .lock()
        .unwrap_or_else(|lock| lock.into_inner())
        .pop_front()
}

/// The names of all fuzz targets in `fuzz/fuzz_targets`, except the canary with its deliberate bug.
fn list_targets() -> Result<Vec<String>> {
    let directory = paths::repo_root()?.join("fuzz/fuzz_targets");
    let mut targets = Vec::new();
    for entry in std::fs::read_dir(&directory).with_context(|| directory.display().to_string())? {
        let path = entry?.path();
        if let (Some("rs"), Some(name)) = (
            path.extension().and_then(OsStr::to_str),
            path.file_stem().and_then(OsStr::to_str),
        ) {
            targets.push(name.to_owned());
        }
    }

    targets.retain(|name| name != CANARY);
    targets.sort();
    Ok(targets)
}

/// The built targets.
struct Fuzzer {
    /// `fuzz/` in the checkout.
    root: PathBuf,
    /// What a run writes: the binaries, seeds, new inputs.
    work_dir: PathBuf,
}

impl Fuzzer {
    /// Builds the fuzz targets and the canary with coverage instrumentation in the shared cache,
    /// and links the binaries into this checkout.
    fn build(targets: &[String]) -> Result<Fuzzer> {
        let root = paths::repo_root()?;
        let host = host_triple()?;
        let build = CachedBuild::open("fuzz")?;

        // With `--target`, cargo does not use the flags for build scripts and macros.
        let mut cargo = Command::new("cargo");
        cargo.args([
            "build",
            "--release",
            "--quiet",
            "--target",
            &host,
            "--bin",
            CANARY,
        ]);
        cargo.args(targets.iter().flat_map(|target| ["--bin", target]));
        // These targets need no storage code, which halves the build.
        if targets
            .iter()
            .all(|target| NETWORK_TARGETS.contains(&target.as_str()))
        {
            cargo.arg("--no-default-features");
        }
        if !build.run_cargo(
            "fuzz",
            cargo.env("CARGO_ENCODED_RUSTFLAGS", COVERAGE_FLAGS.join("\u{1f}")),
        )? {
            bail!("the fuzz targets do not build (they need a C++ compiler for libFuzzer)");
        }

        // Another checkout may build its own while ours run.
        let fuzzer = Fuzzer {
            root: root.join("fuzz"),
            work_dir: root.join("target/fuzz"),
        };
        let binaries = fuzzer.create_scratch_dir("bin")?;
        for target in targets.iter().map(String::as_str).chain([CANARY]) {
            let cached_binary = build.target.join(&host).join("release").join(target);
            let binary = binaries.join(target);
            if std::fs::hard_link(&cached_binary, &binary).is_err() {
                std::fs::copy(&cached_binary, &binary)
                    .with_context(|| cached_binary.display().to_string())?;
            }
        }
        Ok(fuzzer)
    }

    fn command(&self, target: &str) -> Command {
        let mut command = Command::new(self.work_dir.join("bin").join(target));
        command
            .args(LIBFUZZER_OPTIONS)
            .current_dir(&self.root)
            .stdin(Stdio::null());
        command
    }

    /// An empty directory of this run.
    #[expect(clippy::disallowed_methods, reason = "automation, not the broker")]
    fn create_scratch_dir(&self, name: &str) -> Result<PathBuf> {
        let directory = self.work_dir.join(name);
        if directory.exists() {
            std::fs::remove_dir_all(&directory)?;
        }
        std::fs::create_dir_all(&directory)?;
        Ok(directory)
    }

    /// Fuzzes the canary target, which has a deliberate bug. Fails unless that is found, because
    /// the setup would not find other bugs either.
    fn check_canary(&self) -> Result<()> {
        let artifacts = self.create_scratch_dir(CANARY)?;
        let result = self
            .command(CANARY)
            .arg(format!("-max_total_time={CANARY_SECONDS}"))
            .arg(format!("-artifact_prefix={}/", artifacts.display()))
            .output()?;
        let stderr = String::from_utf8_lossy(&result.stderr);
        if result.status.success() || !stderr.contains("the planted bug was found") {
            bail!(
                "the planted bug was not found in {CANARY_SECONDS} s:\n{}",
                output_excerpt(&stderr)
            );
        }
        Ok(())
    }

    /// Lets a target write its seed inputs, and fuzzes it from those and its corpus. Returns a
    /// summary line, or an error with the command that reproduces a finding.
    #[expect(clippy::disallowed_methods, reason = "automation, not the broker")]
    fn fuzz_target(&self, target: &str, options: &Options) -> Result<String> {
        let seeds = self.create_scratch_dir(&format!("seeds/{target}"))?;
        let seeding = self
            .command(target)
            .env("WALSER_FUZZ_SEEDS", &seeds)
            .output()?;
        if !seeding.status.success() {
            bail!(
                "it did not write its seeds:\n{}",
                output_excerpt(&String::from_utf8_lossy(&seeding.stderr))
            );
        }

        let new_inputs = self.create_scratch_dir(&format!("found/{target}"))?;
        let corpus = self.root.join("corpus").join(target);
        let artifacts = self.root.join("artifacts").join(target);
        std::fs::create_dir_all(&corpus)?;
        std::fs::create_dir_all(&artifacts)?;

        // libFuzzer writes new inputs into the first directory. It replays all three before it
        // tries new ones.
        let result = self
            .command(target)
            .arg(format!("-max_total_time={}", options.seconds))
            .arg(format!("-artifact_prefix={}/", artifacts.display()))
            .arg("-print_final_stats=1")
            .args([&new_inputs, &corpus, &seeds])
            .output()?;

        let stderr = String::from_utf8_lossy(&result.stderr);
        if !result.status.success() {
            let input = stderr
                .lines()
                .rev()
                .find_map(|line| line.split("Test unit written to ").nth(1));
            let reproduce_command = match input {
                Some(path) => format!("cargo xtask fuzz {target} --input {path}"),
                None => format!("cargo xtask fuzz {target}"),
            };
            bail!(
                "a finding\n{}\n  to reproduce it: {reproduce_command}",
                output_excerpt(&stderr)
            );
        }

        let runs = stderr
            .lines()
            .find_map(|line| line.strip_prefix("stat::number_of_executed_units:"))
            .map_or("?", str::trim);
        let new_count = count_files(&new_inputs)?;
        let added_count = if options.updates_corpus {
            self.extend_corpus(target, &new_inputs, &corpus, &seeds)?
        } else {
            0
        };
        Ok(format!(
            "{} in the corpus, {} seeds, {runs} runs, {new_count} covered something new{}",
            count_files(&corpus)?,
            count_files(&seeds)?,
            if options.updates_corpus {
                format!(", {added_count} of them kept")
            } else {
                String::new()
            }
        ))
    }

    /// Adds inputs from `new_inputs` to the committed corpus if they cover code that the corpus and
    /// the seeds do not. Returns how many it has added. The corpus is limited, so it takes an even
    /// sample of all lengths.
    fn extend_corpus(
        &self,
        target: &str,
        new_inputs: &Path,
        corpus: &Path,
        seeds: &Path,
    ) -> Result<usize> {
        let merged = self.create_scratch_dir(&format!("merged/{target}"))?;
        for directory in [seeds, corpus] {
            for path in list_files(directory)? {
                std::fs::copy(
                    &path,
                    merged.join(path.file_name().context("a file's name")?),
                )?;
            }
        }

        let existing = list_files(&merged)?;
        let result = self
            .command(target)
            .arg("-merge=1")
            .args([&merged, new_inputs])
            .output()?;
        if !result.status.success() {
            bail!(
                "the merge failed:\n{}",
                output_excerpt(&String::from_utf8_lossy(&result.stderr))
            );
        }

        let mut corpus_bytes: u64 = list_files(corpus)?.iter().map(|path| file_size(path)).sum();
        let mut candidates = list_files(&merged)?;
        candidates
            .retain(|path| !existing.contains(path) && file_size(path) <= CORPUS_INPUT_BYTES_MAX);
        candidates.sort_by_key(|path| file_size(path));

        let free_slots = CORPUS_FILES_MAX.saturating_sub(count_files(corpus)?);
        let step = candidates.len().div_ceil(free_slots.max(1)).max(1);
        let mut added_count = 0;
        for path in candidates.into_iter().step_by(step).take(free_slots) {
            corpus_bytes += file_size(&path);
            if corpus_bytes > CORPUS_BYTES_MAX {
                break;
            }
            std::fs::copy(
                &path,
                corpus.join(path.file_name().context("a file's name")?),
            )?;
            added_count += 1;
        }
        Ok(added_count)
    }
}

fn list_files(directory: &Path) -> Result<Vec<PathBuf>> {
    let entries = std::fs::read_dir(directory).with_context(|| directory.display().to_string())?;
    entries.map(|entry| Ok(entry?.path())).collect()
}

fn count_files(directory: &Path) -> Result<usize> {
    Ok(list_files(directory)?.len())
}

fn file_size(path: &Path) -> u64 {
    path.metadata().map_or(0, |metadata| metadata.len())
}

/// The target triple of this machine.
fn host_triple() -> Result<String> {
    let version = Command::new("rustc")
        .arg("-vV")
        .output()
        .context("rustc cannot be started")?;
    let version = String::from_utf8_lossy(&version.stdout);
    let host = version.lines().find_map(|line| line.strip_prefix("host: "));
    Ok(host.context("rustc -vV names no host")?.to_owned())
}

/// The part of a long output that a person needs: from the panic on, or the end.
fn output_excerpt(output: &str) -> String {
    let lines: Vec<&str> = output.lines().collect();
    let panic = lines.iter().position(|line| line.contains("panicked at"));
    let first_line = panic.unwrap_or_else(|| lines.len().saturating_sub(20));
    let excerpt = lines.iter().skip(first_line).take(20);
    excerpt
        .map(|line| format!("  | {line}"))
        .collect::<Vec<_>>()
        .join("\n")
}
