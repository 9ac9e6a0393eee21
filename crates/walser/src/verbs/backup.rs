//! `walser backup`: makes, lists, checks, restores and prunes backups.

mod cluster;
mod common;
mod progress;
mod topics;

use std::path::Path;

use backup::{Backup, BackupError, BackupRetention, Options, Progress};
use broker::bucket::Bucket;
use env::Env;
use serde_json::json;

#[cfg(feature = "export")]
pub(super) use self::common::is_url;
pub(super) use self::common::open_bucket;
use self::common::{backup_password, fail_on_problems, read_backup, time_json, topic_selection};
pub(super) use self::progress::warn_of_retries;
use self::progress::with_progress;
use crate::cli::OutputFormat;
use crate::cli::backup::{BackupVerb, CreateArgs, ListArgs, PruneArgs, RestoreArgs, VerifyArgs};
use crate::failure::Failure;
use crate::output::{self, Rows, format_size};

const COLUMNS: &[&str] = &[
    "id",
    "began",
    "cluster",
    "partitions",
    "bytes",
    "new_bytes",
    "encrypted",
    "complete",
    "topics",
];

/// Opens the bucket and runs a `walser backup` command on a runtime of its own. Meanwhile prints
/// warnings about requests that are retried.
pub(crate) fn run(verb: &BackupVerb) -> Result<(), Failure> {
    let location = match verb {
        BackupVerb::Create(args) => &args.place,
        BackupVerb::Restore(args) => &args.place,
        BackupVerb::List(list)
        | BackupVerb::Verify(VerifyArgs { list, .. })
        | BackupVerb::Prune(PruneArgs { list, .. }) => &list.place,
    };
    let bucket = &open_bucket(&location.url, &location.bucket)?.with_private_root();
    let progress = &Progress::default();

    let command = Box::pin(async {
        match verb {
            BackupVerb::Create(args) => create(args, bucket, progress).await,
            BackupVerb::List(args) => list(args, bucket).await,
            BackupVerb::Verify(args) => verify(args, bucket, progress).await,
            BackupVerb::Restore(args) => restore(args, bucket, progress).await,
            BackupVerb::Prune(args) => prune(args, bucket, progress).await,
        }
    });
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;
    runtime.block_on(async {
        tokio::select! {
            result = command => result,
            never = warn_of_retries(bucket, progress) => never,
        }
    })
}

/// Restores the `--topics` into a running cluster, or else the whole cluster into a new data
/// directory. Unless it is a dry run, it holds a lock in the bucket, so that no prune deletes
/// objects meanwhile.
async fn restore(args: &RestoreArgs, bucket: &Bucket, progress: &Progress) -> Result<(), Failure> {
    let restoring = Box::pin(async {
        if args.topics.is_empty() {
            cluster::restore(args, bucket, progress).await
        } else {
            topics::restore(args, bucket, progress).await
        }
    });
    if args.dry_run {
        return restoring.await;
    }
    backup::with_restore_lock(&Env::system(), bucket, progress, restoring).await?
}

/// Adds a row with the [`COLUMNS`] of one backup.
fn push_backup_row(rows: &mut Rows, backup: &Backup) {
    rows.push([
        json!(backup.id),
        time_json(Some(backup.began_ms)),
        json!(backup.cluster_id),
        json!(backup.partitions.len()),
        json!(backup.bytes()),
        json!(backup.new_bytes),
        json!(backup.is_encrypted()),
        json!(backup.describe_missing_data().is_empty()),
        json!(backup.selection.to_string()),
    ]);
}

/// Prints one backup as JSON, or else the text.
fn print_backup(format: OutputFormat, backup: &Backup, text: &str) -> Result<(), Failure> {
    let mut rows = Rows::new(COLUMNS);
    push_backup_row(&mut rows, backup);
    Ok(output::print_json_or_text(
        format,
        &rows.to_json()[0],
        text,
    )?)
}

/// Makes a backup of the selected topics and prints its summary. Fails afterwards if the backup is
/// incomplete.
async fn create(args: &CreateArgs, bucket: &Bucket, progress: &Progress) -> Result<(), Failure> {
    // An empty selection means all topics.
    let topics = if args.topics.iter().any(|pattern| pattern == "*") {
        &[][..]
    } else {
        &args.topics
    };
    let options = Options {
        password: backup_password(),
        is_full: args.full,
        selection: topic_selection(topics, &args.exclude),
    };
    let cluster = super::connect(&args.connection).await?;
    let backup = with_progress(
        progress,
        None,
        backup::create(&cluster, bucket, &options, progress),
    )
    .await?;

    let backed_up_topics = backup.partitions.iter().map(|partition| &*partition.topic);
    // Warns of an `--exclude` pattern that matches no topic.
    if let Err(unmatched_pattern) =
        topic_selection(&args.exclude, &[]).check_patterns_match(backed_up_topics)
    {
        eprintln!("warning: --exclude: {unmatched_pattern}");
    }

    let text = format!(
        "made backup {} of {} partitions with {}; uploaded {}\n",
        backup.id,
        backup.partitions.len(),
        format_size(backup.bytes()),
        format_size(backup.new_bytes)
    );
    let print_result = print_backup(args.connection.output, &backup, &text);
    fail_on_problems(
        &backup.describe_missing_data(),
        "the backup is incomplete; the next one goes on from here",
    )
    .and(print_result)
}

/// Prints the backups. A missing directory is only a warning, because the first backup creates it.
async fn list(args: &ListArgs, bucket: &Bucket) -> Result<(), Failure> {
    if let Some(dir) = bucket.url().strip_prefix("file://")
        && !Env::system().disk.exists(Path::new(dir))
    {
        eprintln!(
            "warning: the directory {} does not exist",
            output::escape_control_chars(dir)
        );
    }

    let mut rows = Rows::new(COLUMNS);
    let mut failures = Vec::new();
    for id in Backup::list_ids(bucket).await.map_err(BackupError::from)? {
        match Backup::read(bucket, &id).await {
            Ok(backup) => push_backup_row(&mut rows, &backup),
            Err(error) => failures.push(error.into()),
        }
    }
    rows.print(args.output)?;
    Failure::combine(failures)
}

/// Checks the metadata and every partition of one backup. Fails with a message for each part that
/// is missing or damaged.
async fn verify(args: &VerifyArgs, bucket: &Bucket, progress: &Progress) -> Result<(), Failure> {
    let backup = read_backup(bucket, args.id.as_deref()).await?;
    match backup.image(backup_password().as_deref()) {
        Err(BackupError::NoPassword) => eprintln!(
            "warning: without WALSER_BACKUP_PASSWORD, only the checksum of the metadata is checked"
        ),
        result => drop(result?),
    }

    let mut problems = backup.describe_missing_data();
    let check_partitions = async {
        for partition in &backup.partitions {
            if let Err(error) = backup::verify_partition(bucket, partition, progress).await {
                common::ensure_bucket_reachable(bucket, &error).await?;
                problems.push(error.to_string());
            }
        }
        Ok::<_, Failure>(())
    };
    with_progress(progress, Some(backup.bytes()), check_partitions).await?;
    Failure::combine(problems.into_iter().map(Failure::failed).collect())?;

    let text = format!(
        "backup {} is whole: {} partitions with {}\n",
        backup.id,
        backup.partitions.len(),
        format_size(backup.bytes())
    );
    print_backup(args.list.output, &backup, &text)
}

/// Deletes the backups that no `--keep-...` option retains, and the objects that only they use.
async fn prune(args: &PruneArgs, bucket: &Bucket, progress: &Progress) -> Result<(), Failure> {
    let retention = BackupRetention {
        last: args.keep_last,
        daily: args.keep_daily,
        weekly: args.keep_weekly,
        monthly: args.keep_monthly,
    };
    if [
        retention.last,
        retention.daily,
        retention.weekly,
        retention.monthly,
    ] == [0; 4]
    {
        return Err(Failure::usage(
            "say which backups stay, as with --keep-daily 7 --keep-weekly 4",
        ));
    }
    let pruned = backup::prune(&Env::system(), bucket, retention, args.dry_run, progress).await?;
    if pruned.backups.is_empty() {
        return Err(Failure::not_found(format!(
            "{} has no backup",
            bucket.url()
        )));
    }

    let mut rows = Rows::new(&["id", "kept"]);
    pruned
        .backups
        .iter()
        .for_each(|(id, is_kept)| rows.push([json!(id), json!(is_kept)]));
    let deleted_count = pruned.backups.values().filter(|is_kept| !**is_kept).count();
    let verb = if args.dry_run {
        "would delete"
    } else {
        "deleted"
    };
    let text = format!(
        "{}{verb} {deleted_count} of {} backups, and {} objects\n",
        rows.to_table(),
        pruned.backups.len(),
        pruned.objects
    );
    output::print_json_or_text(
        args.list.output,
        &json!({ "backups": rows.to_json(), "objects": pruned.objects, "dry_run": args.dry_run }),
        &text,
    )?;
    fail_on_problems(
        &pruned.problems,
        "a kept backup is damaged; 'walser backup verify --id ID' checks one",
    )
}
