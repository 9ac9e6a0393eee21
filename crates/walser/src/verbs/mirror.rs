//! `walser mirror`: copies another cluster, and takes over from it.

mod copy_back;
mod promote;
mod status;

use client::{Admin, Cluster, Isolation, OffsetSpec, TopicPartition};
use gateway::admin::{self, AdminRequest};
use mirror::{Choice, MirrorRequest, Status};
use serde_json::json;

use self::status::{Detail, call_mirror_api, fetch_status, format_status};
use super::confirm_change;
use super::recover::RESPONSE_TIMEOUT;
use crate::cli::OutputFormat;
use crate::cli::mirror::{MirrorArgs, MirrorVerb, ReverseArgs, SelectionArgs, SourceArgs};
use crate::failure::Failure;
use crate::output::{self, Rows, escape_control_chars};

/// Runs a `walser mirror` subcommand. A mirror copies another cluster's topics with the same
/// offsets.
#[env::boxed(?Send)]
pub(crate) async fn run(verb: MirrorVerb) -> Result<(), Failure> {
    match verb {
        MirrorVerb::Create(args) => {
            let name = args.of.mirror.name.clone();
            let selection = apply_selection_args(args.choice, Choice::default());
            send_change(
                &args.of.mirror,
                MirrorRequest::Create(name, source_name(&args.of), selection),
                "created",
            )
            .await
        }
        MirrorVerb::Status(args) => {
            let statuses: Vec<Status> =
                call_mirror_api(&args.connection, MirrorRequest::Status(args.name.clone())).await?;
            let detail = if args.partitions {
                Detail::PerPartition
            } else {
                Detail::PerTopic
            };
            let text = Vec::from_iter(statuses.iter().map(|status| format_status(status, detail)))
                .join("\n");
            let text = if statuses.is_empty() {
                "this cluster has no mirror\n"
            } else {
                &text
            };
            let value = if args.name.is_some() {
                json!(statuses.first())
            } else {
                json!(statuses)
            };
            Ok(output::print_json_or_text(
                args.connection.output,
                &value,
                text,
            )?)
        }
        MirrorVerb::Set(args) => {
            let selection =
                apply_selection_args(args.choice, fetch_status(&args.mirror).await?.choice);
            send_change(
                &args.mirror,
                MirrorRequest::Choose(args.mirror.name.clone(), selection),
                "changed",
            )
            .await
        }
        MirrorVerb::Pause(args) => {
            send_change(&args, MirrorRequest::Pause(args.name.clone()), "paused").await
        }
        MirrorVerb::Resume(args) => {
            send_change(
                &args.mirror,
                MirrorRequest::Resume(args.mirror.name.clone(), args.skip_missing),
                "resumed",
            )
            .await
        }
        MirrorVerb::Promote(args) => promote::run(&args).await,
        MirrorVerb::CopyBack(args) => copy_back::run(&args).await,
        MirrorVerb::Reverse(args) => reverse(&args).await,
        MirrorVerb::Delete(args) => {
            send_change(&args, MirrorRequest::Delete(args.name.clone()), "deleted").await
        }
    }
}

/// The name of the mirror's source: `--source`, or else the mirror's own name.
fn source_name(args: &SourceArgs) -> String {
    args.source
        .clone()
        .unwrap_or_else(|| args.mirror.name.clone())
}

/// Applies the command-line options to `current`, the mirror's selection of what to copy. Options
/// that are not given keep their value.
fn apply_selection_args(args: SelectionArgs, current: Choice) -> Choice {
    let patterns_or = |option: Option<Vec<String>>, unchanged| {
        option.map_or(unchanged, |patterns| {
            patterns
                .iter()
                .map(|pattern| pattern.trim().to_owned())
                .filter(|pattern| !pattern.is_empty())
                .collect()
        })
    };
    Choice {
        topics: patterns_or(args.topics, current.topics),
        excluded: patterns_or(args.exclude, current.excluded),
        groups: patterns_or(args.groups, current.groups),
        excluded_groups: patterns_or(args.exclude_groups, current.excluded_groups),
        acls: args.acls.unwrap_or(current.acls),
        schemas: args.schemas.unwrap_or(current.schemas),
        // `--rate none` arrives as `u64::MAX`, and removes the limit.
        rate: args.rate.or(current.rate).filter(|rate| *rate < u64::MAX),
    }
}

/// Returns the name of the mirror that keeps a topic read-only. `None` also from a broker that is
/// not Walser.
pub(super) async fn mirror_of_topic(cluster: &Cluster, topic: &str) -> Option<String> {
    let node = cluster.connect_to_any().await.ok()?;
    node.versions().feature(wire::WALSER)?;
    let request = MirrorRequest::Of(topic.to_owned()).encode();
    admin::decode_response(
        &node
            .send_node_request(request, RESPONSE_TIMEOUT)
            .await
            .ok()?,
    )
    .ok()?
}

/// Sends a request that changes a mirror, and prints a line such as "paused the mirror NAME".
/// `outcome` is its first word.
async fn send_change(
    mirror: &MirrorArgs,
    request: MirrorRequest,
    outcome: &str,
) -> Result<(), Failure> {
    let status: Option<Status> = call_mirror_api(&mirror.connection, request).await?;
    Ok(output::print_json_or_text(
        mirror.connection.output,
        &json!(status),
        &format!(
            "{outcome} the mirror {}\n",
            escape_control_chars(&mirror.name)
        ),
    )?)
}

/// Turns this former source cluster into a mirror of the promoted cluster. First shows how many
/// records of each partition were never copied and would be quarantined, and asks for confirmation.
async fn reverse(args: &ReverseArgs) -> Result<(), Failure> {
    let MirrorArgs { name, connection } = &args.of.mirror;
    let request = |applies| MirrorRequest::Reverse(name.clone(), source_name(&args.of), applies);
    // With `false`, the broker changes nothing, and only reports the offset up to which each
    // partition was copied.
    let copied_ends: Vec<(String, i32, i64)> = call_mirror_api(connection, request(false)).await?;
    let queries = Vec::from_iter(copied_ends.iter().map(|(topic, partition, _)| {
        (
            TopicPartition::new(&**topic, *partition),
            OffsetSpec::Latest,
        )
    }));
    let ends = Admin::new(&super::connect(connection).await?)
        .list_offsets(Isolation::ReadUncommitted, &queries)
        .await?;

    let mut rows = Rows::new(&["topic", "partition", "copied_end", "set_aside"]);
    for ((topic, partition, copied_end), end) in copied_ends.into_iter().zip(ends) {
        rows.push([
            json!(topic),
            json!(partition),
            json!(copied_end),
            json!(end.offset.map(|offset| (offset.0 - copied_end).max(0))),
        ]);
    }

    rows.print(connection.output)?;
    if confirm_change(
        &args.consent,
        "Set those records aside, and make these topics read-only?",
    )? {
        call_mirror_api::<Vec<(String, i32, i64)>>(connection, request(true)).await?;
        if connection.output == OutputFormat::Table {
            output::print(&format!(
                "this cluster now follows the source {}; topics that were never copied stay as they are\n",
                escape_control_chars(&source_name(&args.of))
            ))?;
        }
    }
    Ok(())
}
