//! Changes the AMQP topology, and creates the topics of its queues.

use std::sync::Arc;

use config::ConfigError;
use metadata::topology::{TopologyError, TopologyRequest};
use metadata::{
    ConfigAlteration, ConfigChange, ConfigEdit, ConfigResource, NewTopic, Operation, Outcome,
};
use records::{LeaderEpoch, Offset};
use replication::Partition;

use crate::error::QuorumUnavailable;
use crate::node::SubmitMode;
use crate::offsets::OffsetError;
use crate::replicas::Replicas;
use crate::topics::CreateTopic;

/// A queue's topic keeps a record until the queue is done with it, and then frees its space soon.
const QUEUE_TOPIC_SETTINGS: [(&str, &str); 6] = [
    ("cleanup.policy", "delete"),
    ("file.delete.delay.ms", "0"),
    // Enough for a body of 16 MiB with its properties.
    ("max.message.bytes", "17825792"),
    ("retention.bytes", "-1"),
    ("retention.ms", "-1"),
    ("segment.bytes", "67108864"),
];

impl Replicas {
    /// Describes the single-partition topic that stores a new AMQP queue. That of an exclusive
    /// queue, which ends with its connection, is not synced to disk.
    pub fn topic_for_queue(
        &self,
        name: String,
        is_exclusive: bool,
    ) -> Result<NewTopic, ConfigError> {
        let settings = QUEUE_TOPIC_SETTINGS
            .into_iter()
            .chain(is_exclusive.then_some(("durability", "relaxed")));
        let configs = settings
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect();
        self.resolve_new_topic(CreateTopic {
            name,
            partitions: Some(1),
            configs,
            ..CreateTopic::default()
        })
    }

    /// Submits a change of the AMQP exchanges, queues or bindings, and waits until this node has
    /// applied it. The inner error is the controller's rejection.
    #[env::boxed]
    pub async fn change_topology(
        &self,
        request: TopologyRequest,
        author: Option<metadata::topology::Author>,
        mode: &SubmitMode,
    ) -> Result<Result<(), TopologyError>, QuorumUnavailable> {
        // A new queue gets a topic, for which the controller has to choose a log directory.
        let directories = self.log_dirs.directory_loads();
        let operation = Operation::ChangeTopology {
            request,
            directories,
            author,
        };
        match self.node.submit(mode.wrap(operation)).await? {
            Outcome::TopologyChanged(outcome) => Ok(outcome),
            other => Err(QuorumUnavailable(format!("answered {other:?}"))),
        }
    }

    /// Switches `delivery.delay` on for the topic of a queue.
    #[env::boxed]
    pub async fn enable_delivery_delay(&self, topic: &str) -> Result<(), QuorumUnavailable> {
        let change = ConfigChange::Incremental(vec![(
            "delivery.delay".to_owned(),
            ConfigEdit::Set("true".to_owned()),
        )]);
        let alterations = vec![ConfigAlteration {
            resource: ConfigResource::Topic(topic.to_owned()),
            change,
        }];
        self.node
            .submit(Operation::AlterConfigs { alterations })
            .await
            .map(drop)
    }

    /// Lists the leader epochs before `epoch` that have records in the log, oldest first, each with
    /// the offset after its last record. An epoch is `None` if the log does not know it.
    #[env::boxed]
    pub async fn end_offsets_of_earlier_epochs(
        &self,
        partition: &Arc<Partition>,
        epoch: LeaderEpoch,
    ) -> Result<Vec<(Option<LeaderEpoch>, Offset)>, OffsetError> {
        // An empty closed log need not be opened.
        if partition
            .closed_log_offsets()
            .is_some_and(|(start, end)| start == end)
        {
            return Ok(Vec::new());
        }

        let partition = partition.clone();
        let search = move || {
            let log = partition.log()?;
            let mut epoch_ends = Vec::new();
            let mut low = log.log_start();
            let end = log.log_end();
            while low < end && log.epoch_for_offset(low) < Some(epoch) {
                let earlier_epoch = log.epoch_for_offset(low);
                let mut high = end;
                low = low.next();
                // A binary search for the first offset of a later epoch.
                while low < high {
                    let middle = low + (high - low) / 2;
                    (low, high) = if log.epoch_for_offset(middle) <= earlier_epoch {
                        (middle.next(), high)
                    } else {
                        (low, middle)
                    };
                }
                epoch_ends.push((earlier_epoch, low));
            }

            // Only an upper bound is known for the epochs in tiered storage.
            if epoch_ends.is_empty() && epoch > LeaderEpoch::ZERO && partition.log_start() < low {
                let last_remote_epoch = partition
                    .remote_log()
                    .and_then(|remote_log| remote_log.last_epoch);
                epoch_ends.push((Some(last_remote_epoch.map_or(epoch, LeaderEpoch)), low));
            }
            Ok(epoch_ends)
        };

        self.cold_reads
            .run(search)
            .await
            .unwrap_or(Err(crate::error::PartitionError::NotLeader.into()))
    }
}
