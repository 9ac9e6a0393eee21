//! Elections on request: Kafka's `ElectLeaders`, unclean elections of the longest log, and the end of a leader that
//! lacks committed records.

use records::{LeaderEpoch, Offset};

use super::changes::{View, lead};
use super::checks::find;
use super::draft::Draft;
use super::partitions::{Harm, Turn, elect, follow_in};
use crate::ids::{NodeId, TopicId};
use crate::image::topic::{PartitionImage, TopicImage};
use crate::operation::ForcedLeader;
use crate::placement::{Loads, another};
use crate::record::MetadataRecord;
use crate::refusal::Refusal;
use crate::steering::Led;

type Elected = (TopicId, i32, Result<(), Refusal>);

pub(super) fn on_request(
    draft: &mut Draft,
    partitions: Option<&[(TopicId, i32)]>,
    unclean: bool,
) -> Vec<Elected> {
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
        Ok((one(view, *topic, *partition, unclean)?, ()))
    });
    let elected =
        asked.iter().zip(results).map(|((topic, number), result)| (*topic, *number, result));
    let is_news = |(_, _, result): &Elected| {
        partitions.is_some() || *result != Err(Refusal::ElectionNotNeeded)
    };
    elected.filter(is_news).collect()
}

fn one(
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
        elect(&mut next, |node| image.is_alive(node), || !image.is_upgraded());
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

/// Gives partitions without a leader the replicas that their logs have spoken for.
pub(super) fn force(draft: &mut Draft, choices: &[ForcedLeader]) -> Vec<Elected> {
    let mut loads = Loads::of(draft.image());
    let results =
        draft.each_in_view(choices, |view, choice| Ok((force_one(view, choice, &mut loads)?, ())));
    choices.iter().zip(results).map(|(it, result)| (it.of.topic, it.of.partition, result)).collect()
}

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

/// A leader lacks committed records: a follower has them, or the leader itself cannot open its log. Another
/// complete replica takes over. If there is none, the partition waits for a person.
pub(super) fn dispute(
    view: View<'_>,
    witness: NodeId,
    led: Led,
) -> Result<Vec<MetadataRecord>, Refusal> {
    let (topic, partition) = in_epoch(view, led)?;
    let deposed = partition.leader.filter(|_| partition.replicas.contains(&witness));
    let Some(node) = deposed else { return Ok(Vec::new()) };
    let turn = Turn { node, alive: true, harm: &|_, _| Harm::Lost };
    Ok(follow_in(view, topic, led.partition, partition, &turn))
}

/// The partition, if it is still in that leader epoch.
pub(super) fn in_epoch(
    view: View<'_>,
    led: Led,
) -> Result<(&TopicImage, &PartitionImage), Refusal> {
    let (topic, partition) = find(view.image, led.topic, led.partition)?;
    let given = led.leader_epoch;
    let current = partition.leader_epoch.0;
    if given != current {
        return Err(Refusal::FencedLeaderEpoch { given, current });
    }
    Ok((topic, partition))
}
