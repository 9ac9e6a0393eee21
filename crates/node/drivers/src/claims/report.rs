//! The claims that the shards of one node report.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use env::clock::{Deadline, timeout_at};
use log::OffsetSet;
use metadata::{Image, TopicId, TopicImage};
use records::{LeaderEpoch, Offset};
use replicas::append::wait_for_acks;
use replication::Partition;
use serde::{Deserialize, Serialize};

const ACKNOWLEDGEMENT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);

/// A partition of a topic.
pub(crate) type PartitionKey = (TopicId, i32);

/// Asks a node for the claims on these partitions.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FindClaims {
    pub(crate) partitions: BTreeSet<PartitionKey>,
    /// The topics that store MQTT's messages.
    pub(crate) mqtt_topics: BTreeSet<TopicId>,
}

link::request!(FindClaims, "claims.find", Read, Background => NodeClaims);

/// Who needs some offsets. That decides how long the claim holds.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Claimant {
    /// Consumer groups.
    Groups,
    /// MQTT sessions that outlast their connections.
    Sessions,
    /// MQTT's search for retained messages.
    RetainedScan,
    /// The stored progress of the queue with this name. It belongs to an AMQP queue, a shared
    /// subscription or a group.
    Queue(Arc<str>),
    /// A shared subscription of MQTT, from its start on. Its queue has this name, and knows more
    /// once it has stored progress.
    SharedSubscription(Arc<str>),
}

/// Offsets, as the starts and ends of their ranges.
type OffsetRanges = Vec<(i64, i64)>;

/// The response of one node.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct NodeClaims {
    /// The shards whose claims it has in full, each with its topic and its partition index.
    pub(crate) shards: Vec<(String, i32)>,
    pub(crate) claims: Vec<(PartitionKey, Claimant, OffsetRanges)>,
}

/// A shard whose claims a report has.
#[derive(Debug)]
struct ReportedShard {
    partition: Arc<Partition>,
    epoch: LeaderEpoch,
    /// The claims count once the shard's log is acknowledged up to here, because its next leader
    /// may need more before that.
    required_end: Option<Offset>,
}

/// Collects the claims of a node's shards on the partitions that a leader has asked for.
#[derive(Debug)]
pub struct ClaimsReport {
    image: Arc<Image>,
    requested: BTreeSet<PartitionKey>,
    mqtt_topics: BTreeSet<TopicId>,
    shards: Vec<ReportedShard>,
    claims: BTreeMap<(PartitionKey, Claimant), OffsetSet>,
}

impl ClaimsReport {
    pub(crate) fn new(
        image: Arc<Image>,
        FindClaims {
            partitions,
            mqtt_topics,
        }: FindClaims,
    ) -> ClaimsReport {
        ClaimsReport {
            image,
            requested: partitions,
            mqtt_topics,
            shards: Vec::new(),
            claims: BTreeMap::new(),
        }
    }

    /// The partitions whose claims a leader has requested, each as its topic and partition index.
    /// Leaves out topics that this node does not know.
    #[must_use]
    pub fn requested_partitions(&self) -> Vec<(Arc<TopicImage>, i32)> {
        let resolve =
            |(id, index): &PartitionKey| Some((self.image.topic_by_id(*id)?.clone(), *index));
        self.requested.iter().filter_map(resolve).collect()
    }

    /// The requested partitions that store MQTT's messages. MQTT has no claim on others.
    #[must_use]
    pub fn requested_mqtt_partitions(&self) -> Vec<(Arc<TopicImage>, i32)> {
        self.requested_partitions()
            .into_iter()
            .filter(|(topic, _)| self.mqtt_topics.contains(&topic.id))
            .collect()
    }

    /// Whether the leader has asked for this partition.
    #[must_use]
    pub fn is_requested(&self, partition: PartitionKey) -> bool {
        self.requested.contains(&partition)
    }

    /// Adds the offsets of a partition that a reader has not finished (its claim), if the leader
    /// has requested that partition.
    ///
    /// `epoch` is the leader epoch in which the reader has stored its progress. If the log may have
    /// been truncated since, other records can be at the offsets that it has finished, so it claims
    /// the whole log.
    pub fn add(
        &mut self,
        partition: PartitionKey,
        claimant: Claimant,
        epoch: Option<LeaderEpoch>,
        offsets: impl IntoIterator<Item = Range<Offset>>,
    ) {
        if !self.is_requested(partition) {
            return;
        }
        let (topic, index) = partition;
        let metadata = self
            .image
            .topic_by_id(topic)
            .and_then(|topic| topic.partition(index));
        let may_be_truncated = metadata
            .zip(epoch)
            .is_some_and(|(metadata, epoch)| metadata.election_state.may_be_truncated_after(epoch));

        let claimed = self.claims.entry((partition, claimant)).or_default();
        claimed.extend(offsets.into_iter().filter(|range| !range.is_empty()));
        claimed.extend(may_be_truncated.then_some(Offset::ZERO..Offset::MAX));
    }

    /// Records that the report has all claims of a coordinator shard, which is `partition` of an
    /// internal topic. With `required_end`, they count only once its log is acknowledged up to
    /// there.
    pub(crate) fn mark_shard_reported(
        &mut self,
        partition: Arc<Partition>,
        epoch: LeaderEpoch,
        required_end: Option<Offset>,
    ) {
        self.shards.push(ReportedShard {
            partition,
            epoch,
            required_end,
        });
    }

    /// Builds the response to the leader that has requested the claims (the offsets that readers
    /// have not finished).
    ///
    /// It also lists the coordinator shards (partitions of internal topics) that it covers, because
    /// the leader deletes nothing while one is missing. MQTT's shards copy records into their own
    /// log. Such a shard is listed only if its replicas acknowledge the copies in time.
    pub(crate) async fn into_response(self) -> NodeClaims {
        let deadline = Deadline::after(ACKNOWLEDGEMENT_TIMEOUT);
        let has_mqtt = !self.requested_mqtt_partitions().is_empty();
        let mut shards = Vec::new();
        for ReportedShard {
            partition,
            epoch,
            required_end,
        } in self.shards
        {
            // Only MQTT's shards copy records, so other requests need not wait.
            let is_covered = match required_end.filter(|_| has_mqtt) {
                Some(required_end) => {
                    timeout_at(deadline, wait_for_acks(&partition, required_end, epoch)).await
                        == Some(Ok(()))
                }
                None => true,
            };
            if is_covered {
                shards.push((partition.id().topic.to_string(), partition.id().index));
            }
        }
        let encode = |((partition, claimant), offsets): ((PartitionKey, Claimant), OffsetSet)| {
            let ranges = offsets.iter().map(|range| (range.start.0, range.end.0));
            (partition, claimant, ranges.collect())
        };
        NodeClaims {
            shards,
            claims: self.claims.into_iter().map(encode).collect(),
        }
    }
}
