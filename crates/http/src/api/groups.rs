//! Groups of all kinds. The list comes from the statistics last collected from all nodes, and one
//! group from its coordinator.
//!
//! Topics that the caller may not describe are left out, and do not count towards the lag.

use std::collections::HashMap;
use std::sync::Arc;

use broker::access::{Action, Resource};
use gateway::CommittedOffsets;
use monitor::{GroupStats, TimeSeries};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::page::{self, Page};
use crate::call::Call;
use crate::error::Result;
use crate::exchange::{Json, Query};

const LISTED_TOPICS_MAX: usize = 10;

#[derive(Serialize, JsonSchema)]
pub(crate) struct Group {
    name: Arc<str>,
    #[schemars(extend("enum" = ["classic", "consumer", "share", "streams"]))]
    kind: String,
    state: String,
    /// The group's first ten topics.
    topics: Vec<Arc<str>>,
    lag: i64,
    coordinator: i32,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct GroupDetails {
    #[serde(flatten)]
    group: Group,
    members: Vec<Member>,
    offsets: Vec<GroupOffset>,
    /// Pairs of time and lag for the last hour.
    history: TimeSeries,
}

#[derive(Serialize, JsonSchema)]
struct Member {
    id: String,
    client_id: String,
    host: String,
    partitions: Vec<Assigned>,
}

#[derive(Serialize, JsonSchema)]
struct Assigned {
    topic: Arc<str>,
    partition: i32,
}

#[derive(Serialize, JsonSchema)]
struct GroupOffset {
    topic: Arc<str>,
    partition: i32,
    committed: Option<i64>,
    end: Option<i64>,
    lag: Option<i64>,
    member: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct GroupListQuery {
    /// Text that the name must contain.
    #[serde(default)]
    q: String,
    /// name, lag or state. A leading minus reverses the order.
    sort: Option<String>,
    /// Only groups with offsets in this topic.
    topic: Option<String>,
    #[serde(default)]
    offset: usize,
    #[schemars(range(min = 1, max = 1000))]
    limit: Option<usize>,
}

/// Lists one page of the groups that the caller may describe. Their lag counts only the topics that
/// the caller may describe.
pub(crate) async fn list_groups(
    call: Call,
    Query(query): Query<GroupListQuery>,
) -> Result<Json<Page<Group>>> {
    let stats = call.gateway().stats_collector().cluster_stats().await;
    let matches_name = page::name_matcher(&query.q);
    let is_visible = |topic: &str| call.can_describe_topic(topic);
    let lag_of = |group: &GroupStats| -> i64 {
        let topics = group.topics.iter().filter(|(topic, _)| is_visible(topic));
        let partitions = topics.flat_map(|(_, partitions)| partitions);
        partitions.filter_map(|partition| partition.lag).sum()
    };
    let is_selected = |group: &&GroupStats| {
        let has_topic = |name: &str| group.topics.iter().any(|(topic, _)| **topic == *name);
        let topic = query.topic.as_deref();
        matches_name(&group.name)
            && topic.is_none_or(|topic| has_topic(topic) && is_visible(topic))
            && call.is_allowed(Action::Describe, Resource::group(&group.name))
    };

    // Only a sort by lag needs the lags of the groups on other pages.
    let sorts_by_lag = query.sort.as_deref().is_some_and(|by| by.ends_with("lag"));
    let selected = stats.groups.iter().filter(is_selected);
    let mut groups =
        Vec::from_iter(selected.map(|group| (group, sorts_by_lag.then(|| lag_of(group)))));

    page::sort(
        &mut groups,
        query.sort.as_deref(),
        &[
            ("name", |(a, ..), (b, ..)| a.name.cmp(&b.name)),
            ("lag", |(_, a_lag), (_, b_lag)| a_lag.cmp(b_lag)),
            ("state", |(a, ..), (b, ..)| a.state.cmp(&b.state)),
        ],
    )?;

    let page = Page::build(&stats, &groups, query.offset, query.limit, |(group, _)| {
        Group {
            name: group.name.clone(),
            kind: group.kind.clone(),
            state: group.state.clone(),
            topics: group
                .topics
                .iter()
                .filter(|(topic, _)| is_visible(topic))
                .take(LISTED_TOPICS_MAX)
                .map(|(topic, _)| topic.clone())
                .collect(),
            lag: lag_of(group),
            coordinator: group.coordinator,
        }
    });
    page.map(Json)
}

/// Sets the lag of each committed offset in messages. It stays as it is if the partition's leader
/// does not respond.
pub(super) async fn count_lags_in_messages(call: &Call, offsets: &mut CommittedOffsets) {
    let mut positions = Vec::new();
    let mut lags = Vec::new();
    for (topic_partition, (offset, lag)) in offsets {
        if let Some(offset) = *offset {
            positions.push((
                topic_partition.topic.to_string(),
                topic_partition.partition,
                offset,
            ));
            lags.push(lag);
        }
    }

    for (lag, count) in lags
        .into_iter()
        .zip(insight::lags::count_messages(&call.agent, positions).await)
    {
        // A share group reports its unfinished offsets, which include transaction markers. The
        // count includes the messages that it has finished. So the lower one is closer.
        *lag = lag.iter().chain(&count).min().copied();
    }
}

/// Describes the group in the path: its members, and its committed offset and lag in each
/// partition. Topics that the caller may not describe are left out.
pub(crate) async fn describe_group(call: Call, (): ()) -> Result<Json<GroupDetails>> {
    let (group, mut committed, sees_all_topics) =
        call.agent.describe_group(call.path_param("group")).await?;
    let stats = call.gateway().stats_collector().cluster_stats().await;
    let image = call.gateway().image();
    let member_by_partition: HashMap<_, _> = group
        .members
        .iter()
        .flat_map(|member| {
            member
                .partitions
                .iter()
                .map(|topic_partition| (topic_partition, &member.id))
        })
        .collect();
    // An assigned partition is listed even if it has no committed offset.
    for &topic_partition in member_by_partition.keys() {
        committed.entry(topic_partition.clone()).or_default();
    }

    count_lags_in_messages(&call, &mut committed).await;
    let offsets = committed
        .iter()
        .map(|(topic_partition, &(committed, lag))| {
            let offset_range = image.topic(&topic_partition.topic).and_then(|topic| {
                stats
                    .topic(topic.id)
                    .partition_offsets(topic_partition.partition)
            });
            GroupOffset {
                topic: topic_partition.topic.clone(),
                partition: topic_partition.partition,
                committed,
                end: offset_range.map(|offset_range| offset_range.end),
                lag: lag.or(offset_range
                    .zip(committed)
                    .map(|(offset_range, offset)| offset_range.lag(offset))),
                member: member_by_partition
                    .get(topic_partition)
                    .map(|id| id.to_string()),
            }
        });

    let offsets: Vec<_> = offsets.collect();
    let members = group.members.iter().map(|member| {
        let assignment = member.partitions.iter();
        let partitions = assignment
            .map(|assigned| Assigned {
                topic: assigned.topic.clone(),
                partition: assigned.partition,
            })
            .collect();
        Member {
            id: member.id.clone(),
            client_id: member.client_id.clone(),
            host: member.host.clone(),
            partitions,
        }
    });

    let coordinator = call.agent.coordinator_of(&group.id);
    Ok(Json(GroupDetails {
        members: members.collect(),
        // The history is the lag over all topics, so it would reveal the hidden ones.
        history: if sees_all_topics {
            call.gateway()
                .stats_collector()
                .history
                .lock()
                .lag(&group.id)
        } else {
            TimeSeries::new()
        },
        group: Group {
            name: group.id.into(),
            kind: group.kind.name().to_owned(),
            state: group.state,
            topics: offsets
                .chunk_by(|a, b| a.topic == b.topic)
                .take(LISTED_TOPICS_MAX)
                .map(|topic_offsets| topic_offsets[0].topic.clone())
                .collect(),
            lag: offsets.iter().filter_map(|offset| offset.lag).sum(),
            coordinator: coordinator.map_or(-1, |node| node.0),
        },
        offsets,
    }))
}

pub(crate) async fn delete_group(call: Call, (): ()) -> Result<()> {
    Ok(call.agent.delete_group(call.path_param("group")).await?)
}
