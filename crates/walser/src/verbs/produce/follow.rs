//! `walser topic produce --follow FILE`: sends the lines of a growing file, each at least once.
//!
//! The position is saved after the lines before it are acknowledged. So a crash repeats lines, and loses none.

mod files;
mod tail;

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use client::{ClientError, Cluster, Producer};
use env::clock::{sleep, timeout};
use env::disk::Disk;

use self::tail::{Position, Tail};
use crate::cli::ProduceArgs;
use crate::failure::Failure;
use crate::verbs::StopSignals;

/// The pause at the end of the file.
const PAUSE: Duration = Duration::from_millis(100);

/// After this long without an acknowledgement the user hears of it, and a stop no longer waits.
const PATIENCE: Duration = Duration::from_secs(5);

const POSITION_BYTES_MAX: u64 = 1 << 20;

/// Runs until it is interrupted. Returns the number of records and their bytes.
pub(super) async fn run(
    args: &ProduceArgs,
    file: &Path,
    cluster: &Cluster,
    producer: &Producer,
) -> Result<(u64, u64), Failure> {
    let (disk, file) = (cluster.env().disk.clone(), std::path::absolute(file)?);
    let memory = match &args.position_file {
        Some(path) => std::path::absolute(path)?,
        None => usual_position_file(&file, cluster, &args.topic)?,
    };
    let unusable = |error| Failure::failed(format!("cannot use {}: {error}", memory.display()));
    disk.create_dir_all(memory.parent().unwrap_or(&memory)).map_err(unusable)?;
    let _lock =
        disk.lock(&memory.with_added_extension("lock")).map_err(|error| match error.kind() {
            ErrorKind::WouldBlock => {
                Failure::failed(format!("another process follows {}", file.display()))
            }
            _ => unusable(error),
        })?;
    let unreadable = |error| Failure::failed(format!("cannot read {}: {error}", file.display()));
    let mut saved = load(&*disk, &memory)?;
    if saved.is_none() && !disk.exists(&file) {
        return Err(Failure::not_found(format!("there is no file {}", file.display())));
    }
    let mut tail = Tail::new(cluster.env(), &file, saved.as_ref()).map_err(unreadable)?;
    super::find_or_create(cluster, &args.topic).await?;
    let mut signals = StopSignals::listen()?;
    if !args.quiet {
        eprintln!("following {}; its position is in {}", file.display(), memory.display());
    }
    let (mut records, mut bytes, mut is_stopping) = (0, 0, false);
    while !is_stopping {
        let lines = tail.read().map_err(unreadable)?;
        let pause = if lines.is_empty() { PAUSE } else { Duration::ZERO };
        bytes += lines.iter().map(|line| line.len() as u64 + 1).sum::<u64>();
        let mut sending = std::pin::pin!(send(args, producer, lines));
        records += match timeout(PATIENCE, &mut sending).await {
            Some(sent) => sent?,
            None => {
                eprintln!("waiting for the cluster to acknowledge records");
                tokio::select! {
                    sent = sending => sent?,
                    () = signals.asked() => break,
                }
            }
        };
        if saved.as_ref() != Some(&tail.position) {
            let json = serde_json::to_vec(&tail.position).map_err(std::io::Error::from)?;
            disk.replace(&memory, &json).map_err(unusable)?;
            saved = Some(tail.position.clone());
        }
        is_stopping = tokio::select! {
            biased;
            () = signals.asked() => true,
            () = sleep(pause) => false,
        };
    }
    Ok((records, bytes))
}

/// Returns once the lines are acknowledged. An invalid line is left out, or it would stop every restart too.
async fn send(
    args: &ProduceArgs,
    producer: &Producer,
    lines: Vec<Vec<u8>>,
) -> Result<u64, ClientError> {
    let mut deliveries = Vec::with_capacity(lines.len());
    for line in lines {
        match super::record(args, line) {
            Ok(record) => deliveries.push(producer.send(record).await?),
            Err(why) => eprintln!("left out a line: {}", crate::output::harmless(&why)),
        }
    }
    producer.flush().await?;
    let count = deliveries.len() as u64;
    for delivery in deliveries {
        delivery.wait().await?;
    }
    Ok(count)
}

/// One for each file, cluster and topic.
fn usual_position_file(file: &Path, cluster: &Cluster, topic: &str) -> Result<PathBuf, Failure> {
    let folder = |name| std::env::var_os(name).filter(|it| !it.is_empty()).map(PathBuf::from);
    let state = folder("XDG_STATE_HOME").or_else(|| Some(folder("HOME")?.join(".local/state")));
    let state = state.ok_or_else(|| Failure::usage("HOME is not set; give --position-file"))?;
    let whole = format!("{:?} {topic} {}", cluster.info().cluster_id, file.display());
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    Ok(state.join(format!("walser/{name:.40}-{:08x}.json", records::crc::crc32c(whole.as_bytes()))))
}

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
