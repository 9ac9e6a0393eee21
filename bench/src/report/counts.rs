//! Instructions and system calls per request, counted by callgrind: a guard that is immune to noise
//! on the machine.
//!
//! The release binary runs with one worker thread and serves one connection that waits for each
//! response, so every request takes the same path. It is run with N and with 2 N requests. Start,
//! stop and set-up cost the same in both runs, so the difference divided by N is the cost of a
//! request. Disturbances only ever add instructions (a frame that arrives in two parts, background
//! work), so the lowest of several totals counts.
//!
//! The counts are stored in `bench/instructions.json`. They are valid for one compiler and
//! one processor generation, because both determine the instructions used for checksums and copies,
//! so the file names both. They cover user space only: callgrind cannot see the kernel's
//! instructions in system calls. Under callgrind, reading the clock is a system call too.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};

use crate::client::{Client, Frame};
use crate::machine::{now, sleep};
use crate::storage::Storage;

/// How far a count may exceed the recorded one.
const TOLERANCE: f64 = 0.03;
/// If a count is lower than the recorded one by this much, the record should be updated.
const NOTABLE_GAIN: f64 = 0.05;

/// How many more system calls 100 requests may make. Their number depends a little on timing.
const CALLS_TOLERANCE: u64 = 50;

/// What requests cost.
#[derive(Clone, Copy, Debug)]
struct Cost {
    instructions: u64,
    syscalls: u64,
}

impl Cost {
    const MAX: Cost = Cost {
        instructions: u64::MAX,
        syscalls: u64::MAX,
    };

    fn min(self, other: Cost) -> Cost {
        Cost {
            instructions: self.instructions.min(other.instructions),
            syscalls: self.syscalls.min(other.syscalls),
        }
    }
}

/// A kind of request to count.
struct RequestCase {
    name: &'static str,
    about: &'static str,
    requests: u32,
    frame: fn() -> Result<Frame>,
}

const TOPIC: &str = "counts";
const PARTITIONS: i32 = 16;

const REQUEST_CASES: &[RequestCase] = &[
    RequestCase {
        name: "produce-1k",
        about: "produce request, one record of 1 KB",
        requests: 1000,
        frame: || Frame::produce(TOPIC, 1, 1, 1000),
    },
    RequestCase {
        name: "produce-16k",
        about: "produce request, one batch of 16 records of 1 KB",
        requests: 1000,
        frame: || Frame::produce(TOPIC, 1, 16, 1000),
    },
    RequestCase {
        name: "produce-16-partitions",
        about: "produce request, 16 partitions with one record of 1 KB each",
        requests: 1000,
        frame: || Frame::produce(TOPIC, PARTITIONS, 1, 1000),
    },
    RequestCase {
        name: "fetch-16k",
        about: "fetch answer of 16 KB, one batch",
        requests: 1000,
        frame: || Frame::fetch(TOPIC, 16_400),
    },
    RequestCase {
        name: "fetch-64k",
        about: "fetch answer of 64 KB, four batches",
        requests: 1000,
        frame: || Frame::fetch(TOPIC, 65_600),
    },
];

/// The recorded counts.
#[derive(Debug, Default, Serialize, Deserialize)]
struct InstructionCounts {
    about: String,
    rustc: String,
    processor: String,
    instructions_per_request: BTreeMap<String, u64>,
    #[serde(default)]
    system_calls_per_100_requests: BTreeMap<String, u64>,
}

/// The number of attempts. All are used before recording; otherwise the first good one is enough.
const TRIES_MAX: u32 = 3;

/// What happens with the counts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Baseline {
    Compare,
    Update,
}

/// Counts the broker's instructions and system calls per request under callgrind. Compares them
/// with the baseline in `file`, or updates that. Each case runs with N and with 2 N requests, so
/// that the difference leaves out start and stop. Noise only adds, so the lowest attempt counts.
pub(crate) fn run(
    walser: &Path,
    file: &Path,
    scratch: &Path,
    baseline: Baseline,
) -> Result<ExitCode> {
    ensure_valgrind()?;
    let recorded = match std::fs::read_to_string(file) {
        Ok(text) => {
            serde_json::from_str::<InstructionCounts>(&text).context("the recorded counts")?
        }
        Err(_) if baseline == Baseline::Update => InstructionCounts::default(),
        Err(error) => return Err(error).context(file.display().to_string()),
    };

    let mut counted = InstructionCounts::default();
    for case in REQUEST_CASES {
        let name = case.name.to_owned();
        let requests = u64::from(case.requests);
        let mut single_run = Cost::MAX;
        let mut double_run = Cost::MAX;
        let mut per_request = Cost::MAX;
        for _ in 0..TRIES_MAX {
            single_run = single_run.min(measure_run(walser, scratch, case, case.requests)?);
            double_run = double_run.min(measure_run(walser, scratch, case, case.requests * 2)?);
            per_request.instructions = double_run
                .instructions
                .saturating_sub(single_run.instructions)
                / requests;
            per_request.syscalls =
                double_run.syscalls.saturating_sub(single_run.syscalls) * 100 / requests;

            let instructions = recorded.instructions_per_request.get(&name);
            let calls = recorded.system_calls_per_100_requests.get(&name);
            let is_within_tolerance = instructions.is_some_and(|recorded_count| {
                relative_change(*recorded_count, per_request.instructions).abs() <= TOLERANCE
            }) && calls.is_some_and(|recorded_count| {
                per_request.syscalls <= recorded_count + CALLS_TOLERANCE
            });
            if is_within_tolerance && baseline == Baseline::Compare {
                break;
            }
        }

        let Cost {
            instructions,
            syscalls: calls,
        } = per_request;
        println!(
            "{instructions:>9} instructions, {:.2} system calls  {name} ({})",
            to_f64(calls) / 100.0,
            case.about
        );
        counted
            .instructions_per_request
            .insert(name.clone(), instructions);
        counted.system_calls_per_100_requests.insert(name, calls);
    }

    if baseline == Baseline::Update {
        return write_baseline(file, counted);
    }
    compare(&recorded, &counted)
}

/// The relative increase from `before` to `now`.
fn relative_change(before: u64, now: u64) -> f64 {
    to_f64(now) / to_f64(before.max(1)) - 1.0
}

/// Compares new counts of instructions and system calls with the recorded baseline. Fails if any
/// has risen beyond its tolerance, and then says whether the compiler or processor differs.
fn compare(recorded: &InstructionCounts, counted: &InstructionCounts) -> Result<ExitCode> {
    let update_command = "cargo xtask bench --counts --write";
    let mut regressions = 0;
    for (name, calls) in &counted.system_calls_per_100_requests {
        let before = recorded
            .system_calls_per_100_requests
            .get(name)
            .copied()
            .unwrap_or(0);
        if *calls > before + CALLS_TOLERANCE {
            regressions += 1;
            eprintln!("{name}: 100 requests make {calls} system calls, and the record is {before}");
        }
    }

    for (name, count) in &counted.instructions_per_request {
        let Some(before) = recorded.instructions_per_request.get(name) else {
            bail!("{name} has no recorded count; run `{update_command}`");
        };
        let change = relative_change(*before, *count);
        if change > TOLERANCE {
            regressions += 1;
            eprintln!(
                "{name}: {count} instructions per request, {:.1} % above the recorded {before}",
                change * 100.0
            );
        } else if change < -NOTABLE_GAIN {
            println!(
                "{name}: {count} instructions per request, {:.1} % below the recorded {before}; \
                 keep the gain with `{update_command}`",
                -change * 100.0
            );
        }
    }

    if regressions == 0 {
        return Ok(ExitCode::SUCCESS);
    }

    let rustc = rustc_version()?;
    let processor = crate::machine::cpu_model()?;
    if rustc != recorded.rustc {
        eprintln!("recorded with {}, counted with {rustc}", recorded.rustc);
    }
    if processor != recorded.processor {
        eprintln!("recorded on {}, counted on {processor}", recorded.processor);
    }

    eprintln!(
        "find out what a request does in addition (callgrind_annotate); if that is intended or caused \
         by another compiler or processor, record the new counts with `{update_command}`"
    );
    Ok(ExitCode::FAILURE)
}

#[expect(clippy::disallowed_methods, reason = "a file of the repository")]
fn write_baseline(file: &Path, counted: InstructionCounts) -> Result<ExitCode> {
    let record = InstructionCounts {
        about:
            "User-space instructions and system calls of the release binary, counted by callgrind. \
                Valid for one compiler and one processor generation. Written by `cargo xtask bench \
                --counts --write`."
                .to_owned(),
        rustc: rustc_version()?,
        processor: crate::machine::cpu_model()?,
        ..counted
    };

    std::fs::write(file, serde_json::to_string_pretty(&record)? + "\n")
        .with_context(|| format!("cannot write {}", file.display()))?;
    println!("recorded; commit the file");
    Ok(ExitCode::SUCCESS)
}

/// Runs the broker under callgrind, and sends it `requests` requests. Returns the instructions and
/// system calls from its start to its stop.
fn measure_run(walser: &Path, scratch: &Path, case: &RequestCase, requests: u32) -> Result<Cost> {
    let storage = Storage::on_disk(&scratch.join("counts"))?;
    let output: PathBuf = storage.path().join("callgrind.out");
    let port = crate::brokers::free_port()?;
    let mut output_flag = std::ffi::OsString::from("--callgrind-out-file=");
    output_flag.push(&output);

    let mut child = Command::new("valgrind")
        .args(["--tool=callgrind", "--quiet", "--collect-systime=yes"])
        .arg(output_flag)
        .arg(walser)
        .args(["--log-level", "warn", "start", "--data-dir"])
        .arg(storage.path().join("data"))
        .args(["--set", &format!("listeners=PLAINTEXT://127.0.0.1:{port}")])
        .args(["--set", "num.network.threads=1"])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .spawn()
        .context("cannot start valgrind")?;

    let address = std::net::SocketAddr::from(([127, 0, 0, 1], port));
    let sent = send_requests(&mut child, address, case, requests);
    if sent.is_err() {
        // The error is returned below. The child must not outlive it.
        let _ = child.kill();
    }

    let status = child.wait()?;
    sent?;
    if !status.success() {
        bail!("the broker under callgrind ended with {status}");
    }

    let text = std::fs::read_to_string(&output).context("callgrind wrote no output file")?;
    let totals = text.lines().find_map(|line| {
        line.strip_prefix("totals:")
            .or_else(|| line.strip_prefix("summary:"))
    });
    let mut numbers = totals
        .unwrap_or_default()
        .split_whitespace()
        .map_while(|word| word.parse().ok());
    let (instructions, calls) = numbers
        .next()
        .zip(numbers.next())
        .context("callgrind's output file has no totals")?;
    Ok(Cost {
        instructions,
        syscalls: calls,
    })
}

/// Waits until the broker listens, fills a topic, sends the case's request `requests` times, and
/// stops the broker with SIGTERM.
fn send_requests(
    child: &mut std::process::Child,
    address: std::net::SocketAddr,
    case: &RequestCase,
    requests: u32,
) -> Result<()> {
    let started_at = now();
    let mut client = loop {
        if let Ok(client) = Client::connect(address) {
            break client;
        }
        if let Some(status) = child.try_wait()? {
            bail!("the broker under callgrind ended at start ({status})");
        }
        if started_at.elapsed() > Duration::from_secs(60) {
            bail!("the broker under callgrind was not listening after a minute");
        }
        sleep(Duration::from_millis(20));
    };

    client.create_topic(TOPIC, PARTITIONS, &[("durability", "relaxed")])?;
    // Fill the topic so that there is something to fetch, and touch each partition before the
    // counted requests.
    let filling = Frame::produce(TOPIC, PARTITIONS, 16, 1000)?;
    for _ in 0..8 {
        client.send(&filling)?;
    }

    let frame = (case.frame)()?;
    for _ in 0..requests {
        client.send(&frame)?;
    }

    drop(client);
    crate::brokers::terminate(child.id())
}

/// Checks that valgrind is installed.
fn ensure_valgrind() -> Result<()> {
    let version = Command::new("valgrind").arg("--version").output();
    if version.is_ok_and(|output| output.status.success()) {
        return Ok(());
    }
    bail!("valgrind is not installed; run `apt-get install valgrind` or your system's equivalent")
}

fn rustc_version() -> Result<String> {
    let output = Command::new("rustc")
        .arg("--version")
        .output()
        .context("cannot start rustc")?;
    let text = String::from_utf8(output.stdout)?;
    // The version without the commit hash, which adds nothing.
    Ok(text
        .split_whitespace()
        .take(2)
        .collect::<Vec<_>>()
        .join(" "))
}

#[expect(
    clippy::cast_precision_loss,
    reason = "counts of instructions are far below 2^53"
)]
fn to_f64(count: u64) -> f64 {
    count as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record((instructions, calls): (u64, u64)) -> InstructionCounts {
        InstructionCounts {
            instructions_per_request: BTreeMap::from([("produce-1k".to_owned(), instructions)]),
            system_calls_per_100_requests: BTreeMap::from([("produce-1k".to_owned(), calls)]),
            ..InstructionCounts::default()
        }
    }

    #[test]
    fn increase_beyond_tolerance_fails() {
        let fails =
            |after| compare(&record((10_000, 400)), &record(after)).unwrap() == ExitCode::FAILURE;
        assert!(fails((10_400, 400)));
        assert!(fails((10_000, 500)), "one more call for each request");
        assert!(!fails((10_200, 420)));
        assert!(!fails((5_000, 300)));
        assert!(compare(&InstructionCounts::default(), &record((1, 1))).is_err());
    }
}
