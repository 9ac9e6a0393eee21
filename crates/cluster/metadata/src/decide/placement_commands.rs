//! Decides the requests of operators and the balancer about the placement of replicas.
//! [`crate::balance`] plans the moves.
//!
//! The balancer works from an image that may be old, so each of its proposals is checked again
//! here.

use super::balancing::{set_balancer_state, set_placement_mode, start_rebalance};
use super::brokers;
use super::changes::DecisionContext;
use super::checks::{self, find_partition, invalid_request};
use super::defaults::ControllerDefaults;
use super::moves;
use super::pending_changes::PendingChanges;
use super::reconcile;
use super::replica_problems;
use crate::controller_error::ControllerError;
use crate::ids::NodeId;
use crate::image::Image;
use crate::image::topic::{PartitionImage, Reassignment, TopicImage};
use crate::placement_control::{
    BalancerState, Move, MoveReason, PlacementCommand, PlacementMode, RebalanceTrigger,
    ServiceState,
};
use crate::record::MetadataRecord;

/// A node that has not begun to stop after this time is counted on again.
const STOP_RESERVED_MS: i64 = 60_000;

/// The record that reserves the shutdown of `node` for a while, so that two nodes do not stop at
/// once. `known_stopping` are the nodes that were stopping when the caller checked that this stop
/// is safe. Fails if another one has begun since.
pub(super) fn reserve_stop(
    image: &Image,
    node: NodeId,
    now_ms: i64,
    known_stopping: &[NodeId],
) -> Result<MetadataRecord, ControllerError> {
    match image
        .other_stopping_nodes(node, now_ms)
        .into_iter()
        .find(|other| !known_stopping.contains(other))
    {
        Some(other) => Err(invalid_request(format!(
            "Node {other} has just begun to stop."
        ))),
        None => {
            // The reservation ends early when the node is back, because it then has a new node
            // epoch.
            let epoch = image.node_epoch(node);
            let until_ms = now_ms + STOP_RESERVED_MS;
            Ok(MetadataRecord::StopReserved {
                node,
                epoch,
                until_ms,
            })
        }
    }
}

/// Decides a command that manages brokers or the balancing of replicas, such as draining a broker
/// or starting reassignments, and appends its records to `draft`.
pub(super) fn decide_placement_command(
    draft: &mut PendingChanges,
    command: &PlacementCommand,
) -> Result<(), ControllerError> {
    let view @ DecisionContext { image, .. } = draft.context();

    let balancer = image.balancer_state();
    let records = match command {
        PlacementCommand::SetServiceState(node, state) => {
            let records = set_service_state(view, *node, *state)?;
            draft.append(records);
            draft.context().move_leaders_from(*node)
        }
        PlacementCommand::Demote(node, symptom) => {
            image
                .broker(*node)
                .ok_or(ControllerError::UnknownBroker { node: *node })?;
            draft.append(vec![MetadataRecord::Demotion {
                node: *node,
                symptom: *symptom,
            }]);
            draft.context().move_leaders_from(*node)
        }
        PlacementCommand::SetReplicationFactor(name, factor) => {
            set_replication_factor(view, name, *factor)?
        }
        PlacementCommand::Pause(is_paused) => set_balancer_state(
            image,
            BalancerState {
                is_paused: *is_paused,
                ..balancer
            },
        ),
        PlacementCommand::StartRebalance(trigger) => start_rebalance(view, *trigger),
        PlacementCommand::EndRebalance => {
            let is_off = balancer.rebalance == Some(RebalanceTrigger::Automatic)
                && !view.defaults.is_balancing_enabled(image);
            // A rebalance ends only once the controller has no leaders left to spread.
            let is_over = is_off || reconcile::reconcile_partitions(view).is_empty();
            let trigger = if is_over { None } else { balancer.rebalance };
            set_balancer_state(
                image,
                BalancerState {
                    rebalance: trigger,
                    ..balancer
                },
            )
        }
        PlacementCommand::Move(moves) => {
            // An outdated move is left out. The next plan takes the reason into account.
            draft.decide_each_in_context(moves, |view, proposal| {
                begin_move(view, proposal).map(|records| (records, ()))
            });
            Vec::new()
        }
        PlacementCommand::RemoveNode(node) if may_leave(image, view.defaults, *node) => {
            brokers::unregister(view, *node)?.0
        }
        PlacementCommand::RemoveNode(node) => {
            return Err(invalid_request(format!("Node {node} is still needed.")));
        }
        PlacementCommand::ReportProblem(node, epoch, problem) => {
            checks::check_broker_epoch(image, *node, *epoch)?;
            return replica_problems::handle_problem_report(draft, *node, problem);
        }
    };
    draft.append(records);
    Ok(())
}

/// The nodes that are not leaving.
fn remaining_nodes(image: &Image) -> impl Iterator<Item = NodeId> {
    image
        .brokers()
        .map(|broker| broker.id)
        .filter(|node| image.service_state(*node) != ServiceState::Leaving)
}

/// The partitions with a replica on `node`.
fn partitions_on(
    image: &Image,
    node: NodeId,
) -> impl Iterator<Item = (&TopicImage, i32, &PartitionImage)> {
    let partitions = image.topics_by_id().flat_map(|topic| {
        (0..)
            .zip(&topic.partitions)
            .map(move |(partition_index, partition)| (&**topic, partition_index, partition))
    });
    partitions.filter(move |(.., partition)| partition.replicas.contains(&node))
}

/// The `min.insync.replicas` that a partition would have in a cluster of `node_count` brokers.
/// Without a fixed replication factor, its replicas shrink with the cluster.
fn min_isr_with_node_count(
    DecisionContext { image, defaults }: DecisionContext<'_>,
    topic: &TopicImage,
    partition_index: i32,
    node_count: usize,
) -> usize {
    let factor = topic.replication_factor(partition_index);
    defaults.min_isr_for_replica_count(
        image,
        topic,
        if topic.has_fixed_replication_factor {
            factor
        } else {
            factor.min(node_count)
        },
    )
}

/// The records that mark a broker as serving, drained or leaving. It may not leave if it is the
/// last broker, or if a topic would be left with fewer replicas than its `min.insync.replicas`.
fn set_service_state(
    view @ DecisionContext { image, .. }: DecisionContext<'_>,
    node: NodeId,
    state: ServiceState,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    image
        .broker(node)
        .ok_or(ControllerError::UnknownBroker { node })?;
    let old_state = image.service_state(node);
    if old_state == state {
        return Ok(Vec::new());
    }
    if old_state == ServiceState::Leaving && state == ServiceState::Drained {
        return Err(invalid_request(format!(
            "Node {node} is being removed. Undrain it to end that."
        )));
    }

    if state == ServiceState::Leaving {
        let remaining_count = remaining_nodes(image)
            .filter(|other| *other != node)
            .count();
        if remaining_count == 0 {
            return Err(invalid_request(format!(
                "Node {node} is the last node that stays."
            )));
        }

        let would_lack_replicas = |&(topic, partition_index, _): &(&TopicImage, i32, _)| {
            topic.replication_factor(partition_index) > remaining_count
                && min_isr_with_node_count(view, topic, partition_index, remaining_count)
                    > remaining_count
        };
        if let Some((topic, ..)) = partitions_on(image, node).find(would_lack_replicas) {
            return Err(invalid_request(format!(
                "Without node {node}, the topic {} has fewer replicas than its min.insync.replicas. Add a node first, or lower its replication factor and that setting.",
                topic.name
            )));
        }
    }

    let mut records = vec![MetadataRecord::Service {
        node,
        service: state,
    }];
    // Its replicas may have moved away already, so rebalance.
    if old_state == ServiceState::Leaving {
        records.extend(start_rebalance(view, RebalanceTrigger::Requested));
    }
    Ok(records)
}

/// Whether a broker that an operator is removing can be unregistered now. It may still have a
/// replica of a partition that every remaining broker has too.
///
/// Such a partition must not be moving, and must keep `min.insync.replicas` in sync without this
/// broker. It also needs two in sync if two brokers remain.
#[must_use]
pub fn may_leave(image: &Image, defaults: &ControllerDefaults, node: NodeId) -> bool {
    let view = DecisionContext { image, defaults };
    let remaining = Vec::from_iter(remaining_nodes(image));
    let is_replica_dispensable =
        |(topic, partition_index, partition): (&TopicImage, i32, &PartitionImage)| {
            let in_sync = remaining
                .iter()
                .filter(|other| partition.isr.contains(other) && image.is_alive(**other));
            !topic.reassignments.contains_key(&partition_index)
                && remaining
                    .iter()
                    .all(|other| partition.replicas.contains(other))
                && in_sync.count()
                    >= min_isr_with_node_count(view, topic, partition_index, remaining.len())
                        .max(remaining.len().min(2))
        };
    image.service_state(node) == ServiceState::Leaving
        && !remaining.is_empty()
        && partitions_on(image, node).all(is_replica_dispensable)
}

/// The records that set a topic's replication factor, which the balancer then carries out. Rejects
/// a factor above the number of brokers or below `min.insync.replicas`.
pub(super) fn set_replication_factor(
    DecisionContext { image, defaults }: DecisionContext<'_>,
    name: &str,
    factor: u16,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    let topic = image
        .topic(name)
        .ok_or_else(|| ControllerError::UnknownTopic {
            name: name.to_owned(),
        })?;
    let requested = usize::from(factor);
    let node_count = remaining_nodes(image).count();
    let min_isr = defaults.min_isr_for_replica_count(image, topic, requested);
    let reason = if requested > node_count {
        format!(
            "The replication factor cannot be {requested}, because the number of nodes is {node_count}."
        )
    } else if requested < min_isr {
        format!(
            "The replication factor cannot be {requested}, because min.insync.replicas is {min_isr}."
        )
    } else {
        let fixed_record = (!topic.has_fixed_replication_factor)
            .then_some(MetadataRecord::FixedFactor { topic: topic.id });
        return Ok(fixed_record
            .into_iter()
            .chain(set_placement_mode(
                topic,
                PlacementMode::ReplicationFactor(factor),
            ))
            .collect());
    };
    Err(ControllerError::InvalidReplicationFactor { reason })
}

/// The records that begin or cancel a reassignment that the balancer proposes. Empty if the
/// proposal is outdated, or would override a manual assignment although no broker of it is leaving.
fn begin_move(
    view @ DecisionContext { image, .. }: DecisionContext<'_>,
    proposal: &Move,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    let (topic, partition) = find_partition(image, proposal.topic, proposal.partition)?;
    let origin = proposal.origin.clone();
    let target = proposal.target.clone();
    let is_cancel = proposal.reason == MoveReason::Cancel;
    let is_current = match topic.reassignments.get(&proposal.partition) {
        Some(running) => {
            let has_all_targets = target.iter().all(|node| partition.replicas.contains(node));
            is_cancel
                && running.origin == origin
                && (target == origin || (has_all_targets && target.len() == running.target.len()))
        }
        None => !is_cancel && partition.replicas == origin && !image.balancer_state().is_paused,
    };

    let is_allowed = topic.placement_mode != PlacementMode::Manual
        || origin
            .iter()
            .any(|node| image.service_state(*node) == ServiceState::Leaving);
    if !is_current
        || !is_allowed
        || target.is_empty()
        || !proposal
            .adding_replicas()
            .all(|node| image.accepts_replicas(node))
    {
        return Ok(Vec::new());
    }

    let action = if is_cancel {
        moves::MoveAction::Cancel
    } else {
        moves::MoveAction::Start
    };
    let mut records = moves::apply_reassignment(
        view,
        topic,
        proposal.partition,
        partition,
        Reassignment { origin, target },
        action,
    )?;

    for &(node, directory) in &proposal.directories {
        // A replica in its node's first directory needs no record.
        let is_extra_directory = image
            .directories(node)
            .iter()
            .skip(1)
            .any(|listed| listed.id == directory);
        if is_extra_directory && proposal.adding_replicas().any(|added| added == node) {
            records.push(MetadataRecord::PartitionDirectory {
                topic: topic.id,
                partition: proposal.partition,
                node,
                directory,
            });
        }
    }
    Ok(records)
}
