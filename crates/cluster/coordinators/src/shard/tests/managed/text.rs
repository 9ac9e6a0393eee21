//! Managed groups in the scenarios.
//!
//! `consumer`, `share` and `streams` send a heartbeat, which joins unless it has an `epoch`. Units
//! are written as `t:0,1+u:0`, and standby tasks as `~0:1`. In a topology, `+` separates the
//! subtopologies. Each lists its source topics, `<` and `>` before repartition topics that it reads
//! and writes, `$` before changelogs, and `join` if it joins its inputs.

use super::{TestCluster, topic_id, topic_name};
use crate::managed::kind::GroupType;
use crate::managed::{
    AssignmentUnit, AssignmentUnits, Copartition, Endpoint, Heartbeat, HeartbeatReply,
    InternalTopic, ManagedGroupDescription, StreamsHeartbeat, Subtopology, Topology, UnitSource,
};
use crate::schema;
use crate::shard::tests::script::{Words, time};
use crate::shard::tests::subscription;
use std::sync::Arc;

pub(in crate::shard) fn heartbeat(kind: GroupType, group: &str, words: &Words<'_>) -> Heartbeat {
    let epoch = words.number("epoch", 0);
    let on_join =
        |key, value, applies: bool| words.get(key).or((epoch == 0 && applies).then_some(value));
    let name = |key| words.get(key).map(Arc::from);
    let is_streams = kind == GroupType::Streams;
    Heartbeat {
        kind,
        group_id: group.to_owned(),
        member_id: words.id().into(),
        epoch,
        instance_id: name("instance"),
        rebalance_timeout_ms: (epoch == 0 && kind != GroupType::Share).then_some(30_000),
        topics: on_join("topics", "t", !is_streams)
            .map(|t| t.split_terminator(',').map(Arc::from).collect()),
        regex: name("regex"),
        assignor: name("assignor"),
        owned: on_join("owns", "", kind != GroupType::Share).map(|text| parse_units(kind, text)),
        streams: StreamsHeartbeat {
            topology: on_join("topology", "t,$log", is_streams).map(parse_topology),
            process_id: name("process"),
            endpoint: name("endpoint").map(|host| Endpoint { host, port: 80 }),
            endpoints_epoch: words.number("endpoints", 0),
            shutdown: words.0.contains(&"shutdown"),
            ..StreamsHeartbeat::default()
        },
        ..Heartbeat::default()
    }
}

pub(in crate::shard) fn parse_units(kind: GroupType, text: &str) -> AssignmentUnits {
    let sources = text.split_terminator('+').flat_map(|part| {
        let (name, numbers) = part.split_once(':').unwrap();
        let source = match name.strip_prefix('~') {
            Some(name) => UnitSource::Standby(name.into()),
            None if kind == GroupType::Streams => UnitSource::Active(name.into()),
            None => UnitSource::Topic(topic_id(name)),
        };
        source.units(numbers.split(',').map(|number| number.parse().unwrap()))
    });
    sources.collect()
}

fn parse_topology(text: &str) -> Topology {
    let topic = |name: &str| InternalTopic {
        name: name.into(),
        ..InternalTopic::default()
    };
    let subtopologies = text.split('+').enumerate().map(|(number, words)| {
        let mut sub = Subtopology {
            id: number.to_string().into(),
            ..Subtopology::default()
        };
        for word in words.split(',') {
            match word.split_at(1) {
                ("<", name) => sub.repartition_sources.push(topic(name)),
                (">", name) => sub.repartition_sinks.push(name.into()),
                ("$", name) => sub.changelogs.push(topic(name)),
                _ if word == "join" => sub.copartitions.push(Copartition {
                    sources: (0..).take(sub.sources.len()).collect(),
                    source_regexes: Vec::new(),
                    repartition_sources: (0..).take(sub.repartition_sources.len()).collect(),
                }),
                _ => sub.sources.push(word.into()),
            }
        }
        sub
    });
    Topology {
        epoch: 0,
        subtopologies: subtopologies.collect(),
    }
}

/// The command `cluster`: topics as `name:partitions`, and settings.
pub(in crate::shard) fn configure(cluster: &mut TestCluster, words: &Words<'_>) {
    words
        .partitions()
        .for_each(|(name, size, _)| cluster.set_topic(name, size));
    let rules = &mut cluster.rules;
    for (key, value) in words.0.iter().filter_map(|word| word.split_once('=')) {
        match key {
            "interval" => rules.assignment_interval = time(value),
            "delay" => rules.initial_delay = time(value),
            "session" => rules.session_timeout = time(value),
            "size" => rules.size_max = value.parse().unwrap(),
            "standbys" => rules.standby_replicas = value.parse().unwrap(),
            "upgrades" => rules.allows_upgrade = value.parse().unwrap(),
            _ => panic!("no such setting: {key}"),
        }
    }
}

pub(in crate::shard) fn to_assignment(units: &AssignmentUnits) -> Vec<u8> {
    let topics = AssignmentUnit::group_by_source(units).into_iter();
    schema::subscription::encode_assignment(
        &topics
            .map(|(s, numbers)| (topic_name(s.topic().unwrap()).into(), numbers))
            .collect(),
    )
}

pub(in crate::shard) fn from_assignment(bytes: &[u8]) -> Option<AssignmentUnits> {
    let topics = schema::subscription::decode_assignment(bytes)
        .ok()?
        .0
        .into_iter();
    Some(
        topics
            .flat_map(|(name, numbers)| UnitSource::Topic(topic_id(&name)).units(numbers))
            .collect(),
    )
}

/// The metadata of a classic member that keeps partitions while it joins.
pub(in crate::shard) fn owning(topics: &[&str], owned: &AssignmentUnits) -> Arc<[u8]> {
    let plain = subscription(topics);
    let list = to_assignment(owned);
    [
        &plain[..plain.len() - 10],
        &list[2..list.len() - 4],
        &[0xff; 6],
    ]
    .concat()
    .into()
}

pub(in crate::shard) fn units(units: &AssignmentUnits) -> String {
    let sources = AssignmentUnit::group_by_source(units)
        .into_iter()
        .map(|(source, numbers)| {
            let numbers = Vec::from_iter(numbers.iter().map(i32::to_string)).join(",");
            match source {
                UnitSource::Topic(id) => format!("{}:{numbers}", topic_name(*id)),
                UnitSource::Active(id) => format!("{id}:{numbers}"),
                UnitSource::Standby(id) => format!("~{id}:{numbers}"),
            }
        });
    Vec::from_iter(sources).join("+")
}

pub(in crate::shard) fn accepted(reply: &HeartbeatReply) -> String {
    let assignment = reply
        .assignment
        .as_ref()
        .map(|all| format!(" assignment=[{}]", units(all)));
    let mut lines = vec![format!(
        "epoch={} next={:?}{}",
        reply.epoch,
        reply.interval,
        assignment.unwrap_or_default()
    )];

    let streams = &reply.streams;
    lines.extend(
        streams
            .statuses
            .iter()
            .map(|(status, detail)| format!("{status:?}: {detail}")),
    );
    lines.extend(
        streams
            .topics_to_create
            .iter()
            .map(|t| format!("create {}:{}", t.name, t.partitions)),
    );

    for at in streams.endpoints.as_deref().unwrap_or_default() {
        let epoch = streams.endpoints_epoch;
        let host = &at.endpoint.host;
        lines.push(format!(
            "endpoints={epoch} {host} {:?} {:?}",
            at.active, at.standby
        ));
    }
    lines.join("\n")
}

/// A group in one line. A member is `id@epoch[assignment]`, then `>[target]` if that differs.
pub(in crate::shard) fn summary(group: &ManagedGroupDescription) -> String {
    let mut line = format!("{} epoch={}", group.state, group.epoch);
    for member in &group.members {
        line += &format!(
            " {}@{}[{}]",
            member.id,
            member.epoch,
            units(&member.assigned)
        );
        if member.target != member.assigned {
            line += &format!(">[{}]", units(&member.target));
        }
    }
    line
}
