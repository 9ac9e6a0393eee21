//! Partitions: in-sync replicas and the elections that follow from a change of a broker.
//!
//! Members of the ISR and eligible replicas ([`super::changes`]) hold all committed records, so only a live one of
//! them becomes leader. If there is none, the partition has no leader until an unclean election
//! ([`super::elections`]). The last member of an ISR stays in it even when it is fenced. It leaves only if it has lost
//! its data.

use records::Offset;

use super::changes::{View, lead};
use super::checks::find;
use crate::ids::NodeId;
use crate::image::Image;
use crate::image::topic::{PartitionImage, TopicImage};
use crate::operation::IsrChange;
use crate::record::MetadataRecord;
use crate::refusal::Refusal;

/// Applies a leader's request to change the ISR of one partition.
pub(super) fn alter(
    view @ View { image, .. }: View<'_>,
    node: NodeId,
    broker_epoch: i64,
    change: &IsrChange,
) -> Result<(Vec<MetadataRecord>, PartitionImage), Refusal> {
    crate::decide::checks::check_epoch(image, node, broker_epoch)?;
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

    for (index, (member, epoch)) in change.isr.iter().enumerate() {
        if !partition.replicas.contains(member)
            || change.isr.iter().skip(index + 1).any(|(other, _)| other == member)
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
    Ok((view.change(topic, change.partition, next.clone(), None), next))
}

/// Raises the partition epoch if a change was refused only because `member` is fenced. The leader stops waiting
/// for that member, so a delayed copy of the request must not succeed once the member is back.
pub(super) fn void(image: &Image, change: &IsrChange, member: NodeId) -> Option<MetadataRecord> {
    image.broker(member).filter(|known| change.isr.contains(&(member, known.epoch)))?;
    let mut next = find(image, change.topic, change.partition).ok()?.1.clone();
    next.partition_epoch += 1;
    Some(MetadataRecord::partition_change(change.topic, change.partition, next))
}

/// What has become of a replica's records, from no loss to the loss of all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DataLoss {
    None,
    /// Its process crashed, which loses nothing of a topic that syncs. But a node restored from a disk snapshot looks the same,
    /// so a replica that stays complete leads only if no live one has a longer log.
    Crashed,
    /// Its process crashed, and the topic is relaxed. The replica stays complete only if no other one does.
    Unsynced,
    /// Its last records may be missing. If no other replica is complete, the longest of all logs leads.
    Doubt,
    /// An operator has declared its disk replaced. A partition with a single replica starts empty.
    Replaced,
    /// Its records are missing, and may be on a disk that is not mounted, or in a backup.
    Lost,
}

/// A change of a broker that affects its partitions: it is fenced or unfenced, or has lost records.
pub(super) struct BrokerChange<'a> {
    pub(super) node: NodeId,
    /// Whether it may lead from now on. If not, it loses its leaderships and leaves the ISRs.
    pub(super) alive: bool,
    /// What has become of its replica of a partition.
    pub(super) harm: &'a dyn Fn(&TopicImage, i32) -> DataLoss,
}

impl BrokerChange<'_> {
    /// The broker is fenced or unfenced, and has all its records.
    pub(super) fn unharmed(node: NodeId, alive: bool) -> BrokerChange<'static> {
        BrokerChange { node, alive, harm: &|_, _| DataLoss::None }
    }
}

/// Returns the changes of all partitions that follow from what happens to a broker.
pub(super) fn partition_changes(
    view: View<'_>,
    broker_change: &BrokerChange<'_>,
) -> Vec<MetadataRecord> {
    let mut records = Vec::new();
    for topic in view.image.topics_by_id() {
        for (number, partition) in (0..).zip(&topic.partitions) {
            if partition.replicas.contains(&broker_change.node) {
                records.extend(partition_change_in(view, topic, number, partition, broker_change));
            }
        }
    }
    records
}

/// Returns the records for one partition after a change of a broker that has a replica of it. The replica leaves the ISR if it is
/// fenced or has lost records, a new leader is elected if needed, and a possible loss of committed records is noted.
pub(super) fn partition_change_in(
    view: View<'_>,
    topic: &TopicImage,
    number: i32,
    partition: &PartitionImage,
    broker_change: &BrokerChange<'_>,
) -> Vec<MetadataRecord> {
    let node = broker_change.node;
    let is_complete = partition.complete().any(|complete| complete == node);
    let harm = if is_complete { (broker_change.harm)(topic, number) } else { DataLoss::None };
    let is_last = partition.complete().count() == 1;
    let is_replicated = partition.replicas.len() > 1;
    let lost = match harm {
        DataLoss::None | DataLoss::Crashed => false,
        DataLoss::Unsynced => !is_last,
        DataLoss::Doubt | DataLoss::Replaced => is_replicated,
        DataLoss::Lost => true,
    };

    let mut next = partition.clone();
    if lost || (!broker_change.alive && partition.isr.len() > 1) {
        next.isr = next.isr.iter().copied().filter(|member| *member != node).collect();
    }

    if partition.leader.is_none_or(|leader| leader == node && (lost || !broker_change.alive)) {
        if lost {
            next.safety.eligible =
                next.safety.eligible.iter().copied().filter(|it| *it != node).collect();
        }
        let may_lead =
            |member| if member == node { broker_change.alive } else { view.image.is_alive(member) };
        elect(&mut next, may_lead);
    }

    if !is_replicated && matches!(harm, DataLoss::Doubt | DataLoss::Replaced) {
        // The only replica goes on with the records it has. Consumers with a stored offset have to learn of that.
        let leader = next.leader;
        lead(&mut next, leader);
        next.safety = next.safety.forced(next.leader_epoch, Offset::ZERO);
    }

    if is_last && matches!(harm, DataLoss::Unsynced) {
        // The loss is noted for the epoch of the partition's next leader.
        let is_elected = next.leader.is_some() && next.leader_epoch > partition.leader_epoch;
        let loss_epoch = if is_elected { next.leader_epoch.0 } else { next.leader_epoch.0 + 1 };
        next.safety.losses = next.safety.losses.and(loss_epoch);
        if !is_elected && let leader @ Some(_) = next.leader {
            lead(&mut next, leader);
        }
    }

    next.safety.awaits_longest = match harm {
        // `View::change` clears the flag again if the replica does not stay complete.
        DataLoss::Crashed | DataLoss::Unsynced => is_replicated,
        DataLoss::Doubt if is_last => is_replicated,
        DataLoss::Replaced | DataLoss::Lost if is_last => false,
        DataLoss::None | DataLoss::Doubt | DataLoss::Replaced | DataLoss::Lost => {
            partition.safety.awaits_longest
        }
    };
    view.change(topic, number, next, lost.then_some(node))
}

/// Elects a new leader: the first live in-sync replica in replica order (the preferred leader comes first), else the
/// first live eligible one. Elects none while the logs have to be compared.
pub(super) fn elect(partition: &mut PartitionImage, may_lead: impl Fn(NodeId) -> bool) {
    let may_elect = !partition.safety.awaits_longest;
    let candidates =
        || partition.replicas.iter().copied().filter(|node| may_elect && may_lead(*node));
    let leader = candidates()
        .find(|node| partition.isr.contains(node))
        .or_else(|| candidates().find(|node| partition.safety.eligible.contains(node)));
    if leader.is_some() || partition.leader.is_some() {
        lead(partition, leader);
    }
    if let Some(leader) = leader.filter(|leader| !partition.isr.contains(leader)) {
        // The others have to follow the new leader first, whatever they hold.
        partition.isr = [leader].into();
    }
}
