//! `walser group list|describe|seek|delete`.

pub(super) mod lag;
mod standing;

use std::collections::{BTreeMap, BTreeSet};

use client::{Admin, Cluster, GroupDescription, GroupKind, OffsetSpec, TopicPartition};
use env::Env;
use records::{Offset, Timestamp};
use serde_json::{Value, json};
use wire::ErrorCode;

use self::standing::{OffsetsAndLags, standing, unknown};
use super::topic::delete::print_deleted;
use super::topics::offsets;
use super::{connect, similar};
use crate::cli::preview::{LossConsent, WithConsent};
use crate::cli::remote::Remote;
use crate::cli::{
    DeleteGroupsArgs, DescribeGroupsArgs, GroupVerb, ListGroupsArgs, OutputFormat, Position,
    SeekArgs, SeekTarget,
};
use crate::failure::Failure;
use crate::output::{self, Rows};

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

async fn list(args: &ListGroupsArgs) -> Result<(), Failure> {
    let cluster = connect(&args.remote).await?;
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

    if rows.is_empty() && args.remote.output == OutputFormat::Table {
        eprintln!("there are no groups; 'walser topic consume TOPIC --group NAME' creates one");
        return Ok(());
    }
    Ok(rows.print(args.remote.output)?)
}

/// Prints the state, the members and the offsets of each named group. A failure for one group does not stop the others.
async fn describe(args: &DescribeGroupsArgs) -> Result<(), Failure> {
    let cluster = connect(&args.remote).await?;
    let mut failures = Vec::new();
    let mut documents = Vec::new();
    for name in &args.names {
        match describe_one(&args.remote, &cluster, name).await {
            Ok((group, members, offsets)) => match args.remote.output {
                OutputFormat::Json => documents.push(json!({
                    "name": group.id,
                    "kind": group.kind.name(),
                    "state": group.state,
                    "protocol_type": group.protocol_type,
                    "protocol": group.protocol,
                    "members": members.json(),
                    "offsets": offsets.json(),
                })),
                OutputFormat::Table => output::print(&group_text(&group, &members, &offsets))?,
            },
            Err(failure) => failures.push(failure),
        }
    }

    if args.remote.output == OutputFormat::Json {
        output::print_json(&Value::Array(documents))?;
    }
    Failure::all(failures)
}

fn group_text(group: &GroupDescription, members: &Rows, offsets: &Rows) -> String {
    let mut text = format!(
        "group     {}\nstate     {}\nkind      {}\n",
        output::harmless(&group.id),
        group.state,
        group.kind.name()
    );
    if !group.protocol.is_empty() {
        text.push_str(&format!("protocol  {}\n", output::harmless(&group.protocol)));
    }
    if !members.is_empty() {
        text.push_str(&format!("\n{}", members.table()));
    }
    if !offsets.is_empty() {
        text.push_str(&format!("\n{}", offsets.table()));
    }

    text.push('\n');
    text
}

async fn describe_one(
    remote: &Remote,
    cluster: &Cluster,
    name: &str,
) -> Result<(GroupDescription, Rows, Rows), Failure> {
    let admin = Admin::new(cluster);
    let group = admin.describe_group(name).await.map_err(|error| unknown(name, error.into()))?;
    let members = member_rows(&group);
    let offsets = offset_rows(remote, &admin, &group).await?;
    Ok((group, members, offsets))
}

/// Builds the table of a group's members, with their partitions, or with their tasks in a streams group.
fn member_rows(group: &GroupDescription) -> Rows {
    let has_tasks = group.kind == GroupKind::Streams;
    let mut rows = Rows::new(if has_tasks {
        &["member", "instance", "client", "host", "active tasks", "standby tasks"]
    } else {
        &["member", "instance", "client", "host", "partitions"]
    });

    for it in &group.members {
        let id = json!(it.id);
        let instance = json!(it.instance_id);
        let client = json!(it.client_id);
        let host = json!(it.host);
        if has_tasks {
            rows.push([
                id,
                instance,
                client,
                host,
                json!(it.active_tasks),
                json!(it.standby_tasks),
            ]);
        } else {
            let partitions = it.partitions.iter().map(ToString::to_string).collect();
            rows.push([id, instance, client, host, partitions]);
        }
    }
    rows
}

/// A table with the offset, the log end and the lag of `group` in each partition that it has an offset or a member for.
async fn offset_rows(
    remote: &Remote,
    admin: &Admin,
    group: &GroupDescription,
) -> Result<Rows, Failure> {
    let mut standing = standing(admin, &group.id, group.kind).await?;
    standing::count_in_messages(remote, [&mut standing].into_iter()).await;
    let mut members: BTreeMap<_, Vec<&str>> = standing.keys().map(|it| (it, Vec::new())).collect();
    for member in &group.members {
        member.partitions.iter().for_each(|it| members.entry(it).or_default().push(&member.id));
    }

    let is_shared = group.kind == GroupKind::Share;
    let mut rows = Rows::new(if is_shared {
        &["topic", "partition", "start", "end", "lag", "members"]
    } else {
        &["topic", "partition", "committed", "end", "lag", "member"]
    });

    for (topic_partition, members) in members {
        // The topic may be deleted while its committed offsets remain.
        let find = async |spec| {
            *offsets(admin, std::slice::from_ref(topic_partition), spec).await.ok()?.first()?
        };
        let end = find(OffsetSpec::Latest).await;
        let start = if end.is_some() { find(OffsetSpec::Earliest).await } else { None };
        let (at, lag) = standing.get(topic_partition).copied().unzip();
        rows.push([
            json!(*topic_partition.topic),
            json!(topic_partition.partition),
            json!(at),
            json!(end),
            json!(lag.flatten().or(at.zip(end).map(|(at, end)| lag::lag_of(at, start, end)))),
            if is_shared { json!(members.len()) } else { json!(members.last()) },
        ]);
    }
    Ok(rows)
}

/// Sets the offsets of a group without active members, and prints the old and the new ones.
async fn seek(args: &SeekArgs) -> Result<(), Failure> {
    let cluster = connect(&args.remote).await?;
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
        Err(error) => return Err(unknown(&args.group, error.into())),
    };

    let before = standing(&admin, &args.group, kind).await?;
    let topic_partitions = targets(args, &cluster, &before).await?;
    let to = positions(args.to, &admin, &topic_partitions, &before).await?;
    if to.is_empty() {
        return Err(Failure::not_found(format!(
            "group '{}' has no offset there to move from; give a place instead of a distance",
            args.group
        )));
    }

    let mut rows = Rows::new(&["topic", "partition", "from", "to"]);
    for (topic_partition, offset) in &to {
        let from = before.get(topic_partition).map(|(offset, _)| offset);
        rows.push([
            json!(*topic_partition.topic),
            json!(topic_partition.partition),
            json!(from),
            json!(offset.0),
        ]);
    }

    if to.iter().any(|(topic_partition, offset)| {
        before.get(topic_partition).is_some_and(|(from, _)| *from < offset.0)
    }) {
        crate::verbs::waiting::Backlogs::named(&args.remote, "group", &args.group)
            .await
            .with_messages()
            .confirm("this skips messages of", args.consent)?;
    }

    match kind {
        _ if args.consent.dry_run => {}
        GroupKind::Share => admin.set_share_offsets(&args.group, &to).await?,
        _ => admin.set_group_offsets(&args.group, &to).await?,
    }

    rows.print(args.remote.output)?;
    if args.consent.dry_run {
        eprintln!("nothing was changed: --dry-run");
    }
    Ok(())
}

/// The partitions to move: those that the arguments name, or else all in `before`, the group's current offsets.
async fn targets(
    args: &SeekArgs,
    cluster: &Cluster,
    before: &OffsetsAndLags,
) -> Result<Vec<TopicPartition>, Failure> {
    if args.targets.is_empty() {
        if before.is_empty() {
            return Err(Failure::not_found(format!(
                "group '{}' has no committed offsets; name the topics to set them for",
                args.group
            )));
        }
        return Ok(before.keys().cloned().collect());
    }

    let mut topic_partitions = BTreeSet::new();
    for target in &args.targets {
        let topic = match cluster.topic(&target.topic).await {
            Ok(topic) => topic,
            Err(error) => return Err(similar::explain(cluster, error).await),
        };
        match target.partition {
            None => topic_partitions.extend(
                topic.partitions.iter().map(|p| TopicPartition::new(topic.name.clone(), p.id)),
            ),
            Some(partition) if topic.partition(partition).is_some() => {
                topic_partitions.insert(TopicPartition::new(topic.name.clone(), partition));
            }
            Some(partition) => {
                let count = topic.partitions.len();
                let topic = target.topic.clone();
                return Err(
                    client::ClientError::UnknownPartition { topic, partition, count }.into()
                );
            }
        }
    }
    Ok(topic_partitions.into_iter().collect())
}

/// Resolves `to` into a new offset for each partition, clamped to the offsets that the partition has. A relative move skips the
/// partitions that have no current offset in `before`.
async fn positions(
    to: SeekTarget,
    admin: &Admin,
    topic_partitions: &[TopicPartition],
    before: &OffsetsAndLags,
) -> Result<Vec<(TopicPartition, Offset)>, Failure> {
    let starts = offsets(admin, topic_partitions, OffsetSpec::Earliest).await?;
    let ends = offsets(admin, topic_partitions, OffsetSpec::Latest).await?;
    let time = match to {
        SeekTarget::To(position) => position.timestamp_ms(Env::system().clock.wall_ms()),
        SeekTarget::By(_) => None,
    };
    let by_time = match time {
        Some(ms) => offsets(admin, topic_partitions, OffsetSpec::At(Timestamp(ms.max(0)))).await?,
        None => vec![None; topic_partitions.len()],
    };

    let mut moves = Vec::new();
    for (topic_partition, ((start, end), at)) in
        topic_partitions.iter().zip(starts.into_iter().zip(ends).zip(by_time))
    {
        let start = start.unwrap_or(0);
        let end = end.unwrap_or(0);
        let wanted = match (to, before.get(topic_partition)) {
            (SeekTarget::To(Position::Start), _) => start,
            (SeekTarget::To(Position::End), _) => end,
            (SeekTarget::To(Position::Offset(offset)), _) => offset,
            // A time after the last record means the end.
            (SeekTarget::To(Position::Time(_) | Position::Ago(_)), _) => at.unwrap_or(end),
            (SeekTarget::By(distance), Some((offset, _))) => offset.saturating_add(distance),
            (SeekTarget::By(_), None) => continue,
        };

        let inside = wanted.min(end).max(start);
        if inside != wanted {
            eprintln!(
                "{topic_partition} holds offsets {start} to {end}: set to {inside} instead of {wanted}"
            );
        }
        moves.push((topic_partition.clone(), Offset(inside)));
    }
    Ok(moves)
}

/// Deletes the named groups, after a warning about the messages that they have not consumed. A failure for one group does not stop the
/// others.
async fn delete(args: &DeleteGroupsArgs, consent: LossConsent) -> Result<(), Failure> {
    let cluster = connect(&args.remote).await?;
    let admin = Admin::new(&cluster);
    let mut deleted = Vec::new();
    let mut failures = Vec::new();
    for name in &args.names {
        crate::verbs::waiting::Backlogs::named(&args.remote, "group", name)
            .await
            .with_messages()
            .confirm("a new group with this name may skip the messages of", consent)?;
    }
    if super::waiting::ends_as_dry_run(consent.dry_run) {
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
            Err(error) => failures.push(unknown(name, error.into())),
        }
    }
    print_deleted("group", &deleted, args.remote.output)?;
    Failure::all(failures)
}
