//! The claims that the shards of one node report.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use env::clock::{Deadline, timeout_at};
use log::OffsetSet;
use metadata::{Image, TopicId, TopicImage};
use records::{LeaderEpoch, Offset};
use replicas::append::acknowledged;
use replication::Partition;
use serde::{Deserialize, Serialize};

const ACKNOWLEDGED_WITHIN: std::time::Duration = std::time::Duration::from_secs(2);

/// A partition of a topic.
pub(crate) type Key = (TopicId, i32);

/// Asks a node for the claims on these partitions.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FindClaims {
    pub(crate) wanted: BTreeSet<Key>,
    /// The topics that store MQTT's messages.
    pub(crate) mapped: BTreeSet<TopicId>,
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
    /// The stored progress of the queue with this name. It belongs to an AMQP queue, a shared subscription or a group.
    Queue(Arc<str>),
    /// A shared subscription of MQTT, from its start on. Its queue has this name, and knows more once it has stored progress.
    Share(Arc<str>),
}

/// Offsets, as the starts and ends of their ranges.
type Ranges = Vec<(i64, i64)>;

/// The answer of one node.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct NodeClaims {
    /// The shards that it covers, each with its topic and its number.
    pub(crate) shards: Vec<(String, i32)>,
    pub(crate) claims: Vec<(Key, Claimant, Ranges)>,
}

/// A shard whose claims a report has.
#[derive(Debug)]
struct ReportedShard {
    partition: Arc<Partition>,
    epoch: LeaderEpoch,
    /// The claims count once the shard's log is acknowledged up to here, because its next leader may need more before that.
    end: Option<Offset>,
}

/// Collects the claims of a node's shards on the partitions that a leader has asked for.
#[derive(Debug)]
pub struct ClaimsReport {
    image: Arc<Image>,
    wanted: BTreeSet<Key>,
    mapped: BTreeSet<TopicId>,
    shards: Vec<ReportedShard>,
    claims: BTreeMap<(Key, Claimant), OffsetSet>,
}

impl ClaimsReport {
    pub(crate) fn new(
        image: Arc<Image>,
        FindClaims { wanted, mapped }: FindClaims,
    ) -> ClaimsReport {
        ClaimsReport { image, wanted, mapped, shards: Vec::new(), claims: BTreeMap::new() }
    }

    /// The partitions that the leader has asked for, each with its topic.
    #[must_use]
    pub fn wanted(&self) -> Vec<(Arc<TopicImage>, i32)> {
        let known = |(id, number): &Key| Some((self.image.topic_by_id(*id)?.clone(), *number));
        self.wanted.iter().filter_map(known).collect()
    }

    /// Those of [`ClaimsReport::wanted`] that store MQTT's messages. MQTT has no claim on others.
    #[must_use]
    pub fn wanted_of_mqtt(&self) -> Vec<(Arc<TopicImage>, i32)> {
        self.wanted().into_iter().filter(|(topic, _)| self.mapped.contains(&topic.id)).collect()
    }

    /// Whether the leader has asked for this partition.
    #[must_use]
    pub fn wants(&self, partition: Key) -> bool {
        self.wanted.contains(&partition)
    }

    /// Enters the offsets that a reader has not finished. `epoch` is the leader epoch in which it has taken them. If the log may have
    /// lost its end since, other records can be at the offsets that it has finished, so it claims them all.
    pub fn add(
        &mut self,
        partition: Key,
        claimant: Claimant,
        epoch: Option<LeaderEpoch>,
        offsets: impl IntoIterator<Item = Range<Offset>>,
    ) {
        if !self.wants(partition) {
            return;
        }
        let (topic, number) = partition;
        let known = self.image.topic_by_id(topic).and_then(|topic| topic.partition(number));
        let is_outdated =
            known.zip(epoch).is_some_and(|(known, epoch)| known.safety.may_be_cut_after(epoch));

        let claimed = self.claims.entry((partition, claimant)).or_default();
        claimed.extend(offsets.into_iter().filter(|range| !range.is_empty()));
        claimed.extend(is_outdated.then_some(Offset::ZERO..Offset::MAX));
    }

    /// Notes that the report has all claims of a shard.
    pub(crate) fn cover(
        &mut self,
        partition: Arc<Partition>,
        epoch: LeaderEpoch,
        end: Option<Offset>,
    ) {
        self.shards.push(ReportedShard { partition, epoch, end });
    }

    /// Waits for the shards' acknowledgements, and names only the shards that get them in time.
    pub(crate) async fn finish(self) -> NodeClaims {
        let deadline = Deadline::after(ACKNOWLEDGED_WITHIN);
        let has_mqtt = !self.wanted_of_mqtt().is_empty();
        let mut shards = Vec::new();
        for ReportedShard { partition, epoch, end } in self.shards {
            let is_covered = match end.filter(|_| has_mqtt) {
                Some(end) => {
                    timeout_at(deadline, acknowledged(&partition, end, epoch)).await == Some(Ok(()))
                }
                None => true,
            };
            if is_covered {
                shards.push((partition.id().topic.to_string(), partition.id().index));
            }
        }
        let encode = |((partition, claimant), offsets): ((Key, Claimant), OffsetSet)| {
            let ranges = offsets.iter().map(|range| (range.start.0, range.end.0));
            (partition, claimant, ranges.collect())
        };
        NodeClaims { shards, claims: self.claims.into_iter().map(encode).collect() }
    }
}
