//! Topics and their partitions. Names and leaders are current, and sizes and rates come from the
//! statistics last collected from all nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::http::StatusCode;
use broker::{ConfigResource, CreateTopic, NodeId, TopicId, TopicImage, is_internal};
use monitor::TopicStats;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::page::{self, Page};
use crate::call::Call;
use crate::error::{Result, invalid};
use crate::exchange::{Json, Query};

#[derive(Serialize, JsonSchema)]
pub(crate) struct Topic {
    name: Arc<str>,
    internal: bool,
    partitions: usize,
    replication_factor: usize,
    /// The number of offsets between start and end. With compaction or transactions, there are fewer records.
    records: i64,
    /// The size of one replica.
    bytes: u64,
    /// The size in object storage, once the topic has records there.
    #[serde(skip_serializing_if = "Option::is_none")]
    bucket_bytes: Option<u64>,
    records_per_second: f64,
    under_replicated: usize,
    offline: usize,
    /// In a dead-letter topic, the records that are neither redriven nor discarded.
    #[serde(skip_serializing_if = "Option::is_none")]
    open_letters: Option<i64>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Partition {
    partition: i32,
    leader: Option<i32>,
    leader_epoch: i32,
    replicas: Vec<i32>,
    in_sync: Vec<i32>,
    start: Option<i64>,
    end: Option<i64>,
    bytes: u64,
    /// The size in object storage, once the partition has records there.
    #[serde(skip_serializing_if = "Option::is_none")]
    bucket_bytes: Option<u64>,
    /// The first offset that is not yet in object storage.
    #[serde(skip_serializing_if = "Option::is_none")]
    uploaded_end: Option<i64>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct TopicListQuery {
    /// Text that the name must contain.
    #[serde(default)]
    q: String,
    /// name, partitions, records, bytes or records_per_second. A leading minus reverses the order.
    sort: Option<String>,
    /// Whether to include internal topics.
    #[serde(default)]
    internal: bool,
    #[serde(default)]
    offset: usize,
    #[schemars(range(min = 1, max = 1000))]
    limit: Option<usize>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Paging {
    #[serde(default)]
    offset: usize,
    #[schemars(range(min = 1, max = 1000))]
    limit: Option<usize>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewTopic {
    name: String,
    partitions: Option<i32>,
    replication_factor: Option<i16>,
    #[serde(default)]
    settings: BTreeMap<String, String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Growth {
    /// The number of partitions afterwards.
    total: i32,
}

/// Describes a topic from its metadata and its last collected statistics.
fn topic_summary(topic: &TopicImage, stats: &TopicStats) -> Topic {
    let online_partitions = || {
        (0..)
            .zip(&topic.partitions)
            .filter(|(_, partition)| partition.leader.is_some())
    };
    Topic {
        name: topic.name.clone(),
        internal: topic.internal,
        partitions: topic.partitions.len(),
        replication_factor: topic.replication_factor(0),
        records: stats.records,
        bytes: stats.bytes,
        bucket_bytes: topic
            .partitions
            .iter()
            .filter_map(|partition| Some(partition.remote_range()?.bytes))
            .reduce(|sum, bytes| sum + bytes),
        records_per_second: stats.records_per_second,
        under_replicated: online_partitions()
            .filter(|(index, partition)| partition.isr.len() < topic.replication_factor(*index))
            .count(),
        offline: topic.partitions.len() - online_partitions().count(),
        open_letters: stats.open_dead_letters,
    }
}

pub(crate) async fn list_topics(
    call: Call,
    Query(query): Query<TopicListQuery>,
) -> Result<Json<Page<Topic>>> {
    let image = call.gateway().image();
    // A user's topic from an earlier release may have a name that is reserved now.
    let is_own = |id| image.topic_by_id(id).is_some_and(|topic| !topic.internal);
    topic_page(&call, &query, &|name, id| {
        query.internal || !is_internal(name) || is_own(id)
    })
    .await
}

/// Lists the dead-letter topics, including those of the AMQP queues that get dead letters.
pub(crate) async fn list_dead_letter_topics(
    call: Call,
    Query(query): Query<TopicListQuery>,
) -> Result<Json<Page<Topic>>> {
    let mut names = call.agent.dead_letter_queue_topics();
    // Only a topic's own setting makes it a dead-letter topic, and few topics have that.
    for (resource, overrides) in call.gateway().image().configs() {
        if let ConfigResource::Topic(name) = resource
            && let Some(value) = overrides.get("errors.deadletterqueue.group.enable")
            && value.trim().eq_ignore_ascii_case("true")
        {
            names.insert(name.clone());
        }
    }
    topic_page(&call, &query, &|name, _| names.contains(name)).await
}

/// Builds one sorted page of the topics that pass `is_included`, match the query, and that the
/// caller may describe.
async fn topic_page(
    call: &Call,
    query: &TopicListQuery,
    is_included: &(dyn Fn(&str, TopicId) -> bool + Sync),
) -> Result<Json<Page<Topic>>> {
    let stats = call.gateway().stats_collector().cluster_stats().await;
    let image = call.gateway().image();
    let matches_name = page::name_matcher(&query.q);
    let selected = image.topic_names_and_ids().filter(|&(name, id)| {
        matches_name(name) && is_included(name, id) && call.can_describe_topic(name)
    });
    let ids = Vec::from_iter(selected.map(|(_, id)| id));
    let look_up = |id: TopicId| {
        let topic = image.topic_by_id(id).expect("each name has its topic");
        (topic, stats.topic(id))
    };

    // The names are in order already, so only the topics of the page are looked up.
    if query.sort.as_deref().is_none_or(|field| field == "name") {
        let summary_of = |id: &TopicId| {
            let (topic, topic_stats) = look_up(*id);
            topic_summary(topic, topic_stats)
        };
        return Page::build(&stats, &ids, query.offset, query.limit, summary_of).map(Json);
    }

    let mut topics = Vec::from_iter(ids.into_iter().map(look_up));
    page::sort(
        &mut topics,
        query.sort.as_deref(),
        &[
            ("name", |(a, _), (b, _)| a.name.cmp(&b.name)),
            ("partitions", |(a, _), (b, _)| {
                a.partitions.len().cmp(&b.partitions.len())
            }),
            ("records", |(_, a), (_, b)| a.records.cmp(&b.records)),
            ("bytes", |(_, a), (_, b)| a.bytes.cmp(&b.bytes)),
            ("records_per_second", |(_, a), (_, b)| {
                a.records_per_second.total_cmp(&b.records_per_second)
            }),
        ],
    )?;
    Page::build(
        &stats,
        &topics,
        query.offset,
        query.limit,
        |(topic, topic_stats)| topic_summary(topic, topic_stats),
    )
    .map(Json)
}

pub(crate) async fn describe_topic(call: Call, (): ()) -> Result<Json<Topic>> {
    let topic = call.path_topic()?;
    Ok(Json(topic_summary(
        &topic,
        call.gateway()
            .stats_collector()
            .cluster_stats()
            .await
            .topic(topic.id),
    )))
}

/// Lists one page of a topic's partitions, with their replicas from the metadata, and their offsets
/// and sizes from the last collected statistics. The bucket is the tiered storage.
pub(crate) async fn list_partitions(
    call: Call,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<Partition>>> {
    let topic = call.path_topic()?;
    let stats = call.gateway().stats_collector().cluster_stats().await;
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
    let partitions: Vec<_> = (0..).zip(&topic.partitions).collect();
    let page = Page::build(
        &stats,
        &partitions,
        paging.offset,
        paging.limit,
        |&(partition, state)| {
            let offset_range = stats.topic(topic.id).partition_offsets(partition);
            Partition {
                partition,
                leader: state.leader.map(|leader| leader.0),
                leader_epoch: state.leader_epoch.0,
                replicas: ids(&state.replicas),
                in_sync: ids(&state.isr),
                start: offset_range.map(|range| range.start),
                end: offset_range.map(|range| range.end),
                bytes: offset_range.map_or(0, |range| range.bytes),
                bucket_bytes: state.remote_range().map(|uploaded| uploaded.bytes),
                uploaded_end: state.remote_range().map(|uploaded| uploaded.end),
            }
        },
    );
    page.map(Json)
}

/// Creates a topic, and responds with 201 and its description.
pub(crate) async fn create_topic(
    call: Call,
    Json(request): Json<NewTopic>,
) -> Result<(StatusCode, Topic)> {
    let NewTopic {
        name,
        partitions,
        replication_factor,
        settings: configs,
    } = request;
    let topic = call
        .agent
        .create_topic(CreateTopic {
            name,
            partitions,
            replication_factor,
            configs,
            ..Default::default()
        })
        .await?;
    Ok((
        StatusCode::CREATED,
        topic_summary(&topic, &TopicStats::default()),
    ))
}

pub(crate) async fn delete_topic(call: Call, (): ()) -> Result<()> {
    Ok(call.agent.delete_topic(&*call.path_topic()?).await?)
}

pub(crate) async fn add_partitions(call: Call, Json(Growth { total }): Json<Growth>) -> Result<()> {
    Ok(call
        .agent
        .add_partitions(&*call.path_topic()?, total)
        .await?)
}

pub(super) fn reject_internal_topic(name: &str) -> Result<()> {
    if is_internal(name) {
        Err(invalid(format!(
            "The topic '{name}' belongs to the broker."
        )))
    } else {
        Ok(())
    }
}
