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

use self::sending::{Encoder, find_or_create_topic, line_to_record, new_producer};

#[cfg(feature = "registry")]
pub(super) use self::input::decode_text;
use super::{StopSignals, connect};
use crate::cli::{OutputFormat, ProduceArgs};
use crate::failure::{Failure, FailureKind};
use crate::output::{self, format_count};

/// Chunks whose acknowledgements are not counted yet.
const PENDING_CHUNKS_MAX: usize = 256;
/// Shorter runs show no progress.
const PROGRESS_DELAY: Duration = Duration::from_millis(500);
/// How long an interrupted command waits for acknowledgements.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends the lines of standard input to a topic, or with `--follow` the lines of a growing file.
pub(crate) async fn run(args: &ProduceArgs) -> Result<(), Failure> {
    let clock = Env::system().clock;
    if let Some(file) = &args.follow {
        let start_time = clock.monotonic();
        let (records, bytes) = Box::pin(follow::run(args, file)).await?;
        return print_summary(
            args,
            records,
            bytes,
            clock.monotonic().saturating_sub(start_time),
        );
    }

    let mut signals = StopSignals::listen()?;
    let stop_timeout = async {
        signals.recv().await;
        // The records that were read get a moment to be acknowledged, unless a second signal comes.
        env::clock::timeout(STOP_TIMEOUT, signals.recv()).await;
    };
    tokio::select! {
        result = Box::pin(send_input(args)) => result,
        () = stop_timeout => Err(Failure::failed("stopped; the last records may or may not be stored")),
    }
}

/// Sends each line of standard input as a record, and reports how many were acknowledged. Stops at
/// the first invalid line, failure or signal.
async fn send_input(args: &ProduceArgs) -> Result<(), Failure> {
    let cluster = connect(&args.connection).await?;
    let clock = &cluster.env().clock;
    let producer = new_producer(args, &cluster);
    let encoder = Box::pin(Encoder::new(args)).await?;
    let is_json = args.json || encoder.encodes_values();
    // Create the topic before the user types the first line.
    find_or_create_topic(&cluster, &args.topic).await?;
    if std::io::stdin().is_terminal() && !args.quiet {
        eprintln!("one record per line; Ctrl-D ends the input");
    }

    let (delivery_sender, delivery_receiver) = mpsc::channel(PENDING_CHUNKS_MAX);
    let ack_counter = env::spawn(count_acks(delivery_receiver));
    let mut chunks = input::read_lines();
    let mut progress = InputProgress::new(args, clock.monotonic());
    let mut line_number = 0_u64;
    let mut warnings = InputWarnings::default();
    let mut bytes = 0_u64;
    let mut stop_reason = None;
    let mut signals = StopSignals::listen()?;
    while stop_reason.is_none() {
        let chunk = tokio::select! {
            chunk = chunks.recv() => chunk,
            () = signals.recv() => None,
        };
        let Some(chunk) = chunk else { break };

        let mut chunk_deliveries = Vec::with_capacity(chunk.lines.len());
        for line in chunk.lines {
            bytes += line.len() as u64 + 1;
            line_number += 1;
            if is_json && line.trim_ascii().is_empty() {
                continue;
            }
            if !is_json {
                warnings.inspect_line(&line);
            }

            let record = match line_to_record(args, &encoder, line) {
                Ok(record) => record,
                Err(reason) => {
                    let reason = format!("line {line_number} is not a record: {reason}");
                    stop_reason = Some(StopReason::InvalidInput(reason));
                    break;
                }
            };

            match producer.send(record).await {
                Ok(delivery) => chunk_deliveries.push(delivery),
                Err(error) => {
                    stop_reason = Some(StopReason::SendFailed(error));
                    break;
                }
            }
        }

        if !is_json {
            warnings.trailing_blank_lines = chunk.trailing_blank_lines;
        }

        let to_stop_reason = if chunk.is_io_error {
            StopReason::ReadFailed
        } else {
            StopReason::InvalidInput
        };
        stop_reason = stop_reason.or(chunk.failure.map(to_stop_reason));
        // The counting task ends at the first failure, and so does sending.
        if delivery_sender.send(chunk_deliveries).await.is_err() {
            break;
        }
        progress.update(clock.monotonic(), bytes, line_number);
    }
    // Every record sent before a failure is now acknowledged or has failed.
    let flush_result = producer.flush().await;
    drop(delivery_sender);
    let (delivered, delivery_error) = ack_counter
        .await
        .map_err(|error| Failure::failed(format!("counting acknowledgements failed: {error}")))?;
    progress.finish();
    warnings.print();
    print_summary(
        args,
        delivered,
        bytes,
        clock.monotonic().saturating_sub(progress.start_time),
    )?;
    match (delivery_error, stop_reason, flush_result) {
        (Some(error), _, _)
        | (None, Some(StopReason::SendFailed(error)), _)
        | (None, None, Err(error)) => Err(error.into()),
        (None, Some(StopReason::InvalidInput(reason)), _) => Err(invalid_input(&reason, delivered)),
        (None, Some(StopReason::ReadFailed(reason)), _) => Err(Failure {
            kind: FailureKind::Failed,
            ..invalid_input(&reason, delivered)
        }),
        (None, None, Ok(())) => Ok(()),
    }
}

/// Prints how many records were `delivered`. The JSON output also has their size and the time
/// taken.
fn print_summary(
    args: &ProduceArgs,
    delivered: u64,
    bytes: u64,
    elapsed: Duration,
) -> Result<(), Failure> {
    match args.connection.output {
        OutputFormat::Json => output::print_json(&json!({
            "topic": args.topic,
            "records": delivered,
            "bytes": bytes,
            "seconds": elapsed.as_secs_f64(),
        }))?,
        OutputFormat::Table if !args.quiet => {
            let plural = if delivered == 1 { "" } else { "s" };
            eprintln!(
                "{} record{plural} sent to {}",
                format_count(delivered),
                args.topic
            );
        }
        OutputFormat::Table => {}
    }
    Ok(())
}

/// What the user may not have meant in input that is sent byte for byte. It is printed at the end.
#[derive(Default)]
struct InputWarnings {
    lines: u64,
    non_utf8_lines: u64,
    /// Whether the input is a single line with carriage returns in it.
    has_carriage_returns: bool,
    /// The number of blank lines at the end of the input, which are not sent.
    trailing_blank_lines: usize,
}

impl InputWarnings {
    fn inspect_line(&mut self, line: &[u8]) {
        self.lines += 1;
        self.non_utf8_lines += u64::from(std::str::from_utf8(line).is_err());
        self.has_carriage_returns = self.lines == 1 && line.contains(&b'\r');
    }

    /// Prints a hint for each oddity of the input that the user may not have meant.
    fn print(&self) {
        if self.trailing_blank_lines > 0 {
            eprintln!(
                "blank lines at the end of the input, not sent: {}",
                self.trailing_blank_lines
            );
        }
        if self.non_utf8_lines > 0 {
            eprintln!(
                "lines that are not UTF-8, sent byte for byte: {}",
                format_count(self.non_utf8_lines)
            );
        }
        if self.has_carriage_returns {
            eprintln!("the only line has carriage returns; if they end lines, use: tr '\\r' '\\n'");
        }
    }
}

/// Why sending stopped.
enum StopReason {
    InvalidInput(String),
    ReadFailed(String),
    SendFailed(ClientError),
}

/// Builds the failure for an invalid line, after `delivered` records were sent. Its exit code tells
/// a script whether it may simply send the corrected input again.
fn invalid_input(reason: &str, delivered: u64) -> Failure {
    match delivered {
        0 => Failure::usage(format!("{reason}; nothing was sent")),
        1 => Failure::new(
            FailureKind::PartlySent,
            format!("{reason}; the record before it was sent"),
        ),
        _ => Failure::new(
            FailureKind::PartlySent,
            format!(
                "{reason}; the {} records before it were sent",
                format_count(delivered)
            ),
        ),
    }
}

/// Waits for the acknowledgement of each record, until the first failure. Returns the number of
/// acknowledged records, and that failure.
async fn count_acks(mut receiver: mpsc::Receiver<Vec<Delivery>>) -> (u64, Option<ClientError>) {
    let mut delivered = 0;
    while let Some(deliveries) = receiver.recv().await {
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
struct InputProgress {
    start_time: Duration,
    is_enabled: bool,
    bar: Option<ProgressBar>,
}

impl InputProgress {
    fn new(args: &ProduceArgs, now: Duration) -> InputProgress {
        let is_enabled =
            !args.quiet && std::io::stderr().is_terminal() && !std::io::stdin().is_terminal();
        InputProgress {
            start_time: now,
            is_enabled,
            bar: None,
        }
    }

    /// Shows the bytes and records read so far. The bar appears only after [`PROGRESS_DELAY`], so
    /// that short runs show none.
    fn update(&mut self, now: Duration, bytes: u64, records: u64) {
        if !self.is_enabled || now.saturating_sub(self.start_time) < PROGRESS_DELAY {
            return;
        }
        let bar = self.bar.get_or_insert_with(|| new_bar(input_len()));
        bar.set_position(bytes);
        bar.set_message(format!("{} records", format_count(records)));
    }

    fn finish(&self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}

/// Creates a progress bar for input of `len` bytes, or a spinner if the length is unknown.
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
    file.metadata()
        .ok()
        .filter(std::fs::Metadata::is_file)
        .map(|metadata| metadata.len())
}
