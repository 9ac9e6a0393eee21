//! Elections on request: Kafka's `ElectLeaders`, unclean elections of the longest log, and the end of a leader that
//! lacks committed records.

use records::{LeaderEpoch, Offset};

use super::changes::{View, lead};
use super::checks::find;
use super::draft::Draft;
use super::partitions::{BrokerChange, DataLoss, elect, partition_change_in};
use crate::ids::{NodeId, TopicId};
use crate::image::topic::{PartitionImage, TopicImage};
use crate::operation::ForcedLeader;
use crate::placement::{Loads, another};
use crate::record::MetadataRecord;
use crate::refusal::Refusal;
use crate::steering::PartitionAtEpoch;

/// A topic, a partition number, and the result of the election there.
type ElectionResult = (TopicId, i32, Result<(), Refusal>);

/// Handles `ElectLeaders`. `None` stands for all partitions, and then the results leave out those that needed no election.
pub(super) fn on_request(
    draft: &mut Draft,
    partitions: Option<&[(TopicId, i32)]>,
    unclean: bool,
) -> Vec<ElectionResult> {
    let all: Vec<(TopicId, i32)>;
    let asked = match partitions {
        Some(asked) => asked,
        None => {
            all = draft
                .image()
                .topics_by_id()
                .flat_map(|topic| {
                    (0..).zip(&topic.partitions).map(|(number, _)| (topic.id, number))
                })
                .collect();
            &all
        }
    };

    let results = draft.each_in_view(asked, |view, (topic, partition)| {
        Ok((elect_one(view, *topic, *partition, unclean)?, ()))
    });
    let elected =
        asked.iter().zip(results).map(|((topic, number), result)| (*topic, *number, result));
    let is_reported = |(_, _, result): &ElectionResult| {
        partitions.is_some() || *result != Err(Refusal::ElectionNotNeeded)
    };
    elected.filter(is_reported).collect()
}

/// Elects the preferred leader of one partition, or with `unclean` a leader for a partition that has none.
fn elect_one(
    view @ View { image, .. }: View<'_>,
    topic: TopicId,
    number: i32,
    unclean: bool,
) -> Result<Vec<MetadataRecord>, Refusal> {
    let (topic, partition) = find(image, topic, number)?;
    let mut next = partition.clone();
    if unclean {
        if partition.leader.is_some() {
            return Err(Refusal::ElectionNotNeeded);
        }
        elect(&mut next, |node| image.is_alive(node));
        if next.leader.is_none() {
            return Err(Refusal::EligibleLeadersNotAvailable);
        }
    } else {
        let preferred = partition.replicas.first().copied();
        if partition.leader == preferred {
            return Err(Refusal::ElectionNotNeeded);
        }
        let leader = preferred
            .filter(|node| image.is_alive(*node) && partition.isr.contains(node))
            .filter(|_| !partition.awaits_comparison())
            .filter(|node| super::tend::is_as_willing(view, (topic, number), partition, *node))
            .ok_or(Refusal::PreferredLeaderNotAvailable)?;
        lead(&mut next, Some(leader));
    }
    Ok(view.change(topic, number, next, None))
}

/// Gives partitions without a leader the replicas that were chosen by comparing their logs.
pub(super) fn force(draft: &mut Draft, choices: &[ForcedLeader]) -> Vec<ElectionResult> {
    let mut loads = Loads::of(draft.image());
    let results =
        draft.each_in_view(choices, |view, choice| Ok((force_one(view, choice, &mut loads)?, ())));
    choices.iter().zip(results).map(|(it, result)| (it.of.topic, it.of.partition, result)).collect()
}

/// Makes the chosen replica the leader and only ISR member of a leaderless partition, and records whether committed records may
/// be lost. If the nodes of all replicas were removed, another node starts with an empty log.
fn force_one(
    view @ View { image, .. }: View<'_>,
    choice: &ForcedLeader,
    loads: &mut Loads,
) -> Result<Vec<MetadataRecord>, Refusal> {
    let number = choice.of.partition;
    if find(image, choice.of.topic, number)?.1.leader.is_some() {
        return Err(Refusal::ElectionNotNeeded);
    }

    let (topic, partition) = in_epoch(view, choice.of)?;
    let mut next = partition.clone();
    let mut records = Vec::new();
    let leader = match choice.leader {
        Some(node) if partition.replicas.contains(&node) && image.is_alive(node) => node,
        None if partition.replicas.iter().all(|node| image.broker(*node).is_none()) => {
            let node = another(image, &[], loads).ok_or(Refusal::EligibleLeadersNotAvailable)?;
            loads.add(&[node]);
            next.replicas =
                [node].into_iter().chain(partition.replicas.iter().skip(1).copied()).collect();
            if topic.reassignments.contains_key(&number) {
                records.push(MetadataRecord::Reassignment {
                    topic: topic.id,
                    partition: number,
                    moving: None,
                });
            }
            node
        }
        Some(_) | None => return Err(Refusal::EligibleLeadersNotAvailable),
    };

    next.leader_epoch = next.leader_epoch.max(LeaderEpoch(choice.last_epoch));
    lead(&mut next, Some(leader));
    next.isr = [leader].into();
    match choice.extends {
        Some(node) if partition.complete().any(|complete| complete == node) => {
            next.safety.awaits_longest = false;
            next.safety.compared_epoch = next.leader_epoch.0;
            // Only a log that was rolled back ends earlier.
            next.safety.settled = next.safety.settled.min(choice.log_end);
            if image.lacks_second_replica(partition) {
                next.safety.losses = next.safety.losses.and(next.leader_epoch.0);
            }
        }
        Some(_) => return Err(Refusal::EligibleLeadersNotAvailable),
        None => {
            next.safety = next.safety.forced(next.leader_epoch, Offset(choice.log_end));
            // A crashed replica goes on without a second one. It lacks records only if its disk was rolled back.
            if partition.awaits_comparison() && partition.complete().any(|node| node == leader) {
                next.safety.compared_epoch = next.leader_epoch.0;
            }
        }
    }

    records.extend(view.change(topic, number, next, None));
    Ok(records)
}

/// Deposes a leader that lacks committed records, as the replica on `witness` reports: a follower has them, or the leader itself
/// cannot open its log. Another complete replica takes over. If there is none, the partition waits for an operator.
pub(super) fn dispute(
    view: View<'_>,
    witness: NodeId,
    led: PartitionAtEpoch,
) -> Result<Vec<MetadataRecord>, Refusal> {
    let (topic, partition) = in_epoch(view, led)?;
    if !partition.replicas.contains(&witness) {
        return Ok(Vec::new());
    }
    let Some(node) = partition.leader else { return Ok(Vec::new()) };
    let broker_change = BrokerChange { node, alive: true, harm: &|_, _| DataLoss::Lost };
    Ok(partition_change_in(view, topic, led.partition, partition, &broker_change))
}

/// Gives the leader of a partition a new epoch.
pub(super) fn renew(view: View<'_>, led: PartitionAtEpoch) -> Result<Vec<MetadataRecord>, Refusal> {
    let (topic, partition) = in_epoch(view, led)?;
    let mut next = partition.clone();
    lead(&mut next, partition.leader);
    Ok(view.change(topic, led.partition, next, None))
}

/// Finds the partition that `led` names. Refuses if its leader epoch is no longer the one in `led`.
pub(super) fn in_epoch(
    view: View<'_>,
    led: PartitionAtEpoch,
) -> Result<(&TopicImage, &PartitionImage), Refusal> {
    let (topic, partition) = find(view.image, led.topic, led.partition)?;
    let given = led.leader_epoch;
    let current = partition.leader_epoch.0;
    if given != current {
        return Err(Refusal::FencedLeaderEpoch { given, current });
    }
    Ok((topic, partition))
}
