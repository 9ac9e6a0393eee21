//! AlterReplicaLogDirs (34), versions 1 to 2: moves replicas between the log directories of this
//! broker (KIP-113).
//!
//! The answer says that the move has begun; DescribeLogDirs shows its progress. A replica that this
//! broker does not have yet is rejected and not remembered. Kafka's tool asks again until it is
//! there.

use std::path::Path;
use std::sync::Arc;

use broker::LogDirMoveError;
use wire::ErrorCode;
use wire::messages::alter_replica_log_dirs::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult, AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse,
};

use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Starts to move replicas to other log directories of this broker, and responds once the planned
/// moves are saved.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: AlterReplicaLogDirsRequest,
) -> Reply {
    let mut results = Vec::new();
    for dir in request.dirs {
        for topic in dir.topics {
            let start_move = |partition_index| {
                let error = match server.broker.moves().move_replica(
                    &topic.name,
                    partition_index,
                    Path::new(&*dir.path),
                ) {
                    Ok(()) => ErrorCode::None,
                    Err(LogDirMoveError::UnknownDirectory) => ErrorCode::LogDirNotFound,
                    Err(LogDirMoveError::NoReplica) => ErrorCode::ReplicaNotAvailable,
                    Err(LogDirMoveError::Storage) => ErrorCode::KafkaStorageError,
                };
                AlterReplicaLogDirPartitionResult {
                    partition_index,
                    error_code: error.number(),
                }
            };
            let partitions = topic.partitions.into_iter().map(start_move).collect();
            results.push(AlterReplicaLogDirTopicResult {
                topic_name: topic.name,
                partitions,
            });
        }
    }

    let moves = server.broker.moves().clone();
    Reply::later(async move {
        moves.save().await;
        context.encode_response(&AlterReplicaLogDirsResponse {
            results,
            ..Default::default()
        })
    })
}
