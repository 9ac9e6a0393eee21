//! `walser mirror copy-back`: sends what has happened since a promotion back to the former source,
//! which is the *target* here.
//!
//! The records get other offsets at the target. Each copy has a header with its local offset, so
//! the target's log shows where a second run resumes, and which offset each group gets. The target
//! may compact or delete those copies later, so a local consumer group also stores how far the copy
//! went.

mod clusters;
mod deletions;
mod groups;
mod lease;
mod offset_map;
mod sending;

use std::collections::BTreeMap;

use client::{Admin, Cluster, ConsumerOptions, Isolation, OffsetReset};
use mirror::{COPY_BACK_GROUP, MirrorRequest, Promotion};
use serde_json::json;

use self::clusters::ClusterPair;
use self::groups::GroupToCopy;
use self::sending::CopyProducer;
use super::status::{call_mirror_api, join_lines};
use crate::cli::Credentials;
use crate::cli::connection::ConnectionArgs;
use crate::cli::mirror::CopyBackArgs;
use crate::failure::Failure;
use crate::output::{self, Rows, format_count};
use crate::verbs::ranges::{OffsetRanges, RangeReader};
use crate::verbs::{confirm_change, connect, credentials};

/// What a run has to do.
struct CopyPlan {
    /// The range of offsets that each local partition has, up to its last stable offset.
    local_ranges: OffsetRanges,
    /// The part of each range that the target lacks.
    missing: OffsetRanges,
    groups: Vec<GroupToCopy>,
    notes: Vec<String>,
}

/// Copies the records written since a mirror's promotion back to the former source cluster, the
/// target here, along with the offsets of groups. Prints the plan and asks for confirmation first.
/// A lease keeps a second run from copying at the same time.
#[env::boxed(?Send)]
pub(super) async fn run(args: &CopyBackArgs) -> Result<(), Failure> {
    let connection = &args.mirror.connection;
    let promotion: Promotion = call_mirror_api(
        connection,
        MirrorRequest::Promotion(args.mirror.name.clone()),
    )
    .await?;
    let progress_group = format!("{COPY_BACK_GROUP}{}", args.mirror.name);
    let mut clusters = ClusterPair::open(
        connect(connection).await?,
        connect_to_target(args).await?,
        &promotion,
        progress_group,
    )
    .await?;
    clusters.ensure_same_history().await?;
    let mut notes = clusters.describe_uncopied(&promotion).await?;

    let CopyPlan {
        missing,
        groups,
        notes: plan_notes,
        ..
    } = CopyPlan::compute(&mut clusters, args).await?;
    notes.extend(plan_notes);
    let mut plan_text = format_plan(&missing);
    plan_text += &join_lines(
        groups
            .iter()
            .map(|group| format!("the group {} takes its progress along", group.id)),
    );
    let group_notes = groups::planned_notes(&groups, &missing, &clusters.offset_maps);
    plan_text += &join_lines(
        notes
            .iter()
            .chain(&group_notes)
            .map(|note| format!("note: {note}")),
    );
    if args.consent.dry_run {
        notes.extend(group_notes);
        let offsets: i64 = missing.values().map(|range| range.end - range.start).sum();
        let value = json!({ "offsets": offsets, "groups": Vec::from_iter(groups.iter().map(|group| &group.id)), "notes": notes });
        return Ok(output::print_json_or_text(
            connection.output,
            &value,
            &format!("{plan_text}nothing was changed\n"),
        )?);
    }
    eprint!("{plan_text}");
    confirm_change(&args.consent, "Write these to the former source?")?;

    let env = clusters.local.env().clone();
    let result = lease::with_lease(
        &env,
        &args.mirror,
        Box::pin(execute_plan(&mut clusters, args, notes)),
    )
    .await;
    result.map_err(|mut failure| {
        failure
            .messages
            .push("the copy is incomplete; the same command goes on with it".to_owned());
        failure
    })
}

impl CopyPlan {
    /// Reads both clusters, and finds the records and group offsets that the target cluster lacks.
    /// Fails while consumers run that would process a record twice.
    async fn compute(clusters: &mut ClusterPair, args: &CopyBackArgs) -> Result<CopyPlan, Failure> {
        let mut notes = clusters.scan_target().await?;
        let local_ranges = clusters.local_ranges(Isolation::ReadCommitted).await?;
        let (missing, deletion_notes) = clusters.missing_ranges(&local_ranges);
        notes.extend(deletion_notes);

        let mut excluded = args.exclude_groups.clone();
        // These groups only store the progress of copy-back itself.
        excluded.push(format!("{COPY_BACK_GROUP}*"));
        let groups = groups::fetch_groups(
            &clusters.local,
            &clusters.target,
            &clusters.offset_maps,
            &excluded,
        )
        .await?;
        let blockers = Vec::from_iter(
            groups
                .iter()
                .filter_map(|group| group.blocking_reason(&missing, &clusters.offset_maps)),
        );
        if !blockers.is_empty() {
            eprint!("{}", join_lines(blockers.into_iter()));
            return Err(Failure::failed("consumers still run; nothing was changed"));
        }
        Ok(CopyPlan {
            local_ranges,
            missing,
            groups,
            notes,
        })
    }
}

/// Connects to the target of the copy, which is the mirror's former source cluster, with
/// `--target-server` and `--target-config`.
async fn connect_to_target(args: &CopyBackArgs) -> Result<Cluster, Failure> {
    let credentials = Credentials {
        command_config: args.target_config.clone(),
        ..Credentials::default()
    };
    let file = credentials::read_command_config(&credentials)?;
    let bootstrap_server = args
        .target_server
        .as_deref()
        .or(file.get("bootstrap.servers"));
    let bootstrap_server = bootstrap_server
        .ok_or_else(|| {
            Failure::usage("--target-config lacks bootstrap.servers; give --target-server")
        })?
        .to_owned();
    connect(&ConnectionArgs {
        bootstrap_server,
        credentials,
        ..args.mirror.connection.clone()
    })
    .await
}

/// Formats a table with the number of offsets to copy for each topic.
fn format_plan(missing: &OffsetRanges) -> String {
    let mut counts = BTreeMap::<&str, i64>::new();
    for (topic_partition, range) in missing {
        *counts.entry(&topic_partition.topic).or_default() += range.end - range.start;
    }

    let mut rows = Rows::new(&["topic", "offsets_to_copy"]);
    for (topic, count) in counts {
        rows.push([json!(topic), json!(count)]);
    }
    rows.to_table()
}

/// Copies the missing records and tombstones to the target cluster, saves the progress, and then
/// commits the groups' translated offsets there. The JSON output repeats `planned_notes`, which a
/// person has already seen.
async fn execute_plan(
    clusters: &mut ClusterPair,
    args: &CopyBackArgs,
    planned_notes: Vec<String>,
) -> Result<(), Failure> {
    // A person may have taken long to agree, and another run may have copied meanwhile.
    let CopyPlan {
        local_ranges,
        missing,
        groups,
        ..
    } = CopyPlan::compute(clusters, args).await?;
    let mut producer =
        CopyProducer::open(&clusters.target, &local_ranges, args.compression).await?;
    let mut copied = copy_records(clusters, &mut producer, missing).await?;
    let tombstones = deletions::rebuild_tombstones(clusters, &local_ranges).await?;

    // No local partition may have grown meanwhile. Otherwise a group could be ahead of the copy,
    // and a key could wrongly seem deleted.
    let current_ranges = clusters.local_ranges(Isolation::ReadUncommitted).await?;
    let grown_partition = current_ranges.iter().find(|(topic_partition, range)| {
        local_ranges
            .get(*topic_partition)
            .is_none_or(|range_before| range_before.end < range.end)
    });
    if grown_partition.is_none() {
        copied += tombstones.len() as u64;
        producer.send(tombstones, &clusters.offset_maps).await?;
    }
    // Saving the progress needs the target's log end after the copy.
    clusters.scan_target().await?;
    clusters.save_progress(&local_ranges).await?;
    if let Some((topic_partition, _)) = grown_partition {
        return Err(Failure::failed(format!(
            "{topic_partition} has new records or an open transaction here; stop its producers"
        )));
    }

    let target = Admin::new(&clusters.target);
    let mut notes = Vec::new();
    let mut failures = Vec::new();
    for group in &groups {
        match group
            .commit_at_target(&clusters.local, &target, &clusters.offset_maps)
            .await
        {
            Ok(group_notes) => notes.extend(group_notes),
            Err(error) => {
                failures.push(format!("the group {} is not copied: {error}", group.id));
            }
        }
    }

    let groups_copied = groups.len() - failures.len();
    let text = format!(
        "records copied: {}; groups copied: {groups_copied}\n",
        format_count(copied)
    ) + &join_lines(notes.iter().map(|note| format!("note: {note}")));
    let all_notes = [planned_notes, notes].concat();
    let value = json!({ "records": copied, "groups": groups_copied, "notes": all_notes });
    output::print_json_or_text(args.mirror.connection.output, &value, &text)?;
    if failures.is_empty() {
        return Ok(());
    }
    eprint!("{}", join_lines(failures.into_iter()));
    Err(Failure::failed(
        "some groups are not copied; remove the cause, or give them to --exclude-groups",
    ))
}

/// Sends the committed records in the ranges `missing` to the target. Returns the number of
/// records.
async fn copy_records(
    clusters: &ClusterPair,
    producer: &mut CopyProducer,
    missing: OffsetRanges,
) -> Result<u64, Failure> {
    // If retention deletes records before they are read, the copy fails instead of having a gap.
    let options = ConsumerOptions {
        isolation: Isolation::ReadCommitted,
        reset: OffsetReset::Fail,
        ..ConsumerOptions::default()
    };
    let mut reader = RangeReader::new(&clusters.local, options);
    reader.assign(missing).await?;
    let total = reader.remaining_offsets();
    let bar = output::record_progress_bar(Some(total));

    let mut copied = 0;
    while let Some(records) = reader.next_records().await? {
        copied += records.len() as u64;
        producer.send(records, &clusters.offset_maps).await?;
        bar.set_position(total - reader.remaining_offsets());
    }
    Ok(copied)
}
