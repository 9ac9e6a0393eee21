//! `walser mirror copy-back`: sends what has happened since a promotion back to the former source, which is the *target* here.
//!
//! The records get other offsets at the target. Each copy has a header with its local offset, so the target's log shows where a second
//! run resumes, and which offset each group gets. The target may compact or delete those copies later, so a local consumer group also
//! stores how far the copy went.

mod clusters;
mod deletions;
mod groups;
mod lease;
mod origins;
mod sending;

use std::collections::BTreeMap;

use client::{Admin, Cluster, ConsumerOptions, Isolation, OffsetReset};
use mirror::{COPY_BACK_GROUP, MirrorRequest, Promotion};
use serde_json::json;

use self::clusters::Clusters;
use self::groups::Group;
use self::sending::Sender;
use super::status::{ask, lines};
use crate::cli::Credentials;
use crate::cli::mirror::CopyBackArgs;
use crate::cli::remote::Remote;
use crate::failure::Failure;
use crate::output::{self, Rows, thousands};
use crate::verbs::ranges::{RangeReader, Ranges};
use crate::verbs::{connect, credentials, has_consent};

/// What a run has to do.
struct CopyPlan {
    /// The range of offsets that each local partition has, up to its last stable offset.
    local_ranges: Ranges,
    /// The part of each range that the target lacks.
    missing: Ranges,
    groups: Vec<Group>,
    notes: Vec<String>,
}

/// Copies the records that a promoted mirror's former source is missing back to it, along with the progress of groups. Prints the plan and
/// asks for consent first.
#[env::boxed(?Send)]
pub(super) async fn run(args: &CopyBackArgs) -> Result<(), Failure> {
    let remote = &args.mirror.remote;
    let promotion: Promotion =
        ask(remote, MirrorRequest::Promotion(args.mirror.name.clone())).await?;
    let progress_group = format!("{COPY_BACK_GROUP}{}", args.mirror.name);
    let mut clusters =
        Clusters::open(connect(remote).await?, target(args).await?, &promotion, progress_group)
            .await?;
    clusters.require_same_history().await?;
    let mut notes = clusters.notes(&promotion).await?;

    let CopyPlan { missing, groups, notes: more, .. } = CopyPlan::find(&mut clusters, args).await?;
    notes.extend(more);
    let mut shown = plan(&missing);
    shown += &lines(
        groups.iter().map(|group| format!("the group {} takes its progress along", group.id)),
    );
    let of_groups = groups::planned_notes(&groups, &missing, &clusters.partitions);
    shown += &lines(notes.iter().chain(&of_groups).map(|note| format!("note: {note}")));
    if args.consent.dry_run {
        notes.extend(of_groups);
        let offsets: i64 = missing.values().map(|range| range.end - range.start).sum();
        let value = json!({ "offsets": offsets, "groups": Vec::from_iter(groups.iter().map(|it| &it.id)), "notes": notes });
        return Ok(output::report(
            remote.output,
            &value,
            &format!("{shown}nothing was changed\n"),
        )?);
    }
    eprint!("{shown}");
    has_consent(&args.consent, "Write these to the former source?")?;

    let env = clusters.local.env().clone();
    let finishing =
        lease::with_lease(&env, &args.mirror, Box::pin(finish(&mut clusters, args, notes))).await;
    finishing.map_err(|mut failure| {
        failure.lines.push("the copy is incomplete; the same command goes on with it".to_owned());
        failure
    })
}

impl CopyPlan {
    /// Reads both clusters, and finds the records and groups to copy. Fails while consumers run that would process a record twice.
    async fn find(clusters: &mut Clusters, args: &CopyBackArgs) -> Result<CopyPlan, Failure> {
        let mut notes = clusters.read_target().await?;
        let local_ranges = clusters.local_ranges(Isolation::ReadCommitted).await?;
        let (missing, deleted) = clusters.missing(&local_ranges);
        notes.extend(deleted);

        let mut excluded = args.exclude_groups.clone();
        excluded.push(format!("{COPY_BACK_GROUP}*"));
        let groups =
            groups::read(&clusters.local, &clusters.target, &clusters.partitions, &excluded)
                .await?;
        let obstacles = Vec::from_iter(
            groups.iter().filter_map(|group| group.obstacle(&missing, &clusters.partitions)),
        );
        if !obstacles.is_empty() {
            eprint!("{}", lines(obstacles.into_iter()));
            return Err(Failure::failed("consumers still run; nothing was changed"));
        }
        Ok(CopyPlan { local_ranges, missing, groups, notes })
    }
}

/// Connects to the former source, with `--target-server` and `--target-config`.
async fn target(args: &CopyBackArgs) -> Result<Cluster, Failure> {
    let credentials =
        Credentials { command_config: args.target_config.clone(), ..Credentials::default() };
    let file = credentials::file(&credentials)?;
    let bootstrap_server = args.target_server.as_deref().or(file.get("bootstrap.servers"));
    let bootstrap_server = bootstrap_server
        .ok_or_else(|| {
            Failure::usage("--target-config lacks bootstrap.servers; give --target-server")
        })?
        .to_owned();
    connect(&Remote { bootstrap_server, credentials, ..args.mirror.remote.clone() }).await
}

/// A table with the offsets to copy of each topic.
fn plan(missing: &Ranges) -> String {
    let mut counts = BTreeMap::<&str, i64>::new();
    for (topic_partition, range) in missing {
        *counts.entry(&topic_partition.topic).or_default() += range.end - range.start;
    }

    let mut rows = Rows::new(&["topic", "offsets_to_copy"]);
    for (topic, count) in counts {
        rows.push([json!(topic), json!(count)]);
    }
    rows.table()
}

/// Copies the records and the deletions, and then moves the groups. The JSON output repeats `planned_notes`, which a person has
/// already seen.
async fn finish(
    clusters: &mut Clusters,
    args: &CopyBackArgs,
    planned_notes: Vec<String>,
) -> Result<(), Failure> {
    // A person may have taken long to agree, and another run may have copied meanwhile.
    let CopyPlan { local_ranges, missing, groups, .. } = CopyPlan::find(clusters, args).await?;
    let mut sender = Sender::open(&clusters.target, &local_ranges, args.compression).await?;
    let mut copied = copy(clusters, &mut sender, missing).await?;
    let tombstones = deletions::missing(clusters, &local_ranges).await?;

    // No local partition may have grown meanwhile. Otherwise a group could be ahead of the copy, and a key could wrongly seem deleted.
    let now = clusters.local_ranges(Isolation::ReadUncommitted).await?;
    let grown = now.iter().find(|(topic_partition, range)| {
        local_ranges.get(*topic_partition).is_none_or(|it| it.end < range.end)
    });
    if grown.is_none() {
        copied += tombstones.len() as u64;
        sender.send(tombstones, &clusters.partitions).await?;
    }
    clusters.read_target().await?;
    clusters.remember(&local_ranges).await?;
    if let Some((topic_partition, _)) = grown {
        return Err(Failure::failed(format!(
            "{topic_partition} has new records or an open transaction here; stop its producers"
        )));
    }

    let target = Admin::new(&clusters.target);
    let mut notes = Vec::new();
    let mut failures = Vec::new();
    for group in &groups {
        match group.carry(&clusters.local, &target, &clusters.partitions).await {
            Ok(more) => notes.extend(more),
            Err(error) => {
                failures.push(format!("the group {} is not copied: {error}", group.id));
            }
        }
    }

    let groups_copied = groups.len() - failures.len();
    let text = format!("records copied: {}; groups copied: {groups_copied}\n", thousands(copied))
        + &lines(notes.iter().map(|note| format!("note: {note}")));
    let all_notes = [planned_notes, notes].concat();
    let value = json!({ "records": copied, "groups": groups_copied, "notes": all_notes });
    output::report(args.mirror.remote.output, &value, &text)?;
    if failures.is_empty() {
        return Ok(());
    }
    eprint!("{}", lines(failures.into_iter()));
    Err(Failure::failed(
        "some groups are not copied; remove the cause, or give them to --exclude-groups",
    ))
}

/// Sends the committed records in the ranges `missing` to the target. Returns the number of records.
async fn copy(clusters: &Clusters, sender: &mut Sender, missing: Ranges) -> Result<u64, Failure> {
    // If retention deletes records before they are read, the copy fails instead of having a gap.
    let options = ConsumerOptions {
        isolation: Isolation::ReadCommitted,
        reset: OffsetReset::Fail,
        ..ConsumerOptions::default()
    };
    let mut reader = RangeReader::new(&clusters.local, options);
    reader.assign(missing).await?;
    let total = reader.left();
    let bar = output::progress(Some(total));

    let mut copied = 0;
    while let Some(records) = reader.next().await? {
        copied += records.len() as u64;
        sender.send(records, &clusters.partitions).await?;
        bar.set_position(total - reader.left());
    }
    Ok(copied)
}
