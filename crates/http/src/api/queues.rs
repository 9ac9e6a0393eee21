//! The queues of a share group or a RocketMQ group: how many records of each partition are in which state.

use std::sync::Arc;

use broker::access::{Action, Resource};
use broker::queues::Census;
use client::GroupKind;
use records::Offset;
use schemars::JsonSchema;
use serde::Serialize;

use super::letters;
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

/// Counts the records of a share group in each partition by state: ready, held, retrying, delayed and dead.
pub(crate) async fn list(call: Call, (): ()) -> Result<Json<Queues>> {
    let (group, committed, _) = call.agent.describe_group(call.name("group")).await?;
    if group.kind != GroupKind::Share {
        return Err(invalid("Only share groups and RocketMQ groups have queues."));
    }

    let known = committed.iter().filter_map(|(place, (start, lag))| {
        Some(((place.topic.clone(), place.partition), (Offset((*start)?), (*lag)?)))
    });
    let counts = call.agent.count_queues(&group.id, known.collect()).await?;

    let settings = call.gateway().group_settings(&group.id);
    let name = settings.queue.dead_letter_topic.as_deref().map(str::to_owned);
    let name = name.unwrap_or_else(|| call.gateway().config().dead_letter_topic_of(&group.id));
    let may_read = call.may(Action::Read, Resource::topic(&name));
    let topic = if may_read { call.topic_named(&name).ok() } else { None };
    let (dead, has_all) = match &topic {
        Some(topic) => Box::pin(letters::count_by_source(&call, topic, &group.id)).await?,
        None => (Default::default(), true),
    };

    let items = committed.into_keys().map(|place| {
        let census = counts.get(&(place.topic.clone(), place.partition));
        let count = |read: fn(&Census) -> i64| census.map(read);
        Queue {
            ready: count(|it| it.ready),
            held: count(|it| it.held),
            retrying: count(|it| it.retrying),
            delayed: count(|it| it.delayed),
            dead: may_read.then(|| dead.get(&place).copied().unwrap_or(0)),
            estimated: !has_all || census.is_some_and(|it| it.is_estimate),
            topic: place.topic,
            partition: place.partition,
        }
    });
    Ok(Json(Queues { items: items.collect(), dead_letter_topic: topic.map(|_| name) }))
}
