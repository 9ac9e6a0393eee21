//! Groups of all kinds. The list comes from the last survey, and one group from its coordinator.
//!
//! Topics that the caller may not describe are left out, and do not count towards the lag.

use std::collections::HashMap;
use std::sync::Arc;

use broker::access::{Action, Resource};
use gateway::CommittedOffsets;
use monitor::Series;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::page::{self, Page};
use crate::call::Call;
use crate::error::Result;
use crate::exchange::{Json, Query};

const TOPICS_SHOWN: usize = 10;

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
    history: Series,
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
pub(crate) struct Listing {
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

/// Lists one page of the groups that the caller may describe. Their lag counts only the topics that the caller may describe.
pub(crate) async fn list(call: Call, Query(listing): Query<Listing>) -> Result<Json<Page<Group>>> {
    let survey = call.gateway().surveyor().survey().await;
    let matches = page::containing(&listing.q);
    let mut groups = Vec::new();
    for group in survey
        .groups
        .iter()
        .filter(|it| matches(&it.name) && call.may(Action::Describe, Resource::group(&it.name)))
    {
        let topics: Vec<_> = group.topics.iter().filter(|it| call.sees_topic(&it.0)).collect();
        if listing.topic.as_deref().is_none_or(|wanted| topics.iter().any(|it| *it.0 == *wanted)) {
            let lag: i64 = topics.iter().flat_map(|it| &it.1).filter_map(|it| it.lag).sum();
            groups.push((group, lag, topics));
        }
    }

    page::sort(
        &mut groups,
        listing.sort.as_deref(),
        &[
            ("name", |a, b| a.0.name.cmp(&b.0.name)),
            ("lag", |a, b| a.1.cmp(&b.1)),
            ("state", |a, b| a.0.state.cmp(&b.0.state)),
        ],
    )?;

    let page =
        Page::of(&survey, &groups, listing.offset, listing.limit, |(group, lag, topics)| Group {
            name: group.name.clone(),
            kind: group.kind.clone(),
            state: group.state.clone(),
            topics: topics.iter().take(TOPICS_SHOWN).map(|it| it.0.clone()).collect(),
            lag: *lag,
            coordinator: group.coordinator,
        });
    page.map(Json)
}

/// Adds the lag, in messages, to each offset that has none. It stays unknown if the partition's leader does not respond.
pub(super) async fn count_lags(call: &Call, offsets: &mut CommittedOffsets) {
    let mut cursors = Vec::new();
    let mut lags = Vec::new();
    for (topic_partition, (offset, lag)) in offsets {
        if let (Some(offset), None) = (*offset, *lag) {
            cursors.push((topic_partition.topic.to_string(), topic_partition.partition, offset));
            lags.push(lag);
        }
    }

    for (lag, count) in lags.into_iter().zip(insight::lags::count(&call.agent, cursors).await) {
        *lag = count;
    }
}

/// Describes one group: its members, and its offset and lag in each partition.
pub(crate) async fn show(call: Call, (): ()) -> Result<Json<GroupDetails>> {
    let (group, mut committed, sees_all) = call.agent.describe_group(call.name("group")).await?;
    let survey = call.gateway().surveyor().survey().await;
    let image = call.gateway().image();
    let owners: HashMap<_, _> = group
        .members
        .iter()
        .flat_map(|it| it.partitions.iter().map(|place| (place, &it.id)))
        .collect();
    for &place in owners.keys() {
        committed.entry(place.clone()).or_default();
    }

    count_lags(&call, &mut committed).await;
    let offsets = committed.iter().map(|(place, &(committed, lag))| {
        let extent =
            image.topic(&place.topic).and_then(|it| survey.topic(it.id).extent(place.partition));
        GroupOffset {
            topic: place.topic.clone(),
            partition: place.partition,
            committed,
            end: extent.map(|it| it.end),
            lag: lag.or(extent.zip(committed).map(|(extent, offset)| extent.lag(offset))),
            member: owners.get(place).map(|id| id.to_string()),
        }
    });

    let offsets: Vec<_> = offsets.collect();
    let members = group.members.iter().map(|member| {
        let seen = member.partitions.iter();
        let partitions =
            seen.map(|it| Assigned { topic: it.topic.clone(), partition: it.partition }).collect();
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
        history: if sees_all {
            call.gateway().surveyor().history.lock().lag(&group.id)
        } else {
            Series::new()
        },
        group: Group {
            name: group.id.into(),
            kind: group.kind.name().to_owned(),
            state: group.state,
            topics: offsets
                .chunk_by(|a, b| a.topic == b.topic)
                .take(TOPICS_SHOWN)
                .map(|it| it[0].topic.clone())
                .collect(),
            lag: offsets.iter().filter_map(|it| it.lag).sum(),
            coordinator: coordinator.map_or(-1, |it| it.0),
        },
        offsets,
    }))
}

pub(crate) async fn delete(call: Call, (): ()) -> Result<()> {
    Ok(call.agent.delete_group(call.name("group")).await?)
}
