//! FindCoordinator (10), versions 0 to 6: returns the broker that coordinates a group or a
//! transactional id.
//!
//! The first request creates the internal topic and waits for it. Kafka returns
//! CoordinatorNotAvailable until the topic exists. An empty group id is valid.
//!
//! The key of a share partition (KIP-932) is `group:topicId:partition`. Unlike in Kafka, only its
//! group decides which broker stores the state.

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
use crate::errors::{ApiError, HasErrorCode};
use crate::reply::{EncodedResponse, Reply};
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// The first version with several keys.
const BATCHED_SINCE: i16 = 4;

/// The first version that knows share groups.
const SHARE_GROUPS_SINCE: i16 = 6;

/// Key types.
pub(crate) const GROUP: i8 = 0;
pub(crate) const TRANSACTION: i8 = 1;
const SHARE: i8 = 2;

/// Names the coordinator of each key. If the coordinators' internal topic is missing, it is created
/// first.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: FindCoordinatorRequest,
) -> Reply {
    let keys = if context.version >= BATCHED_SINCE {
        request.coordinator_keys
    } else {
        vec![request.key]
    };
    let topic = match coordinator_topic(request.key_type, context.version) {
        Ok(topic) => topic,
        Err(api_error) => {
            let coordinators = keys
                .into_iter()
                .map(|key| error_coordinator(key, api_error.clone()));
            return Reply::Now(encode_coordinators(&context, coordinators.collect()));
        }
    };

    let broker = server.broker.clone();
    let listener_name = server.listener_name.clone();
    if broker.image().topic(topic).is_some() {
        return Reply::Now(
            encode_coordinators(
                &context,
                find_coordinators(&broker, &listener_name, topic, keys),
            )
            .close_if_isolated(&broker),
        );
    }

    let keys: Vec<Str> = keys.iter().map(Str::deep_copy).collect();
    Reply::later(async move {
        ensure_internal_topic(&broker, topic).await;
        encode_coordinators(
            &context,
            find_coordinators(&broker, &listener_name, topic, keys),
        )
    })
}

/// Creates an internal topic if it does not exist.
pub(super) async fn ensure_internal_topic(broker: &Broker, topic: &str) {
    if broker.image().topic(topic).is_none()
        && let Err(error) = broker.replicas().auto_create(topic).await
        && error.error_code() != ErrorCode::TopicAlreadyExists
    {
        tracing::warn!(topic, refusal = %error, "an internal topic cannot be created, so its coordinator does not work");
    }
}

/// The topic whose leaders coordinate keys of this type.
fn coordinator_topic(key_type: i8, version: i16) -> Result<&'static str, ApiError> {
    match key_type {
        GROUP => Ok(OFFSETS_TOPIC),
        TRANSACTION => Ok(TRANSACTION_STATE_TOPIC),
        SHARE if version >= SHARE_GROUPS_SINCE => Ok(SHARE_STATE_TOPIC),
        SHARE => Err(ApiError::invalid_request(
            "Share groups are known from version 6.",
        )),
        other => Err(ApiError::invalid_request(format!(
            "Unknown coordinator type {other}."
        ))),
    }
}

/// Finds the coordinator of each key: the leader of the key's partition in the internal `topic`,
/// with its address on the client's listener.
fn find_coordinators(
    broker: &Broker,
    listener_name: &str,
    topic: &str,
    keys: Vec<Str>,
) -> Vec<Coordinator> {
    let image = broker.image();
    let partition_of = |key: &str| match topic {
        TRANSACTION_STATE_TOPIC => broker.transactions().partition_of(key),
        SHARE_STATE_TOPIC => broker.queues().state_partition_of(parse_share_group(key)?),
        _ => broker.groups().partition_of(key),
    };
    let find = |key: Str| {
        if topic == SHARE_STATE_TOPIC && parse_share_group(&key).is_none() {
            return error_coordinator(
                key,
                ApiError::invalid_request("The key has to be group:topicId:partition."),
            );
        }
        let leader = partition_of(&key).and_then(|partition_index| {
            let topic = image.topic(topic)?;
            let partition = topic.partition(partition_index)?;
            Leadership::describe(broker, &image, topic, partition_index, partition).leader()
        });
        match leader.and_then(|leader| brokers::find_alive(&image, listener_name, leader)) {
            Some(node) => Coordinator {
                key,
                node_id: node.id,
                host: node.host,
                port: node.port,
                ..Coordinator::default()
            },
            None => {
                let message = "The coordinator is not available.";
                error_coordinator(
                    key,
                    ApiError::new(ErrorCode::CoordinatorNotAvailable, message),
                )
            }
        }
    };
    keys.into_iter().map(find).collect()
}

/// The group in a share partition's key, `group:topicId:partition`. `None` if the key is malformed.
fn parse_share_group(key: &str) -> Option<&str> {
    let mut parts = key.rsplitn(3, ':');
    parts.next()?.parse::<i32>().ok()?;
    parts.next()?.parse::<TopicId>().ok()?;
    parts.next().filter(|group| !group.is_empty())
}

fn error_coordinator(key: Str, api_error: ApiError) -> Coordinator {
    let (error_code, error_message) = ApiError::response_fields(Err(api_error));
    Coordinator {
        key,
        node_id: brokers::NO_BROKER_ID,
        port: -1,
        error_code,
        error_message,
        ..Coordinator::default()
    }
}

/// Encodes the response: all coordinators from version 4, and the fields of the only one before.
fn encode_coordinators(
    context: &RequestContext,
    coordinators: Vec<Coordinator>,
) -> EncodedResponse {
    if context.version >= BATCHED_SINCE {
        return context.encode_response(&FindCoordinatorResponse {
            coordinators,
            ..FindCoordinatorResponse::default()
        });
    }
    let coordinator = coordinators.into_iter().next().unwrap_or_default();
    context.encode_response(&FindCoordinatorResponse {
        error_code: coordinator.error_code,
        error_message: coordinator.error_message,
        node_id: coordinator.node_id,
        host: coordinator.host,
        port: coordinator.port,
        ..FindCoordinatorResponse::default()
    })
}
