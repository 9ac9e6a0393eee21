//! `walser group list|describe|seek|delete`.

pub(super) mod lag;
mod offsets;

use std::collections::{BTreeMap, BTreeSet};

use client::{
    Admin, Cluster, GroupDescription, GroupKind, OffsetSpec, PlannedOffset, ResetTarget,
    TopicPartition,
};
use env::Env;
use records::{Offset, Timestamp};
use serde_json::{Value, json};
use wire::ErrorCode;

use self::offsets::{GroupPositions, explain_unknown_group, fetch_group_offsets};
use super::topic::delete::print_deleted;
use super::topics::list_offsets;
use super::{connect, suggestions};
use crate::cli::connection::ConnectionArgs;
use crate::cli::loss_consent::{LossConsent, WithConsent};
use crate::cli::{
    DeleteGroupsArgs, DescribeGroupsArgs, GroupVerb, ListGroupsArgs, OutputFormat, Position,
    SeekArgs, SeekTarget,
};
use crate::failure::Failure;
use crate::output::{self, Rows};

/// Runs a `walser group` subcommand.
#[env::boxed(?Send)]
pub(crate) async fn run(verb: GroupVerb) -> Result<(), Failure> {
    match verb {
        GroupVerb::List(args) => list(&args).await,
        GroupVerb::Describe(args) => describe(&args).await,
        GroupVerb::Lag(args) => lag::run(&args).await,
        GroupVerb::Seek(args) => seek(&args).await,
        GroupVerb::Delete(WithConsent { args, consent }) => delete(&args, consent).await,
    }
}

/// Prints a table of all groups, with their state, type and coordinator.
async fn list(args: &ListGroupsArgs) -> Result<(), Failure> {
    let cluster = connect(&args.connection).await?;
    let mut rows = Rows::new(&["name", "state", "kind", "protocol type", "coordinator"]);
    for group in Admin::new(&cluster).list_groups().await? {
        rows.push([
            json!(group.id),
            json!(group.state),
            json!(group.kind),
            json!(group.protocol_type),
            json!(group.coordinator),
        ]);
    }

    if rows.is_empty() && args.connection.output == OutputFormat::Table {
        eprintln!("there are no groups; 'walser topic consume TOPIC --group NAME' creates one");
        return Ok(());
    }
    Ok(rows.print(args.connection.output)?)
}

/// Prints the state, the members and the offsets of each named group. A failure for one group does
/// not stop the others.
async fn describe(args: &DescribeGroupsArgs) -> Result<(), Failure> {
    let cluster = connect(&args.connection).await?;
    let mut failures = Vec::new();
    let mut documents = Vec::new();
    for name in &args.names {
        match describe_group(&args.connection, &cluster, name).await {
            Ok((group, members, offsets)) => match args.connection.output {
                OutputFormat::Json => documents.push(json!({
                    "name": group.id,
                    "kind": group.kind.name(),
                    "state": group.state,
                    "protocol_type": group.protocol_type,
                    "protocol": group.protocol,
                    "members": members.to_json(),
                    "offsets": offsets.to_json(),
                })),
                OutputFormat::Table => output::print(&format_group(&group, &members, &offsets))?,
            },
            Err(failure) => failures.push(failure),
        }
    }

    if args.connection.output == OutputFormat::Json {
        output::print_json(&Value::Array(documents))?;
    }
    Failure::combine(failures)
}

/// Formats a group for `walser group describe`: its state and type, followed by the tables of its
/// members and offsets.
fn format_group(group: &GroupDescription, members: &Rows, offsets: &Rows) -> String {
    let mut text = format!(
        "group     {}\nstate     {}\nkind      {}\n",
        output::escape_control_chars(&group.id),
        group.state,
        group.kind.name()
    );
    if !group.protocol.is_empty() {
        text.push_str(&format!(
            "protocol  {}\n",
            output::escape_control_chars(&group.protocol)
        ));
    }
    if !members.is_empty() {
        text.push_str(&format!("\n{}", members.to_table()));
    }
    if !offsets.is_empty() {
        text.push_str(&format!("\n{}", offsets.to_table()));
    }

    text.push('\n');
    text
}

/// Fetches one group. Returns its description, the table of its members, and the table of its
/// offsets.
async fn describe_group(
    connection: &ConnectionArgs,
    cluster: &Cluster,
    name: &str,
) -> Result<(GroupDescription, Rows, Rows), Failure> {
    let admin = Admin::new(cluster);
    let group = admin
        .describe_group(name)
        .await
        .map_err(|error| explain_unknown_group(name, error.into()))?;
    let members = member_rows(&group);
    let offsets = offset_rows(connection, &admin, &group).await?;
    Ok((group, members, offsets))
}

/// Builds the table of a group's members, with their partitions, or with their tasks in a streams
/// group.
fn member_rows(group: &GroupDescription) -> Rows {
    let has_tasks = group.kind == GroupKind::Streams;
    let mut rows = Rows::new(if has_tasks {
        &[
            "member",
            "instance",
            "client",
            "host",
            "active tasks",
            "standby tasks",
        ]
    } else {
        &["member", "instance", "client", "host", "partitions"]
    });

    for member in &group.members {
        let id = json!(member.id);
        let instance = json!(member.instance_id);
        let client = json!(member.client_id);
        let host = json!(member.host);
        if has_tasks {
            rows.push([
                id,
                instance,
                client,
                host,
                json!(member.active_tasks),
                json!(member.standby_tasks),
            ]);
        } else {
            let partitions = member.partitions.iter().map(ToString::to_string).collect();
            rows.push([id, instance, client, host, partitions]);
        }
    }
    rows
}

/// Builds a table with the offset, the log end offset and the lag of `group` in each partition that
/// it has an offset or a member for. The offset of a share group is its start offset, and it shows
/// a count of members.
async fn offset_rows(
    connection: &ConnectionArgs,
    admin: &Admin,
    group: &GroupDescription,
) -> Result<Rows, Failure> {
    let mut group_offsets = fetch_group_offsets(admin, &group.id, group.kind).await?;
    offsets::refine_lags(connection, [&mut group_offsets].into_iter()).await;
    let mut members: BTreeMap<_, Vec<&str>> = group_offsets
        .keys()
        .map(|topic_partition| (topic_partition, Vec::new()))
        .collect();
    for member in &group.members {
        member.partitions.iter().for_each(|topic_partition| {
            members.entry(topic_partition).or_default().push(&member.id);
        });
    }

    let is_share_group = group.kind == GroupKind::Share;
    let mut rows = Rows::new(if is_share_group {
        &["topic", "partition", "start", "end", "lag", "members"]
    } else {
        &["topic", "partition", "committed", "end", "lag", "member"]
    });

    for (topic_partition, members) in members {
        // The topic may be deleted while its committed offsets remain.
        let fetch_offset = async |spec| {
            *list_offsets(admin, std::slice::from_ref(topic_partition), spec)
                .await
                .ok()?
                .first()?
        };
        let end = fetch_offset(OffsetSpec::Latest).await;
        let start = if end.is_some() {
            fetch_offset(OffsetSpec::Earliest).await
        } else {
            None
        };
        let position = group_offsets.get(topic_partition);
        let offset = position.map(|position| position.offset);
        let reported_lag = position.and_then(|position| position.lag);
        let computed_lag = offset
            .zip(end)
            .map(|(offset, end)| lag::compute_lag(offset, start, end));
        rows.push([
            json!(*topic_partition.topic),
            json!(topic_partition.partition),
            json!(offset),
            json!(end),
            json!(reported_lag.or(computed_lag)),
            if is_share_group {
                json!(members.len())
            } else {
                json!(members.last())
            },
        ]);
    }
    Ok(rows)
}

/// Resets the offsets of a group without active members, and prints the old and the new ones. Asks
/// for confirmation if that skips unconsumed messages.
async fn seek(args: &SeekArgs) -> Result<(), Failure> {
    let cluster = connect(&args.connection).await?;
    let admin = Admin::new(&cluster);
    let kind = match admin.describe_group(&args.group).await {
        Ok(group) if group.members_with_positions() > 0 => {
            return Err(Failure::failed(format!(
                "group '{}' has members that keep their own positions; stop them first",
                args.group
            )));
        }
        Ok(group) => group.kind,
        // The group begins to exist with its first committed offset.
        Err(error)
            if error.code() == Some(ErrorCode::GroupIdNotFound) && !args.targets.is_empty() =>
        {
            GroupKind::Classic
        }
        Err(error) => return Err(explain_unknown_group(&args.group, error.into())),
    };

    let old_offsets = fetch_group_offsets(&admin, &args.group, kind).await?;
    let topic_partitions = partitions_to_seek(args, &cluster, &old_offsets).await?;
    let new_offsets = resolve_new_offsets(args.to, &admin, &topic_partitions, &old_offsets).await?;
    if new_offsets.is_empty() {
        return Err(Failure::not_found(format!(
            "group '{}' has no offset there to move from; give a place instead of a distance",
            args.group
        )));
    }

    let mut rows = Rows::new(&["topic", "partition", "from", "to"]);
    for (topic_partition, offset) in &new_offsets {
        let old_offset = old_offsets
            .get(topic_partition)
            .map(|position| position.offset);
        rows.push([
            json!(*topic_partition.topic),
            json!(topic_partition.partition),
            json!(old_offset),
            json!(offset.0),
        ]);
    }

    let moves_forward = new_offsets.iter().any(|(topic_partition, offset)| {
        old_offsets
            .get(topic_partition)
            .is_some_and(|position| position.offset < offset.0)
    });
    if moves_forward {
        crate::verbs::backlogs::Backlogs::fetch_for_consumer(
            &args.connection,
            "group",
            &args.group,
        )
        .await
        .with_messages()
        .warn_and_confirm("this skips messages of", args.consent)?;
    }

    match kind {
        _ if args.consent.dry_run => {}
        GroupKind::Share => admin.set_share_offsets(&args.group, &new_offsets).await?,
        _ => admin.set_group_offsets(&args.group, &new_offsets).await?,
    }

    rows.print(args.connection.output)?;
    if args.consent.dry_run {
        eprintln!("nothing was changed: --dry-run");
    }
    Ok(())
}

/// Returns the partitions whose offsets `group seek` resets: those that the arguments name, or else
/// all in `current_offsets`.
async fn partitions_to_seek(
    args: &SeekArgs,
    cluster: &Cluster,
    current_offsets: &GroupPositions,
) -> Result<Vec<TopicPartition>, Failure> {
    if args.targets.is_empty() {
        if current_offsets.is_empty() {
            return Err(Failure::not_found(format!(
                "group '{}' has no committed offsets; name the topics to set them for",
                args.group
            )));
        }
        return Ok(current_offsets.keys().cloned().collect());
    }

    let mut topic_partitions = BTreeSet::new();
    for target in &args.targets {
        let topic = match cluster.topic(&target.topic).await {
            Ok(topic) => topic,
            Err(error) => return Err(suggestions::suggest_similar_topic(cluster, error).await),
        };
        match target.partition {
            None => topic_partitions.extend(
                topic
                    .partitions
                    .iter()
                    .map(|partition| TopicPartition::new(topic.name.clone(), partition.id)),
            ),
            Some(partition) if topic.partition(partition).is_some() => {
                topic_partitions.insert(TopicPartition::new(topic.name.clone(), partition));
            }
            Some(partition) => {
                let count = topic.partitions.len();
                let topic = target.topic.clone();
                return Err(client::ClientError::UnknownPartition {
                    topic,
                    partition,
                    count,
                }
                .into());
            }
        }
    }
    Ok(topic_partitions.into_iter().collect())
}

/// Resolves `target` into a new offset for each partition, clamped to the partition's log start and
/// end. A relative move skips the partitions that have no offset in `current_offsets`.
async fn resolve_new_offsets(
    target: SeekTarget,
    admin: &Admin,
    topic_partitions: &[TopicPartition],
    current_offsets: &GroupPositions,
) -> Result<Vec<(TopicPartition, Offset)>, Failure> {
    let starts = list_offsets(admin, topic_partitions, OffsetSpec::Earliest).await?;
    let ends = list_offsets(admin, topic_partitions, OffsetSpec::Latest).await?;
    let time_ms = match target {
        SeekTarget::Absolute(position) => position.timestamp_ms(Env::system().clock.wall_ms()),
        SeekTarget::Relative(_) => None,
    };
    let offsets_at_time = match time_ms {
        Some(ms) => {
            list_offsets(
                admin,
                topic_partitions,
                OffsetSpec::At(Timestamp(ms.max(0))),
            )
            .await?
        }
        None => vec![None; topic_partitions.len()],
    };

    let mut new_offsets = Vec::new();
    for (topic_partition, ((start, end), offset_at_time)) in topic_partitions
        .iter()
        .zip(starts.into_iter().zip(ends).zip(offsets_at_time))
    {
        let start = start.unwrap_or(0);
        let end = end.unwrap_or(0);
        let target = match target {
            SeekTarget::Absolute(Position::Start) => ResetTarget::Start,
            SeekTarget::Absolute(Position::End) => ResetTarget::End,
            SeekTarget::Absolute(Position::Offset(offset)) => ResetTarget::Offset(offset),
            SeekTarget::Absolute(Position::Time(_) | Position::Age(_)) => {
                ResetTarget::FirstAtTime(offset_at_time)
            }
            SeekTarget::Relative(distance) => ResetTarget::Shift(distance),
        };
        let committed = current_offsets
            .get(topic_partition)
            .map(|position| position.offset);
        let Some(PlannedOffset { requested, offset }) = target.plan(committed, start..=end) else {
            continue;
        };

        if offset != requested {
            eprintln!(
                "{topic_partition} holds offsets {start} to {end}: set to {offset} instead of {requested}"
            );
        }
        new_offsets.push((topic_partition.clone(), Offset(offset)));
    }
    Ok(new_offsets)
}

/// Deletes the named groups, after a warning about the messages that they have not consumed. A
/// failure for one group does not stop the others.
async fn delete(args: &DeleteGroupsArgs, consent: LossConsent) -> Result<(), Failure> {
    let cluster = connect(&args.connection).await?;
    let admin = Admin::new(&cluster);
    let mut deleted = Vec::new();
    let mut failures = Vec::new();
    for name in &args.names {
        crate::verbs::backlogs::Backlogs::fetch_for_consumer(&args.connection, "group", name)
            .await
            .with_messages()
            .warn_and_confirm(
                "a new group with this name may skip the messages of",
                consent,
            )?;
    }
    if super::backlogs::stop_if_dry_run(consent) {
        return Ok(());
    }

    for name in &args.names {
        match admin.delete_group(name).await {
            Ok(()) => deleted.push(name.as_str()),
            Err(error) if error.code() == Some(ErrorCode::NonEmptyGroup) => {
                failures.push(Failure::failed(format!(
                    "group '{name}' has members; stop them first. 'walser group describe {name}' \
                     lists them"
                )));
            }
            Err(error) => failures.push(explain_unknown_group(name, error.into())),
        }
    }
    print_deleted("group", &deleted, args.connection.output)?;
    Failure::combine(failures)
}
