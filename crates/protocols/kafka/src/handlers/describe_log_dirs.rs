//! DescribeLogDirs (35), versions 1 to 5: the partitions in each log directory, and their sizes.
//!
//! Null topics mean all. Partitions that this broker does not have are left out. As in Kafka, sizes
//! include segments and no indexes. A log directory that was missing at the start has an error and
//! no partitions. One that failed later has an error and, unlike in Kafka, its partitions, which
//! can still be read. A replica that is moving is also listed in its future directory (KIP-113).
//!
//! Gap: no log directory is cordoned (KIP-1066).

use std::sync::Arc;
use std::sync::atomic::Ordering;

use broker::{Broker, LogDir, Partition, Storage, Topic, TopicRef};
use wire::messages::describe_log_dirs::{
    DescribableLogDirTopic, DescribeLogDirsPartition, DescribeLogDirsRequest,
    DescribeLogDirsResponse, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use wire::{ErrorCode, Str};

use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Describes this broker's log directories, each with the requested replicas, or all if the topic
/// list is null. An offline directory gets an error.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: DescribeLogDirsRequest,
) -> Reply {
    let broker = &server.broker;
    let log_dirs = broker.log_dirs();
    let online = log_dirs.online().iter().map(|storage| {
        let topics = match &request.topics {
            None => all_topics_in_dir(broker, storage),
            Some(topics) => topics
                .iter()
                .filter_map(|topic| requested_partitions_in_dir(broker, storage, topic))
                .collect(),
        };
        describe_log_dir(&storage.dir, topics)
    });

    let offline = log_dirs.offline().iter().map(|dir| DescribeLogDirsResult {
        error_code: ErrorCode::KafkaStorageError.number(),
        log_dir: Str::from(dir.path.to_string_lossy()),
        ..DescribeLogDirsResult::default()
    });
    let results = online.chain(offline).collect();
    Reply::Now(context.encode_response(&DescribeLogDirsResponse {
        results,
        ..Default::default()
    }))
}

/// The result for one log directory, with its total and free space. It has an error if the
/// directory has failed.
fn describe_log_dir(dir: &LogDir, topics: Vec<DescribeLogDirsTopic>) -> DescribeLogDirsResult {
    let size = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
    let (mut error, total_bytes, usable_bytes) = match dir.space() {
        Ok(space) => (ErrorCode::None, size(space.total), size(space.available)),
        Err(error) => {
            tracing::warn!(%error, "cannot determine the free space of the disk");
            (ErrorCode::KafkaStorageError, -1, -1)
        }
    };
    // After an I/O error, a directory takes no more writes.
    if dir.fatal_error().is_some() {
        error = ErrorCode::KafkaStorageError;
    }

    DescribeLogDirsResult {
        error_code: error.number(),
        log_dir: Str::from(dir.path().to_string_lossy()),
        topics,
        total_bytes,
        usable_bytes,
        ..DescribeLogDirsResult::default()
    }
}

/// All partitions that this broker has in one log directory, sorted by topic.
fn all_topics_in_dir(broker: &Broker, storage: &Arc<Storage>) -> Vec<DescribeLogDirsTopic> {
    let mut topics = broker.topics();
    topics.sort_unstable_by(|left, right| left.name.cmp(&right.name));
    topics
        .iter()
        .filter_map(|topic| describe_topic_in_dir(broker, topic, storage, |_| true))
        .collect()
}

/// The requested partitions of one topic that are in this log directory.
fn requested_partitions_in_dir(
    broker: &Broker,
    storage: &Arc<Storage>,
    requested: &DescribableLogDirTopic,
) -> Option<DescribeLogDirsTopic> {
    let topic = broker.topic(TopicRef::Name(&requested.topic)).ok()?;
    describe_topic_in_dir(broker, &topic, storage, |partition_index| {
        requested.partitions.contains(&partition_index)
    })
}

/// Describes the replicas of `topic` that `is_requested` selects and that are in the log directory
/// `storage`. Those that are moving there are listed as future replicas (KIP-113). `None` if there
/// are none.
fn describe_topic_in_dir(
    broker: &Broker,
    topic: &Topic,
    storage: &Arc<Storage>,
    is_requested: impl Fn(i32) -> bool,
) -> Option<DescribeLogDirsTopic> {
    let size = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
    let describe = |replica: &Arc<Partition>| {
        let partition_index = replica.id().index;
        if Arc::ptr_eq(replica.storage(), storage) {
            let partition_size = replica.size_bytes().map_or(-1, size);
            return Some(DescribeLogDirsPartition {
                partition_index,
                partition_size,
                ..Default::default()
            });
        }

        // The replica is in another directory. It is listed here only if it is being moved here.
        let replica_move = broker
            .moves()
            .pending_move_of(replica)
            .filter(|replica_move| Arc::ptr_eq(&replica_move.target, storage))?;
        Some(DescribeLogDirsPartition {
            partition_index,
            partition_size: size(replica_move.progress.bytes_copied.load(Ordering::Relaxed)),
            offset_lag: (replica.stored_end().0
                - replica_move.progress.copied_end.load(Ordering::Relaxed))
            .max(0),
            is_future_key: true,
        })
    };

    let partitions: Vec<_> = topic
        .local_partitions()
        .iter()
        .filter(|replica| is_requested(replica.id().index))
        .filter_map(describe)
        .collect();
    (!partitions.is_empty()).then(|| DescribeLogDirsTopic {
        name: Str::from(&*topic.name),
        partitions,
    })
}
