//! DescribeLogDirs (35), versions 1 to 5: the partitions in each log directory, and their sizes.
//!
//! Null topics mean all. Partitions that this broker does not have are left out. As in Kafka, sizes
//! include segments and no indexes. A log directory that was missing at the start has an error and no
//! partitions. One that failed later has an error and, unlike in Kafka, its partitions, which can still be
//! read. A replica that is moving is also listed in its future directory (KIP-113).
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

use crate::answer::Reply;
use crate::call::Call;
use crate::shared::Shared;

/// Describes this node's data directories, with the requested replicas in each, or all. An offline directory gets an error.
pub(crate) fn handle(shared: &Arc<Shared>, call: Call, request: DescribeLogDirsRequest) -> Reply {
    let broker = &shared.broker;
    let log_dirs = broker.log_dirs();
    let online = log_dirs.online().iter().map(|storage| {
        let topics = match &request.topics {
            None => all(broker, storage),
            Some(topics) => {
                topics.iter().filter_map(|topic| listed(broker, storage, topic)).collect()
            }
        };
        describe(&storage.dir, topics)
    });

    let offline = log_dirs.offline().iter().map(|dir| DescribeLogDirsResult {
        error_code: ErrorCode::KafkaStorageError.number(),
        log_dir: Str::from(dir.path.to_string_lossy()),
        ..DescribeLogDirsResult::default()
    });
    let results = online.chain(offline).collect();
    Reply::Now(call.answer(&DescribeLogDirsResponse { results, ..Default::default() }))
}

/// The result for one log directory, with its total and free space. It has an error if the directory has failed.
fn describe(dir: &LogDir, topics: Vec<DescribeLogDirsTopic>) -> DescribeLogDirsResult {
    let size = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
    let (mut error, total_bytes, usable_bytes) = match dir.space() {
        Ok(space) => (ErrorCode::None, size(space.total), size(space.available)),
        Err(error) => {
            tracing::warn!(%error, "cannot determine the free space of the disk");
            (ErrorCode::KafkaStorageError, -1, -1)
        }
    };
    if dir.fenced().is_some() {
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
fn all(broker: &Broker, storage: &Arc<Storage>) -> Vec<DescribeLogDirsTopic> {
    let mut topics = broker.topics();
    topics.sort_unstable_by(|left, right| left.name.cmp(&right.name));
    topics.iter().filter_map(|topic| show(broker, topic, storage, |_| true)).collect()
}

/// The requested partitions of one topic that are in this log directory.
fn listed(
    broker: &Broker,
    storage: &Arc<Storage>,
    asked: &DescribableLogDirTopic,
) -> Option<DescribeLogDirsTopic> {
    let topic = broker.topic(TopicRef::Name(&asked.topic)).ok()?;
    show(broker, &topic, storage, |number| asked.partitions.contains(&number))
}

/// The replicas of `topic` that `is_asked` selects and that are in `storage`, or are moving there. `None` if there are none.
fn show(
    broker: &Broker,
    topic: &Topic,
    storage: &Arc<Storage>,
    is_asked: impl Fn(i32) -> bool,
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

        let moving = broker
            .moves()
            .move_of(replica)
            .filter(|moving| Arc::ptr_eq(&moving.target, storage))?;
        Some(DescribeLogDirsPartition {
            partition_index,
            partition_size: size(moving.progress.bytes.load(Ordering::Relaxed)),
            offset_lag: (replica.own_end().0 - moving.progress.end.load(Ordering::Relaxed)).max(0),
            is_future_key: true,
        })
    };

    let partitions: Vec<_> = topic
        .partitions()
        .iter()
        .filter(|replica| is_asked(replica.id().index))
        .filter_map(describe)
        .collect();
    (!partitions.is_empty())
        .then(|| DescribeLogDirsTopic { name: Str::from(&*topic.name), partitions })
}
