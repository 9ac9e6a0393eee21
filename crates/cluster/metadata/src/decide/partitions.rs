//! Partitions: in-sync replicas and the elections that follow from a change of a broker.
//!
//! Members of the ISR and eligible replicas ([`super::changes`]) hold all committed records, so
//! only a live one of them becomes leader. If there is none, the partition has no leader until an
//! unclean election ([`super::elections`]). The last member of an ISR stays in it even when it is
//! fenced. It leaves only if it has lost its data.

use records::Offset;

use super::changes::{DecisionContext, set_leader};
use super::checks::find_partition;
use crate::controller_error::ControllerError;
use crate::ids::NodeId;
use crate::image::Image;
use crate::image::topic::{PartitionImage, TopicImage};
use crate::operation::IsrChange;
use crate::record::MetadataRecord;

/// Handles a leader's `AlterPartition` request, which changes the ISR of one partition. Returns the
/// records and the partition's new state.
pub(super) fn alter_isr(
    view @ DecisionContext { image, .. }: DecisionContext<'_>,
    node: NodeId,
    broker_epoch: i64,
    change: &IsrChange,
) -> Result<(Vec<MetadataRecord>, PartitionImage), ControllerError> {
    crate::decide::checks::check_broker_epoch(image, node, broker_epoch)?;
    let (topic, partition) = find_partition(image, change.topic, change.partition)?;
    let current = partition.leader_epoch.0;
    let requested_epoch = change.leader_epoch;
    if requested_epoch < current {
        return Err(ControllerError::FencedLeaderEpoch {
            given: requested_epoch,
            current,
        });
    }
    if requested_epoch > current {
        return Err(ControllerError::UnknownLeaderEpoch {
            given: requested_epoch,
            current,
        });
    }
    if partition.leader != Some(node) {
        return Err(ControllerError::NotLeader {
            node,
            leader: partition.leader,
        });
    }

    if change.partition_epoch != partition.partition_epoch {
        return Err(ControllerError::InvalidUpdateVersion {
            given: change.partition_epoch,
            current: partition.partition_epoch,
        });
    }

    if change.isr.iter().all(|(member, _)| *member != node) {
        return Err(ControllerError::InvalidRequest {
            reason: format!("The leader {node} is missing from its own in-sync replicas."),
        });
    }

    for (index, (member, epoch)) in change.isr.iter().enumerate() {
        if !partition.replicas.contains(member)
            || change
                .isr
                .iter()
                .skip(index + 1)
                .any(|(other, _)| other == member)
        {
            return Err(ControllerError::InvalidRequest {
                reason: format!("In-sync replica {member} is no replica or is listed twice."),
            });
        }
        if image
            .broker(*member)
            .is_none_or(|broker| broker.fenced || broker.epoch != *epoch)
        {
            return Err(ControllerError::IneligibleReplica { node: *member });
        }
    }

    if partition
        .isr
        .iter()
        .eq(change.isr.iter().map(|(member, _)| member))
    {
        return Ok((Vec::new(), partition.clone()));
    }

    let mut next = partition.clone();
    next.isr = change.isr.iter().map(|(member, _)| *member).collect();
    next.partition_epoch += 1;
    Ok((
        view.change_partition(topic, change.partition, next.clone(), None),
        next,
    ))
}

/// The record that raises the partition epoch after an `AlterPartition` request was rejected
/// because `member` is fenced. The leader stops waiting for that member, so a delayed copy of the
/// request must not succeed once the member is back.
///
/// `None` if the request names an old broker epoch of `member`, because then it can never succeed.
pub(super) fn invalidate_isr_change(
    image: &Image,
    change: &IsrChange,
    member: NodeId,
) -> Option<MetadataRecord> {
    image
        .broker(member)
        .filter(|broker| change.isr.contains(&(member, broker.epoch)))?;
    let mut next = find_partition(image, change.topic, change.partition)
        .ok()?
        .1
        .clone();
    next.partition_epoch += 1;
    Some(MetadataRecord::partition_change(
        change.topic,
        change.partition,
        next,
    ))
}

/// What has become of a replica's records, from no loss to the loss of all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DataLoss {
    None,
    /// Its process crashed. It lacks committed records if it was the straggler, or if its disk was
    /// rolled back. So a replica that stays complete leads only after a comparison of the logs.
    Crashed,
    /// Its process crashed, and the topic is relaxed. The replica stays complete only if no other
    /// one does.
    Unsynced,
    /// Its last records may be missing. If no other replica is complete, the longest of all logs
    /// leads.
    TailUncertain,
    /// An operator has declared its disk replaced. A partition with a single replica starts empty.
    DiskReplaced,
    /// Its records are missing, and may be on a disk that is not mounted, or in a backup.
    Lost,
}

/// A change of a broker that affects its partitions: it is fenced or unfenced, or has lost records.
pub(super) struct BrokerChange<'a> {
    pub(super) node: NodeId,
    /// Whether it may lead from now on. If not, it loses its leaderships and leaves the ISRs.
    pub(super) is_alive: bool,
    /// What has become of its replica of a partition.
    pub(super) data_loss: &'a dyn Fn(&TopicImage, i32) -> DataLoss,
}

impl BrokerChange<'_> {
    /// The broker is fenced, and has all its records.
    pub(super) fn fenced(node: NodeId) -> BrokerChange<'static> {
        BrokerChange {
            node,
            is_alive: false,
            data_loss: &|_, _| DataLoss::None,
        }
    }

    /// The broker is unfenced, and has all its records.
    pub(super) fn unfenced(node: NodeId) -> BrokerChange<'static> {
        BrokerChange {
            node,
            is_alive: true,
            data_loss: &|_, _| DataLoss::None,
        }
    }
}

/// Returns the records that update the leaders and ISRs of all partitions of a broker that is
/// fenced, is unfenced or has lost records.
pub(super) fn partition_changes(
    view: DecisionContext<'_>,
    broker_change: &BrokerChange<'_>,
) -> Vec<MetadataRecord> {
    let mut records = Vec::new();
    for topic in view.image.topics_by_id() {
        for (partition_index, partition) in (0..).zip(&topic.partitions) {
            if partition.replicas.contains(&broker_change.node) {
                records.extend(apply_broker_change(
                    view,
                    topic,
                    partition_index,
                    partition,
                    broker_change,
                ));
            }
        }
    }
    records
}

/// Returns the records for one partition after one of its brokers was fenced, was unfenced or has
/// lost records.
///
/// The replica leaves the ISR if it is fenced or has lost records, a new leader is elected if
/// needed, and a possible loss of committed records is recorded. A replica is *complete* if it is
/// in the ISR or an eligible leader replica (ELR).
pub(super) fn apply_broker_change(
    view: DecisionContext<'_>,
    topic: &TopicImage,
    partition_index: i32,
    partition: &PartitionImage,
    broker_change: &BrokerChange<'_>,
) -> Vec<MetadataRecord> {
    let node = broker_change.node;
    let is_complete = partition.isr_and_elr().any(|replica| replica == node);
    let data_loss = if is_complete {
        (broker_change.data_loss)(topic, partition_index)
    } else {
        DataLoss::None
    };
    let is_last_complete = partition.isr_and_elr().count() == 1;
    let is_replicated = partition.replicas.len() > 1;
    let is_lost = match data_loss {
        DataLoss::None | DataLoss::Crashed => false,
        DataLoss::Unsynced => !is_last_complete,
        DataLoss::TailUncertain | DataLoss::DiskReplaced => is_replicated,
        DataLoss::Lost => true,
    };

    let mut next = partition.clone();
    if is_lost || (!broker_change.is_alive && partition.isr.len() > 1) {
        next.isr = next
            .isr
            .iter()
            .copied()
            .filter(|member| *member != node)
            .collect();
    }

    if partition
        .leader
        .is_none_or(|leader| leader == node && (is_lost || !broker_change.is_alive))
    {
        if is_lost {
            next.election_state.eligible = next
                .election_state
                .eligible
                .iter()
                .copied()
                .filter(|replica| *replica != node)
                .collect();
        }
        let may_lead = |member| {
            if member == node {
                broker_change.is_alive
            } else {
                view.image.is_alive(member)
            }
        };
        elect_leader(&mut next, may_lead);
    }

    if !is_replicated && matches!(data_loss, DataLoss::TailUncertain | DataLoss::DiskReplaced) {
        // The only replica goes on with the records it has. Consumers with a stored offset have to
        // learn of that.
        let leader = next.leader;
        set_leader(&mut next, leader);
        next.election_state = next
            .election_state
            .after_unclean_election(next.leader_epoch, Offset::ZERO);
    }

    if is_last_complete && matches!(data_loss, DataLoss::Unsynced) {
        // The loss is noted for the epoch of the partition's next leader.
        let is_elected = next.leader.is_some() && next.leader_epoch > partition.leader_epoch;
        let loss_epoch = if is_elected {
            next.leader_epoch.0
        } else {
            next.leader_epoch.0 + 1
        };
        next.election_state.losses = next.election_state.losses.with_loss(loss_epoch);
        if !is_elected && let leader @ Some(_) = next.leader {
            set_leader(&mut next, leader);
        }
    }

    next.election_state.needs_log_comparison = match data_loss {
        // `change_partition` clears the flag again if the replica does not stay complete.
        DataLoss::Crashed | DataLoss::Unsynced => is_replicated,
        DataLoss::TailUncertain if is_last_complete => is_replicated,
        DataLoss::DiskReplaced | DataLoss::Lost if is_last_complete => false,
        DataLoss::None | DataLoss::TailUncertain | DataLoss::DiskReplaced | DataLoss::Lost => {
            partition.election_state.needs_log_comparison
        }
    };
    view.change_partition(topic, partition_index, next, is_lost.then_some(node))
}

/// Elects a new leader: the first live in-sync replica in replica order, else the first live
/// eligible leader replica (ELR). Elects none while the replicas' logs have to be compared after a
/// crash.
pub(super) fn elect_leader(partition: &mut PartitionImage, may_lead: impl Fn(NodeId) -> bool) {
    let may_elect = !partition.election_state.needs_log_comparison;
    let candidates = || {
        partition
            .replicas
            .iter()
            .copied()
            .filter(|node| may_elect && may_lead(*node))
    };
    let leader = candidates()
        .find(|node| partition.isr.contains(node))
        .or_else(|| candidates().find(|node| partition.election_state.eligible.contains(node)));
    // A partition that stays without a leader keeps its leader epoch.
    if leader.is_some() || partition.leader.is_some() {
        set_leader(partition, leader);
    }
    if let Some(leader) = leader.filter(|leader| !partition.isr.contains(leader)) {
        // The other replicas have to follow the new leader before they rejoin the ISR.
        partition.isr = [leader].into();
    }
}
