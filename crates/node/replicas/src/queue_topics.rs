//! Changes the topology, and creates the topics of its queues.

use std::sync::Arc;

use config::ConfigError;
use metadata::topology::{TopologyRefusal, TopologyRequest};
use metadata::{
    ConfigAlteration, ConfigChange, ConfigEdit, ConfigResource, NewTopic, Operation, Outcome,
};
use records::{LeaderEpoch, Offset};
use replication::Partition;

use crate::error::QuorumUnavailable;
use crate::offsets::OffsetRefusal;
use crate::replicas::Replicas;
use crate::topics::CreateTopic;

/// A queue's topic keeps a record until the queue is done with it, and then frees its space soon.
const SETTINGS: [(&str, &str); 6] = [
    ("cleanup.policy", "delete"),
    ("file.delete.delay.ms", "0"),
    // Room for a body of 16 MiB with its properties.
    ("max.message.bytes", "17825792"),
    ("retention.bytes", "-1"),
    ("retention.ms", "-1"),
    ("segment.bytes", "67108864"),
];

impl Replicas {
    /// Describes the topic to create for a new queue. That of an exclusive queue, which ends with its connection, is not synced.
    pub fn topic_for_queue(
        &self,
        name: String,
        is_exclusive: bool,
    ) -> Result<NewTopic, ConfigError> {
        let settings =
            SETTINGS.into_iter().chain(is_exclusive.then_some(("durability", "relaxed")));
        let configs = settings.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        self.new_topic(CreateTopic { name, partitions: Some(1), configs, ..CreateTopic::default() })
    }

    /// Submits a change of the AMQP topology, and waits until this node has applied it.
    #[env::boxed]
    pub async fn change_topology(
        &self,
        request: TopologyRequest,
        author: Option<metadata::topology::Author>,
    ) -> Result<Result<(), TopologyRefusal>, QuorumUnavailable> {
        let directories = self.log_dirs.loads();
        let operation = Operation::ChangeTopology { request, directories, author };
        match self.node.submit(operation).await? {
            Outcome::TopologyChanged(outcome) => Ok(outcome),
            other => Err(QuorumUnavailable(format!("answered {other:?}"))),
        }
    }

    /// Switches `delivery.delay` on for the topic of a queue.
    #[env::boxed]
    pub async fn allow_delays(&self, topic: &str) -> Result<(), QuorumUnavailable> {
        let change = ConfigChange::Incremental(vec![(
            "delivery.delay".to_owned(),
            ConfigEdit::Set("true".to_owned()),
        )]);
        let alterations =
            vec![ConfigAlteration { resource: ConfigResource::Topic(topic.to_owned()), change }];
        self.node.submit(Operation::AlterConfigs { alterations }).await.map(drop)
    }

    /// The epochs before `epoch` that have records, in their order, each with the offset after its last record.
    #[env::boxed]
    pub async fn earlier_epochs(
        &self,
        partition: &Arc<Partition>,
        epoch: LeaderEpoch,
    ) -> Result<Vec<(Option<LeaderEpoch>, Offset)>, OffsetRefusal> {
        if partition.at_rest().is_some_and(|(start, end)| start == end) {
            return Ok(Vec::new());
        }

        let partition = partition.clone();
        let search = move || {
            let log = partition.log()?;
            let mut found = Vec::new();
            let mut low = log.log_start();
            let end = log.log_end();
            while low < end && log.epoch_of(low) < Some(epoch) {
                let earlier = log.epoch_of(low);
                let mut high = end;
                low = low.next();
                while low < high {
                    let middle = low + (high - low) / 2;
                    (low, high) = if log.epoch_of(middle) <= earlier {
                        (middle.next(), high)
                    } else {
                        (low, middle)
                    };
                }
                found.push((earlier, low));
            }

            // Only an upper bound is known for the epochs in the bucket.
            if found.is_empty() && epoch > LeaderEpoch::ZERO && partition.log_start() < low {
                let last = partition.remote().and_then(|it| it.last_epoch);
                found.push((Some(last.map_or(epoch, LeaderEpoch)), low));
            }
            Ok(found)
        };

        self.cold_reads
            .run(search)
            .await
            .unwrap_or(Err(crate::error::PartitionError::NotLeader.into()))
    }
}
