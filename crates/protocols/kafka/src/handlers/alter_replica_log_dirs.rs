//! AlterReplicaLogDirs (34), versions 1 to 2: moves replicas between the log directories of this broker
//! (KIP-113).
//!
//! The answer says that the move has begun; DescribeLogDirs shows its progress. A replica that this broker does
//! not have yet is refused and not remembered. Kafka's tool asks again until it is there.

use std::path::Path;
use std::sync::Arc;

use broker::MoveRefusal;
use wire::ErrorCode;
use wire::messages::alter_replica_log_dirs::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult, AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse,
};

use crate::answer::Reply;
use crate::call::Call;
use crate::shared::Shared;

/// Starts to move replicas to other data directories of this node, and answers after saving the moves.
pub(crate) fn handle(
    shared: &Arc<Shared>,
    call: Call,
    request: AlterReplicaLogDirsRequest,
) -> Reply {
    let mut results = Vec::new();
    for dir in request.dirs {
        for topic in dir.topics {
            let begin = |partition_index| {
                let error = match shared.broker.moves().move_replica(
                    &topic.name,
                    partition_index,
                    Path::new(&*dir.path),
                ) {
                    Ok(()) => ErrorCode::None,
                    Err(MoveRefusal::UnknownDirectory) => ErrorCode::LogDirNotFound,
                    Err(MoveRefusal::NoReplica) => ErrorCode::ReplicaNotAvailable,
                    Err(MoveRefusal::Storage) => ErrorCode::KafkaStorageError,
                };
                AlterReplicaLogDirPartitionResult { partition_index, error_code: error.number() }
            };
            let partitions = topic.partitions.into_iter().map(begin).collect();
            results.push(AlterReplicaLogDirTopicResult { topic_name: topic.name, partitions });
        }
    }

    let moves = shared.broker.moves().clone();
    Reply::later(async move {
        moves.save().await;
        call.answer(&AlterReplicaLogDirsResponse { results, ..Default::default() })
    })
}
