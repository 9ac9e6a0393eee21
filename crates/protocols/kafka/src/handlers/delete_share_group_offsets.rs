//! DeleteShareGroupOffsets (92), version 0: deletes a share group's offsets for some topics. The group must have no members.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use uuid::Uuid;
use wire::ErrorCode;
use wire::messages::delete_share_group_offsets::{
    DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse,
    DeleteShareGroupOffsetsResponseTopic as Topic,
};

use crate::answer::Reply;
use crate::call::Call;
use crate::errors::Fault;
use crate::shared::Shared;

/// Deletes a share group's state for the requested topics.
pub(crate) fn handle(
    shared: &Arc<Shared>,
    call: Call,
    request: DeleteShareGroupOffsetsRequest,
) -> Reply {
    let broker = shared.broker.clone();
    let group = request.group_id.detach();
    let names: BTreeSet<String> =
        request.topics.iter().map(|it| it.topic_name.to_string()).collect();
    Reply::later(async move {
        let mut response = DeleteShareGroupOffsetsResponse::default();
        match broker.queues().delete_queues(&group, |name| names.contains(name)).await {
            Ok(deleted) => {
                let ids: HashMap<_, _> =
                    deleted.iter().map(|topic| (&*topic.name, topic.id)).collect();
                response
                    .responses
                    .extend(names.iter().map(|name| topic(name, ids.get(&**name).copied())));
            }
            Err(error) => {
                (response.error_code, response.error_message) =
                    Fault::fields(Err(Fault::of(&error)));
            }
        }
        call.answer(&response)
    })
}

/// The result for one topic. `deleted` is its id, or `None` if the group had no offsets for it.
fn topic(name: &str, deleted: Option<[u8; 16]>) -> Topic {
    let unknown = || {
        Fault::new(ErrorCode::UnknownTopicOrPartition, "The group has no offsets for this topic.")
    };
    let (error_code, error_message) = Fault::fields(deleted.map(drop).ok_or_else(unknown));
    let topic_id = Uuid::from_bytes(deleted.unwrap_or_default());
    Topic { topic_name: name.into(), topic_id, error_code, error_message }
}
