//! mqadmin's requests about groups.

use broker::groups::member_list;
use std::collections::BTreeSet;

use broker::access::{Action, Resource};
use broker::groups::member_list::Commit;
use gateway::{Kind, TopicAndPartition};
use serde::Deserialize;
use serde_json::{Map, json};

use super::messages::time_before;
use super::offsets::{COMMITS_MAX, bounds};
use super::{offset_table, run_concurrently};
use crate::names::spelled;
use crate::remoting::call::{Call, spelled_topic};
use crate::remoting::frame::Frame;
use crate::remoting::refusal::{Code, Result};

/// Accepts `updateSubGroup` without storing anything: a group needs no setup, and its clients bring their own settings.
pub(crate) fn update(call: &Call) -> Result<Frame> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Body {
        group_name: String,
        consume_enable: Option<bool>,
    }

    let Body { group_name, consume_enable } = call.json()?;
    call.group(&group_name, Action::Describe)?;
    Code::Illegal.unless(
        consume_enable != Some(false),
        "consuming cannot be switched off; use ACLs to restrict a group",
    )?;
    Ok(Frame::default())
}

/// Deletes a group with its retry topic. A group that does not exist counts as deleted.
pub(crate) async fn delete(call: &Call) -> Result<Frame> {
    let group = call.group(call.text("groupName")?, Action::Delete)?;
    match call.agent.delete_group(&group).await {
        Err(error) if !error.is(Kind::NotFound) => Err(error.into()),
        _ => Ok(Frame::default()),
    }
}

/// Answers `consumerProgress`: the end offset and the group's offset for each queue, of one topic or of all that the group reads.
pub(crate) async fn progress(call: &Call) -> Result<Frame> {
    let group = call.group(call.text("consumerGroup")?, Action::Describe)?;
    let committed = match call.agent.describe_group(&group).await {
        Err(error) if error.is(Kind::NotFound) => gateway::CommittedOffsets::new(),
        described => described?.1,
    };
    let names: BTreeSet<String> = match call.request.fields.get("topic").filter(|it| !it.is_empty())
    {
        Some(asked) => [asked.to_owned()].into(),
        None => {
            let filters = call
                .agent
                .call_member_list(&group, member_list::Call::Filters, call.time_left())
                .await?
                .filters;
            let subscribed = filters.iter().map(|it| &*it.0);
            committed
                .keys()
                .map(|it| &*it.topic)
                .chain(subscribed)
                .map(|it| spelled_topic(call.gateway(), it))
                .collect()
        }
    };

    let mut rows = Vec::new();
    let committed = &committed;
    let topics: Vec<_> = names
        .iter()
        .filter_map(|name| call.topic(name, Action::Describe).ok().filter(|it| it.image.is_some()))
        .collect();

    for topic in &topics {
        let row = |place: TopicAndPartition| async move {
            let end = bounds(call, topic, &place).await?;
            let known = committed.get(&client::TopicPartition::new(&*place.0, place.1));
            let offset = known.and_then(|it| it.0).unwrap_or(end.start);
            let time = time_before(call, &place, offset).await;
            Ok((
                place,
                json!({"brokerOffset": end.end, "consumerOffset": offset, "lastTimestamp": time, "pullOffset": offset}),
            ))
        };
        rows.extend(
            run_concurrently(topic.places()?.into_iter().map(row).collect::<Vec<_>>()).await?,
        );
    }
    Ok(Frame::of(offset_table(call, rows)))
}

/// Answers `consumerConnection` with the members of a group and their subscriptions.
pub(crate) async fn connections(call: &Call) -> Result<Frame> {
    let group = call.group(call.text("consumerGroup")?, Action::Describe)?;
    let members = call
        .agent
        .call_member_list(&group, member_list::Call::Members, call.time_left())
        .await?
        .members;

    let mut connections = Vec::new();
    let mut body = Map::new();
    for member in &members {
        let [language, version, port, consume_type, model, from] =
            member.profile.split(' ').collect::<Vec<_>>()[..]
        else {
            continue;
        };

        let address = format!("{}:{port}", member.host);
        let version = version.parse().unwrap_or(0);
        connections.push(json!({"clientAddr": address, "clientId": member.id, "language": language, "version": version}));
        body.extend(
            [("consumeType", consume_type), ("messageModel", model), ("consumeFromWhere", from)]
                .map(|it| (it.0.to_owned(), it.1.into())),
        );
    }

    Code::NoMembers.unless(!connections.is_empty(), "the consumer group is not online")?;

    let guests = call.agent.call_member_list(&group, member_list::Call::Guests, call.time_left());
    connections.extend(guests.await?.members.iter().map(
        |it| json!({"clientAddr": it.host, "clientId": it.id, "language": "OTHER", "version": 0}),
    ));

    let filters = call
        .agent
        .call_member_list(&group, member_list::Call::Filters, call.time_left())
        .await?
        .filters;
    let subscriptions = filters.iter().map(|(topic, filter)| {
        let topic = spelled_topic(call.gateway(), topic);
let kind = if filter.is_sql { "SQL92" } else { "TAG" };
        let tags: Vec<_> = filter.text.split("||").map(str::trim).filter(|it| !filter.is_sql && !matches!(*it, "" | "*")).collect();
        (topic.clone(), json!({"expressionType": kind, "subString": filter.text, "tagsSet": tags, "topic": topic}))
    });
    body.insert("subscriptionTable".to_owned(), subscriptions.collect::<Map<_, _>>().into());
    body.insert("connectionSet".to_owned(), connections.into());
    Ok(Frame::of(serde_json::Value::from(body)))
}

/// The groups that have offsets in a topic.
pub(crate) async fn of_topic(call: &Call) -> Result<Frame> {
    let topic = call.topic(call.text("topic")?, Action::Describe)?;
    let survey = call.gateway().surveyor().survey().await;
    let groups = survey
        .groups
        .iter()
        .filter(|group| group.topics.iter().any(|it| it.0 == topic.name))
        .filter(|it| call.agent.may(Action::Describe, Resource::group(&it.name)));
    Ok(Frame::of(json!({"groupList": groups.map(|it| spelled(&it.name)).collect::<Vec<_>>()})))
}

/// Moves a group's offsets in a topic to a time or an offset. Running consumers learn of the new offsets from their next pulls.
pub(crate) async fn reset(call: &Call) -> Result<Frame> {
    let group = &call.group(call.text("group")?, Action::Read)?;
    let topic = &call.topic(call.text("topic")?, Action::Read)?;
    let topic_id = topic.existing()?.id.0.into_bytes();
    let time = call.number::<i64>("timestamp")?;
    let given = call.optional::<i64>("offset")?.filter(|it| *it >= 0);
    let places = match call.optional::<i32>("queueId")?.filter(|it| *it >= 0) {
        Some(queue) => vec![topic.place(queue)?],
        None => topic.places()?,
    };
    let may_skip = given.is_some() || call.request.fields.get("isForce") != Some("false");
    let choose = |queue: TopicAndPartition| async move {
        let end = bounds(call, topic, &queue).await?.end;
        let mut offset = match given {
            Some(offset) => Code::Illegal
                .unless(offset <= end, format_args!("the queue ends at {end}"))
                .map(|()| offset)?,
            None if time < 0 => end,
            None => call.agent.offset_at(&queue, time, call.time_left()).await?,
        };

        if !may_skip {
            offset = offset.min(
                call.agent
                    .committed_pull_offset(group, queue.clone(), call.time_left())
                    .await?
                    .unwrap_or(offset),
            );
        }
        Ok(Commit { queue, topic_id, offset })
    };

    let commits = run_concurrently(places.into_iter().map(choose).collect::<Vec<_>>()).await?;
    for some in commits.chunks(COMMITS_MAX) {
        call.agent.move_group(group, some.to_vec(), call.time_left()).await.map_err(|error| match error.kind {
            Kind::BadGroup => Code::Illegal.because("Kafka consumers or RocketMQ 5 clients use this group; move it with walser group seek"),
            _ => error.into(),
        })?;
    }
    Ok(Frame::of(offset_table(call, commits.into_iter().map(|it| (it.queue, it.offset.into())))))
}
