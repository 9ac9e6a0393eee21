//! Takes replicas that cannot write, or that are damaged, out of the leadership or the ISR, so that they do not hold up the
//! others.
//!
//! Invariant: only a member of the ISR takes over, and no partition stops taking records because of a report, unless it
//! needs all its replicas for that.

use super::changes::{View, lead};
use super::checks::{find, invalid};
use super::draft::Draft;
use super::elections::in_epoch;
use crate::ids::{NodeId, TopicId};
use crate::image::topic::Reassignment;
use crate::node_list::NodeList;
use crate::record::MetadataRecord;
use crate::refusal::Refusal;
use crate::steering::{PartitionAtEpoch, Trouble};

/// Writes the records that follow from a node's report of a bad disk, or of stuck or damaged replicas.
pub(super) fn report(draft: &mut Draft, node: NodeId, trouble: &Trouble) -> Result<(), Refusal> {
    let records = match trouble {
        Trouble::Ailing(directories) if draft.image().ailing(node) == directories => Vec::new(),
        Trouble::Ailing(directories) => {
            draft.write(vec![MetadataRecord::Ailing { node, directories: directories.clone() }]);
            draft.view().relieve(node)
        }
        Trouble::Unrepaired(replicas) if draft.image().damaged(node) == replicas => Vec::new(),
        Trouble::Unrepaired(replicas) => {
            draft.write(vec![MetadataRecord::Damaged { node, replicas: replicas.clone() }]);
            draft.view().relieve(node)
        }
        Trouble::Stuck(partitions) => {
            draft.each_in_view(partitions, |view, led| {
                withdraw(view, node, *led).map(|records| (records, ()))
            });
            Vec::new()
        }
        Trouble::Damaged { topic, partition, intact: (intact, epoch) } => {
            copy_anew(draft.view(), node, *topic, *partition, *intact, *epoch)?
        }
    };
    draft.write(records);
    Ok(())
}

fn without(nodes: &NodeList, node: NodeId) -> NodeList {
    nodes.iter().copied().filter(|other| *other != node).collect()
}

/// Takes a follower out of the ISR, if the others can commit without it.
fn withdraw(
    view: View<'_>,
    node: NodeId,
    led: PartitionAtEpoch,
) -> Result<Vec<MetadataRecord>, Refusal> {
    let (topic, partition) = in_epoch(view, led)?;
    let mut next = partition.clone();
    next.isr = without(&partition.isr, node);
    let is_follower = partition.leader.is_some_and(|leader| leader != node);
    if !is_follower || next.isr.len() < view.defaults.min_in_sync(view.image, topic, led.partition)
    {
        return Ok(Vec::new());
    }
    Ok(view.change(topic, led.partition, next, None))
}

/// Drops the damaged replica on `node`, which makes that node give up the files, and begins a move whose end adds it again. The
/// replica on `intact`, whose broker epoch is `epoch`, becomes the leader.
fn copy_anew(
    view: View<'_>,
    node: NodeId,
    id: TopicId,
    number: i32,
    intact: NodeId,
    epoch: i64,
) -> Result<Vec<MetadataRecord>, Refusal> {
    let (topic, partition) = find(view.image, id, number)?;
    let is_alive = !crate::decide::checks::check_epoch(view.image, intact, epoch)?.fenced;
    let mut next = partition.clone();
    next.replicas = without(&partition.replicas, node);
    next.isr = without(&partition.isr, node);

    let needed = view.defaults.min_in_sync(view.image, topic, number).min(next.replicas.len());
    // An eligible replica has all committed records too, although it is outside the ISR.
    let is_complete = partition.complete().any(|other| other == node);
    let has_enough = next.isr.len() >= needed || !is_complete;
    let is_steady = partition.leader.is_some() && !topic.reassignments.contains_key(&number);
    if !(is_alive
        && next.isr.contains(&intact)
        && has_enough
        && is_steady
        && partition.replicas.contains(&node))
    {
        return Err(invalid(
            "The partition is moving, or too few of its other replicas are in sync.".to_owned(),
        ));
    }

    // A new epoch, so that what the replica has fetched before does not count.
    lead(&mut next, Some(intact));
    let moving =
        Reassignment { origin: partition.replicas.clone(), target: partition.replicas.clone() };
    let mut records = view.change(topic, number, next, Some(node));
    records.push(MetadataRecord::Reassignment {
        topic: id,
        partition: number,
        moving: Some(moving),
    });
    Ok(records)
}
