//! `walser topic produce --follow FILE`: sends the lines of a growing file, each at least once.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use client::Cluster;
use env::clock::sleep;
use tail::{FollowError, Follower, LineFormat, LineSender, Notice};

use super::sending::Encoder;
use crate::cli::ProduceArgs;
use crate::failure::{Failure, FailureKind};
use crate::output::escape_control_chars;
use crate::verbs::{StopSignals, connect};

/// The pause while the broker or the directory is missing.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Sends the lines of `file` as it grows, each at least once: the read position is saved after each
/// acknowledged chunk. Runs until it is interrupted. Returns the number of records and their bytes.
pub(super) async fn run(args: &ProduceArgs, file: &Path) -> Result<(u64, u64), Failure> {
    let mut signals = StopSignals::listen()?;
    let (file, cluster, encoder) = tokio::select! {
        result = wait_for_directory_and_cluster(args, file) => result?,
        () = signals.recv() => return Ok((0, 0)),
    };
    let position_file = match &args.position_file {
        Some(path) => std::path::absolute(path)?,
        None => default_position_file(&file, &cluster, &args.topic)?,
    };
    let follower = Follower::open(cluster.env(), &file, &position_file)?;
    if follower.awaits_first_file() {
        eprintln!("waiting for {} to appear", file.display());
    }
    if !args.quiet {
        eprintln!(
            "following {}; its position is in {}",
            file.display(),
            position_file.display()
        );
    }

    let sender = LineSender {
        producer: &super::sending::new_producer(args, &cluster),
        to_record: &|line| super::sending::line_to_record(args, &encoder, line),
        format: if args.json {
            LineFormat::Json
        } else {
            LineFormat::Plain
        },
        default_partition: args.partition,
        notify: &print_notice,
    };
    let sent = follower.run(&sender, async || signals.recv().await).await?;
    Ok((sent.records, sent.bytes))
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

fn print_notice(notice: Notice<'_>) {
    match notice {
        Notice::LineSkipped(reason) => {
            eprintln!("left out a line: {}", escape_control_chars(reason));
        }
        Notice::AwaitingAcknowledgements => {
            eprintln!("waiting for the cluster to acknowledge records");
        }
    }
}

impl From<FollowError> for Failure {
    fn from(error: FollowError) -> Failure {
        match error {
            FollowError::Client(error) => error.into(),
            FollowError::NoPosition(..) => Failure::usage(error.to_string()),
            FollowError::AlreadyFollowed(_)
            | FollowError::PositionFile(..)
            | FollowError::Read(..) => Failure::failed(error.to_string()),
        }
    }
}
