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

/// What has become of a replica's records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Harm {
    None,
    /// Its process crashed, which costs a synced topic nothing. But a snapshot of a running node looks the same, so a
    /// replica that stays complete leads only if no live one has more.
    Crashed,
    /// The same on a relaxed topic. The replica stays complete only if no other one does.
    Unsynced,
    /// The last ones may be missing. If no other replica is complete, the longest of all logs leads.
    Doubt,
    /// A person has given up its disk. A partition with a single replica starts empty.
    Replaced,
    /// They are missing, and may be on a disk that is not mounted, or in a backup.
    Lost,
}

/// What happens to a broker.
pub(super) struct Turn<'a> {
    pub(super) node: NodeId,
    /// Whether it may lead from now on. If not, it loses its leaderships and its places in ISRs.
    pub(super) alive: bool,
    /// What has become of its replica of a partition.
    pub(super) harm: &'a dyn Fn(&TopicImage, i32) -> Harm,
}

impl Turn<'_> {
    /// The broker is fenced or unfenced, and has all its records.
    pub(super) fn unharmed(node: NodeId, alive: bool) -> Turn<'static> {
        Turn { node, alive, harm: &|_, _| Harm::None }
    }
}

/// Returns the changes of all partitions that follow from what happens to a broker.
pub(super) fn follow(view: View<'_>, turn: &Turn<'_>) -> Vec<MetadataRecord> {
    let mut records = Vec::new();
    for topic in view.image.topics_by_id() {
        for (number, partition) in (0..).zip(&topic.partitions) {
            if partition.replicas.contains(&turn.node) {
                records.extend(follow_in(view, topic, number, partition, turn));
            }
        }
    }
    records
}

/// Returns the change of one partition that follows from what happens to a broker.
pub(super) fn follow_in(
    view: View<'_>,
    topic: &TopicImage,
    number: i32,
    partition: &PartitionImage,
    turn: &Turn<'_>,
) -> Vec<MetadataRecord> {
    let node = turn.node;
    let is_complete = partition.complete().any(|complete| complete == node);
    let harm = if is_complete { (turn.harm)(topic, number) } else { Harm::None };
    let is_last = partition.complete().count() == 1;
    let is_replicated = partition.replicas.len() > 1;
    let lost = match harm {
        Harm::None | Harm::Crashed => false,
        Harm::Unsynced => !is_last,
        Harm::Doubt | Harm::Replaced => is_replicated,
        Harm::Lost => true,
    };

    let mut next = partition.clone();
    if lost || (!turn.alive && partition.isr.len() > 1) {
        next.isr = next.isr.iter().copied().filter(|member| *member != node).collect();
    }

    if lost && next.isr.is_empty() && !view.image.is_upgraded() {
        // An unclean election takes the first live replica then. This one has the least to offer.
        let others = next.replicas.iter().copied().filter(|member| *member != node);
        next.replicas = others.chain([node]).collect();
    }

    if partition.leader.is_none_or(|leader| leader == node && (lost || !turn.alive)) {
        if lost {
            next.safety.eligible =
                next.safety.eligible.iter().copied().filter(|it| *it != node).collect();
        }
        let may_lead =
            |member| if member == node { turn.alive } else { view.image.is_alive(member) };
        elect(&mut next, may_lead, || takes_any(view, topic));
    }

    if !is_replicated && matches!(harm, Harm::Doubt | Harm::Replaced) && view.image.is_upgraded() {
        // The only replica goes on with what it has. Readers with a stored position have to learn of that.
        let leader = next.leader;
        lead(&mut next, leader);
        next.safety = next.safety.forced(next.leader_epoch, Offset::ZERO);
    }

    if is_last && matches!(harm, Harm::Unsynced) {
        // The epoch of its next leader.
        let is_elected = next.leader.is_some() && next.leader_epoch > partition.leader_epoch;
        next.safety.losses = next.safety.losses.and(next.leader_epoch.0 + i32::from(!is_elected));
        if let leader @ Some(_) = next.leader.filter(|_| !is_elected) {
            lead(&mut next, leader);
        }
    }

    next.safety.awaits_longest = match harm {
        // `View::change` takes that back if the replica does not stay complete.
        Harm::Crashed | Harm::Unsynced => is_replicated,
        Harm::Doubt if is_last => is_replicated,
        Harm::Replaced | Harm::Lost if is_last => false,
        Harm::None | Harm::Doubt | Harm::Replaced | Harm::Lost => partition.safety.awaits_longest,
    };
    view.change(topic, number, next, lost.then_some(node))
}

/// Whether a topic takes any live replica as its leader. Nodes of release 4ae1dc5 cannot tell how long their logs are.
pub(super) fn takes_any(view: View<'_>, topic: &TopicImage) -> bool {
    !view.image.is_upgraded() && view.defaults.allows_unclean(view.image, topic)
}

/// Elects a new leader: the first live in-sync replica in replica order (the preferred leader comes first), else the
/// first live eligible one, else any live one if `takes_any` says so. Elects none while the logs have to be compared.
pub(super) fn elect(
    partition: &mut PartitionImage,
    may_lead: impl Fn(NodeId) -> bool,
    takes_any: impl Fn() -> bool,
) {
    let is_open = !partition.safety.awaits_longest;
    let candidates =
        || partition.replicas.iter().copied().filter(|node| is_open && may_lead(*node));
    let leader = candidates()
        .find(|node| partition.isr.contains(node))
        .or_else(|| candidates().find(|node| partition.safety.eligible.contains(node)))
        .or_else(|| candidates().next().filter(|_| takes_any()));
    if leader.is_some() || partition.leader.is_some() {
        lead(partition, leader);
    }
    if let Some(leader) = leader.filter(|leader| !partition.isr.contains(leader)) {
        // The others have to follow the new leader first, whatever they hold.
        partition.isr = [leader].into();
    }
}
