//! Decides the requests of operators and the balancer about the placement of replicas. [`crate::balance`] plans the moves.
//!
//! The balancer works from an image that may be old, so each of its proposals is checked again here.

use super::balancing::{begin, place, set};
use super::brokers;
use super::changes::View;
use super::checks::{self, find, invalid};
use super::defaults::Defaults;
use super::draft::Draft;
use super::moves;
use super::tend;
use super::trouble;
use crate::ids::NodeId;
use crate::image::Image;
use crate::image::topic::{PartitionImage, Reassignment, TopicImage};
use crate::record::MetadataRecord;
use crate::refusal::Refusal;
use crate::steering::{Balancing, Move, Placing, Reason, Round, Service, Steer};

/// A node that has not begun to stop after this time is counted on again.
const STOP_RESERVED_MS: i64 = 60_000;

/// Decides [`crate::Operation::ReserveStop`].
pub(super) fn reserve_stop(
    image: &Image,
    node: NodeId,
    now_ms: i64,
    beside: &[NodeId],
) -> Result<MetadataRecord, Refusal> {
    match image.stopping_beside(node, now_ms).into_iter().find(|other| !beside.contains(other)) {
        Some(other) => Err(invalid(format!("Node {other} has just begun to stop."))),
        None => {
            let epoch = image.node_epoch(node);
            let until_ms = now_ms + STOP_RESERVED_MS;
            Ok(MetadataRecord::StopReserved { node, epoch, until_ms })
        }
    }
}

/// Decides a command that manages nodes or the balancing of replicas, such as draining a node or starting moves, and writes its records to
/// `draft`.
pub(super) fn steer(draft: &mut Draft, steer: &Steer) -> Result<(), Refusal> {
    let view @ View { image, .. } = draft.view();

    let balancing = image.balancing();
    let records = match steer {
        Steer::Serve(node, service) => {
            let records = serve(view, *node, *service)?;
            draft.write(records);
            draft.view().relieve(*node)
        }
        Steer::Demote(node, symptom) => {
            image.broker(*node).ok_or(Refusal::UnknownBroker { node: *node })?;
            draft.write(vec![MetadataRecord::Demotion { node: *node, symptom: *symptom }]);
            draft.view().relieve(*node)
        }
        Steer::SetFactor(name, factor) => set_factor(view, name, *factor)?,
        Steer::Pause(is_paused) => set(image, Balancing { is_paused: *is_paused, ..balancing }),
        Steer::Begin(round) => begin(view, *round),
        Steer::End => {
            let is_off = balancing.round == Some(Round::Due) && !view.defaults.balances(image);
            let is_over = is_off || tend::tend(view).is_empty();
            let round = if is_over { None } else { balancing.round };
            set(image, Balancing { round, ..balancing })
        }
        Steer::Move(wanted) => {
            // A move that has become void is left out. The next plan knows why.
            draft.each_in_view(wanted, |view, proposal| {
                begin_move(view, proposal).map(|records| (records, ()))
            });
            Vec::new()
        }
        Steer::Dismiss(node) if may_leave(image, view.defaults, *node) => {
            brokers::unregister(view, *node)?.0
        }
        Steer::Dismiss(node) => return Err(invalid(format!("Node {node} is still needed."))),
        Steer::Report(node, epoch, trouble) => {
            checks::check_epoch(image, *node, *epoch)?;
            return trouble::report(draft, *node, trouble);
        }
    };
    draft.write(records);
    Ok(())
}

/// The nodes that are not leaving.
fn staying(image: &Image) -> impl Iterator<Item = NodeId> {
    image.brokers().map(|broker| broker.id).filter(|node| image.service(*node) != Service::Leaving)
}

/// The partitions with a replica on `node`.
fn hosted(
    image: &Image,
    node: NodeId,
) -> impl Iterator<Item = (&TopicImage, i32, &PartitionImage)> {
    let all = image.topics_by_id().flat_map(|topic| {
        (0..).zip(&topic.partitions).map(move |(number, it)| (&**topic, number, it))
    });
    all.filter(move |(.., partition)| partition.replicas.contains(&node))
}

/// The `min.insync.replicas` that a partition would have in a cluster with `nodes` nodes.
fn min_in_sync_among(
    View { image, defaults }: View<'_>,
    topic: &TopicImage,
    number: i32,
    nodes: usize,
) -> usize {
    let factor = topic.factor(number);
    defaults.min_in_sync_with(
        image,
        topic,
        if topic.fixed_factor { factor } else { factor.min(nodes) },
    )
}

/// The records that mark a node as serving, drained or leaving. Refuses to let it leave if it is the last node, or if a topic
/// would be left with fewer replicas than its `min.insync.replicas`.
fn serve(
    view @ View { image, .. }: View<'_>,
    node: NodeId,
    service: Service,
) -> Result<Vec<MetadataRecord>, Refusal> {
    image.broker(node).ok_or(Refusal::UnknownBroker { node })?;
    let before = image.service(node);
    if before == service {
        return Ok(Vec::new());
    }
    if before == Service::Leaving && service == Service::Drained {
        return Err(invalid(format!("Node {node} is being removed. Undrain it to end that.")));
    }

    if service == Service::Leaving {
        let others = staying(image).filter(|other| *other != node).count();
        if others == 0 {
            return Err(invalid(format!("Node {node} is the last node that stays.")));
        }

        let is_short = |&(topic, number, _): &(&TopicImage, i32, _)| {
            topic.factor(number) > others && min_in_sync_among(view, topic, number, others) > others
        };
        if let Some((topic, ..)) = hosted(image, node).find(is_short) {
            return Err(invalid(format!(
                "Without node {node}, the topic {} has fewer replicas than its min.insync.replicas. Add a node first, or lower its replication factor and that setting.",
                topic.name
            )));
        }
    }

    let mut records = vec![MetadataRecord::Service { node, service }];
    if before == Service::Leaving {
        records.extend(begin(view, Round::Asked));
    }
    Ok(records)
}

/// Whether a node that is leaving can be unregistered now. It may still hold replicas that no other node can take, if enough
/// others are in sync: at least two, where two nodes stay.
#[must_use]
pub fn may_leave(image: &Image, defaults: &Defaults, node: NodeId) -> bool {
    let view = View { image, defaults };
    let others = Vec::from_iter(staying(image));
    let is_spare = |(topic, number, partition): (&TopicImage, i32, &PartitionImage)| {
        let in_sync =
            others.iter().filter(|other| partition.isr.contains(other) && image.is_alive(**other));
        !topic.reassignments.contains_key(&number)
            && others.iter().all(|other| partition.replicas.contains(other))
            && in_sync.count()
                >= min_in_sync_among(view, topic, number, others.len()).max(others.len().min(2))
    };
    image.service(node) == Service::Leaving
        && !others.is_empty()
        && hosted(image, node).all(is_spare)
}

/// The records that set a topic's replication factor, which the balancer then carries out. Refuses a factor above the number of
/// nodes or below `min.insync.replicas`.
fn set_factor(
    View { image, defaults }: View<'_>,
    name: &str,
    factor: u16,
) -> Result<Vec<MetadataRecord>, Refusal> {
    let topic = image.topic(name).ok_or_else(|| Refusal::UnknownTopic { name: name.to_owned() })?;
    let wanted = usize::from(factor);
    let nodes = staying(image).count();
    let min = defaults.min_in_sync_with(image, topic, wanted);
    let reason = if wanted > nodes {
        format!(
            "The replication factor cannot be {wanted}, because the number of nodes is {nodes}."
        )
    } else if wanted < min {
        format!("The replication factor cannot be {wanted}, because min.insync.replicas is {min}.")
    } else {
        let fixed =
            (!topic.fixed_factor).then_some(MetadataRecord::FixedFactor { topic: topic.id });
        return Ok(fixed.into_iter().chain(place(topic, Placing::Factor(factor))).collect());
    };
    Err(Refusal::InvalidReplicationFactor { reason })
}

/// The records that begin or cancel a move as the balancer proposes. None if the proposal is outdated or not allowed.
fn begin_move(
    view @ View { image, .. }: View<'_>,
    proposal: &Move,
) -> Result<Vec<MetadataRecord>, Refusal> {
    let (topic, partition) = find(image, proposal.topic, proposal.partition)?;
    let origin = proposal.origin.clone();
    let target = proposal.target.clone();
    let is_cancel = proposal.reason == Reason::Cancel;
    let is_current = match topic.reassignments.get(&proposal.partition) {
        Some(moving) => {
            let is_copied = target.iter().all(|node| partition.replicas.contains(node));
            is_cancel
                && moving.origin == origin
                && (target == origin || (is_copied && target.len() == moving.target.len()))
        }
        None => !is_cancel && partition.replicas == origin && !image.balancing().is_paused,
    };

    let is_allowed = topic.placing != Placing::Pinned
        || origin.iter().any(|node| image.service(*node) == Service::Leaving);
    if !is_current
        || !is_allowed
        || target.is_empty()
        || !proposal.added().all(|node| image.takes_replicas(node))
    {
        return Ok(Vec::new());
    }

    let mut records = moves::redirect(
        view,
        topic,
        proposal.partition,
        partition,
        Reassignment { origin, target },
        is_cancel,
    )?;

    for &(node, directory) in &proposal.directories {
        let is_beside_home =
            image.directories(node).iter().skip(1).any(|known| known.id == directory);
        if is_beside_home && proposal.added().any(|added| added == node) {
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
