//! `walser backup restore --topics`: restores topics into the running cluster.

use backup::{Backup, BackupError, OnLostObject, Progress, RestorePlan, TopicOptions};
use broker::bucket::Bucket;
use serde_json::json;

use super::common::{backup_password, fail_on_problems, read_backup, time_json, topic_selection};
use super::progress::with_progress;
use crate::cli::OutputFormat;
use crate::cli::backup::RestoreArgs;
use crate::failure::Failure;
use crate::output::{self, Rows};

/// Restores the selected topics of a backup into a running cluster, after it has printed the plan.
/// Fails at the end if something could not be restored.
#[env::boxed(?Send)]
pub(super) async fn restore(
    args: &RestoreArgs,
    bucket: &Bucket,
    progress: &Progress,
) -> Result<(), Failure> {
    let mut options = restore_options(args)?;
    let cluster = crate::verbs::connect(&args.connection).await?;
    let backup = match &args.id {
        Some(id) => read_backup(bucket, Some(id)).await?,
        None => find_backup(bucket, &options, cluster.info().cluster_id.as_deref()).await?,
    };
    if let Some(earlier) = last_backup_before_until(bucket, &backup, &options).await? {
        warn_of_deletions(&backup, &earlier, &options);
        options.earlier_backup = Some(earlier.id);
    }
    let image = backup.image(backup_password().as_deref())?;
    let mut plan =
        RestorePlan::build(&cluster, bucket, &backup, &image, &options, progress).await?;
    if plan.topics.is_empty() {
        return fail_on_problems(&plan.problems, "nothing was restored");
    }

    print_plan(args.connection.output, &backup, &plan)?;
    if args.dry_run {
        return fail_on_problems(&plan.problems, "the restore would be incomplete");
    }

    let total = plan
        .topics
        .iter()
        .flat_map(|topic| &topic.partitions)
        .map(|partition| partition.saved.bytes)
        .sum();
    if let Err(error) = with_progress(progress, Some(total), plan.run()).await {
        let advice = format!(
            "the topics stay read-only; 'walser backup restore URL {}' goes on",
            plan.command()
        );
        return Failure::combine(vec![error.into(), Failure::failed(advice)]);
    }
    for topic in plan
        .topics
        .iter()
        .filter(|_| args.connection.output == OutputFormat::Table)
    {
        output::print(&format!("restored   {}\n", topic.name()))?;
        // The restore has relaxed these retention settings. The user gets the command that sets
        // each back.
        for (setting, value) in &topic.overridden_settings {
            output::print(&format!(
                "changed    {setting}, which would soon delete restored records\n\
                 later      {} config set --topic {} {setting}={value}\n",
                output::program_name(),
                topic.name()
            ))?;
        }
    }
    fail_on_problems(&plan.problems, "the restore is incomplete")
}

/// Validates the flags of a topic restore, and converts them to its options.
fn restore_options(args: &RestoreArgs) -> Result<TopicOptions, Failure> {
    args.new_name
        .as_deref()
        .map(metadata::check_topic_name)
        .transpose()
        .map_err(|error| Failure::usage(error.to_string()))?;
    if args.new_name.as_deref().is_some_and(broker::is_internal) {
        return Err(Failure::usage("--as names an internal topic"));
    }

    let now_ms = env::Env::system().clock.wall_ms();
    let not_a_time = || {
        Failure::usage("--until takes a time, such as 2026-01-31T12:00:00Z, or an age, such as 2h")
    };
    Ok(TopicOptions {
        selection: topic_selection(&args.topics, &args.exclude),
        new_name: args.new_name.clone(),
        until_ms: args
            .until
            .map(|until| until.timestamp_ms(now_ms).ok_or_else(not_a_time))
            .transpose()?,
        earlier_backup: None,
        excluded_groups: args
            .exclude_groups
            .iter()
            .map(|group| group.trim().to_owned())
            .collect(),
        on_loss: if args.incomplete {
            OnLostObject::Skip
        } else {
            OnLostObject::Fail
        },
    })
}

/// Finds the backup to restore topics from. Prefers backups of the running cluster, `cluster_id`,
/// because those of a trial cluster may be newer. Fails if no backup has the topics.
async fn find_backup(
    bucket: &Bucket,
    options: &TopicOptions,
    cluster_id: Option<&str>,
) -> Result<Backup, Failure> {
    let backup = match find_in_cluster(bucket, options, cluster_id).await? {
        None => find_in_cluster(bucket, options, None).await?,
        same_cluster => same_cluster,
    };
    if let Some(backup) = backup {
        return Ok(backup);
    }

    let newest = read_backup(bucket, None).await?;
    let unmatched_pattern = options
        .selection
        .check_patterns_match(newest.topics())
        .err();
    let cause = unmatched_pattern
        .map(|pattern| format!("; in the newest, {pattern}"))
        .unwrap_or_default();
    Err(Failure::not_found(format!(
        "no backup in {} has {}{cause}",
        bucket.url(),
        options.selection
    )))
}

/// Finds the newest backup that has the selected topics, and that belongs to the cluster
/// `cluster_id` if that is given. With `--until`, finds the first backup after that time instead,
/// from which retention has deleted least. Skips a damaged backup with a warning.
async fn find_in_cluster(
    bucket: &Bucket,
    options: &TopicOptions,
    cluster_id: Option<&str>,
) -> Result<Option<Backup>, Failure> {
    let mut candidate: Option<Backup> = None;
    for id in Backup::list_ids(bucket)
        .await
        .map_err(BackupError::from)?
        .iter()
        .rev()
    {
        let backup = match Backup::read(bucket, id).await {
            Err(error) if error.is_lost_object() => {
                eprintln!(
                    "warning: {}",
                    output::escape_control_chars(&error.to_string())
                );
                continue;
            }
            result => result?,
        };
        let is_other_cluster = cluster_id.is_some_and(|cluster_id| cluster_id != backup.cluster_id);
        if is_other_cluster
            || options
                .selection
                .check_patterns_match(backup.topics())
                .is_err()
        {
            continue;
        }

        let is_after_time = options
            .until_ms
            .is_some_and(|until_ms| backup.time_ms() >= until_ms);
        // The scan runs from the newest backup to the oldest, and ends at the first one before
        // `--until`.
        if let Some(later) = &candidate
            && !is_after_time
        {
            warn_of_recreated_topics(later, &backup, options);
            break;
        }
        candidate = Some(backup);
    }
    Ok(candidate)
}

/// Warns of each selected topic that the `earlier` backup has and the `chosen` one lacks, by topic
/// id. A producer often creates a deleted topic again, and the newest backup then has only the new
/// topic.
fn warn_of_recreated_topics(chosen: &Backup, earlier: &Backup, options: &TopicOptions) {
    let first_partitions = earlier
        .partitions
        .iter()
        .filter(|partition| partition.partition == 0 && !broker::is_internal(&partition.topic));
    for old_partition in
        first_partitions.filter(|partition| options.selection.includes(&partition.topic))
    {
        if chosen
            .partitions
            .iter()
            .all(|partition| partition.topic_id != old_partition.topic_id)
        {
            eprintln!(
                "warning: {}",
                output::escape_control_chars(&format!(
                    "the topic {} was deleted after the backup {}; give that to --id to get the deleted one",
                    old_partition.topic, earlier.id
                ))
            );
        }
    }
}

/// Finds the last backup before the time `--until` that has the selected topics and belongs to the
/// same cluster as `chosen`. Returns `None` unless `chosen` was taken after that time. Skips
/// damaged backups.
async fn last_backup_before_until(
    bucket: &Bucket,
    chosen: &Backup,
    options: &TopicOptions,
) -> Result<Option<Backup>, Failure> {
    let Some(until_ms) = options.until_ms.filter(|ms| *ms < chosen.time_ms()) else {
        return Ok(None);
    };
    for id in Backup::list_ids(bucket)
        .await
        .map_err(BackupError::from)?
        .iter()
        .rev()
    {
        let backup = match Backup::read(bucket, id).await {
            Err(error) if error.is_lost_object() => continue,
            result => result?,
        };
        let has_topics = options
            .selection
            .check_patterns_match(backup.topics())
            .is_ok();
        if has_topics && backup.cluster_id == chosen.cluster_id && backup.time_ms() <= until_ms {
            return Ok(Some(backup));
        }
    }
    Ok(None)
}

/// Warns of each partition whose start offset is higher in the `chosen` backup than in the
/// `earlier` one, which was taken before `--until`. The missing records may have been deleted after
/// that time.
fn warn_of_deletions(chosen: &Backup, earlier: &Backup, options: &TopicOptions) {
    for old in earlier
        .partitions
        .iter()
        .filter(|partition| options.selection.includes(&partition.topic))
    {
        let new = chosen.partitions.iter().find(|partition| {
            (partition.topic_id, partition.partition) == (old.topic_id, old.partition)
        });
        if let Some(new) = new.filter(|new| new.start > old.start) {
            let warning = format!(
                "partition {} of {} lacks the offsets from {} to {}, which were deleted after the backup {}; give that to --id to get them",
                old.partition,
                old.topic,
                old.start,
                new.start - 1,
                earlier.id
            );
            eprintln!("warning: {}", output::escape_control_chars(&warning));
        }
    }
}

/// Prints a restore's warnings, the offset range of each partition, and its consumer groups. The
/// JSON also has, under `lifted`, the retention settings that the restore relaxes because they
/// would soon delete restored records.
fn print_plan(
    format: OutputFormat,
    backup: &Backup,
    plan: &RestorePlan<'_>,
) -> Result<(), Failure> {
    plan.warnings
        .iter()
        .for_each(|warning| eprintln!("warning: {}", output::escape_control_chars(warning)));

    let mut rows = Rows::new(&["topic", "partition", "start", "end"]);
    let mut relaxed_settings = serde_json::Map::new();
    for topic in &plan.topics {
        if !topic.overridden_settings.is_empty() {
            relaxed_settings.insert(topic.name().to_owned(), json!(topic.overridden_settings));
        }
        for partition in &topic.partitions {
            rows.push([
                json!(topic.name()),
                json!(partition.saved.partition),
                json!(partition.saved.start),
                json!(partition.end_offset()),
            ]);
        }
    }

    let groups = Vec::from_iter(plan.groups());
    let names = if groups.is_empty() {
        "none".to_owned()
    } else {
        output::escape_control_chars(&groups.join(", "))
    };
    let text = format!(
        "{}{}groups     {names}\n",
        super::common::format_headline(backup),
        rows.to_table()
    );
    let value = json!({ "id": backup.id, "began": time_json(Some(backup.began_ms)), "partitions": rows.to_json(), "groups": groups, "lifted": relaxed_settings });
    Ok(output::print_json_or_text(format, &value, &text)?)
}
