//! OffsetDelete (47), version 0: deletes committed offsets of a group (KIP-496).
//!
//! Partitions that do not exist get UnknownTopicOrPartition. If the group has an error, the
//! response has that error and no topics.

use std::sync::Arc;

use broker::Image;
use broker::admin::ExecutionMode;
use broker::groups::{DeleteOffsets, TopicPartitions, TopicResult};
use wire::ErrorCode;
use wire::messages::offset_delete::{
    OffsetDeleteRequest, OffsetDeleteRequestTopic, OffsetDeleteResponse,
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};

use crate::errors::HasErrorCode;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Deletes a group's committed offsets in the requested partitions. Unknown partitions get their
/// error without the coordinator.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: OffsetDeleteRequest,
) -> Reply {
    let image = server.broker.image();
    let topics = request
        .topics
        .iter()
        .filter_map(|topic| existing_partitions(&image, topic))
        .collect();
    let delete_request = DeleteOffsets {
        group_id: request.group_id.to_string(),
        topics,
    };
    let unknown_partitions = request
        .topics
        .iter()
        .map(|topic| missing_partitions(&image, topic))
        .collect();
    let broker = server.broker.clone();
    Reply::later(async move {
        let outcome = context
            .execute_one_admin(&broker, delete_request, ExecutionMode::Apply)
            .await;
        let response = match outcome {
            Ok(results) => OffsetDeleteResponse {
                topics: merge_results(unknown_partitions, results),
                ..OffsetDeleteResponse::default()
            },
            Err(error) => OffsetDeleteResponse {
                error_code: error.error_code().number(),
                ..OffsetDeleteResponse::default()
            },
        };
        context.encode_response(&response)
    })
}

/// The partitions of a topic that exist; `None` if there are none.
fn existing_partitions(
    image: &Image,
    requested: &OffsetDeleteRequestTopic,
) -> Option<TopicPartitions> {
    let topic = image.topic(&requested.name)?;
    let indexes = requested
        .partitions
        .iter()
        .map(|partition| partition.partition_index);
    let partitions: Vec<i32> = indexes
        .filter(|index| topic.partition(*index).is_some())
        .collect();
    let topic_id = Some(*topic.id.0.as_bytes());
    (!partitions.is_empty()).then(|| TopicPartitions {
        topic: topic.name.to_string(),
        topic_id,
        partitions,
    })
}

/// The partitions of a topic that do not exist, with their error.
fn missing_partitions(
    image: &Image,
    requested: &OffsetDeleteRequestTopic,
) -> OffsetDeleteResponseTopic {
    let topic = image.topic(&requested.name);
    let exists = |index: i32| topic.is_some_and(|topic| topic.partition(index).is_some());
    let indexes = requested
        .partitions
        .iter()
        .map(|partition| partition.partition_index);
    OffsetDeleteResponseTopic {
        name: requested.name.deep_copy(),
        partitions: indexes
            .filter(|index| !exists(*index))
            .map(|index| OffsetDeleteResponsePartition {
                partition_index: index,
                error_code: ErrorCode::UnknownTopicOrPartition.number(),
            })
            .collect(),
    }
}

/// Adds the coordinator's `results` to the response's `topics`, which already have the errors for
/// unknown partitions. Both are in the order of the request.
fn merge_results(
    mut topics: Vec<OffsetDeleteResponseTopic>,
    results: Vec<TopicResult>,
) -> Vec<OffsetDeleteResponseTopic> {
    let mut results = results.into_iter().peekable();
    for topic in &mut topics {
        while let Some(result) = results.next_if(|result| topic.name == result.topic) {
            topic
                .partitions
                .extend(
                    result
                        .partitions
                        .iter()
                        .map(|partition| OffsetDeleteResponsePartition {
                            partition_index: partition.partition,
                            error_code: partition.error.error_code().number(),
                        }),
                );
        }
    }
    topics
}
