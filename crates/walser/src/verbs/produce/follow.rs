//! `walser topic produce --follow FILE`: sends the lines of a growing file, each at least once.
//!
//! The position is saved after the lines before it are acknowledged. So a crash repeats lines, and loses none.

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
use crate::failure::{ExitMeaning, Failure};
use crate::output::harmless;
use crate::verbs::{StopSignals, connect};

/// The pause while the broker or the directory is missing.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// The pause at the end of the file.
const PAUSE: Duration = Duration::from_millis(100);

/// After this long without an acknowledgement the user hears of it, and a stop no longer waits.
const ACK_WARNING_AFTER: Duration = Duration::from_secs(5);

const POSITION_BYTES_MAX: u64 = 1 << 20;

/// Sends the lines of `file` as it grows, and saves the position after each acknowledged chunk. Runs until it is interrupted. Returns
/// the number of records and their bytes.
pub(super) async fn run(args: &ProduceArgs, file: &Path) -> Result<(u64, u64), Failure> {
    let mut signals = StopSignals::listen()?;
    let (file, cluster, encoder) = tokio::select! {
        found = wait_for_directory_and_cluster(args, file) => found?,
        () = signals.asked() => return Ok((0, 0)),
    };
    let (cluster, producer) = (&cluster, &super::sending::producer(args, &cluster));
    let disk = cluster.env().disk.clone();
    let position_file = match &args.position_file {
        Some(path) => std::path::absolute(path)?,
        None => usual_position_file(&file, cluster, &args.topic)?,
    };
    let unusable =
        |error| Failure::failed(format!("cannot use {}: {error}", position_file.display()));
    disk.create_dir_all(position_file.parent().unwrap_or(&position_file)).map_err(unusable)?;

    let _lock =
        disk.lock(&position_file.with_added_extension("lock")).map_err(|error| {
            match error.kind() {
                ErrorKind::WouldBlock => {
                    Failure::failed(format!("another process follows {}", file.display()))
                }
                _ => unusable(error),
            }
        })?;

    let unreadable = |error| Failure::failed(format!("cannot read {}: {error}", file.display()));
    let mut saved = load(&*disk, &position_file)?;
    if saved.is_none() && !disk.exists(&file) {
        eprintln!("waiting for {} to appear", file.display());
    }

    let mut tail = Tail::new(cluster.env(), &file, saved.clone()).map_err(unreadable)?;
    if !args.quiet {
        eprintln!("following {}; its position is in {}", file.display(), position_file.display());
    }

    let mut records = 0;
    let mut bytes = 0;
    let mut is_stopping = false;
    while !is_stopping {
        let lines = tail.read().map_err(unreadable)?;
        let pause = if lines.is_empty() { PAUSE } else { Duration::ZERO };
        bytes += lines.iter().map(|line| line.len() as u64 + 1).sum::<u64>();
        let mut sending = std::pin::pin!(send(args, &encoder, producer, lines));
        let warn_at = Deadline::after(ACK_WARNING_AFTER);
        let mut has_warned = false;
        records += loop {
            tokio::select! {
                sent = &mut sending => break sent?,
                () = signals.asked(), if has_warned => return Ok((records, bytes)),
                // Rotation goes on while the cluster is down.
                () = sleep(PAUSE) => tail.look().map_err(unreadable)?,
            };
            if warn_at.has_passed() && !std::mem::replace(&mut has_warned, true) {
                eprintln!("waiting for the cluster to acknowledge records");
            }
        };

        let position = tail.position();
        if saved.as_ref() != Some(&position) {
            let json = serde_json::to_vec(&position).map_err(std::io::Error::from)?;
            disk.replace(&position_file, &json).map_err(unusable)?;
            saved = Some(position);
        }

        is_stopping = tokio::select! {
            biased;
            () = signals.asked() => true,
            () = sleep(pause) => false,
        };
    }
    Ok((records, bytes))
}

/// Waits until the file's directory exists and the cluster answers, because a machine that boots may start this command first. Returns
/// the file's path with a canonical directory, the cluster and the encoder.
async fn wait_for_directory_and_cluster(
    args: &ProduceArgs,
    file: &Path,
) -> Result<(PathBuf, Cluster, Encoder), Failure> {
    let file = std::path::absolute(file)?;
    let mut said = Vec::new();
    let folder = file.parent().unwrap_or(&file);
    let name = file.file_name().unwrap_or_default();
    loop {
        let attempt = async {
            let folder = folder.canonicalize().map_err(|error| {
                let is_missing = error.kind() == ErrorKind::NotFound;
                let meaning =
                    if is_missing { ExitMeaning::Unreachable } else { ExitMeaning::Failed };
                Failure::new(meaning, format!("{}: {error}", folder.display()))
            })?;
            let cluster = connect(&args.remote).await?;
            let encoder = Box::pin(Encoder::new(args)).await?;
            super::sending::find_or_create(&cluster, &args.topic).await?;
            Ok::<_, Failure>((folder.join(name), cluster, encoder))
        };
        match attempt.await {
            Err(failure) if failure.meaning == ExitMeaning::Unreachable => {
                if failure.lines != said {
                    eprintln!("waiting: {}", harmless(&failure.lines.join("; ")));
                }
                said = failure.lines;
            }
            outcome => return outcome,
        }
        sleep(RETRY_AFTER).await;
    }
}

/// Sends lines as records, and returns how many were acknowledged. Skips an invalid or refused line with a warning, because it would
/// otherwise stop every restart too.
async fn send(
    args: &ProduceArgs,
    encoder: &Encoder,
    producer: &Producer,
    lines: Vec<Vec<u8>>,
) -> Result<u64, ClientError> {
    let leave_out = |why: &str| eprintln!("left out a line: {}", harmless(why));
    let records = lines.into_iter().map(|line| super::sending::record(args, encoder, line));
    let records = records.filter_map(|it| it.map_err(|why| leave_out(&why)).ok()).collect();
    let mut count = 0;
    let mut parts = Vec::<Vec<NewRecord>>::from([records]);
    while let Some(part) = parts.pop() {
        let mut deliveries = Vec::with_capacity(part.len());
        for record in &part {
            deliveries.push(producer.send(record.clone()).await);
        }

        // Each delivery has its own outcome.
        let _ = producer.flush().await;
        let is_alone = part.len() == 1;
        let mut refused = Vec::new();
        for (record, delivery) in part.into_iter().zip(deliveries) {
            match async { delivery?.wait().await }.await {
                Ok(_) => count += 1,
                Err(error) if !is_fault_of_a_line(args, &error) => return Err(error),
                Err(error) if is_alone => leave_out(&error.to_string()),
                Err(_) => refused.push(record),
            }
        }

        // A refusal hits a whole batch. Halving finds the line that caused it.
        let second = refused.split_off(refused.len() / 2);
        parts.extend([second, refused].into_iter().filter(|it| !it.is_empty()));
    }
    Ok(count)
}

/// Whether `error` is caused by the content of single lines, so that skipping them helps.
fn is_fault_of_a_line(args: &ProduceArgs, error: &ClientError) -> bool {
    use ErrorCode::{InvalidRecord, InvalidTimestamp, MessageTooLarge, RecordListTooLarge};
    match error {
        ClientError::RecordTooLarge { .. } => true,
        ClientError::UnknownPartition { partition, .. } => args.partition != Some(*partition),
        // Without `--json`, an invalid record means that all lines are invalid in the same way, such as by lacking a key.
        _ => error.code().is_some_and(|code| {
            matches!(code, MessageTooLarge | RecordListTooLarge)
                || (args.json && matches!(code, InvalidRecord | InvalidTimestamp))
        }),
    }
}

/// The default path for the saved position, in the user's state directory. It differs for each file, cluster and topic.
fn usual_position_file(file: &Path, cluster: &Cluster, topic: &str) -> Result<PathBuf, Failure> {
    let folder = |name| std::env::var_os(name).filter(|it| !it.is_empty()).map(PathBuf::from);
    let state = folder("XDG_STATE_HOME").or_else(|| Some(folder("HOME")?.join(".local/state")));
    let state = state.ok_or_else(|| Failure::usage("HOME is not set; give --position-file"))?;
    let whole = format!("{:?} {topic} {}", cluster.info().cluster_id, file.display());
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    Ok(state.join(format!("walser/{name:.40}-{:08x}.json", records::crc::crc32c(whole.as_bytes()))))
}

/// Reads the saved position. `None` if the file does not exist.
fn load(disk: &dyn Disk, path: &Path) -> Result<Option<Position>, Failure> {
    if !disk.exists(path) {
        return Ok(None);
    }
    let position =
        disk.read(path, POSITION_BYTES_MAX).and_then(|it| Ok(serde_json::from_slice(&it)?));
    position.map(Some).map_err(|error| {
        Failure::usage(format!(
            "{} holds no position ({error}); name another --position-file to start from the beginning",
            path.display()
        ))
    })
}
