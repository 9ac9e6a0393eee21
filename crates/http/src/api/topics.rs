//! Topics and their partitions. Names and leaders are current, and figures come from the last survey.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::http::StatusCode;
use broker::{CreateTopic, NodeId, TopicImage, is_internal};
use monitor::TopicFigures;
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
pub(crate) struct Listing {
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

/// Describes a topic from its metadata and its statistics in the last survey.
fn row(topic: &TopicImage, figures: &TopicFigures) -> Topic {
    let led = || (0..).zip(&topic.partitions).filter(|(_, it)| it.leader.is_some());
    Topic {
        name: topic.name.clone(),
        internal: topic.internal,
        partitions: topic.partitions.len(),
        replication_factor: topic.factor(0),
        records: figures.records,
        bytes: figures.bytes,
        bucket_bytes: topic
            .partitions
            .iter()
            .filter_map(|it| Some(it.in_bucket()?.bytes))
            .reduce(|sum, it| sum + it),
        records_per_second: figures.records_per_second,
        under_replicated: led().filter(|(number, it)| it.isr.len() < topic.factor(*number)).count(),
        offline: topic.partitions.len() - led().count(),
        open_letters: figures.open_letters,
    }
}

pub(crate) async fn list(call: Call, Query(listing): Query<Listing>) -> Result<Json<Page<Topic>>> {
    select(&call, &listing, &|topic| listing.internal || !topic.internal).await
}

/// Lists the dead-letter topics, including those of the AMQP queues that get dead letters.
pub(crate) async fn list_dead_letters(
    call: Call,
    Query(listing): Query<Listing>,
) -> Result<Json<Page<Topic>>> {
    let of_exchanges = call.agent.letter_queues();
    let takes_letters = |topic: &TopicImage| {
        of_exchanges.contains(&*topic.name)
            || call.gateway().topic_config(topic.id).is_some_and(|it| it.dead_letter_enabled)
    };
    select(&call, &listing, &takes_letters).await
}

/// Builds one sorted page of the topics that pass `is_wanted`, match the query, and that the caller may describe.
async fn select(
    call: &Call,
    listing: &Listing,
    is_wanted: &(dyn Fn(&TopicImage) -> bool + Sync),
) -> Result<Json<Page<Topic>>> {
    let survey = call.gateway().surveyor().survey().await;
    let image = call.gateway().image();
    let matches = page::containing(&listing.q);
    let topics =
        image.topics().filter(|it| matches(&it.name) && is_wanted(it) && call.sees_topic(&it.name));
    let mut topics: Vec<_> = topics.map(|it| (it, survey.topic(it.id))).collect();
    page::sort(
        &mut topics,
        listing.sort.as_deref(),
        &[
            ("name", |a, b| a.0.name.cmp(&b.0.name)),
            ("partitions", |a, b| a.0.partitions.len().cmp(&b.0.partitions.len())),
            ("records", |a, b| a.1.records.cmp(&b.1.records)),
            ("bytes", |a, b| a.1.bytes.cmp(&b.1.bytes)),
            ("records_per_second", |a, b| {
                a.1.records_per_second.total_cmp(&b.1.records_per_second)
            }),
        ],
    )?;
    Page::of(&survey, &topics, listing.offset, listing.limit, |it| row(it.0, it.1)).map(Json)
}

pub(crate) async fn show(call: Call, (): ()) -> Result<Json<Topic>> {
    let topic = call.topic()?;
    Ok(Json(row(&topic, call.gateway().surveyor().survey().await.topic(topic.id))))
}

/// Lists one page of a topic's partitions, with their replicas, offsets and sizes.
pub(crate) async fn partitions(
    call: Call,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<Partition>>> {
    let topic = call.topic()?;
    let survey = call.gateway().surveyor().survey().await;
    let ids = |nodes: &[NodeId]| nodes.iter().map(|it| it.0).collect();
    let all: Vec<_> = (0..).zip(&topic.partitions).collect();
    let page = Page::of(&survey, &all, paging.offset, paging.limit, |&(partition, state)| {
        let extent = survey.topic(topic.id).extent(partition);
        Partition {
            partition,
            leader: state.leader.map(|it| it.0),
            leader_epoch: state.leader_epoch.0,
            replicas: ids(&state.replicas),
            in_sync: ids(&state.isr),
            start: extent.map(|it| it.start),
            end: extent.map(|it| it.end),
            bytes: extent.map_or(0, |it| it.bytes),
            bucket_bytes: state.in_bucket().map(|it| it.bytes),
            uploaded_end: state.in_bucket().map(|it| it.end),
        }
    });
    page.map(Json)
}

/// Creates a topic, and answers 201 with its description.
pub(crate) async fn create(call: Call, Json(new): Json<NewTopic>) -> Result<(StatusCode, Topic)> {
    let NewTopic { name, partitions, replication_factor, settings: configs } = new;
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
    Ok((StatusCode::CREATED, row(&topic, &TopicFigures::default())))
}

pub(crate) async fn delete(call: Call, (): ()) -> Result<()> {
    Ok(call.agent.delete_topic(&*call.topic()?).await?)
}

pub(crate) async fn grow(call: Call, Json(Growth { total }): Json<Growth>) -> Result<()> {
    Ok(call.agent.grow_topic(&*call.topic()?, total).await?)
}

pub(super) fn refuse_internal(name: &str) -> Result<()> {
    if is_internal(name) {
        Err(invalid(format!("The topic '{name}' belongs to the broker.")))
    } else {
        Ok(())
    }
}
