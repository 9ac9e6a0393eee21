//! The queues of a share group or a RocketMQ group: how many records of each partition are in which
//! state.

use std::sync::Arc;

use broker::access::{Action, Resource};
use broker::queues::QueueStats;
use client::GroupKind;
use records::Offset;
use schemars::JsonSchema;
use serde::Serialize;

use super::dead_letters;
use crate::call::Call;
use crate::error::{Result, invalid};
use crate::exchange::Json;

#[derive(Serialize, JsonSchema)]
pub(crate) struct Queues {
    /// Null until the dead-letter topic exists, or if the caller may not read it.
    dead_letter_topic: Option<String>,
    items: Vec<Queue>,
}

#[derive(Serialize, JsonSchema)]
struct Queue {
    topic: Arc<str>,
    partition: i32,
    /// Records that wait for a consumer. The first four counts are null if the leader does not answer.
    ready: Option<i64>,
    /// Records that a consumer holds. A RocketMQ consumer holds a failed message until its retry.
    held: Option<i64>,
    /// Records that wait for their next delivery.
    retrying: Option<i64>,
    /// Records that are not due yet.
    delayed: Option<i64>,
    /// Open dead letters in the dead-letter topic.
    dead: Option<u64>,
    /// Whether some counts are estimates, because there was too much to read.
    estimated: bool,
}

/// Counts the records of the share group in the path, for each partition by state: ready, held by a
/// consumer, waiting for a retry, delayed, and dead-lettered. The last needs the permission to read
/// the dead-letter topic.
pub(crate) async fn list_queues(call: Call, (): ()) -> Result<Json<Queues>> {
    let (group, committed, _) = call.agent.describe_group(call.path_param("group")).await?;
    if group.kind != GroupKind::Share {
        return Err(invalid(
            "Only share groups and RocketMQ groups have queues.",
        ));
    }

    let starts_and_lags = committed
        .iter()
        .filter_map(|(topic_partition, (start, lag))| {
            Some((
                (topic_partition.topic.clone(), topic_partition.partition),
                (Offset((*start)?), (*lag)?),
            ))
        });
    let counts = call
        .agent
        .queue_stats(&group.id, starts_and_lags.collect())
        .await?;

    let settings = call.gateway().group_settings(&group.id);
    let dead_letter_topic = settings
        .queue
        .dead_letter_topic
        .as_deref()
        .map(str::to_owned);
    let dead_letter_topic = dead_letter_topic
        .unwrap_or_else(|| call.gateway().config().dead_letter_topic_of(&group.id));
    let may_read = call.is_allowed(Action::Read, Resource::topic(&dead_letter_topic));
    let topic_image = if may_read {
        call.find_topic(&dead_letter_topic).ok()
    } else {
        None
    };
    let (dead_counts, has_counted_all) = match &topic_image {
        Some(topic_image) => {
            Box::pin(dead_letters::count_by_source(&call, topic_image, &group.id)).await?
        }
        None => (Default::default(), true),
    };

    let items = committed.into_keys().map(|topic_partition| {
        let queue_stats = counts.get(&(topic_partition.topic.clone(), topic_partition.partition));
        let count = |read: fn(&QueueStats) -> i64| queue_stats.map(read);
        Queue {
            ready: count(|stats| stats.ready),
            held: count(|stats| stats.acquired),
            retrying: count(|stats| stats.retrying),
            delayed: count(|stats| stats.delayed),
            dead: may_read.then(|| dead_counts.get(&topic_partition).copied().unwrap_or(0)),
            estimated: !has_counted_all || queue_stats.is_some_and(|stats| stats.is_estimate),
            topic: topic_partition.topic,
            partition: topic_partition.partition,
        }
    });
    Ok(Json(Queues {
        items: items.collect(),
        dead_letter_topic: topic_image.map(|_| dead_letter_topic),
    }))
}
