//! `walser topic produce --follow FILE`: sends the lines of a growing file, each at least once.
//!
//! The position is saved after the lines before it are acknowledged. So a crash repeats lines, and
//! loses none.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use client::{ClientError, Cluster, NewRecord, Producer};
use env::clock::{Deadline, sleep};
use env::disk::Disk;
use tail::{Position, Tail};
use wire::ErrorCode;

use super::sending::Encoder;
use crate::cli::ProduceArgs;
use crate::failure::{Failure, FailureKind};
use crate::output::escape_control_chars;
use crate::verbs::{StopSignals, connect};

/// The pause while the broker or the directory is missing.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The pause at the end of the file.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// After this long without an acknowledgement the user hears of it, and a stop no longer waits.
const ACK_WARNING_AFTER: Duration = Duration::from_secs(5);

const POSITION_BYTES_MAX: u64 = 1 << 20;

/// Sends the lines of `file` as it grows, each at least once: the read position is saved after each
/// acknowledged chunk. Runs until it is interrupted. Returns the number of records and their bytes.
pub(super) async fn run(args: &ProduceArgs, file: &Path) -> Result<(u64, u64), Failure> {
    let mut signals = StopSignals::listen()?;
    let (file, cluster, encoder) = tokio::select! {
        result = wait_for_directory_and_cluster(args, file) => result?,
        () = signals.recv() => return Ok((0, 0)),
    };
    let (cluster, producer) = (&cluster, &super::sending::new_producer(args, &cluster));
    let disk = cluster.env().disk.clone();
    let position_file = match &args.position_file {
        Some(path) => std::path::absolute(path)?,
        None => default_position_file(&file, cluster, &args.topic)?,
    };
    let unusable =
        |error| Failure::failed(format!("cannot use {}: {error}", position_file.display()));
    disk.create_dir_all(position_file.parent().unwrap_or(&position_file))
        .map_err(unusable)?;

    let _lock = disk
        .lock(&position_file.with_added_extension("lock"))
        .map_err(|error| match error.kind() {
            ErrorKind::WouldBlock => {
                Failure::failed(format!("another process follows {}", file.display()))
            }
            _ => unusable(error),
        })?;

    let unreadable = |error| Failure::failed(format!("cannot read {}: {error}", file.display()));
    let mut saved_position = load_position(&*disk, &position_file)?;
    if saved_position.is_none() && !disk.exists(&file) {
        eprintln!("waiting for {} to appear", file.display());
    }

    let mut tail = Tail::new(cluster.env(), &file, saved_position.clone()).map_err(unreadable)?;
    if !args.quiet {
        eprintln!(
            "following {}; its position is in {}",
            file.display(),
            position_file.display()
        );
    }

    let mut records = 0;
    let mut bytes = 0;
    let mut is_stopping = false;
    while !is_stopping {
        let lines = tail.read().map_err(unreadable)?;
        let pause = if lines.is_empty() {
            POLL_INTERVAL
        } else {
            Duration::ZERO
        };
        bytes += lines.iter().map(|line| line.len() as u64 + 1).sum::<u64>();
        let mut sending = std::pin::pin!(send_lines(args, &encoder, producer, lines));
        let warn_at = Deadline::after(ACK_WARNING_AFTER);
        let mut has_warned = false;
        records += loop {
            tokio::select! {
                result = &mut sending => break result?,
                () = signals.recv(), if has_warned => return Ok((records, bytes)),
                // Keeps track of log rotation while the cluster is down.
                () = sleep(POLL_INTERVAL) => tail.scan_files().map_err(unreadable)?,
            };
            if warn_at.has_passed() && !has_warned {
                has_warned = true;
                eprintln!("waiting for the cluster to acknowledge records");
            }
        };

        let position = tail.position();
        if saved_position.as_ref() != Some(&position) {
            let json = serde_json::to_vec(&position).map_err(std::io::Error::from)?;
            disk.replace(&position_file, &json).map_err(unusable)?;
            saved_position = Some(position);
        }

        is_stopping = tokio::select! {
            biased;
            () = signals.recv() => true,
            () = sleep(pause) => false,
        };
    }
    Ok((records, bytes))
}

/// Waits until the file's directory exists and the cluster responds, because a machine that boots
/// may start this command first. Returns the file's path with a canonical directory, the cluster
/// and the schema encoder.
async fn wait_for_directory_and_cluster(
    args: &ProduceArgs,
    file: &Path,
) -> Result<(PathBuf, Cluster, Encoder), Failure> {
    let file = std::path::absolute(file)?;
    let mut last_messages = Vec::new();
    let directory = file.parent().unwrap_or(&file);
    let name = file.file_name().unwrap_or_default();
    loop {
        let attempt = async {
            let directory = directory.canonicalize().map_err(|error| {
                let is_missing = error.kind() == ErrorKind::NotFound;
                // A missing directory counts as unreachable, so that it is retried like a missing
                // broker.
                let kind = if is_missing {
                    FailureKind::Unreachable
                } else {
                    FailureKind::Failed
                };
                Failure::new(kind, format!("{}: {error}", directory.display()))
            })?;
            let cluster = connect(&args.connection).await?;
            let encoder = Box::pin(Encoder::new(args)).await?;
            super::sending::find_or_create_topic(&cluster, &args.topic).await?;
            Ok::<_, Failure>((directory.join(name), cluster, encoder))
        };
        match attempt.await {
            Err(failure) if failure.kind == FailureKind::Unreachable => {
                if failure.messages != last_messages {
                    eprintln!(
                        "waiting: {}",
                        escape_control_chars(&failure.messages.join("; "))
                    );
                }
                last_messages = failure.messages;
            }
            result => return result,
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Sends lines as records, and returns how many were acknowledged. Skips an invalid or rejected
/// line with a warning, because it would otherwise stop every restart too.
async fn send_lines(
    args: &ProduceArgs,
    encoder: &Encoder,
    producer: &Producer,
    lines: Vec<Vec<u8>>,
) -> Result<u64, ClientError> {
    let warn_skipped =
        |reason: &str| eprintln!("left out a line: {}", escape_control_chars(reason));
    let records = lines
        .into_iter()
        .map(|line| super::sending::line_to_record(args, encoder, line));
    let records = records
        .filter_map(|record| record.map_err(|reason| warn_skipped(&reason)).ok())
        .collect();
    let mut count = 0;
    let mut batches = Vec::<Vec<NewRecord>>::from([records]);
    while let Some(batch) = batches.pop() {
        let mut deliveries = Vec::with_capacity(batch.len());
        for record in &batch {
            deliveries.push(producer.send(record.clone()).await);
        }

        // Each delivery has its own outcome.
        let _ = producer.flush().await;
        let is_single_record = batch.len() == 1;
        let mut rejected = Vec::new();
        for (record, delivery) in batch.into_iter().zip(deliveries) {
            match async { delivery?.wait().await }.await {
                Ok(_) => count += 1,
                Err(error) if !is_caused_by_line(args, &error) => return Err(error),
                Err(error) if is_single_record => warn_skipped(&error.to_string()),
                Err(_) => rejected.push(record),
            }
        }

        // The broker rejects a whole batch. Halving finds the line that caused it.
        let second_half = rejected.split_off(rejected.len() / 2);
        batches.extend(
            [second_half, rejected]
                .into_iter()
                .filter(|half| !half.is_empty()),
        );
    }
    Ok(count)
}

/// Whether `error` is caused by the content of single lines, so that skipping them helps.
fn is_caused_by_line(args: &ProduceArgs, error: &ClientError) -> bool {
    use ErrorCode::{InvalidRecord, InvalidTimestamp, MessageTooLarge, RecordListTooLarge};
    match error {
        ClientError::RecordTooLarge { .. } => true,
        // A partition from `--partition` is wrong for every line. One from a line's JSON is wrong
        // for that line alone.
        ClientError::UnknownPartition { partition, .. } => args.partition != Some(*partition),
        // Without `--json`, an invalid record means that all lines are invalid in the same way,
        // such as by lacking a key.
        _ => error.code().is_some_and(|code| {
            matches!(code, MessageTooLarge | RecordListTooLarge)
                || (args.json && matches!(code, InvalidRecord | InvalidTimestamp))
        }),
    }
}

/// Returns the default file for the saved read position of `--follow`, in the user's XDG state
/// directory. Its name differs for each followed file, cluster and topic.
fn default_position_file(file: &Path, cluster: &Cluster, topic: &str) -> Result<PathBuf, Failure> {
    let dir_from_env = |name| {
        std::env::var_os(name)
            .filter(|value| !value.is_empty())
            .map(PathBuf::from)
    };
    let state_dir =
        dir_from_env("XDG_STATE_HOME").or_else(|| Some(dir_from_env("HOME")?.join(".local/state")));
    let state_dir =
        state_dir.ok_or_else(|| Failure::usage("HOME is not set; give --position-file"))?;
    let identity = format!("{:?} {topic} {}", cluster.info().cluster_id, file.display());
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    Ok(state_dir.join(format!(
        "walser/{name:.40}-{:08x}.json",
        records::crc::crc32c(identity.as_bytes())
    )))
}

/// Reads the saved read position of `--follow`. `None` if the file does not exist.
fn load_position(disk: &dyn Disk, path: &Path) -> Result<Option<Position>, Failure> {
    if !disk.exists(path) {
        return Ok(None);
    }
    let position = disk
        .read(path, POSITION_BYTES_MAX)
        .and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
    position.map(Some).map_err(|error| {
        Failure::usage(format!(
            "{} holds no position ({error}); name another --position-file to start from the beginning",
            path.display()
        ))
    })
}
