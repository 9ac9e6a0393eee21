//! `walser backup restore --topics`: restores topics into the running cluster.

use backup::{Backup, BackupError, OnLoss, Plan, Progress, TopicOptions};
use broker::bucket::Bucket;
use serde_json::json;

use super::place::{choose, fail_on_problems, password, selection, time};
use super::showing::with_progress;
use crate::cli::OutputFormat;
use crate::cli::backup::RestoreArgs;
use crate::failure::Failure;
use crate::output::{self, Rows};

/// Restores the selected topics of a backup into a running cluster, after it has printed the plan. Fails if something could not be
/// restored, which `plan.lacks` lists.
#[env::boxed(?Send)]
pub(super) async fn restore(
    args: &RestoreArgs,
    bucket: &Bucket,
    progress: &Progress,
) -> Result<(), Failure> {
    let mut options = options(args)?;
    let cluster = crate::verbs::connect(&args.remote).await?;
    let backup = match &args.id {
        Some(id) => choose(bucket, Some(id)).await?,
        None => find(bucket, &options, cluster.info().cluster_id.as_deref()).await?,
    };
    if let Some(earlier) = last_before(bucket, &backup, &options).await? {
        warn_of_deletions(&backup, &earlier, &options);
        options.earlier_backup = Some(earlier.id);
    }
    let image = backup.image(password().as_deref())?;
    let mut plan = Plan::make(&cluster, bucket, &backup, &image, &options, progress).await?;
    if plan.topics.is_empty() {
        return fail_on_problems(&plan.lacks, "nothing was restored");
    }

    print_plan(args.remote.output, &backup, &plan)?;
    if args.dry_run {
        return fail_on_problems(&plan.lacks, "the restore would be incomplete");
    }

    let total = plan.topics.iter().flat_map(|it| &it.partitions).map(|it| it.saved.bytes).sum();
    if let Err(error) = with_progress(progress, Some(total), plan.run()).await {
        let advice = format!(
            "the topics stay read-only; 'walser backup restore URL {}' goes on",
            plan.command()
        );
        return Failure::all(vec![error.into(), Failure::failed(advice)]);
    }
    for topic in plan.topics.iter().filter(|_| args.remote.output == OutputFormat::Table) {
        output::print(&format!("restored   {}\n", topic.name()))?;
        for (setting, value) in &topic.lifted {
            output::print(&format!(
                "changed    {setting}, which would soon delete restored records\n\
                 later      {} config set --topic {} {setting}={value}\n",
                output::program(),
                topic.name()
            ))?;
        }
    }
    fail_on_problems(&plan.lacks, "the restore is incomplete")
}

/// Validates the flags of a topic restore, and converts them to its options.
fn options(args: &RestoreArgs) -> Result<TopicOptions, Failure> {
    args.new_name
        .as_deref()
        .map(metadata::check_topic_name)
        .transpose()
        .map_err(|it| Failure::usage(it.to_string()))?;
    if args.new_name.as_deref().is_some_and(broker::is_internal) {
        return Err(Failure::usage("--as names an internal topic"));
    }

    let now_ms = env::Env::system().clock.wall_ms();
    let no_time = || {
        Failure::usage("--until takes a time, such as 2026-01-31T12:00:00Z, or an age, such as 2h")
    };
    Ok(TopicOptions {
        selection: selection(&args.topics, &args.exclude),
        new_name: args.new_name.clone(),
        until_ms: args.until.map(|it| it.timestamp_ms(now_ms).ok_or_else(no_time)).transpose()?,
        earlier_backup: None,
        excluded_groups: args.exclude_groups.iter().map(|it| it.trim().to_owned()).collect(),
        on_loss: if args.incomplete { OnLoss::Skip } else { OnLoss::Fail },
    })
}

/// Finds the backup to restore topics from. Prefers backups of the running cluster, `cluster_id`, because those of a trial cluster may
/// be newer. Fails if no backup has the topics.
async fn find(
    bucket: &Bucket,
    options: &TopicOptions,
    cluster_id: Option<&str>,
) -> Result<Backup, Failure> {
    let found = match find_of(bucket, options, cluster_id).await? {
        None => find_of(bucket, options, None).await?,
        own => own,
    };
    if let Some(found) = found {
        return Ok(found);
    }

    let newest = choose(bucket, None).await?;
    let unused = options.selection.check(newest.topics()).err();
    let cause = unused.map(|it| format!("; in the newest, {it}")).unwrap_or_default();
    Err(Failure::not_found(format!(
        "no backup in {} has {}{cause}",
        bucket.url(),
        options.selection
    )))
}

/// The newest backup that has the selected topics, and is of the cluster `cluster_id` if that is given. With `--until`, it is the first
/// backup after that time, from which retention has deleted least.
async fn find_of(
    bucket: &Bucket,
    options: &TopicOptions,
    cluster_id: Option<&str>,
) -> Result<Option<Backup>, Failure> {
    let mut found: Option<Backup> = None;
    for id in Backup::ids(bucket).await.map_err(BackupError::from)?.iter().rev() {
        let backup = match Backup::read(bucket, id).await {
            Err(error) if error.is_loss() => {
                eprintln!("warning: {}", output::harmless(&error.to_string()));
                continue;
            }
            read => read?,
        };
        let is_foreign = cluster_id.is_some_and(|it| it != backup.cluster_id);
        if is_foreign || options.selection.check(backup.topics()).is_err() {
            continue;
        }

        let is_after_time = options.until_ms.is_some_and(|it| backup.time_ms() >= it);
        if let Some(later) = &found
            && !is_after_time
        {
            warn_of_namesakes(later, &backup, options);
            break;
        }
        found = Some(backup);
    }
    Ok(found)
}

/// Warns of each selected topic that the `earlier` backup has and the `chosen` one lacks, by topic id. A producer often creates a
/// deleted topic again, and the newest backup then has only the new topic.
fn warn_of_namesakes(chosen: &Backup, earlier: &Backup, options: &TopicOptions) {
    let firsts =
        earlier.partitions.iter().filter(|it| it.partition == 0 && !broker::is_internal(&it.topic));
    for old in firsts.filter(|it| options.selection.has(&it.topic)) {
        if chosen.partitions.iter().all(|it| it.topic_id != old.topic_id) {
            eprintln!(
                "warning: {}",
                output::harmless(&format!(
                    "the topic {} was deleted after the backup {}; give that to --id to get the deleted one",
                    old.topic, earlier.id
                ))
            );
        }
    }
}

/// The last backup before `--until` that has the selected topics, if the `chosen` one of the same cluster is from after that time.
async fn last_before(
    bucket: &Bucket,
    chosen: &Backup,
    options: &TopicOptions,
) -> Result<Option<Backup>, Failure> {
    let Some(until_ms) = options.until_ms.filter(|ms| *ms < chosen.time_ms()) else {
        return Ok(None);
    };
    for id in Backup::ids(bucket).await.map_err(BackupError::from)?.iter().rev() {
        let backup = match Backup::read(bucket, id).await {
            Err(error) if error.is_loss() => continue,
            read => read?,
        };
        let has_topics = options.selection.check(backup.topics()).is_ok();
        if has_topics && backup.cluster_id == chosen.cluster_id && backup.time_ms() <= until_ms {
            return Ok(Some(backup));
        }
    }
    Ok(None)
}

/// Names the records that the backup before `--until` has and the `chosen` one lacks. They may have been deleted after that time.
fn warn_of_deletions(chosen: &Backup, earlier: &Backup, options: &TopicOptions) {
    for old in earlier.partitions.iter().filter(|it| options.selection.has(&it.topic)) {
        let new = chosen
            .partitions
            .iter()
            .find(|it| (it.topic_id, it.partition) == (old.topic_id, old.partition));
        if let Some(new) = new.filter(|new| new.start > old.start) {
            let warning = format!(
                "partition {} of {} lacks the offsets from {} to {}, which were deleted after the backup {}; give that to --id to get them",
                old.partition,
                old.topic,
                old.start,
                new.start - 1,
                earlier.id
            );
            eprintln!("warning: {}", output::harmless(&warning));
        }
    }
}

/// Prints a restore's warnings, the offset range of each partition, and its consumer groups. The JSON also has the `lifted` settings: those
/// that the restore changes because they would soon delete restored records.
fn print_plan(format: OutputFormat, backup: &Backup, plan: &Plan<'_>) -> Result<(), Failure> {
    plan.warnings.iter().for_each(|it| eprintln!("warning: {}", output::harmless(it)));

    let mut rows = Rows::new(&["topic", "partition", "start", "end"]);
    let mut lifted = serde_json::Map::new();
    for topic in &plan.topics {
        if !topic.lifted.is_empty() {
            lifted.insert(topic.name().to_owned(), json!(topic.lifted));
        }
        for it in &topic.partitions {
            rows.push([
                json!(topic.name()),
                json!(it.saved.partition),
                json!(it.saved.start),
                json!(it.end()),
            ]);
        }
    }

    let groups = Vec::from_iter(plan.groups());
    let names =
        if groups.is_empty() { "none".to_owned() } else { output::harmless(&groups.join(", ")) };
    let text = format!("{}{}groups     {names}\n", super::place::headline(backup), rows.table());
    let value = json!({ "id": backup.id, "began": time(Some(backup.began_ms)), "partitions": rows.json(), "groups": groups, "lifted": lifted });
    Ok(output::report(format, &value, &text)?)
}
