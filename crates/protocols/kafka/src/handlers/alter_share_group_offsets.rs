//! AlterShareGroupOffsets (91), version 0: sets the start offsets of a share group without members.
//!
//! It creates a group that does not exist. The partitions lose their delivery counts.

use std::sync::Arc;

use broker::admin::{ExecutionMode, GroupOffsets, ResetOffsets};
use broker::error::PartitionError;
use wire::messages::alter_share_group_offsets::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse,
    AlterShareGroupOffsetsResponsePartition as Partition,
    AlterShareGroupOffsetsResponseTopic as Topic,
};

use crate::errors::ApiError;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Resets a share group's start offsets in the requested partitions. An unknown partition gets its
/// own error.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: AlterShareGroupOffsetsRequest,
) -> Reply {
    let broker = server.broker.clone();
    let group = request.group_id.to_string();
    let image = broker.image();
    let mut offsets = GroupOffsets::new();
    let mut topics = Vec::new();
    for requested_topic in &request.topics {
        let topic = image.topic(&requested_topic.topic_name);
        let topic_id = topic.map(|topic| topic.id.0).unwrap_or_default();
        let partitions = requested_topic.partitions.iter().map(|partition| {
            let index = partition.partition_index;
            let mut result = Partition {
                partition_index: index,
                ..Partition::default()
            };
            if topic.is_some_and(|topic| topic.partition(index).is_some()) {
                let name = requested_topic.topic_name.to_string();
                offsets.insert((name, index), partition.start_offset);
            } else {
                let api_error = ApiError::from_error(&PartitionError::UnknownPartition);
                (result.error_code, result.error_message) =
                    ApiError::response_fields(Err(api_error));
            }
            result
        });

        topics.push(Topic {
            topic_name: requested_topic.topic_name.deep_copy(),
            topic_id,
            partitions: partitions.collect(),
        });
    }

    Reply::later(async move {
        let mut response = AlterShareGroupOffsetsResponse::default();
        let reset = ResetOffsets { group, offsets };
        match context
            .execute_one_admin(&broker, reset, ExecutionMode::Apply)
            .await
        {
            Ok(()) => response.responses = topics,
            Err(error) => {
                (response.error_code, response.error_message) =
                    ApiError::response_fields(Err(ApiError::from_error(&error)));
            }
        }
        context.encode_response(&response)
    })
}
