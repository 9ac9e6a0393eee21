//! The moves that must happen: away from nodes that leave, stay dead or fill up, and to another
//! number of replicas.

use std::cmp::Reverse;

use super::model::{ClusterModel, SizedPartition};
use crate::ids::NodeId;
use crate::placement_control::{MoveReason, PlacementMode, ServiceState};

/// Plans to cancel the running reassignments that cannot finish, because a new replica's broker is
/// gone, leaving or out of disk. The next plan finds another broker.
///
/// Also cancels a change of the replication factor that an operator has reverted.
pub(super) fn cancel_stuck_moves(model: &mut ClusterModel<'_>) {
    let image = model.image;
    for model_index in 0..model.partitions.len() {
        let SizedPartition {
            topic,
            partition_index,
            image: partition,
            ..
        } = model.partitions[model_index];
        let Some(reassignment) = topic.reassignments.get(&partition_index) else {
            continue;
        };
        let is_leaving = |node: &NodeId| image.service_state(*node) == ServiceState::Leaving;
        let dead_nodes = model.input.dead_nodes;
        let is_gone = |node: &NodeId| image.broker(*node).is_none() || dead_nodes.contains(node);
        let cannot_catch_up = |node: &NodeId| {
            let is_unwritable = image
                .directory_of(topic, partition_index, *node)
                .is_some_and(|id| image.unwritable_directories(*node).contains(&id));

            !reassignment.origin.contains(node)
                && !partition.isr.contains(node)
                && (is_gone(node) || is_unwritable || is_leaving(node))
        };

        // An operator's manual assignment is overridden only to let a broker leave.
        let may_cancel = topic.placement_mode != PlacementMode::Manual
            || reassignment.origin.iter().any(is_leaving);
        let has_factor = |nodes: &[NodeId]| matches!(topic.placement_mode, PlacementMode::ReplicationFactor(factor) if usize::from(factor) == nodes.len());
        let is_reverted = has_factor(&reassignment.origin) && !has_factor(&reassignment.target);
        if may_cancel && (is_reverted || reassignment.target.iter().any(cannot_catch_up)) {
            model.get_or_add_move(model_index, reassignment.origin.clone(), MoveReason::Cancel);
        } else if may_cancel
            && reassignment
                .target
                .iter()
                .all(|node| is_gone(node) || partition.isr.contains(node))
            && let Some(lost_replica) = reassignment
                .target
                .iter()
                .find(|node| !partition.isr.contains(node))
            && let Some(substitute) = partition
                .isr
                .iter()
                .find(|node| !reassignment.target.contains(node))
        {
            // All live targets are in sync, but one target's broker is gone. An in-sync replica
            // that was to be dropped stays in its place.
            let swap = |node: &NodeId| {
                if node == lost_replica {
                    *substitute
                } else {
                    *node
                }
            };
            model
                .get_or_add_move(model_index, reassignment.origin.clone(), MoveReason::Cancel)
                .target = reassignment.target.iter().map(swap).collect();
        }
    }
}

/// Why the replica of `partition` must leave `broker`, or `None` if it may stay. Both are indexes
/// into the model.
fn eviction_reason(
    model: &ClusterModel<'_>,
    partition: usize,
    broker: usize,
) -> Option<MoveReason> {
    let broker = &model.brokers[broker];
    let is_pinned = model.partitions[partition].topic.placement_mode == PlacementMode::Manual;
    match broker.service {
        ServiceState::Leaving => Some(MoveReason::Removal),
        ServiceState::Serving if !is_pinned && model.input.dead_nodes.contains(&broker.id) => {
            Some(MoveReason::DeadNode)
        }
        // A drained node is down on purpose.
        ServiceState::Serving | ServiceState::Drained => None,
    }
}

/// The best broker for a new replica of `partition`, as an index into the model. The replica
/// replaces the one on `source`, or is an additional one if that is `None`.
///
/// Brokers rank by fewest replicas in their rack, then by disk headroom, then by not being drained,
/// then by load.
fn best_destination(
    model: &ClusterModel<'_>,
    partition: usize,
    source: Option<usize>,
) -> Option<usize> {
    let is_large = model.weight(partition) > 0;
    let ranked = model
        .brokers
        .iter()
        .enumerate()
        .filter_map(|(destination, broker)| {
            let lacks_headroom = !model.has_headroom(
                partition,
                model.disk_for_new_replica(partition, destination)?,
            );
            // Bytes decide only for a large replica. A broker's weight is the bytes of its large
            // replicas.
            let load = (
                if is_large { broker.weight } else { 0 },
                broker.replica_count,
            );
            Some((
                (
                    model.replicas_in_rack(partition, destination, source),
                    lacks_headroom,
                    broker.service != ServiceState::Serving,
                    load,
                ),
                destination,
            ))
        });
    ranked.min().map(|(_, destination)| destination)
}

fn replica_brokers(model: &ClusterModel<'_>, partition: usize) -> Vec<usize> {
    model
        .planned_replicas(partition)
        .iter()
        .filter_map(|node| model.broker_index(*node))
        .collect()
}

/// Plans the moves that give partitions the replication factor that an operator has set, and that
/// replace replicas on leaving or dead brokers. Counts the partitions that cannot move in
/// `plan.blocked`.
pub(super) fn replace_and_resize(model: &mut ClusterModel<'_>) {
    let has_evictions = model
        .brokers
        .iter()
        .any(|broker| broker.service == ServiceState::Leaving)
        || !model.input.dead_nodes.is_empty();
    for partition in 0..model.partitions.len() {
        let sized = model.partitions[partition];
        let replication_factor = match sized.topic.placement_mode {
            PlacementMode::ReplicationFactor(replication_factor) => usize::from(replication_factor),
            PlacementMode::Automatic | PlacementMode::Manual => sized.image.replicas.len(),
        };
        if model.is_plan_full() {
            return;
        }
        if sized.is_moving() || (replication_factor == sized.image.replicas.len() && !has_evictions)
        {
            continue;
        }

        let is_done = if model.can_start_move(partition) {
            // `&` does not short-circuit: replicas are replaced even if the resize is blocked.
            change_replication_factor(model, partition, replication_factor)
                & replace_evicted_replicas(model, partition)
        } else {
            // The partition cannot move now. It counts as blocked only if it has to move.
            replication_factor == sized.image.replicas.len()
                && replica_brokers(model, partition)
                    .iter()
                    .all(|broker| eviction_reason(model, partition, *broker).is_none())
        };
        if !is_done {
            model.plan.blocked += 1;
        }
    }
}

/// Plans to drop or add replicas until `partition` (an index into the model) has
/// `replication_factor` of them. Returns whether it reaches that number.
fn change_replication_factor(
    model: &mut ClusterModel<'_>,
    partition: usize,
    replication_factor: usize,
) -> bool {
    while model.planned_replicas(partition).len() > replication_factor {
        let SizedPartition {
            topic,
            partition_index,
            image,
            ..
        } = model.partitions[partition];
        let is_large = model.weight(partition) > 0;
        // Drop first a replica that is out of sync, then a damaged one, one that must leave anyway,
        // one in a shared rack, one on a loaded broker.
        let worst = replica_brokers(model, partition)
            .into_iter()
            .max_by_key(|&source| {
                let broker = &model.brokers[source];
                let load = (
                    if is_large { broker.weight } else { 0 },
                    broker.replica_count,
                );
                (
                    !image.isr.contains(&broker.id),
                    model.image.is_damaged(broker.id, topic.id, partition_index),
                    eviction_reason(model, partition, source).is_some(),
                    model.replicas_in_rack(partition, source, None),
                    load,
                )
            });
        let Some(worst) = worst else { return false };
        model.plan_move(partition, Some(worst), None, MoveReason::Factor);
    }
    while model.planned_replicas(partition).len() < replication_factor {
        let Some(destination) = best_destination(model, partition, None) else {
            return false;
        };
        model.plan_move(partition, None, Some(destination), MoveReason::Factor);
    }
    true
}

/// Plans a new broker for each replica of `partition` (an index into the model) whose broker is
/// leaving or dead. Returns whether all of them can leave.
fn replace_evicted_replicas(model: &mut ClusterModel<'_>, partition: usize) -> bool {
    let mut is_done = true;
    for source in replica_brokers(model, partition) {
        let Some(reason) = eviction_reason(model, partition, source) else {
            continue;
        };
        match best_destination(model, partition, Some(source)) {
            Some(destination) => {
                model.plan_move(partition, Some(source), Some(destination), reason);
            }
            // A leaving broker needs no replacement if all remaining brokers have the partition in
            // sync.
            None => {
                is_done &=
                    reason == MoveReason::Removal && is_in_sync_on_all_staying(model, partition);
            }
        }
    }
    is_done
}

/// Whether every node that stays has the partition in sync, so that a node may leave with its
/// replica.
fn is_in_sync_on_all_staying(model: &ClusterModel<'_>, partition: usize) -> bool {
    let mut remaining_brokers = model
        .brokers
        .iter()
        .filter(|broker| broker.service != ServiceState::Leaving);
    remaining_brokers.all(|broker| model.partitions[partition].image.isr.contains(&broker.id))
}

/// Plans to move the largest replicas off disks that are nearly full or unwritable, to disks with
/// free space. Brokers and partitions are indexes into the balancer's model.
pub(super) fn relieve_full_disks(model: &mut ClusterModel<'_>) {
    let image = model.image;
    for source in 0..model.brokers.len() {
        let node = model.brokers[source].id;
        let is_full = |model: &ClusterModel<'_>, disk: &crate::balance::input::DiskUsage| {
            disk.used_percent_with(0) >= model.input.full_percent
                || image.unwritable_directories(node).contains(&disk.id)
        };
        if !model.brokers[source]
            .disks
            .iter()
            .any(|disk| is_full(model, disk))
        {
            continue;
        }

        let is_on_broker = |partition: &usize| {
            model.partitions[*partition].bytes > 0
                && model.partitions[*partition].image.replicas.contains(&node)
        };
        let mut partitions = Vec::from_iter((0..model.partitions.len()).filter(is_on_broker));

        // Replicas that are on their way out count first, or each plan would move as many again.
        partitions.sort_by_key(|partition| {
            (
                !model.partitions[*partition].is_moving(),
                Reverse(model.partitions[*partition].bytes),
            )
        });
        for partition in partitions {
            let Some(disk) = model
                .current_disk(partition, source)
                .filter(|disk| is_full(model, disk) && !model.is_plan_full())
                .map(|disk| disk.id)
            else {
                continue;
            };

            let SizedPartition {
                topic,
                partition_index,
                bytes,
                ..
            } = model.partitions[partition];
            let is_moving_away = match topic.reassignments.get(&partition_index) {
                Some(reassignment) => !reassignment.target.contains(&node),
                None if !model.planned_replicas(partition).contains(&node) => true,
                None => model.is_movable(partition) && move_to_free_disk(model, partition, source),
            };
            // Count the space as free, so that the moves stop once the disk is below its limit.
            model.brokers[source]
                .disks
                .iter_mut()
                .filter(|usage| is_moving_away && usage.id == disk)
                .for_each(|usage| usage.free += bytes);
        }
    }
}

/// Plans to move the replica of `partition` from the broker `source` to a disk with headroom,
/// without putting the partition on fewer racks. Both are indexes into the model. Returns whether
/// there is such a disk.
fn move_to_free_disk(model: &mut ClusterModel<'_>, partition: usize, source: usize) -> bool {
    let is_better = |destination: &usize| {
        model
            .disk_for_new_replica(partition, *destination)
            .is_some_and(|disk| model.has_headroom(partition, disk))
            && model.replicas_in_rack(partition, *destination, Some(source))
                <= model.replicas_in_rack(partition, source, Some(source))
    };
    let destination = (0..model.brokers.len())
        .filter(is_better)
        .min_by_key(|destination| model.brokers[*destination].weight);
    let Some(destination) = destination else {
        return false;
    };

    model.plan_move(
        partition,
        Some(source),
        Some(destination),
        MoveReason::FullDisk,
    );
    true
}
