//! Takes replicas that cannot write, or that are damaged, out of the leadership or the ISR, so that
//! they do not hold up the others.
//!
//! Invariant: only a member of the ISR takes over, and no partition stops taking records because of
//! a report, unless it needs all its replicas for that.

use super::changes::{DecisionContext, set_leader};
use super::checks::{find_partition, find_partition_at_epoch, invalid_request};
use super::pending_changes::PendingChanges;
use crate::controller_error::ControllerError;
use crate::ids::{NodeId, TopicId};
use crate::image::topic::Reassignment;
use crate::node_list::NodeList;
use crate::placement_control::{PartitionAtEpoch, ReplicaProblem};
use crate::record::MetadataRecord;

/// Handles a broker's report about its replicas, and appends the records to `draft`.
///
/// Replicas in unwritable log directories and those with unrepaired damage lose their leaderships.
/// A stuck follower, which cannot store records, leaves the ISR. A damaged replica is copied anew
/// if another one is intact. A repeated report writes nothing.
pub(super) fn handle_problem_report(
    draft: &mut PendingChanges,
    node: NodeId,
    problem: &ReplicaProblem,
) -> Result<(), ControllerError> {
    let records = match problem {
        ReplicaProblem::UnwritableDirectories(directories)
            if draft.image().unwritable_directories(node) == directories =>
        {
            Vec::new()
        }
        ReplicaProblem::UnwritableDirectories(directories) => {
            draft.append(vec![MetadataRecord::Ailing {
                node,
                directories: directories.clone(),
            }]);
            draft.context().move_leaders_from(node)
        }
        ReplicaProblem::Unrepaired(replicas)
            if draft.image().damaged_replicas(node) == replicas =>
        {
            Vec::new()
        }
        ReplicaProblem::Unrepaired(replicas) => {
            draft.append(vec![MetadataRecord::Damaged {
                node,
                replicas: replicas.clone(),
            }]);
            draft.context().move_leaders_from(node)
        }
        ReplicaProblem::Stuck(partitions) => {
            draft.decide_each_in_context(partitions, |view, target| {
                remove_from_isr(view, node, *target).map(|records| (records, ()))
            });
            Vec::new()
        }
        ReplicaProblem::Damaged {
            topic,
            partition,
            intact: (intact_node, epoch),
        } => rebuild_replica(
            draft.context(),
            node,
            *topic,
            *partition,
            *intact_node,
            *epoch,
        )?,
    };
    draft.append(records);
    Ok(())
}

fn without(nodes: &NodeList, node: NodeId) -> NodeList {
    nodes
        .iter()
        .copied()
        .filter(|other| *other != node)
        .collect()
}

/// Takes a follower out of the ISR, if the others can commit without it.
fn remove_from_isr(
    view: DecisionContext<'_>,
    node: NodeId,
    target: PartitionAtEpoch,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    let (topic, partition) = find_partition_at_epoch(view.image, target)?;
    let mut next = partition.clone();
    next.isr = without(&partition.isr, node);
    let is_follower = partition.leader.is_some_and(|leader| leader != node);
    if !is_follower
        || next.isr.len()
            < view
                .defaults
                .min_in_sync(view.image, topic, target.partition)
    {
        return Ok(Vec::new());
    }
    Ok(view.change_partition(topic, target.partition, next, None))
}

/// Rebuilds the damaged replica on `node`: drops it, which makes that broker give up the files, and
/// begins a reassignment that adds it again. The replica on `intact_node` becomes the leader.
fn rebuild_replica(
    view: DecisionContext<'_>,
    node: NodeId,
    id: TopicId,
    partition_index: i32,
    intact_node: NodeId,
    intact_broker_epoch: i64,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    let (topic, partition) = find_partition(view.image, id, partition_index)?;
    let is_alive =
        !crate::decide::checks::check_broker_epoch(view.image, intact_node, intact_broker_epoch)?
            .fenced;
    let mut next = partition.clone();
    next.replicas = without(&partition.replicas, node);
    next.isr = without(&partition.isr, node);

    let min_isr = view
        .defaults
        .min_in_sync(view.image, topic, partition_index)
        .min(next.replicas.len());
    // An eligible replica has all committed records too, although it is outside the ISR.
    let is_complete = partition.isr_and_elr().any(|other| other == node);
    let has_enough = next.isr.len() >= min_isr || !is_complete;
    let can_start_move =
        partition.leader.is_some() && !topic.reassignments.contains_key(&partition_index);
    if !(is_alive
        && next.isr.contains(&intact_node)
        && has_enough
        && can_start_move
        && partition.replicas.contains(&node))
    {
        return Err(invalid_request(
            "The partition is moving, or too few of its other replicas are in sync.".to_owned(),
        ));
    }

    // A new epoch, so that what the replica has fetched before does not count.
    set_leader(&mut next, Some(intact_node));
    let reassignment = Reassignment {
        origin: partition.replicas.clone(),
        target: partition.replicas.clone(),
    };
    let mut records = view.change_partition(topic, partition_index, next, Some(node));
    records.push(MetadataRecord::Reassignment {
        topic: id,
        partition: partition_index,
        reassignment: Some(reassignment),
    });
    Ok(records)
}
