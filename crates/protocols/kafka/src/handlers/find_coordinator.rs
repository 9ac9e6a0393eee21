//! FindCoordinator (10), versions 0 to 6: returns the broker that coordinates a group or a transactional id.
//!
//! The first request creates the internal topic and waits for it. Kafka answers CoordinatorNotAvailable
//! until the topic exists. An empty group id is valid.
//!
//! The key of a share partition (KIP-932) is `group:topicId:partition`. Unlike in Kafka, only its group
//! decides which broker stores the state.

use std::sync::Arc;

use broker::groups::OFFSETS_TOPIC;
use broker::queues::SHARE_STATE_TOPIC;
use broker::transactions::TRANSACTION_STATE_TOPIC;
use broker::{Broker, TopicId};
use wire::messages::find_coordinator::{
    Coordinator, FindCoordinatorRequest, FindCoordinatorResponse,
};
use wire::{ErrorCode, Str};

use super::brokers;
use super::leadership::Leadership;
use crate::answer::{Answer, Reply};
use crate::call::Call;
use crate::errors::{Fault, HasErrorCode};
use crate::shared::Shared;

/// The first version with several keys.
const BATCHED_SINCE: i16 = 4;

/// The first version that knows share groups.
const SHARE_GROUPS_SINCE: i16 = 6;

/// Key types.
pub(crate) const GROUP: i8 = 0;
pub(crate) const TRANSACTION: i8 = 1;
const SHARE: i8 = 2;

/// Names the coordinator of each key. If the coordinators' internal topic is missing, it is created first.
pub(crate) fn handle(shared: &Arc<Shared>, call: Call, request: FindCoordinatorRequest) -> Reply {
    let keys =
        if call.version >= BATCHED_SINCE { request.coordinator_keys } else { vec![request.key] };
    let topic = match topic_of(request.key_type, call.version) {
        Ok(topic) => topic,
        Err(fault) => {
            let coordinators = keys.into_iter().map(|key| refused(key, fault.clone()));
            return Reply::Now(answer(&call, coordinators.collect()));
        }
    };

    let broker = shared.broker.clone();
    let via = shared.listener.clone();
    if broker.image().topic(topic).is_some() {
        return Reply::Now(
            answer(&call, locate(&broker, &via, topic, keys)).last_if_isolated(&broker),
        );
    }

    let keys: Vec<Str> = keys.iter().map(Str::detach).collect();
    Reply::later(async move {
        ensure_topic(&broker, topic).await;
        answer(&call, locate(&broker, &via, topic, keys))
    })
}

/// Creates an internal topic if it does not exist.
pub(super) async fn ensure_topic(broker: &Broker, topic: &str) {
    if broker.image().topic(topic).is_none()
        && let Err(refusal) = broker.replicas().auto_create(topic).await
        && refusal.code() != ErrorCode::TopicAlreadyExists
    {
        tracing::warn!(topic, %refusal, "an internal topic cannot be created, so its coordinator does not work");
    }
}

/// The topic whose leaders coordinate keys of this type.
fn topic_of(key_type: i8, version: i16) -> Result<&'static str, Fault> {
    match key_type {
        GROUP => Ok(OFFSETS_TOPIC),
        TRANSACTION => Ok(TRANSACTION_STATE_TOPIC),
        SHARE if version >= SHARE_GROUPS_SINCE => Ok(SHARE_STATE_TOPIC),
        SHARE => Err(Fault::invalid_request("Share groups are known from version 6.")),
        other => Err(Fault::invalid_request(format!("Unknown coordinator type {other}."))),
    }
}

/// Finds the coordinator of each key: the leader of the key's partition in the internal `topic`, with its address on the listener
/// `via`.
fn locate(broker: &Broker, via: &str, topic: &str, keys: Vec<Str>) -> Vec<Coordinator> {
    let image = broker.image();
    let partition_of = |key: &str| match topic {
        TRANSACTION_STATE_TOPIC => broker.transactions().partition_of(key),
        SHARE_STATE_TOPIC => broker.queues().queue_shard_of(share_group(key)?),
        _ => broker.groups().partition_of(key),
    };
    let find = |key: Str| {
        if topic == SHARE_STATE_TOPIC && share_group(&key).is_none() {
            return refused(
                key,
                Fault::invalid_request("The key has to be group:topicId:partition."),
            );
        }
        let leader = partition_of(&key).and_then(|number| {
            let topic = image.topic(topic)?;
            let partition = topic.partition(number)?;
            Leadership::of(broker, &image, topic, number, partition).leader()
        });
        match leader.and_then(|leader| brokers::find(&image, via, leader)) {
            Some(node) => Coordinator {
                key,
                node_id: node.id,
                host: node.host,
                port: node.port,
                ..Coordinator::default()
            },
            None => {
                let message = "The coordinator is not available.";
                refused(key, Fault::new(ErrorCode::CoordinatorNotAvailable, message))
            }
        }
    };
    keys.into_iter().map(find).collect()
}

/// The group in the key of a share partition.
fn share_group(key: &str) -> Option<&str> {
    let mut parts = key.rsplitn(3, ':');
    parts.next()?.parse::<i32>().ok()?;
    parts.next()?.parse::<TopicId>().ok()?;
    parts.next().filter(|group| !group.is_empty())
}

fn refused(key: Str, fault: Fault) -> Coordinator {
    let (error_code, error_message) = Fault::fields(Err(fault));
    Coordinator {
        key,
        node_id: brokers::NOBODY,
        port: -1,
        error_code,
        error_message,
        ..Coordinator::default()
    }
}

/// Encodes the response: all coordinators from version 4, and the fields of the only one before.
fn answer(call: &Call, coordinators: Vec<Coordinator>) -> Answer {
    if call.version >= BATCHED_SINCE {
        return call.answer(&FindCoordinatorResponse {
            coordinators,
            ..FindCoordinatorResponse::default()
        });
    }
    let only = coordinators.into_iter().next().unwrap_or_default();
    call.answer(&FindCoordinatorResponse {
        error_code: only.error_code,
        error_message: only.error_message,
        node_id: only.node_id,
        host: only.host,
        port: only.port,
        ..FindCoordinatorResponse::default()
    })
}
