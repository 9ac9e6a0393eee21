//! `walser backup`: makes, lists, checks, restores and prunes backups.

mod cluster;
mod place;
mod showing;
mod topics;

use std::path::Path;

use backup::{Backup, BackupError, BackupRetention, Options, Progress};
use broker::bucket::Bucket;
use env::Env;
use serde_json::json;

#[cfg(feature = "export")]
pub(super) use self::place::is_url;
pub(super) use self::place::open;
use self::place::{choose, fail_on_problems, password, selection, time};
pub(super) use self::showing::warn_of_waits;
use self::showing::with_progress;
use crate::cli::OutputFormat;
use crate::cli::backup::{BackupVerb, ChosenArgs, CreateArgs, ListArgs, PruneArgs, RestoreArgs};
use crate::failure::Failure;
use crate::output::{self, Rows, size};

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

/// Opens the bucket and runs a `walser backup` command on a runtime of its own. Meanwhile prints warnings about requests that are retried.
pub(crate) fn run(verb: &BackupVerb) -> Result<(), Failure> {
    let place = match verb {
        BackupVerb::Create(args) => &args.place,
        BackupVerb::Restore(args) => &args.place,
        BackupVerb::List(list)
        | BackupVerb::Verify(ChosenArgs { list, .. })
        | BackupVerb::Prune(PruneArgs { list, .. }) => &list.place,
    };
    let bucket = &open(&place.url, &place.bucket)?.with_private_root();
    let progress = &Progress::default();

    let work = Box::pin(async {
        match verb {
            BackupVerb::Create(args) => create(args, bucket, progress).await,
            BackupVerb::List(args) => list(args, bucket).await,
            BackupVerb::Verify(args) => verify(args, bucket, progress).await,
            BackupVerb::Restore(args) => restore(args, bucket, progress).await,
            BackupVerb::Prune(args) => prune(args, bucket, progress).await,
        }
    });
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(async {
        tokio::select! {
            outcome = work => outcome,
            never = warn_of_waits(bucket, progress) => never,
        }
    })
}

async fn restore(args: &RestoreArgs, bucket: &Bucket, progress: &Progress) -> Result<(), Failure> {
    let work = Box::pin(async {
        if args.topics.is_empty() {
            cluster::restore(args, bucket, progress).await
        } else {
            topics::restore(args, bucket, progress).await
        }
    });
    if args.dry_run {
        return work.await;
    }
    backup::while_restoring(&Env::system(), bucket, progress, work).await?
}

/// Adds a row with the [`COLUMNS`] of one backup.
fn push(rows: &mut Rows, backup: &Backup) {
    rows.push([
        json!(backup.id),
        time(Some(backup.began_ms)),
        json!(backup.cluster_id),
        json!(backup.partitions.len()),
        json!(backup.bytes()),
        json!(backup.new_bytes),
        json!(backup.is_encrypted()),
        json!(backup.lacks().is_empty()),
        json!(backup.selection.to_string()),
    ]);
}

/// Prints one backup as JSON, or else the text.
fn report(format: OutputFormat, backup: &Backup, text: &str) -> Result<(), Failure> {
    let mut rows = Rows::new(COLUMNS);
    push(&mut rows, backup);
    Ok(output::report(format, &rows.json()[0], text)?)
}

/// Makes a backup of the selected topics and prints its summary. Fails afterwards if the backup is incomplete.
async fn create(args: &CreateArgs, bucket: &Bucket, progress: &Progress) -> Result<(), Failure> {
    let topics = if args.topics.iter().any(|it| it == "*") { &[][..] } else { &args.topics };
    let options = Options {
        password: password(),
        is_full: args.full,
        selection: selection(topics, &args.exclude),
    };
    let cluster = super::connect(&args.remote).await?;
    let backup =
        with_progress(progress, None, backup::create(&cluster, bucket, &options, progress)).await?;

    let names = backup.partitions.iter().map(|it| &*it.topic);
    if let Err(unused) = selection(&args.exclude, &[]).check(names) {
        eprintln!("warning: --exclude: {unused}");
    }

    let text = format!(
        "made backup {} of {} partitions with {}; uploaded {}\n",
        backup.id,
        backup.partitions.len(),
        size(backup.bytes()),
        size(backup.new_bytes)
    );
    let reported = report(args.remote.output, &backup, &text);
    fail_on_problems(&backup.lacks(), "the backup is incomplete; the next one goes on from here")
        .and(reported)
}

/// Prints the backups. A missing directory is only a warning, because the first backup creates it.
async fn list(args: &ListArgs, bucket: &Bucket) -> Result<(), Failure> {
    if let Some(dir) = bucket.url().strip_prefix("file://")
        && !Env::system().disk.exists(Path::new(dir))
    {
        eprintln!("warning: the directory {} does not exist", output::harmless(dir));
    }

    let mut rows = Rows::new(COLUMNS);
    let mut failures = Vec::new();
    for id in Backup::ids(bucket).await.map_err(BackupError::from)? {
        match Backup::read(bucket, &id).await {
            Ok(backup) => push(&mut rows, &backup),
            Err(error) => failures.push(error.into()),
        }
    }
    rows.print(args.output)?;
    Failure::all(failures)
}

/// Checks the metadata and every partition of one backup. Fails with a line for each part that is missing or damaged.
async fn verify(args: &ChosenArgs, bucket: &Bucket, progress: &Progress) -> Result<(), Failure> {
    let backup = choose(bucket, args.id.as_deref()).await?;
    match backup.image(password().as_deref()) {
        Err(BackupError::NoPassword) => eprintln!(
            "warning: without WALSER_BACKUP_PASSWORD, only the checksum of the metadata is checked"
        ),
        outcome => drop(outcome?),
    }

    let mut lacks = backup.lacks();
    let checking = async {
        for saved in &backup.partitions {
            if let Err(error) = backup::verify(bucket, saved, progress).await {
                place::require_bucket_answers(bucket, &error).await?;
                lacks.push(error.to_string());
            }
        }
        Ok::<_, Failure>(())
    };
    with_progress(progress, Some(backup.bytes()), checking).await?;
    Failure::all(lacks.into_iter().map(Failure::failed).collect())?;

    let text = format!(
        "backup {} is whole: {} partitions with {}\n",
        backup.id,
        backup.partitions.len(),
        size(backup.bytes())
    );
    report(args.list.output, &backup, &text)
}

/// Deletes the backups that no `--keep-...` option retains, and the objects that only they use.
async fn prune(args: &PruneArgs, bucket: &Bucket, progress: &Progress) -> Result<(), Failure> {
    let keep = BackupRetention {
        last: args.keep_last,
        daily: args.keep_daily,
        weekly: args.keep_weekly,
        monthly: args.keep_monthly,
    };
    if [keep.last, keep.daily, keep.weekly, keep.monthly] == [0; 4] {
        return Err(Failure::usage(
            "say which backups stay, as with --keep-daily 7 --keep-weekly 4",
        ));
    }
    let pruned = backup::prune(&Env::system(), bucket, keep, args.dry_run, progress).await?;
    if pruned.backups.is_empty() {
        return Err(Failure::not_found(format!("{} has no backup", bucket.url())));
    }

    let mut rows = Rows::new(&["id", "kept"]);
    pruned.backups.iter().for_each(|(id, is_kept)| rows.push([json!(id), json!(is_kept)]));
    let removed = pruned.backups.values().filter(|is_kept| !**is_kept).count();
    let verb = if args.dry_run { "would delete" } else { "deleted" };
    let text = format!(
        "{}{verb} {removed} of {} backups, and {} objects\n",
        rows.table(),
        pruned.backups.len(),
        pruned.objects
    );
    output::report(
        args.list.output,
        &json!({ "backups": rows.json(), "objects": pruned.objects, "dry_run": args.dry_run }),
        &text,
    )?;
    fail_on_problems(
        &pruned.problems,
        "a kept backup is damaged; 'walser backup verify --id ID' checks one",
    )
}
