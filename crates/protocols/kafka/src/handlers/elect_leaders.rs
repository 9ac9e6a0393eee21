//! ElectLeaders (43), versions 0 to 2: gives partitions their preferred leader, or any live one
//! (KIP-183, KIP-460).

use std::sync::Arc;

use broker::admin::{ElectLeaders, ElectionType, ExecutionMode};
use broker::{ControllerError, Image, TopicId};
use wire::messages::elect_leaders::{
    ElectLeadersRequest, ElectLeadersResponse, PartitionResult, ReplicaElectionResult,
    TopicPartitions,
};
use wire::{ErrorCode, Str};

use crate::errors::{HasErrorCode, to_error_message};
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Election types.
const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;

/// The first version with an error for the whole response.
const TOP_LEVEL_ERROR_SINCE: i16 = 1;

/// Holds a preferred or an unclean election for the requested partitions, or for all if the list is
/// null.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: ElectLeadersRequest,
) -> Reply {
    let election = match request.election_type {
        PREFERRED => ElectionType::Preferred,
        UNCLEAN => ElectionType::Unclean,
        _ => {
            return Reply::Now(
                context.encode_response(&error_response(&context, ErrorCode::InvalidRequest)),
            );
        }
    };

    let broker = server.broker.clone();
    let image = broker.image();
    let mut results = Vec::new();
    let partitions = request
        .topic_partitions
        .map(|topics| existing_partitions(&image, topics, &mut results));
    if partitions.as_ref().is_some_and(Vec::is_empty) {
        return Reply::Now(context.encode_response(&results_response(results)));
    }

    Reply::later(async move {
        match context
            .execute_one_admin(
                &broker,
                ElectLeaders {
                    partitions,
                    election,
                },
                ExecutionMode::Apply,
            )
            .await
        {
            Ok(elected) => {
                for (topic, partition, outcome) in elected {
                    let name = image
                        .topic_by_id(topic)
                        .map(|topic| Str::from(&*topic.name));
                    add_result(&mut results, name.unwrap_or_default(), partition, outcome);
                }
                context.encode_response(&results_response(results))
            }
            Err(error) => {
                tracing::warn!(%error, "leaders cannot be elected");
                context.encode_response(&error_response(&context, error.error_code()))
            }
        }
    })
}

/// The partitions that exist. Adds a result for each of the others.
fn existing_partitions(
    image: &Image,
    topics: Vec<TopicPartitions>,
    results: &mut Vec<ReplicaElectionResult>,
) -> Vec<(TopicId, i32)> {
    let mut existing = Vec::new();
    for requested_topic in topics {
        let topic = image.topic(&requested_topic.topic);
        for partition_index in requested_topic.partitions {
            match topic.filter(|topic| topic.partition(partition_index).is_some()) {
                Some(topic) => existing.push((topic.id, partition_index)),
                None => {
                    let error = ControllerError::UnknownTopic {
                        name: requested_topic.topic.to_string(),
                    };
                    add_result(
                        results,
                        requested_topic.topic.deep_copy(),
                        partition_index,
                        Err(error),
                    );
                }
            }
        }
    }
    existing
}

/// Adds the outcome for one partition to the result of its topic.
fn add_result(
    results: &mut Vec<ReplicaElectionResult>,
    topic: Str,
    partition_id: i32,
    outcome: Result<(), ControllerError>,
) {
    let result = PartitionResult {
        partition_id,
        error_code: outcome.error_code().number(),
        error_message: outcome.as_ref().err().and_then(to_error_message),
    };
    match results.iter_mut().find(|entry| entry.topic == topic) {
        Some(entry) => entry.partition_result.push(result),
        None => results.push(ReplicaElectionResult {
            topic,
            partition_result: vec![result],
        }),
    }
}

fn results_response(replica_election_results: Vec<ReplicaElectionResult>) -> ElectLeadersResponse {
    ElectLeadersResponse {
        replica_election_results,
        ..ElectLeadersResponse::default()
    }
}

fn error_response(context: &RequestContext, error: ErrorCode) -> ElectLeadersResponse {
    let error_code = if context.version >= TOP_LEVEL_ERROR_SINCE {
        error.number()
    } else {
        0
    };
    ElectLeadersResponse {
        error_code,
        ..ElectLeadersResponse::default()
    }
}
