//! mqadmin's requests about groups.

use broker::groups::member_list;
use std::collections::BTreeSet;

use broker::access::{Action, Resource};
use broker::groups::member_list::Commit;
use gateway::{Kind, TopicAndPartition};
use serde::Deserialize;
use serde_json::{Map, json};

use super::messages::timestamp_before_offset;
use super::offsets::{COMMITS_MAX, bounds_or_empty};
use super::{offset_table, run_concurrently};
use crate::names::to_client_name;
use crate::remoting::call::{Call, to_client_topic_name};
use crate::remoting::error::{Code, Result};
use crate::remoting::frame::Frame;

/// Accepts `updateSubGroup` of mqadmin, RocketMQ's admin tool, without storing anything: a group
/// needs no setup, and its clients bring their own settings. Only a request to switch consuming off
/// is rejected.
pub(crate) fn update_group(call: &Call) -> Result<Frame> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Body {
        group_name: String,
        consume_enable: Option<bool>,
    }

    let Body {
        group_name,
        consume_enable,
    } = call.parse_json_body()?;
    call.authorized_group(&group_name, Action::Describe)?;
    Code::Illegal.ensure(
        consume_enable != Some(false),
        "consuming cannot be switched off; use ACLs to restrict a group",
    )?;
    Ok(Frame::default())
}

/// Deletes a group with its retry topic. A group that does not exist counts as deleted.
pub(crate) async fn delete_group(call: &Call) -> Result<Frame> {
    let group = call.authorized_group(call.required_field("groupName")?, Action::Delete)?;
    match call.agent.for_new_request().delete_group(&group).await {
        Err(error) if !error.is(Kind::NotFound) => Err(error.into()),
        _ => Ok(Frame::default()),
    }
}

/// Handles mqadmin's `consumerProgress`: returns the end offset and the group's committed offset
/// for each partition, of one topic or of all that the group reads. Topics that the caller may not
/// describe are left out.
pub(crate) async fn consumer_progress(call: &Call) -> Result<Frame> {
    let group = call.authorized_group(call.required_field("consumerGroup")?, Action::Describe)?;
    let committed = match call.agent.describe_group(&group).await {
        Err(error) if error.is(Kind::NotFound) => gateway::CommittedOffsets::new(),
        description => description?.1,
    };
    let topic_names: BTreeSet<String> = match call
        .request
        .fields
        .get("topic")
        .filter(|topic| !topic.is_empty())
    {
        Some(requested) => [requested.to_owned()].into(),
        None => {
            let filters = call
                .agent
                .call_coordinator(
                    &group,
                    member_list::MemberListRequest::Filters,
                    call.time_left(),
                )
                .await?
                .filters;
            let subscribed = filters.iter().map(|(topic, _)| &**topic);
            committed
                .keys()
                .map(|partition| &*partition.topic)
                .chain(subscribed)
                .map(|topic| to_client_topic_name(call.gateway(), topic))
                .collect()
        }
    };

    let mut rows = Vec::new();
    let committed = &committed;
    let topics: Vec<_> = topic_names
        .iter()
        .filter_map(|name| {
            call.authorized_topic(name, Action::Describe)
                .ok()
                .filter(|topic| topic.image.is_some())
        })
        .collect();

    for topic in &topics {
        let row = |topic_partition: TopicAndPartition| async move {
            let range = bounds_or_empty(call, topic, &topic_partition).await?;
            let commit = committed.get(&client::TopicPartition::new(
                &*topic_partition.0,
                topic_partition.1,
            ));
            let offset = commit.and_then(|commit| commit.0).unwrap_or(range.start);
            let time = timestamp_before_offset(call, &topic_partition, offset).await;
            Ok((
                topic_partition,
                json!({"brokerOffset": range.end, "consumerOffset": offset, "lastTimestamp": time, "pullOffset": offset}),
            ))
        };
        rows.extend(
            run_concurrently(topic.partitions()?.into_iter().map(row).collect::<Vec<_>>()).await?,
        );
    }
    Ok(Frame::with_body(offset_table(call, rows)))
}

/// Handles mqadmin's `consumerConnection`: returns the members of a group and their subscriptions.
pub(crate) async fn consumer_connections(call: &Call) -> Result<Frame> {
    let group = call.authorized_group(call.required_field("consumerGroup")?, Action::Describe)?;
    let members = call
        .agent
        .call_coordinator(
            &group,
            member_list::MemberListRequest::Members,
            call.time_left(),
        )
        .await?
        .members;

    let mut connections = Vec::new();
    let mut body = Map::new();
    for member in &members {
        // A member's profile is the text that its node has built from its heartbeat.
        let [language, version, port, consume_type, model, start_position] =
            member.profile.split(' ').collect::<Vec<_>>()[..]
        else {
            continue;
        };

        let address = format!("{}:{port}", member.host);
        let version = version.parse().unwrap_or(0);
        connections.push(json!({"clientAddr": address, "clientId": member.id, "language": language, "version": version}));
        body.extend(
            [
                ("consumeType", consume_type),
                ("messageModel", model),
                ("consumeFromWhere", start_position),
            ]
            .map(|(name, value)| (name.to_owned(), value.into())),
        );
    }

    Code::NoMembers.ensure(!connections.is_empty(), "the consumer group is not online")?;

    let grpc_consumers = call.agent.call_coordinator(
        &group,
        member_list::MemberListRequest::Observers,
        call.time_left(),
    );
    connections.extend(grpc_consumers.await?.members.iter().map(
        |member| json!({"clientAddr": member.host, "clientId": member.id, "language": "OTHER", "version": 0}),
    ));

    let filters = call
        .agent
        .call_coordinator(
            &group,
            member_list::MemberListRequest::Filters,
            call.time_left(),
        )
        .await?
        .filters;
    let subscriptions = filters.iter().map(|(topic, filter)| {
        let topic = to_client_topic_name(call.gateway(), topic);
let kind = if filter.is_sql { "SQL92" } else { "TAG" };
        let tags: Vec<_> = filter.text.split("||").map(str::trim).filter(|tag| !filter.is_sql && !matches!(*tag, "" | "*")).collect();
        (topic.clone(), json!({"expressionType": kind, "subString": filter.text, "tagsSet": tags, "topic": topic}))
    });
    body.insert(
        "subscriptionTable".to_owned(),
        subscriptions.collect::<Map<_, _>>().into(),
    );
    body.insert("connectionSet".to_owned(), connections.into());
    Ok(Frame::with_body(serde_json::Value::from(body)))
}

/// Lists the groups that have offsets in a topic, as far as the caller may describe them.
pub(crate) async fn groups_of_topic(call: &Call) -> Result<Frame> {
    let topic = call.authorized_topic(call.required_field("topic")?, Action::Describe)?;
    let cluster_stats = call.gateway().stats_collector().cluster_stats().await;
    let groups = cluster_stats
        .groups
        .iter()
        .filter(|group| {
            group
                .topics
                .iter()
                .any(|group_topic| group_topic.0 == topic.name)
        })
        .filter(|group| {
            call.agent
                .is_allowed(Action::Describe, Resource::group(&group.name))
        });
    Ok(Frame::with_body(
        json!({"groupList": groups.map(|group| to_client_name(&group.name)).collect::<Vec<_>>()}),
    ))
}

/// Resets a group's offsets in a topic to a timestamp or an offset. A negative timestamp means the
/// end. Running consumers learn of the new offsets from their next pulls.
pub(crate) async fn reset_offsets(call: &Call) -> Result<Frame> {
    let group = &call.authorized_group(call.required_field("group")?, Action::Read)?;
    let topic = &call.authorized_topic(call.required_field("topic")?, Action::Read)?;
    let topic_id = topic.require_image()?.id.0.into_bytes();
    let timestamp = call.parse_field::<i64>("timestamp")?;
    let requested_offset = call
        .parse_optional_field::<i64>("offset")?
        .filter(|offset| *offset >= 0);
    let partitions = match call
        .parse_optional_field::<i32>("queueId")?
        .filter(|queue_id| *queue_id >= 0)
    {
        Some(queue) => vec![topic.partition(queue)?],
        None => topic.partitions()?,
    };
    let may_move_forward =
        requested_offset.is_some() || call.request.fields.get("isForce") != Some("false");
    let commit_for = |queue: TopicAndPartition| async move {
        let end = bounds_or_empty(call, topic, &queue).await?.end;
        let mut offset = match requested_offset {
            Some(offset) => Code::Illegal
                .ensure(offset <= end, format_args!("the queue ends at {end}"))
                .map(|()| offset)?,
            None if timestamp < 0 => end,
            None => {
                call.agent
                    .offset_for_timestamp(&queue, timestamp, call.time_left())
                    .await?
            }
        };

        if !may_move_forward {
            offset = offset.min(
                call.agent
                    .committed_pull_offset(group, queue.clone(), call.time_left())
                    .await?
                    .unwrap_or(offset),
            );
        }
        Ok(Commit {
            queue,
            topic_id,
            offset,
        })
    };

    let commits =
        run_concurrently(partitions.into_iter().map(commit_for).collect::<Vec<_>>()).await?;
    for chunk in commits.chunks(COMMITS_MAX) {
        call.agent.reset_group_offsets(group, chunk.to_vec(), call.time_left()).await.map_err(|error| match error.kind {
            Kind::BadGroup => Code::Illegal.with_message("Kafka consumers or RocketMQ 5 clients use this group; move it with walser group seek"),
            _ => error.into(),
        })?;
    }
    Ok(Frame::with_body(offset_table(
        call,
        commits
            .into_iter()
            .map(|commit| (commit.queue, commit.offset.into())),
    )))
}
