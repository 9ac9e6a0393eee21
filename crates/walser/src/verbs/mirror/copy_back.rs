//! `walser mirror copy-back`: sends what has happened since a promotion back to the former source,
//! which is the *target* here.

use std::collections::BTreeMap;

use client::{Cluster, OffsetRanges};
use copy_back::{ClusterPair, CopyBackError, CopyPlan};
use mirror::{MirrorRequest, Promotion};
use serde_json::json;

use super::status::{call_mirror_api, join_lines};
use crate::cli::Credentials;
use crate::cli::connection::ConnectionArgs;
use crate::cli::mirror::CopyBackArgs;
use crate::failure::Failure;
use crate::output::{self, Rows, format_count};
use crate::verbs::{confirm_change, connect, credentials};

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
    let local = connect(connection).await?;
    let env = local.env().clone();
    let target = connect_to_target(args).await?;
    let mut clusters = ClusterPair::open(local, target, &promotion, &args.mirror.name).await?;
    clusters.ensure_same_history().await?;
    let mut notes = clusters.describe_uncopied(&promotion).await?;

    let plan = CopyPlan::compute(&mut clusters, &args.exclude_groups)
        .await
        .inspect_err(print_blocking_groups)?;
    notes.extend_from_slice(&plan.notes);
    let group_ids = plan.group_ids();
    let group_notes = plan.group_notes(&clusters);
    let mut plan_text = format_plan(&plan.missing);
    plan_text += &join_lines(
        group_ids
            .iter()
            .map(|id| format!("the group {id} takes its progress along")),
    );
    plan_text += &join_lines(
        notes
            .iter()
            .chain(&group_notes)
            .map(|note| format!("note: {note}")),
    );
    if args.consent.dry_run {
        notes.extend(group_notes);
        let offsets: i64 = plan
            .missing
            .values()
            .map(|range| range.end - range.start)
            .sum();
        let value = json!({ "offsets": offsets, "groups": group_ids, "notes": notes });
        return Ok(output::print_json_or_text(
            connection.output,
            &value,
            &format!("{plan_text}nothing was changed\n"),
        )?);
    }
    eprint!("{plan_text}");
    confirm_change(&args.consent, "Write these to the former source?")?;

    let result = copy_back::with_lease(
        &env,
        &args.mirror.name,
        async |claim| call_mirror_api(connection, MirrorRequest::Claim(claim)).await,
        || eprintln!("waiting for the end of another run"),
        Box::pin(copy_and_print(&mut clusters, args, notes)),
    )
    .await;
    result.map_err(|mut failure| {
        failure
            .messages
            .push("the copy is incomplete; the same command goes on with it".to_owned());
        failure
    })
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

/// Makes the copy, and prints its outcome. The JSON output repeats `planned_notes`, which a person
/// has already seen.
async fn copy_and_print(
    clusters: &mut ClusterPair,
    args: &CopyBackArgs,
    planned_notes: Vec<String>,
) -> Result<(), Failure> {
    let start_progress = |total| {
        let bar = output::record_progress_bar(Some(total));
        move |done| bar.set_position(done)
    };
    let outcome = copy_back::execute(
        clusters,
        &args.exclude_groups,
        args.compression,
        start_progress,
    )
    .await
    .inspect_err(print_blocking_groups)?;

    let text = format!(
        "records copied: {}; groups copied: {}\n",
        format_count(outcome.records),
        outcome.groups
    ) + &join_lines(outcome.notes.iter().map(|note| format!("note: {note}")));
    let all_notes = [planned_notes, outcome.notes].concat();
    let value = json!({ "records": outcome.records, "groups": outcome.groups, "notes": all_notes });
    output::print_json_or_text(args.mirror.connection.output, &value, &text)?;
    if outcome.group_failures.is_empty() {
        return Ok(());
    }
    eprint!("{}", join_lines(outcome.group_failures.into_iter()));
    Err(Failure::failed(
        "some groups are not copied; remove the cause, or give them to --exclude-groups",
    ))
}

/// Lists the groups whose members prevent the copy, if that is the error.
fn print_blocking_groups(error: &CopyBackError) {
    if let CopyBackError::ConsumersRun(reasons) = error {
        eprint!("{}", join_lines(reasons.iter().cloned()));
    }
}

impl From<CopyBackError> for Failure {
    fn from(error: CopyBackError) -> Failure {
        let message = error.to_string();
        match error {
            CopyBackError::Client(error) => error.into(),
            CopyBackError::Read(error) => error.into(),
            CopyBackError::WrongTarget { .. } => Failure::usage(message),
            CopyBackError::Group { source, .. } => {
                let mut failure = Failure::from(source);
                failure.messages.push(message);
                failure
            }
            CopyBackError::ConsumersRun(_) | CopyBackError::Failed(_) => Failure::failed(message),
        }
    }
}
