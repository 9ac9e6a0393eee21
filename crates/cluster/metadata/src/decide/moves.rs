//! Moves of replicas: to other brokers (KIP-455), and to another log directory of the same broker
//! (KIP-113).
//!
//! A move to other brokers adds the new replicas outside the ISR, where they catch up like any
//! follower. Once they are in sync, [`super::reconcile_partitions`] drops the old ones. To cancel
//! is to end the move at its origin.
//!
//! Invariant: the end of a move leaves a member of the ISR, and elects only such a member. So it
//! loses no committed record, even if the topic allows unclean elections. If two replicas have all
//! committed records and the target has room for two, two keep them. A move down to one or two
//! replicas ends only once the leader has confirmed that none is a straggler.

use super::changes::{DecisionContext, set_leader};
use super::checks::{find_partition, find_partition_at_epoch};
use super::mutant::{Mutant, is_injected};
use super::topics::check_assignments;
use crate::controller_error::ControllerError;
use crate::ids::NodeId;
use crate::image::Image;
use crate::image::topic::{PartitionImage, Reassignment, TopicImage};
use crate::node_list::NodeList;
use crate::operation::{DirectoryChange, NewReplicas};
use crate::placement_control::{PartitionAtEpoch, PlacementMode};
use crate::record::MetadataRecord;

/// What a request does to the reassignment of a partition.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MoveAction {
    /// Starts it, or gives it another target.
    Start,
    Cancel,
}

/// Handles `AlterPartitionReassignments` for one partition: begins a reassignment, gives it another
/// target, or cancels it.
pub(super) fn reassign(
    view @ DecisionContext { image, .. }: DecisionContext<'_>,
    request: &NewReplicas,
    may_change_factor: bool,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    let unknown = || ControllerError::UnknownTopic {
        name: request.topic.clone(),
    };
    let (topic, partition) = find_partition(
        image,
        image.topic(&request.topic).ok_or_else(unknown)?.id,
        request.partition,
    )?;
    let running = topic.reassignments.get(&request.partition);
    let origin = running
        .map_or(&partition.replicas, |running| &running.origin)
        .clone();
    let target = match &request.replicas {
        None => running.ok_or(ControllerError::NotMoving)?.origin.clone(),
        Some(target) if running.is_none() && **target == *origin => return Ok(Vec::new()),
        Some(target) => {
            check_assignments(image, &[target], None)?;
            let old_count = running.map_or(origin.len(), |running| running.target.len());
            let new_count = target.len();
            if old_count != new_count && !may_change_factor {
                let reason =
                    format!("The number of replicas would change from {old_count} to {new_count}.");
                return Err(ControllerError::InvalidReplicationFactor { reason });
            }
            target.as_slice().into()
        }
    };

    let reassignment = Reassignment { origin, target };
    let action = if request.replicas.is_none() {
        MoveAction::Cancel
    } else {
        MoveAction::Start
    };
    let mut records = apply_reassignment(
        view,
        topic,
        request.partition,
        partition,
        reassignment,
        action,
    )?;

    // An operator's assignment fixes the replication factor and makes the placement manual.
    // Otherwise the controller would undo what the operator chose.
    if !topic.has_fixed_replication_factor && request.replicas.is_some() {
        records.push(MetadataRecord::FixedFactor { topic: topic.id });
    }
    if request.replicas.is_some() {
        records.extend(crate::decide::balancing::set_placement_mode(
            topic,
            PlacementMode::Manual,
        ));
    }
    Ok(records)
}

/// Adds the target replicas of a reassignment to a partition, and completes the reassignment at
/// once if that is safe. Rejects a cancellation that cannot complete at once.
pub(super) fn apply_reassignment(
    view @ DecisionContext { image, .. }: DecisionContext<'_>,
    topic: &TopicImage,
    partition_index: i32,
    partition: &PartitionImage,
    reassignment: Reassignment,
    action: MoveAction,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    let is_cancel = action == MoveAction::Cancel;
    let mut next = partition.clone();
    let adding_replicas = reassignment
        .target
        .iter()
        .filter(|node| !partition.replicas.contains(node));
    next.replicas = partition
        .replicas
        .iter()
        .chain(adding_replicas)
        .copied()
        .collect();
    next.partition_epoch += 1;

    // Without a leader, every old replica may be needed for an unclean election.
    let has_ended = (is_cancel || next.leader.is_some())
        && try_complete_reassignment(image, &mut next, &reassignment);
    // The caller of a cancellation expects the original replicas at once, so it cannot wait.
    if is_cancel && !has_ended {
        return Err(ControllerError::InvalidReplicaAssignment {
            reason: "Too few of the original replicas are in sync to cancel the move.".to_owned(),
        });
    }
    let reassignment = (!has_ended).then_some(reassignment);
    let mut records = view.change_partition(topic, partition_index, next, None);
    records.push(MetadataRecord::Reassignment {
        topic: topic.id,
        partition: partition_index,
        reassignment,
    });
    Ok(records)
}

/// Completes a reassignment if that is safe, and needs no confirmation of the leader. Returns
/// whether it did.
pub(super) fn try_complete_reassignment(
    image: &Image,
    partition: &mut PartitionImage,
    reassignment: &Reassignment,
) -> bool {
    if reassignment.needs_sync_confirmation() && !is_injected(Mutant::LastReplicaIsUnconfirmed) {
        return false;
    }
    try_reduce_to_target(image, partition, reassignment)
}

/// Handles a leader's confirmation that all in-sync replicas have synced all committed records:
/// completes the partition's reassignment, if that is safe.
///
/// The confirmation holds for the whole leader epoch. The leader allows no straggler during a
/// reassignment, and the end of one begins a new epoch.
pub(super) fn confirm_sync(
    view: DecisionContext<'_>,
    target: PartitionAtEpoch,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    let (topic, partition) = find_partition_at_epoch(view.image, target)?;
    let reassignment = topic
        .reassignments
        .get(&target.partition)
        .ok_or(ControllerError::NotMoving)?;
    let mut next = partition.clone();
    let has_ended = try_reduce_to_target(view.image, &mut next, reassignment);
    if !has_ended {
        return Ok(Vec::new());
    }

    let mut records = view.change_partition(topic, target.partition, next, None);
    records.push(MetadataRecord::Reassignment {
        topic: topic.id,
        partition: target.partition,
        reassignment: None,
    });
    Ok(records)
}

/// Reduces the partition's replicas to the target of a reassignment, if that is safe. Returns
/// whether it did.
///
/// All new replicas must be in sync. The ISR must not get smaller than the in-sync part of the
/// origin, nor smaller than two, unless it or the target is smaller already. If two replicas have
/// all committed records (ISR or ELR), two must remain.
fn try_reduce_to_target(
    image: &Image,
    partition: &mut PartitionImage,
    reassignment: &Reassignment,
) -> bool {
    let Reassignment { origin, target } = reassignment;
    if partition.awaits_log_comparison() {
        // Any replica may turn out to have the longest log.
        return false;
    }

    let is_in_sync = |node: &NodeId| partition.isr.contains(node);
    let new_isr: NodeList = target.iter().copied().filter(is_in_sync).collect();
    let origin_in_sync = origin.iter().copied().filter(is_in_sync).count();
    let min_in_sync = origin_in_sync
        .max(2)
        .min(partition.isr.len())
        .min(target.len())
        .max(1);
    if new_isr.len() < min_in_sync
        || !target
            .iter()
            .all(|node| origin.contains(node) || is_in_sync(node))
    {
        return false;
    }

    let complete_replicas = Vec::from_iter(image.complete_replicas(partition));
    let complete_in_target = complete_replicas
        .iter()
        .filter(|node| target.contains(node))
        .count();
    if complete_in_target < complete_replicas.len().min(target.len()).min(2) {
        return false;
    }

    let retained_leader = partition.leader.filter(|leader| new_isr.contains(leader));
    // A new epoch even for the same leader: a dropped replica deletes its records. If it is added
    // again, what it has fetched before must not count.
    set_leader(
        partition,
        retained_leader.or_else(|| new_isr.iter().copied().find(|node| image.is_alive(*node))),
    );
    partition.replicas = target.clone();
    partition.isr = new_isr;
    true
}

/// Records the log directory of a replica that has moved within its broker (KIP-113). A leader
/// begins a new epoch, in which its followers report again.
pub(super) fn change_directory(
    image: &Image,
    change: &DirectoryChange,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    let DirectoryChange {
        topic,
        partition,
        partition_epoch: requested_epoch,
        node,
        broker_epoch,
        directory,
    } = *change;
    crate::decide::checks::check_broker_epoch(image, node, broker_epoch)?;
    let mut next = find_partition(image, topic, partition)?.1.clone();
    if requested_epoch != next.partition_epoch {
        return Err(ControllerError::InvalidUpdateVersion {
            given: requested_epoch,
            current: next.partition_epoch,
        });
    }

    if !next.replicas.contains(&node)
        || image
            .directories(node)
            .iter()
            .all(|listed| listed.id != directory)
    {
        let reason = format!("Broker {node} does not have this replica or this log directory.");
        return Err(ControllerError::InvalidRequest { reason });
    }

    if next.leader == Some(node) {
        set_leader(&mut next, Some(node));
    }

    next.partition_epoch += 1;
    Ok(vec![
        MetadataRecord::partition_change(topic, partition, next),
        MetadataRecord::PartitionDirectory {
            topic,
            partition,
            node,
            directory,
        },
    ])
}
