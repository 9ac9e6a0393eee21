//! Instructions and system calls per request, counted by callgrind: a guard that is immune to noise on the machine.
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
use crate::machine::{now, pause};
use crate::storage::Storage;

/// How far a count may exceed the recorded one.
const TOLERANCE: f64 = 0.03;
/// If a count is lower than the recorded one by this much, the record should be updated.
const BETTER: f64 = 0.05;

/// How many more system calls 100 requests may make. Their number depends a little on timing.
const CALLS_TOLERANCE: u64 = 50;

/// What requests cost.
#[derive(Clone, Copy, Debug)]
struct Cost {
    instructions: u64,
    calls: u64,
}

impl Cost {
    const MAX: Cost = Cost { instructions: u64::MAX, calls: u64::MAX };

    fn min(self, other: Cost) -> Cost {
        Cost {
            instructions: self.instructions.min(other.instructions),
            calls: self.calls.min(other.calls),
        }
    }
}

/// A kind of request to count.
struct Subject {
    name: &'static str,
    about: &'static str,
    requests: u32,
    frame: fn() -> Result<Frame>,
}

const TOPIC: &str = "counts";
const PARTITIONS: i32 = 16;

const SUBJECTS: &[Subject] = &[
    Subject {
        name: "produce-1k",
        about: "produce request, one record of 1 KB",
        requests: 1000,
        frame: || Frame::produce(TOPIC, 1, 1, 1000),
    },
    Subject {
        name: "produce-16k",
        about: "produce request, one batch of 16 records of 1 KB",
        requests: 1000,
        frame: || Frame::produce(TOPIC, 1, 16, 1000),
    },
    Subject {
        name: "produce-16-partitions",
        about: "produce request, 16 partitions with one record of 1 KB each",
        requests: 1000,
        frame: || Frame::produce(TOPIC, PARTITIONS, 1, 1000),
    },
    Subject {
        name: "fetch-16k",
        about: "fetch answer of 16 KB, one batch",
        requests: 1000,
        frame: || Frame::fetch(TOPIC, 16_400),
    },
    Subject {
        name: "fetch-64k",
        about: "fetch answer of 64 KB, four batches",
        requests: 1000,
        frame: || Frame::fetch(TOPIC, 65_600),
    },
];

/// The recorded counts.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Record {
    about: String,
    rustc: String,
    processor: String,
    instructions_per_request: BTreeMap<String, u64>,
    #[serde(default)]
    system_calls_per_100_requests: BTreeMap<String, u64>,
}

/// The number of attempts. All are used before recording; otherwise the first good one is enough.
const TRIES_MAX: u32 = 3;

/// Counts the instructions, and compares them with the recorded counts or records them.
pub(crate) fn run(walser: &Path, file: &Path, scratch: &Path, write: bool) -> Result<ExitCode> {
    valgrind()?;
    let recorded = match std::fs::read_to_string(file) {
        Ok(text) => serde_json::from_str::<Record>(&text).context("the recorded counts")?,
        Err(_) if write => Record::default(),
        Err(error) => return Err(error).context(file.display().to_string()),
    };

    let mut counted = Record::default();
    for subject in SUBJECTS {
        let name = subject.name.to_owned();
        let requests = u64::from(subject.requests);
        let mut once = Cost::MAX;
        let mut twice = Cost::MAX;
        let mut each = Cost::MAX;
        for _ in 0..TRIES_MAX {
            once = once.min(total(walser, scratch, subject, subject.requests)?);
            twice = twice.min(total(walser, scratch, subject, subject.requests * 2)?);
            each.instructions = twice.instructions.saturating_sub(once.instructions) / requests;
            each.calls = twice.calls.saturating_sub(once.calls) * 100 / requests;

            let instructions = recorded.instructions_per_request.get(&name);
            let calls = recorded.system_calls_per_100_requests.get(&name);
            let good = instructions
                .is_some_and(|it| change(*it, each.instructions).abs() <= TOLERANCE)
                && calls.is_some_and(|it| each.calls <= it + CALLS_TOLERANCE);
            if good && !write {
                break;
            }
        }

        let Cost { instructions, calls } = each;
        println!(
            "{instructions:>9} instructions, {:.2} system calls  {name} ({})",
            float(calls) / 100.0,
            subject.about
        );
        counted.instructions_per_request.insert(name.clone(), instructions);
        counted.system_calls_per_100_requests.insert(name, calls);
    }

    if write {
        return record(file, counted);
    }
    compare(&recorded, &counted)
}

/// The relative increase from `before` to `now`.
fn change(before: u64, now: u64) -> f64 {
    float(now) / float(before.max(1)) - 1.0
}

fn compare(recorded: &Record, counted: &Record) -> Result<ExitCode> {
    let again = "cargo xtask bench --counts --write";
    let mut worse = 0;
    for (name, calls) in &counted.system_calls_per_100_requests {
        let before = recorded.system_calls_per_100_requests.get(name).copied().unwrap_or(0);
        if *calls > before + CALLS_TOLERANCE {
            worse += 1;
            eprintln!("{name}: 100 requests make {calls} system calls, and the record is {before}");
        }
    }

    for (name, count) in &counted.instructions_per_request {
        let Some(before) = recorded.instructions_per_request.get(name) else {
            bail!("{name} has no recorded count; run `{again}`");
        };
        let change = change(*before, *count);
        if change > TOLERANCE {
            worse += 1;
            eprintln!(
                "{name}: {count} instructions per request, {:.1} % above the recorded {before}",
                change * 100.0
            );
        } else if change < -BETTER {
            println!(
                "{name}: {count} instructions per request, {:.1} % below the recorded {before}; \
                 keep the gain with `{again}`",
                -change * 100.0
            );
        }
    }

    if worse == 0 {
        return Ok(ExitCode::SUCCESS);
    }

    let rustc = rustc()?;
    let processor = crate::machine::processor()?;
    if rustc != recorded.rustc {
        eprintln!("recorded with {}, counted with {rustc}", recorded.rustc);
    }
    if processor != recorded.processor {
        eprintln!("recorded on {}, counted on {processor}", recorded.processor);
    }

    eprintln!(
        "find out what a request does in addition (callgrind_annotate); if that is intended or caused \
         by another compiler or processor, record the new counts with `{again}`"
    );
    Ok(ExitCode::FAILURE)
}

#[expect(clippy::disallowed_methods, reason = "a file of the repository")]
fn record(file: &Path, counted: Record) -> Result<ExitCode> {
    let record = Record {
        about:
            "User-space instructions and system calls of the release binary, counted by callgrind. \
                Valid for one compiler and one processor generation. Written by `cargo xtask bench \
                --counts --write`."
                .to_owned(),
        rustc: rustc()?,
        processor: crate::machine::processor()?,
        ..counted
    };

    std::fs::write(file, serde_json::to_string_pretty(&record)? + "\n")
        .with_context(|| format!("cannot write {}", file.display()))?;
    println!("recorded; commit the file");
    Ok(ExitCode::SUCCESS)
}

/// The cost of a whole run of the broker, from start to stop, with this many requests.
fn total(walser: &Path, scratch: &Path, subject: &Subject, requests: u32) -> Result<Cost> {
    let storage = Storage::on_disk(&scratch.join("counts"))?;
    let output: PathBuf = storage.path().join("callgrind.out");
    let port = crate::peers::free_port()?;
    let mut out = std::ffi::OsString::from("--callgrind-out-file=");
    out.push(&output);

    let mut child = Command::new("valgrind")
        .args(["--tool=callgrind", "--quiet", "--collect-systime=yes"])
        .arg(out)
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
    let done = drive(&mut child, address, subject, requests);
    if done.is_err() {
        // The error is returned below. The child must not outlive it.
        let _ = child.kill();
    }

    let ended = child.wait()?;
    done?;
    if !ended.success() {
        bail!("the broker under callgrind ended with {ended}");
    }

    let text = std::fs::read_to_string(&output).context("callgrind wrote no output file")?;
    let totals = text
        .lines()
        .find_map(|line| line.strip_prefix("totals:").or_else(|| line.strip_prefix("summary:")));
    let mut numbers = totals.unwrap_or_default().split_whitespace().map_while(|it| it.parse().ok());
    let (instructions, calls) =
        numbers.next().zip(numbers.next()).context("callgrind's output file has no totals")?;
    Ok(Cost { instructions, calls })
}

fn drive(
    child: &mut std::process::Child,
    address: std::net::SocketAddr,
    subject: &Subject,
    requests: u32,
) -> Result<()> {
    let began = now();
    let mut client = loop {
        if let Ok(client) = Client::connect(address) {
            break client;
        }
        if let Some(status) = child.try_wait()? {
            bail!("the broker under callgrind ended at start ({status})");
        }
        if began.elapsed() > Duration::from_secs(60) {
            bail!("the broker under callgrind was not listening after a minute");
        }
        pause(Duration::from_millis(20));
    };

    client.create_topic(TOPIC, PARTITIONS, &[("durability", "relaxed")])?;
    // Fill the topic so that there is something to fetch, and touch each partition before the
    // counted requests.
    let filling = Frame::produce(TOPIC, PARTITIONS, 16, 1000)?;
    for _ in 0..8 {
        client.send(&filling)?;
    }

    let frame = (subject.frame)()?;
    for _ in 0..requests {
        client.send(&frame)?;
    }

    drop(client);
    crate::peers::terminate(child.id())
}

/// Checks that valgrind is installed.
fn valgrind() -> Result<()> {
    let there = Command::new("valgrind").arg("--version").output();
    if there.is_ok_and(|done| done.status.success()) {
        return Ok(());
    }
    bail!("valgrind is not installed; run `apt-get install valgrind` or your system's equivalent")
}

fn rustc() -> Result<String> {
    let done = Command::new("rustc").arg("--version").output().context("cannot start rustc")?;
    let text = String::from_utf8(done.stdout)?;
    // The version without the commit hash, which adds nothing.
    Ok(text.split_whitespace().take(2).collect::<Vec<_>>().join(" "))
}

#[expect(clippy::cast_precision_loss, reason = "counts of instructions are far below 2^53")]
fn float(count: u64) -> f64 {
    count as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record((instructions, calls): (u64, u64)) -> Record {
        Record {
            instructions_per_request: BTreeMap::from([("produce-1k".to_owned(), instructions)]),
            system_calls_per_100_requests: BTreeMap::from([("produce-1k".to_owned(), calls)]),
            ..Record::default()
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
        assert!(compare(&Record::default(), &record((1, 1))).is_err());
    }
}
