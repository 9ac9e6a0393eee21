//! Partitions: in-sync replicas and the elections that follow from a change of a broker.
//!
//! A member of the ISR holds all committed records, so only a live member can become leader. If
//! there is none, the partition has no leader, unless its topic allows unclean elections. The last
//! member of an ISR stays in it even when it is fenced, because it holds the only complete copy. It
//! leaves only if it has lost its data.

use records::LeaderEpoch;

use crate::{
    ConfigResource, Image, IsrChange, MetadataRecord, NodeId, PartitionImage, Refusal, TopicId,
    TopicImage,
};

/// Applies a leader's request to change the ISR of one partition.
pub(super) fn alter(
    image: &Image,
    node: NodeId,
    broker_epoch: i64,
    change: &IsrChange,
) -> Result<(Vec<MetadataRecord>, PartitionImage), Refusal> {
    super::brokers::check_epoch(image, node, broker_epoch)?;
    let (topic, partition) = find(image, change.topic, change.partition)?;
    let current = partition.leader_epoch.0;
    let given = change.leader_epoch;
    if given < current {
        return Err(Refusal::FencedLeaderEpoch { given, current });
    }
    if given > current {
        return Err(Refusal::UnknownLeaderEpoch { given, current });
    }
    if partition.leader != Some(node) {
        return Err(Refusal::NotLeader { node, leader: partition.leader });
    }
    if change.partition_epoch != partition.partition_epoch {
        return Err(Refusal::InvalidUpdateVersion {
            given: change.partition_epoch,
            current: partition.partition_epoch,
        });
    }
    if change.isr.iter().all(|(member, _)| *member != node) {
        return Err(Refusal::InvalidRequest {
            reason: format!("The leader {node} is missing from its own in-sync replicas."),
        });
    }
    for (place, (member, epoch)) in change.isr.iter().enumerate() {
        if !partition.replicas.contains(member)
            || change.isr.iter().skip(place + 1).any(|(other, _)| other == member)
        {
            return Err(Refusal::InvalidRequest {
                reason: format!("In-sync replica {member} is no replica or is listed twice."),
            });
        }
        if image.broker(*member).is_none_or(|known| known.fenced || known.epoch != *epoch) {
            return Err(Refusal::IneligibleReplica { node: *member });
        }
    }
    if partition.isr.iter().eq(change.isr.iter().map(|(member, _)| member)) {
        return Ok((Vec::new(), partition.clone()));
    }
    let mut next = partition.clone();
    next.isr = change.isr.iter().map(|(member, _)| *member).collect();
    next.partition_epoch += 1;
    let record = MetadataRecord::partition_change(topic.id, change.partition, next.clone());
    Ok((vec![record], next))
}

/// Raises the partition epoch if a change was refused only because `member` is fenced. The leader stops waiting
/// for that member, so a delayed copy of the request must not succeed once the member is back.
pub(super) fn void(image: &Image, change: &IsrChange, member: NodeId) -> Option<MetadataRecord> {
    image.broker(member).filter(|known| change.isr.contains(&(member, known.epoch)))?;
    let mut next = find(image, change.topic, change.partition).ok()?.1.clone();
    next.partition_epoch += 1;
    Some(MetadataRecord::partition_change(change.topic, change.partition, next))
}

pub(super) fn find(
    image: &Image,
    id: TopicId,
    partition: i32,
) -> Result<(&TopicImage, &PartitionImage), Refusal> {
    let topic = image.topic_by_id(id).ok_or(Refusal::UnknownTopicId { id })?;
    let found = topic.partition(partition).ok_or(Refusal::UnknownPartition { id, partition })?;
    Ok((topic, found))
}

/// What happens to a broker.
pub(super) struct Turn<'a> {
    pub(super) node: NodeId,
    /// Whether it may lead from now on. If not, it loses its leaderships and its places in ISRs.
    pub(super) alive: bool,
    /// Whether its replica of a partition has lost its data.
    pub(super) lost: &'a dyn Fn(&TopicImage, i32) -> bool,
}

/// Returns the changes of all partitions that follow from what happens to a broker.
pub(super) fn follow(image: &Image, turn: &Turn<'_>) -> Vec<MetadataRecord> {
    let node = turn.node;
    let may_lead = |member| if member == node { turn.alive } else { image.is_alive(member) };
    let mut records = Vec::new();
    for topic in image.topics_by_id() {
        let unclean = unclean_allowed(image, topic);
        for (number, partition) in (0..).zip(&topic.partitions) {
            if !partition.replicas.contains(&node) {
                continue;
            }
            let in_sync = partition.isr.contains(&node);
            // Nobody has a better copy of a partition with a single replica. It starts empty.
            let lost = in_sync && partition.replicas.len() > 1 && (turn.lost)(topic, number);
            let leaves = lost || (in_sync && !turn.alive && partition.isr.len() > 1);
            let elects = match partition.leader {
                Some(leader) => leader == node && (lost || !turn.alive),
                None => turn.alive,
            };
            if !leaves && !elects {
                continue;
            }
            let mut next = partition.clone();
            if leaves {
                next.isr = next.isr.iter().copied().filter(|member| *member != node).collect();
                if next.isr.is_empty() {
                    // An unclean election takes the first live replica. This one has the least to
                    // offer.
                    let others = next.replicas.iter().copied().filter(|member| *member != node);
                    next.replicas = others.chain([node]).collect();
                }
            }
            if elects {
                elect(&mut next, may_lead, &unclean);
            }
            if next != *partition {
                next.partition_epoch += 1;
                records.push(MetadataRecord::partition_change(topic.id, number, next));
            }
        }
    }
    records
}

/// Elects a new leader: the first live in-sync replica in replica order (the preferred leader comes
/// first), or else the first live replica if `unclean` allows it.
pub(super) fn elect(
    partition: &mut PartitionImage,
    may_lead: impl Fn(NodeId) -> bool,
    unclean: impl Fn() -> bool,
) {
    let candidates = || partition.replicas.iter().copied().filter(|node| may_lead(*node));
    let in_sync = candidates().find(|node| partition.isr.contains(node));
    let any = || candidates().next().filter(|_| unclean());
    let (leader, isr) = match in_sync {
        Some(leader) => (Some(leader), None),
        // The others have to follow the new leader first, whatever they hold.
        None => any().map_or((None, None), |leader| (Some(leader), Some([leader].into()))),
    };
    if leader.is_some() || partition.leader.is_some() {
        lead(partition, leader);
    }
    if let Some(isr) = isr {
        partition.isr = isr;
    }
}

pub(super) fn lead(partition: &mut PartitionImage, leader: Option<NodeId>) {
    partition.leader = leader;
    partition.leader_epoch = LeaderEpoch(partition.leader_epoch.0 + 1);
}

/// Returns whether a topic may elect a leader that lacks committed records. Looked up only if that
/// is the question, because few partitions ever ask it.
pub(super) fn unclean_allowed<'a>(
    image: &'a Image,
    topic: &'a TopicImage,
) -> impl Fn() -> bool + 'a {
    const KEY: &str = "unclean.leader.election.enable";
    move || {
        let of = |resource| image.config(&resource).and_then(|overrides| overrides.get(KEY));
        let value = of(ConfigResource::Topic(topic.name.to_string()))
            .or_else(|| of(ConfigResource::ClusterDefault));
        value.is_some_and(|value| value == "true")
    }
}
