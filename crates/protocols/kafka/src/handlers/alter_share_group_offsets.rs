//! AlterShareGroupOffsets (91), version 0: sets the start offsets of a share group without members.
//!
//! It creates a group that does not exist. The partitions lose their delivery counts.

use std::collections::BTreeMap;
use std::sync::Arc;

use broker::error::PartitionError;
use records::delivery::QueueState;
use wire::messages::alter_share_group_offsets::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse,
    AlterShareGroupOffsetsResponsePartition as Partition,
    AlterShareGroupOffsetsResponseTopic as Topic,
};

use super::share_fields::queue_id;
use crate::answer::Reply;
use crate::call::Call;
use crate::errors::Fault;
use crate::shared::Shared;

/// Resets a share group's start offsets in the requested partitions. An unknown partition gets its own error.
pub(crate) fn handle(
    shared: &Arc<Shared>,
    call: Call,
    request: AlterShareGroupOffsetsRequest,
) -> Reply {
    let broker = shared.broker.clone();
    let group = request.group_id.detach();
    let image = broker.image();
    let mut starts = BTreeMap::new();
    let mut topics = Vec::new();
    for asked in &request.topics {
        let topic = image.topic(&asked.topic_name);
        let topic_id = topic.map(|topic| topic.id.0).unwrap_or_default();
        let partitions = asked.partitions.iter().map(|asked| {
            let id = queue_id(topic_id, asked.partition_index);
            let mut answer = Partition { partition_index: id.partition, ..Partition::default() };
            if topic.is_some_and(|topic| topic.partition(id.partition).is_some()) {
                starts.insert(id, QueueState::of(id).starting_at(asked.start_offset));
            } else {
                let fault = Fault::of(&PartitionError::UnknownPartition);
                (answer.error_code, answer.error_message) = Fault::fields(Err(fault));
            }
            answer
        });

        topics.push(Topic {
            topic_name: asked.topic_name.detach(),
            topic_id,
            partitions: partitions.collect(),
        });
    }

    Reply::later(async move {
        let mut response = AlterShareGroupOffsetsResponse::default();
        match broker.queues().reset_queues(&group, &Vec::from_iter(starts.into_values())).await {
            Ok(()) => response.responses = topics,
            Err(error) => {
                (response.error_code, response.error_message) =
                    Fault::fields(Err(Fault::of(&error)));
            }
        }
        call.answer(&response)
    })
}
