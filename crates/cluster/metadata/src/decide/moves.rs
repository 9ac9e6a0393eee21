//! Moves of replicas: to other brokers (KIP-455), and to another log directory of the same broker (KIP-113).
//!
//! A move to other brokers adds the new replicas outside the ISR, where they catch up like any follower. Once
//! they are in sync, [`super::tend`] drops the old ones. To cancel is to end the move at its origin.
//!
//! Invariant: the end of a move leaves a member of the ISR, and elects only such a member. So it loses no
//! committed record, even if the topic allows unclean elections. If two replicas have all committed records and the target has
//! room for two, two keep them.

use super::changes::{View, lead};
use super::checks::find;
use super::topics::check_assignments;
use crate::ids::NodeId;
use crate::image::Image;
use crate::image::topic::{PartitionImage, Reassignment, TopicImage};
use crate::node_list::NodeList;
use crate::operation::{DirectoryChange, NewReplicas};
use crate::record::MetadataRecord;
use crate::refusal::Refusal;
use crate::steering::Placing;

/// Begins a move, gives it another target, or cancels it.
pub(super) fn reassign(
    view @ View { image, .. }: View<'_>,
    request: &NewReplicas,
    may_change_factor: bool,
) -> Result<Vec<MetadataRecord>, Refusal> {
    let unknown = || Refusal::UnknownTopic { name: request.topic.clone() };
    let (topic, partition) =
        find(image, image.topic(&request.topic).ok_or_else(unknown)?.id, request.partition)?;
    let before = topic.reassignments.get(&request.partition);
    let origin = before.map_or(&partition.replicas, |before| &before.origin).clone();
    let target = match &request.replicas {
        None => before.ok_or(Refusal::NotMoving)?.origin.clone(),
        Some(target) if before.is_none() && **target == *origin => return Ok(Vec::new()),
        Some(target) => {
            check_assignments(image, &[target], None)?;
            let from = before.map_or(origin.len(), |before| before.target.len());
            let to = target.len();
            if from != to && !may_change_factor {
                let reason = format!("The number of replicas would change from {from} to {to}.");
                return Err(Refusal::InvalidReplicationFactor { reason });
            }
            target.as_slice().into()
        }
    };

    let moving = Reassignment { origin, target };
    let mut records =
        redirect(view, topic, request.partition, partition, moving, request.replicas.is_none())?;

    // Otherwise the controller would undo what the operator chose.
    if !topic.fixed_factor && request.replicas.is_some() {
        records.push(MetadataRecord::FixedFactor { topic: topic.id });
    }
    if request.replicas.is_some() {
        records.extend(crate::decide::balancing::place(topic, Placing::Pinned));
    }
    Ok(records)
}

/// Adds the new replicas of the move's target to a partition, and ends the move at once if that is safe. Refuses a cancellation
/// that cannot end at once.
pub(super) fn redirect(
    view @ View { image, .. }: View<'_>,
    topic: &TopicImage,
    number: i32,
    partition: &PartitionImage,
    moving: Reassignment,
    is_cancel: bool,
) -> Result<Vec<MetadataRecord>, Refusal> {
    let mut next = partition.clone();
    let added = moving.target.iter().filter(|node| !partition.replicas.contains(node));
    next.replicas = partition.replicas.iter().chain(added).copied().collect();
    next.partition_epoch += 1;

    // Without a leader, every old replica may be needed for an unclean election.
    let has_ended = (is_cancel || next.leader.is_some()) && finish(image, &mut next, &moving);
    if is_cancel && !has_ended {
        return Err(Refusal::InvalidReplicaAssignment {
            reason: "Too few of the original replicas are in sync to cancel the move.".to_owned(),
        });
    }
    let moving = (!has_ended).then_some(moving);
    let mut records = view.change(topic, number, next, None);
    records.push(MetadataRecord::Reassignment { topic: topic.id, partition: number, moving });
    Ok(records)
}

/// Ends a move, if that is safe: reduces the partition's replicas to the move's target. Returns whether it did.
///
/// All new replicas must be in sync. As far as the target has room for them, as many copies must stay in sync
/// as the origin has now, and two if there are two. Two copies must also stay complete if an eligible replica is the second.
pub(super) fn finish(image: &Image, partition: &mut PartitionImage, moving: &Reassignment) -> bool {
    let Reassignment { origin, target } = moving;
    if partition.awaits_comparison() {
        // Any replica may turn out to have the longest log.
        return false;
    }

    let is_in_sync = |node: &NodeId| partition.isr.contains(node);
    let kept: NodeList = target.iter().copied().filter(is_in_sync).collect();
    let of_origin = origin.iter().copied().filter(is_in_sync).count();
    let needed = of_origin.max(2).min(partition.isr.len()).min(target.len()).max(1);
    if kept.len() < needed || !target.iter().all(|node| origin.contains(node) || is_in_sync(node)) {
        return false;
    }

    // A node that was removed from the cluster stays eligible, but its copy is gone.
    let complete = Vec::from_iter(partition.complete().filter(|it| image.broker(*it).is_some()));
    let stay_complete = complete.iter().filter(|node| target.contains(node)).count();
    if stay_complete < complete.len().min(target.len()).min(2) {
        return false;
    }

    let stays = partition.leader.filter(|leader| kept.contains(leader));
    // A new epoch even for the same leader: a dropped replica deletes its records. If it is added again, what it
    // has fetched before must not count.
    lead(partition, stays.or_else(|| kept.iter().copied().find(|node| image.is_alive(*node))));
    partition.replicas = target.clone();
    partition.isr = kept;
    true
}

/// Records the directory of a replica. A leader begins a new epoch, in which its followers report again.
pub(super) fn change_directory(
    image: &Image,
    change: &DirectoryChange,
) -> Result<Vec<MetadataRecord>, Refusal> {
    let DirectoryChange { topic, partition, partition_epoch: given, node, broker_epoch, directory } =
        *change;
    crate::decide::checks::check_epoch(image, node, broker_epoch)?;
    let mut next = find(image, topic, partition)?.1.clone();
    if given != next.partition_epoch {
        return Err(Refusal::InvalidUpdateVersion { given, current: next.partition_epoch });
    }

    if !next.replicas.contains(&node)
        || image.directories(node).iter().all(|known| known.id != directory)
    {
        let reason = format!("Broker {node} does not have this replica or this log directory.");
        return Err(Refusal::InvalidRequest { reason });
    }

    if next.leader == Some(node) {
        lead(&mut next, Some(node));
    }

    next.partition_epoch += 1;
    Ok(vec![
        MetadataRecord::partition_change(topic, partition, next),
        MetadataRecord::PartitionDirectory { topic, partition, node, directory },
    ])
}
