//! DeleteShareGroupOffsets (92), version 0: deletes a share group's offsets for some topics. The
//! group must have no members.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use broker::admin::{DeleteShareOffsets, ExecutionMode};
use uuid::Uuid;
use wire::ErrorCode;
use wire::messages::delete_share_group_offsets::{
    DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse,
    DeleteShareGroupOffsetsResponseTopic as Topic,
};

use crate::errors::ApiError;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Deletes a share group's offsets and delivery state for the requested topics. The broker calls a
/// share partition a queue.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: DeleteShareGroupOffsetsRequest,
) -> Reply {
    let broker = server.broker.clone();
    let group = request.group_id.to_string();
    let names: BTreeSet<String> = request
        .topics
        .iter()
        .map(|topic| topic.topic_name.to_string())
        .collect();
    Reply::later(async move {
        let mut response = DeleteShareGroupOffsetsResponse::default();
        let topics = names.clone();
        let deletion = DeleteShareOffsets { group, topics };
        match context
            .execute_one_admin(&broker, deletion, ExecutionMode::Apply)
            .await
        {
            Ok(deleted) => {
                let ids: HashMap<_, _> = deleted
                    .iter()
                    .map(|topic| (&*topic.name, topic.id))
                    .collect();
                response.responses.extend(
                    names
                        .iter()
                        .map(|name| topic_result(name, ids.get(&**name).copied())),
                );
            }
            Err(error) => {
                (response.error_code, response.error_message) =
                    ApiError::response_fields(Err(ApiError::from_error(&error)));
            }
        }
        context.encode_response(&response)
    })
}

/// The result for one topic. `deleted_topic_id` is `None` if the group had no offsets for it.
fn topic_result(name: &str, deleted_topic_id: Option<[u8; 16]>) -> Topic {
    let no_offsets_error = || {
        ApiError::new(
            ErrorCode::UnknownTopicOrPartition,
            "The group has no offsets for this topic.",
        )
    };
    let (error_code, error_message) =
        ApiError::response_fields(deleted_topic_id.map(drop).ok_or_else(no_offsets_error));
    let topic_id = Uuid::from_bytes(deleted_topic_id.unwrap_or_default());
    Topic {
        topic_name: name.into(),
        topic_id,
        error_code,
        error_message,
    }
}
