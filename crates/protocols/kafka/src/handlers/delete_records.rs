//! DeleteRecords (21), versions 0 to 2: raises the log start offset of partitions.
//!
//! The offset -1 means the high watermark, and an offset above that gets OffsetOutOfRange. A topic
//! whose cleanup.policy is only `compact` gets PolicyViolation, and an internal topic
//! InvalidTopicException. The new log start offset is on the stable storage of all in-sync
//! replicas before the response is sent.
//!
//! Gap: the request's timeout is ignored. After a fixed wait for the followers, the partition gets
//! RequestTimedOut.

use std::sync::Arc;

use broker::OffsetError;
use broker::admin::{AdminResult, DeleteRecords, ExecutionMode};
use records::Offset;
use wire::messages::delete_records::{
    DeleteRecordsPartitionResult, DeleteRecordsRequest, DeleteRecordsResponse, DeleteRecordsTopic,
    DeleteRecordsTopicResult,
};
use wire::{ErrorCode, Str};

use crate::errors::HasErrorCode;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// The offset in a request that means the high watermark.
const HIGH_WATERMARK: i64 = -1;

/// Deletes the requested records, and responds with the new log start offsets.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: DeleteRecordsRequest,
) -> Reply {
    let trims: Vec<_> = request.topics.iter().map(to_trim).collect();
    let broker = server.broker.clone();
    Reply::later(async move {
        let outcomes = context
            .execute_admin(&broker, trims.clone(), ExecutionMode::Apply)
            .await;
        let topics = trims.iter().zip(outcomes);
        context.encode_response(&DeleteRecordsResponse {
            topics: topics
                .map(|(trim, outcome)| topic_result(trim, outcome))
                .collect(),
            ..DeleteRecordsResponse::default()
        })
    })
}

fn to_trim(topic: &DeleteRecordsTopic) -> DeleteRecords {
    let new_starts = topic.partitions.iter().map(|partition| {
        let new_start = (partition.offset != HIGH_WATERMARK).then_some(Offset(partition.offset));
        (partition.partition_index, new_start)
    });
    DeleteRecords {
        topic: topic.name.to_string(),
        new_starts: new_starts.collect(),
    }
}

/// The response for one topic. An error of the whole topic goes to each partition.
fn topic_result(
    trim: &DeleteRecords,
    outcome: AdminResult<DeleteRecords>,
) -> DeleteRecordsTopicResult {
    let results: Vec<Result<Offset, ErrorCode>> = match outcome {
        Ok(results) => results
            .into_iter()
            .map(|result| {
                result.map_err(|error| match error {
                    OffsetError::Unavailable(_) => ErrorCode::RequestTimedOut,
                    error => error.error_code(),
                })
            })
            .collect(),
        Err(error) => vec![Err(error.error_code()); trim.new_starts.len()],
    };
    let partitions = trim.new_starts.iter().zip(results);
    let partitions = partitions.map(|((index, _), result)| DeleteRecordsPartitionResult {
        partition_index: *index,
        low_watermark: result.map_or(-1, |start| start.0),
        error_code: result.err().unwrap_or(ErrorCode::None).number(),
    });
    DeleteRecordsTopicResult {
        name: Str::from(&trim.topic),
        partitions: partitions.collect(),
    }
}
