//! DeleteRecords (21), versions 0 to 2: raises the log start offset of partitions.
//!
//! The offset -1 means the high watermark, and an offset above that gets OffsetOutOfRange. A topic whose cleanup.policy is only
//! `compact` gets PolicyViolation, and an internal topic InvalidTopicException. The new log start offset is on stable storage
//! before the response is sent.
//!
//! Gap: the low watermark is the log start offset of this replica alone, and the timeout is ignored.

use std::sync::Arc;

use broker::error::PartitionError;
use broker::{Broker, Partition, TopicRef};
use records::Offset;
use wire::ErrorCode;
use wire::messages::delete_records::{
    DeleteRecordsPartition, DeleteRecordsPartitionResult, DeleteRecordsRequest,
    DeleteRecordsResponse, DeleteRecordsTopicResult,
};

use crate::answer::Reply;
use crate::call::Call;
use crate::errors::HasErrorCode;
use crate::shared::Shared;

/// The offset in a request that means the high watermark.
const HIGH_WATERMARK: i64 = -1;

/// Deletes the requested records on a thread that may block, and answers with the new log start offsets.
pub(crate) fn handle(shared: &Arc<Shared>, call: Call, mut request: DeleteRecordsRequest) -> Reply {
    for topic in &mut request.topics {
        topic.name = topic.name.detach();
    }
    let broker = shared.broker.clone();
    Reply::later(async move {
        // Each partition costs a write to the disk and perhaps a sync.
        let deleted = env::blocking(move || delete(&broker, request)).await;
        match deleted {
            Ok(response) => call.answer(&response),
            Err(error) => std::panic::resume_unwind(error.into_panic()),
        }
    })
}

/// Deletes the records of every requested partition, and builds the response. Blocks on the disk.
fn delete(broker: &Broker, request: DeleteRecordsRequest) -> DeleteRecordsResponse {
    let topics = request.topics.into_iter().map(|asked| {
        let topic = broker.topic(TopicRef::Name(&asked.name));
        let partitions = asked.partitions.iter().map(|partition| match &topic {
            Ok(topic) if topic.internal => answer(partition, Err(ErrorCode::InvalidTopicException)),
            Ok(topic) => {
                let cleanup = topic.config().log.cleanup;
                let deletable = cleanup.delete || !cleanup.compact;
                let found = topic.partition(partition.partition_index);
                answer(partition, delete_from(broker, found, deletable, partition.offset))
            }
            Err(error) => answer(partition, Err(error.code())),
        });
        let partitions = partitions.collect();
        DeleteRecordsTopicResult { name: asked.name, partitions }
    });
    DeleteRecordsResponse { topics: topics.collect(), ..DeleteRecordsResponse::default() }
}

/// Deletes a partition's records below `offset`, and returns the new log start offset. `deletable` says whether the topic's
/// cleanup policy allows that.
fn delete_from(
    broker: &Broker,
    partition: Result<Arc<Partition>, PartitionError>,
    deletable: bool,
    offset: i64,
) -> Result<Offset, ErrorCode> {
    let partition = partition.map_err(|error| error.code())?;
    let before = (offset != HIGH_WATERMARK).then_some(Offset(offset));
    broker
        .drivers()
        .delays
        .delete_records(&partition, deletable, before)
        .map_err(|refusal| refusal.code())
}

fn answer(
    asked: &DeleteRecordsPartition,
    outcome: Result<Offset, ErrorCode>,
) -> DeleteRecordsPartitionResult {
    DeleteRecordsPartitionResult {
        partition_index: asked.partition_index,
        low_watermark: outcome.map_or(-1, |start| start.0),
        error_code: outcome.err().unwrap_or(ErrorCode::None).number(),
    }
}
