//! `walser topic produce`: sends the lines of standard input as records.
//!
//! A thread reads a bounded number of lines ahead ([`input`]), the producer batches them, and a
//! task counts acknowledgements. The first failure ends the command, after it has waited for the
//! records already sent.

mod follow;
mod input;
mod sending;

use std::io::IsTerminal;
use std::os::fd::AsFd;
use std::time::Duration;

use client::{ClientError, Delivery};
use env::Env;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde_json::json;
use tokio::sync::mpsc;

use self::sending::{Encoder, find_or_create, producer, record};

#[cfg(feature = "registry")]
pub(super) use self::input::decoded;
use super::{StopSignals, connect};
use crate::cli::{OutputFormat, ProduceArgs};
use crate::failure::{ExitMeaning, Failure};
use crate::output::{self, thousands};

/// Chunks whose acknowledgements are not counted yet.
const DELIVERIES_AHEAD: usize = 256;
/// Shorter runs show no progress.
const SILENT_FOR: Duration = Duration::from_millis(500);
/// How long an interrupted command waits for acknowledgements.
const STOP_WITHIN: Duration = Duration::from_secs(5);

/// Sends the input to a topic, or with `--follow` the lines of a growing file.
pub(crate) async fn run(args: &ProduceArgs) -> Result<(), Failure> {
    let clock = Env::system().clock;
    if let Some(file) = &args.follow {
        let began = clock.monotonic();
        let (records, bytes) = Box::pin(follow::run(args, file)).await?;
        return report(args, records, bytes, clock.monotonic().saturating_sub(began));
    }

    let mut signals = StopSignals::listen()?;
    let gives_up = async {
        signals.asked().await;
        // The records that were read get a moment to be acknowledged, unless a second signal comes.
        env::clock::timeout(STOP_WITHIN, signals.asked()).await;
    };
    tokio::select! {
        sent = Box::pin(send_input(args)) => sent,
        () = gives_up => Err(Failure::failed("stopped; the last records may or may not be stored")),
    }
}

/// Sends each line of standard input as a record, and reports how many were acknowledged. Stops at the first invalid line, failure or
/// signal.
async fn send_input(args: &ProduceArgs) -> Result<(), Failure> {
    let cluster = connect(&args.remote).await?;
    let clock = &cluster.env().clock;
    let producer = producer(args, &cluster);
    let encoder = Box::pin(Encoder::new(args)).await?;
    let is_json = args.json || encoder.has_values();
    // Create the topic before the user types the first line.
    find_or_create(&cluster, &args.topic).await?;
    if std::io::stdin().is_terminal() && !args.quiet {
        eprintln!("one record per line; Ctrl-D ends the input");
    }

    let (deliver, deliveries) = mpsc::channel(DELIVERIES_AHEAD);
    let counting = env::spawn(count(deliveries));
    let mut chunks = input::read_lines();
    let mut progress = Progress::new(args, clock.monotonic());
    let mut line_number = 0_u64;
    let mut warnings = InputWarnings::default();
    let mut bytes = 0_u64;
    let mut problem = None;
    let mut signals = StopSignals::listen()?;
    while problem.is_none() {
        let chunk = tokio::select! {
            chunk = chunks.recv() => chunk,
            () = signals.asked() => None,
        };
        let Some(chunk) = chunk else { break };

        let mut sending = Vec::with_capacity(chunk.lines.len());
        for line in chunk.lines {
            bytes += line.len() as u64 + 1;
            line_number += 1;
            if is_json && line.trim_ascii().is_empty() {
                continue;
            }
            if !is_json {
                warnings.see(&line);
            }

            let record = match record(args, &encoder, line) {
                Ok(record) => record,
                Err(what) => {
                    let what = format!("line {line_number} is not a record: {what}");
                    problem = Some(Problem::Input(what));
                    break;
                }
            };

            match producer.send(record).await {
                Ok(delivery) => sending.push(delivery),
                Err(error) => {
                    problem = Some(Problem::Sending(error));
                    break;
                }
            }
        }

        if !is_json {
            warnings.blank = chunk.blank;
        }

        let unread = if chunk.is_unreadable { Problem::Reading } else { Problem::Input };
        problem = problem.or(chunk.failure.map(unread));
        // The counting task ends at the first failure, and so does sending.
        if deliver.send(sending).await.is_err() {
            break;
        }
        progress.at(clock.monotonic(), bytes, line_number);
    }
    // Every record sent before a failure is now acknowledged or has failed.
    let flushed = producer.flush().await;
    drop(deliver);
    let (delivered, failed) = counting
        .await
        .map_err(|error| Failure::failed(format!("counting acknowledgements failed: {error}")))?;
    progress.finish();
    warnings.print();
    report(args, delivered, bytes, clock.monotonic().saturating_sub(progress.began))?;
    match (failed, problem, flushed) {
        (Some(error), _, _)
        | (None, Some(Problem::Sending(error)), _)
        | (None, None, Err(error)) => Err(error.into()),
        (None, Some(Problem::Input(what)), _) => Err(invalid_input(&what, delivered)),
        (None, Some(Problem::Reading(what)), _) => {
            Err(Failure { meaning: ExitMeaning::Failed, ..invalid_input(&what, delivered) })
        }
        (None, None, Ok(())) => Ok(()),
    }
}

/// Prints how many records were `delivered`. The JSON output also has their size and the time taken.
fn report(args: &ProduceArgs, delivered: u64, bytes: u64, took: Duration) -> Result<(), Failure> {
    match args.remote.output {
        OutputFormat::Json => output::print_json(&json!({
            "topic": args.topic,
            "records": delivered,
            "bytes": bytes,
            "seconds": took.as_secs_f64(),
        }))?,
        OutputFormat::Table if !args.quiet => {
            let plural = if delivered == 1 { "" } else { "s" };
            eprintln!("{} record{plural} sent to {}", thousands(delivered), args.topic);
        }
        OutputFormat::Table => {}
    }
    Ok(())
}

/// What the user may not have meant in input that is sent byte for byte. It is printed at the end.
#[derive(Default)]
struct InputWarnings {
    lines: u64,
    not_utf8: u64,
    /// Whether the input is a single line with carriage returns in it.
    returns: bool,
    /// The number of blank lines at the end of the input, which are not sent.
    blank: usize,
}

impl InputWarnings {
    fn see(&mut self, line: &[u8]) {
        self.lines += 1;
        self.not_utf8 += u64::from(std::str::from_utf8(line).is_err());
        self.returns = self.lines == 1 && line.contains(&b'\r');
    }

    fn print(&self) {
        if self.blank > 0 {
            eprintln!("blank lines at the end of the input, not sent: {}", self.blank);
        }
        if self.not_utf8 > 0 {
            eprintln!("lines that are not UTF-8, sent byte for byte: {}", thousands(self.not_utf8));
        }
        if self.returns {
            eprintln!("the only line has carriage returns; if they end lines, use: tr '\\r' '\\n'");
        }
    }
}

/// Why sending stopped.
enum Problem {
    Input(String),
    Reading(String),
    Sending(ClientError),
}

/// The failure for an invalid line, after `delivered` records were sent. Its exit code tells a script whether it may simply send the
/// corrected input again.
fn invalid_input(what: &str, delivered: u64) -> Failure {
    match delivered {
        0 => Failure::usage(format!("{what}; nothing was sent")),
        1 => {
            Failure::new(ExitMeaning::PartlySent, format!("{what}; the record before it was sent"))
        }
        _ => Failure::new(
            ExitMeaning::PartlySent,
            format!("{what}; the {} records before it were sent", thousands(delivered)),
        ),
    }
}

/// Counts acknowledgements until the first failure.
async fn count(mut sent: mpsc::Receiver<Vec<Delivery>>) -> (u64, Option<ClientError>) {
    let mut delivered = 0;
    while let Some(deliveries) = sent.recv().await {
        for delivery in deliveries {
            match delivery.wait().await {
                Ok(_) => delivered += 1,
                Err(error) => return (delivered, Some(error)),
            }
        }
    }
    (delivered, None)
}

/// A progress bar on standard error, shown only on a terminal and only for long input.
struct Progress {
    began: Duration,
    wanted: bool,
    bar: Option<ProgressBar>,
}

impl Progress {
    fn new(args: &ProduceArgs, now: Duration) -> Progress {
        let wanted =
            !args.quiet && std::io::stderr().is_terminal() && !std::io::stdin().is_terminal();
        Progress { began: now, wanted, bar: None }
    }

    fn at(&mut self, now: Duration, bytes: u64, records: u64) {
        if !self.wanted || now.saturating_sub(self.began) < SILENT_FOR {
            return;
        }
        let bar = self.bar.get_or_insert_with(|| new_bar(input_len()));
        bar.set_position(bytes);
        bar.set_message(format!("{} records", thousands(records)));
    }

    fn finish(&self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}

fn new_bar(len: Option<u64>) -> ProgressBar {
    let target = ProgressDrawTarget::stderr();
    let bar = ProgressBar::with_draw_target(len, target);
    let template = match len {
        Some(_) => "{bar:30} {percent}% {msg} {bytes_per_sec} {eta} left",
        None => "{spinner} {bytes} {msg} {bytes_per_sec}",
    };
    match ProgressStyle::with_template(template) {
        Ok(style) => bar.with_style(style),
        Err(_) => bar,
    }
}

/// Length of standard input if it is a file.
fn input_len() -> Option<u64> {
    let file = std::fs::File::from(std::io::stdin().as_fd().try_clone_to_owned().ok()?);
    file.metadata().ok().filter(std::fs::Metadata::is_file).map(|metadata| metadata.len())
}
