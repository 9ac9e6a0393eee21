//! Elections on request: Kafka's `ElectLeaders`, unclean elections of the longest log, and the end
//! of a leader that lacks committed records.

use records::{LeaderEpoch, Offset};

use super::changes::{DecisionContext, set_leader};
use super::checks::{find_partition, find_partition_at_epoch};
use super::mutant::{Mutant, is_injected};
use super::partitions::{BrokerChange, DataLoss, apply_broker_change, elect_leader};
use super::pending_changes::PendingChanges;
use crate::controller_error::ControllerError;
use crate::ids::{NodeId, TopicId};
use crate::operation::ForcedLeader;
use crate::placement::{BrokerLoads, best_broker_for_replica};
use crate::placement_control::PartitionAtEpoch;
use crate::record::MetadataRecord;

/// A topic, a partition number, and the result of the election there.
type ElectionResult = (TopicId, i32, Result<(), ControllerError>);

/// The election type of Kafka's `ElectLeaders`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ElectionType {
    Preferred,
    Unclean,
}

/// Handles `ElectLeaders`. `None` stands for all partitions, and then the results leave out those
/// that needed no election.
pub(super) fn elect_leaders(
    draft: &mut PendingChanges,
    partitions: Option<&[(TopicId, i32)]>,
    election_type: ElectionType,
) -> Vec<ElectionResult> {
    let all_partitions: Vec<(TopicId, i32)>;
    let requested = match partitions {
        Some(requested) => requested,
        None => {
            all_partitions = draft
                .image()
                .topics_by_id()
                .flat_map(|topic| {
                    (0..)
                        .zip(&topic.partitions)
                        .map(|(partition_index, _)| (topic.id, partition_index))
                })
                .collect();
            &all_partitions
        }
    };

    let results = draft.decide_each_in_context(requested, |view, (topic, partition)| {
        Ok((
            elect_partition_leader(view, *topic, *partition, election_type)?,
            (),
        ))
    });
    let elections = requested
        .iter()
        .zip(results)
        .map(|((topic, partition_index), result)| (*topic, *partition_index, result));
    let is_reported = |(_, _, result): &ElectionResult| {
        partitions.is_some() || *result != Err(ControllerError::ElectionNotNeeded)
    };
    elections.filter(is_reported).collect()
}

/// Handles `ElectLeaders` for one partition.
///
/// A preferred election needs the first replica to be alive and in sync. That replica must not be
/// slow, drained or damaged, unless the leader is too. An unclean election here loses nothing: it
/// elects only a live ISR or ELR member.
fn elect_partition_leader(
    view @ DecisionContext { image, .. }: DecisionContext<'_>,
    topic: TopicId,
    partition_index: i32,
    election_type: ElectionType,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    let (topic, partition) = find_partition(image, topic, partition_index)?;
    let mut next = partition.clone();
    if election_type == ElectionType::Unclean {
        if partition.leader.is_some() {
            return Err(ControllerError::ElectionNotNeeded);
        }
        elect_leader(&mut next, |node| image.is_alive(node));
        if next.leader.is_none() {
            return Err(ControllerError::EligibleLeadersNotAvailable);
        }
    } else {
        let preferred = partition.replicas.first().copied();
        if partition.leader == preferred {
            return Err(ControllerError::ElectionNotNeeded);
        }
        // After a crash, only a comparison of the replicas' logs may choose the leader.
        let leader = preferred
            .filter(|node| image.is_alive(*node) && partition.isr.contains(node))
            .filter(|_| !partition.awaits_log_comparison())
            .filter(|node| {
                super::reconcile::is_as_fit_as_leader(
                    view,
                    (topic, partition_index),
                    partition,
                    *node,
                )
            })
            .ok_or(ControllerError::PreferredLeaderNotAvailable)?;
        set_leader(&mut next, Some(leader));
    }
    Ok(view.change_partition(topic, partition_index, next, None))
}

/// Gives leaderless partitions the leaders that were chosen by comparing the logs of their
/// replicas. Returns one result for each.
pub(super) fn force_leaders(
    draft: &mut PendingChanges,
    choices: &[ForcedLeader],
) -> Vec<ElectionResult> {
    let mut loads = BrokerLoads::of(draft.image());
    let results = draft.decide_each_in_context(choices, |view, choice| {
        Ok((force_leader(view, choice, &mut loads)?, ()))
    });
    choices
        .iter()
        .zip(results)
        .map(|(choice, result)| (choice.partition.topic, choice.partition.partition, result))
        .collect()
}

/// Makes the chosen replica the leader and only ISR member of a leaderless partition, and records
/// whether committed records may be lost. If the brokers of all replicas were removed, another
/// broker starts with an empty log.
fn force_leader(
    view @ DecisionContext { image, .. }: DecisionContext<'_>,
    choice: &ForcedLeader,
    loads: &mut BrokerLoads,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    let partition_index = choice.partition.partition;
    if find_partition(image, choice.partition.topic, partition_index)?
        .1
        .leader
        .is_some()
    {
        return Err(ControllerError::ElectionNotNeeded);
    }

    let (topic, partition) = find_partition_at_epoch(view.image, choice.partition)?;
    let mut next = partition.clone();
    let mut records = Vec::new();
    let leader = match choice.leader {
        Some(node) if partition.replicas.contains(&node) && image.is_alive(node) => node,
        None if partition
            .replicas
            .iter()
            .all(|node| image.broker(*node).is_none()) =>
        {
            let node = best_broker_for_replica(image, &[], loads)
                .ok_or(ControllerError::EligibleLeadersNotAvailable)?;
            loads.add(&[node]);
            next.replicas = [node]
                .into_iter()
                .chain(partition.replicas.iter().skip(1).copied())
                .collect();
            if topic.reassignments.contains_key(&partition_index) {
                records.push(MetadataRecord::Reassignment {
                    topic: topic.id,
                    partition: partition_index,
                    reassignment: None,
                });
            }
            node
        }
        Some(_) | None => return Err(ControllerError::EligibleLeadersNotAvailable),
    };

    next.leader_epoch = next.leader_epoch.max(LeaderEpoch(choice.last_epoch));
    set_leader(&mut next, Some(leader));
    next.isr = [leader].into();
    match choice.contains_log_of {
        // The leader has the whole log of an ISR or ELR member, so the election is clean.
        Some(node) if partition.isr_and_elr().any(|replica| replica == node) => {
            next.election_state.log_comparison_epoch = next.leader_epoch.0;
            // Only a log whose disk was rolled back ends earlier.
            next.election_state.replicated_offset =
                next.election_state.replicated_offset.min(choice.log_end);
            if image.lacks_second_replica(partition) {
                next.election_state.losses =
                    next.election_state.losses.with_loss(next.leader_epoch.0);
            }
        }
        Some(_) => return Err(ControllerError::EligibleLeadersNotAvailable),
        None => {
            next.election_state = next
                .election_state
                .after_unclean_election(next.leader_epoch, Offset(choice.log_end));
            // A crashed replica goes on without a second one. It lacks records only if it was the
            // straggler, or its disk was rolled back.
            if partition.awaits_log_comparison()
                && partition.isr_and_elr().any(|node| node == leader)
            {
                next.election_state.log_comparison_epoch = next.leader_epoch.0;
            }
        }
    }

    // The replicas that stay eligible may be shorter than the winner, so they must not succeed it
    // without another comparison. `change_partition` clears the flag once none is left.
    next.election_state.needs_log_comparison =
        partition.awaits_log_comparison() && !is_injected(Mutant::ComparisonForgetsCrash);

    records.extend(view.change_partition(topic, partition_index, next, None));
    Ok(records)
}

/// Deposes a leader that lacks committed records, as the replica on `reporter` has found: a
/// follower has them, or the leader itself cannot open its log.
///
/// Another ISR or ELR member takes over. If there is none, the partition waits for an operator.
pub(super) fn depose_leader(
    view: DecisionContext<'_>,
    reporter: NodeId,
    target: PartitionAtEpoch,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    let (topic, partition) = find_partition_at_epoch(view.image, target)?;
    if !partition.replicas.contains(&reporter) {
        return Ok(Vec::new());
    }
    let Some(node) = partition.leader else {
        return Ok(Vec::new());
    };
    // The leader's broker stays alive; only this replica is treated as having lost its records.
    let broker_change = BrokerChange {
        node,
        is_alive: true,
        data_loss: &|_, _| DataLoss::Lost,
    };
    Ok(apply_broker_change(
        view,
        topic,
        target.partition,
        partition,
        &broker_change,
    ))
}

/// Gives the leader of a partition a new epoch.
pub(super) fn bump_leader_epoch(
    view: DecisionContext<'_>,
    target: PartitionAtEpoch,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    let (topic, partition) = find_partition_at_epoch(view.image, target)?;
    let mut next = partition.clone();
    set_leader(&mut next, partition.leader);
    Ok(view.change_partition(topic, target.partition, next, None))
}
