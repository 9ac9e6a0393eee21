//! Log directories of the brokers: their replicas and sizes.

use std::sync::Arc;

use wire::ErrorCode;
use wire::messages::describe_log_dirs::DescribeLogDirsRequest;

use super::{Admin, TargetNode, check_error_code};
use crate::error::ClientError;
use crate::metadata::TopicPartition;

/// A log directory of a broker.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogDir {
    /// Node id of the broker.
    pub broker: i32,
    /// Path of the directory.
    pub path: String,
    /// Error that keeps the broker from using the directory. Its other directories may work.
    pub error: Option<ErrorCode>,
    /// Size of the volume in bytes, if the broker reports it.
    pub total_bytes: Option<i64>,
    /// Free bytes of the volume, if the broker reports them.
    pub usable_bytes: Option<i64>,
    /// Replicas in the directory.
    pub replicas: Vec<LogDirReplica>,
}

/// A replica in a log directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogDirReplica {
    /// Topic and partition.
    pub topic_partition: TopicPartition,
    /// Size in bytes.
    pub bytes: i64,
    /// How many records the replica lags behind.
    pub offset_lag: i64,
}

impl Admin {
    /// Describes the log directories of all brokers that can be reached, with the replicas in each.
    pub async fn describe_log_dirs(&self) -> Result<Vec<LogDir>, ClientError> {
        let mut dirs = Vec::new();
        for (broker, _) in self.cluster.connect_to_all().await? {
            let build_request = |_| DescribeLogDirsRequest { topics: None };
            let broker_dirs =
                self.send_with_retries(TargetNode::Node(broker), build_request, |response| {
                    let subject = || format!("broker {broker}");
                    check_error_code::<DescribeLogDirsRequest>(response.error_code, None, subject)?;
                    let mut dirs = Vec::with_capacity(response.results.len());
                    for dir in response.results {
                        let mut replicas = Vec::new();
                        for topic in &dir.topics {
                            let name: Arc<str> = Arc::from(&*topic.name);
                            replicas.extend(topic.partitions.iter().map(|replica| LogDirReplica {
                                topic_partition: TopicPartition::new(
                                    name.clone(),
                                    replica.partition_index,
                                ),
                                bytes: replica.partition_size,
                                offset_lag: replica.offset_lag,
                            }));
                        }
                        dirs.push(LogDir {
                            broker,
                            path: dir.log_dir.to_string(),
                            error: ErrorCode::from_wire(dir.error_code).ok().err(),
                            // Kafka reports an unknown size as -1.
                            total_bytes: Some(dir.total_bytes).filter(|bytes| *bytes >= 0),
                            usable_bytes: Some(dir.usable_bytes).filter(|bytes| *bytes >= 0),
                            replicas,
                        });
                    }
                    Ok(dirs)
                });
            dirs.extend(broker_dirs.await?);
        }
        Ok(dirs)
    }
}
