//! The moves that must happen: away from nodes that leave, stay dead or fill up, and to another number of replicas.

use std::cmp::Reverse;

use super::model::{Model, SizedPartition};
use crate::ids::NodeId;
use crate::steering::{Placing, Reason, Service};

/// Cancels running moves that cannot finish, or whose change of the replication factor an operator has reverted. The next plan
/// finds another node.
pub(super) fn cancel_hopeless(model: &mut Model<'_>) {
    let image = model.image;
    for at in 0..model.parts.len() {
        let SizedPartition { topic, number, image: partition, .. } = model.parts[at];
        let Some(moving) = topic.reassignments.get(&number) else { continue };
        let is_leaving = |node: &NodeId| image.service(*node) == Service::Leaving;
        let dead = model.situation.dead;
        let is_gone = |node: &NodeId| image.broker(*node).is_none() || dead.contains(node);
        let is_hopeless = |node: &NodeId| {
            let is_ailing = image
                .directory_of(topic, number, *node)
                .is_some_and(|id| image.ailing(*node).contains(&id));

            !moving.origin.contains(node)
                && !partition.isr.contains(node)
                && (is_gone(node) || is_ailing || is_leaving(node))
        };

        let may_cancel = topic.placing != Placing::Pinned || moving.origin.iter().any(is_leaving);
        let has_factor = |nodes: &[NodeId]| matches!(topic.placing, Placing::Factor(factor) if usize::from(factor) == nodes.len());
        let is_reverted = has_factor(&moving.origin) && !has_factor(&moving.target);
        if may_cancel && (is_reverted || moving.target.iter().any(is_hopeless)) {
            model.proposal(at, moving.origin.clone(), Reason::Cancel);
        } else if may_cancel
            && moving.target.iter().all(|node| is_gone(node) || partition.isr.contains(node))
            && let Some(lost) = moving.target.iter().find(|node| !partition.isr.contains(node))
            && let Some(kept) = partition.isr.iter().find(|node| !moving.target.contains(node))
        {
            // A replica that was to stay is lost, so one that was to go takes its place.
            let swap = |node: &NodeId| if node == lost { *kept } else { *node };
            model.proposal(at, moving.origin.clone(), Reason::Cancel).target =
                moving.target.iter().map(swap).collect();
        }
    }
}

/// Why a replica must leave its host, if it must.
fn eviction(model: &Model<'_>, at: usize, host: usize) -> Option<Reason> {
    let host = &model.hosts[host];
    let is_pinned = model.parts[at].topic.placing == Placing::Pinned;
    match host.service {
        Service::Leaving => Some(Reason::Removal),
        Service::Serving if !is_pinned && model.situation.dead.contains(&host.id) => {
            Some(Reason::DeadNode)
        }
        // A drained node is down on purpose.
        Service::Serving | Service::Drained => None,
    }
}

/// The best host for a new replica of partition `at`. It replaces the one on host `from`, or is an additional one if that is
/// `None`.
fn best_host(model: &Model<'_>, at: usize, from: Option<usize>) -> Option<usize> {
    let is_heavy = model.weight(at) > 0;
    let ranked = model.hosts.iter().enumerate().filter_map(|(to, host)| {
        let is_crowded = !model.is_roomy(at, model.disk_for(at, to)?);
        let load = (if is_heavy { host.weight } else { 0 }, host.count);
        Some((
            (
                model.replicas_in_rack(at, to, from),
                is_crowded,
                host.service != Service::Serving,
                load,
            ),
            to,
        ))
    });
    ranked.min().map(|(_, to)| to)
}

fn hosts_of(model: &Model<'_>, at: usize) -> Vec<usize> {
    model.replicas(at).iter().filter_map(|node| model.find(*node)).collect()
}

/// Gives partitions the replication factor that an operator has set, and replaces replicas on nodes that leave or stay dead.
pub(super) fn replace_and_resize(model: &mut Model<'_>) {
    let evicts = model.hosts.iter().any(|host| host.service == Service::Leaving)
        || !model.situation.dead.is_empty();
    for at in 0..model.parts.len() {
        let part = model.parts[at];
        let factor = match part.topic.placing {
            Placing::Factor(factor) => usize::from(factor),
            Placing::Free | Placing::Pinned => part.image.replicas.len(),
        };
        if model.is_full() {
            return;
        }
        if part.is_moving() || (factor == part.image.replicas.len() && !evicts) {
            continue;
        }

        let is_done = if model.is_steady(at) {
            // `&` does not short-circuit: replicas are replaced even if the resize is blocked.
            resize(model, at, factor) & replace(model, at)
        } else {
            factor == part.image.replicas.len()
                && hosts_of(model, at).iter().all(|host| eviction(model, at, *host).is_none())
        };
        if !is_done {
            model.plan.blocked += 1;
        }
    }
}

/// Plans to drop or add replicas until partition `at` has `factor` of them. Returns whether it reaches that number.
fn resize(model: &mut Model<'_>, at: usize, factor: usize) -> bool {
    while model.replicas(at).len() > factor {
        let SizedPartition { topic, number, image, .. } = model.parts[at];
        let is_heavy = model.weight(at) > 0;
        let worst = hosts_of(model, at).into_iter().max_by_key(|&from| {
            let host = &model.hosts[from];
            let load = (if is_heavy { host.weight } else { 0 }, host.count);
            (
                !image.isr.contains(&host.id),
                model.image.is_damaged(host.id, topic.id, number),
                eviction(model, at, from).is_some(),
                model.replicas_in_rack(at, from, None),
                load,
            )
        });
        let Some(worst) = worst else { return false };
        model.shift(at, Some(worst), None, Reason::Factor);
    }
    while model.replicas(at).len() < factor {
        let Some(to) = best_host(model, at, None) else { return false };
        model.shift(at, None, Some(to), Reason::Factor);
    }
    true
}

/// Plans a new host for each replica of partition `at` that must leave its host. Returns whether all of them can leave.
fn replace(model: &mut Model<'_>, at: usize) -> bool {
    let mut is_done = true;
    for from in hosts_of(model, at) {
        let Some(reason) = eviction(model, at, from) else { continue };
        match best_host(model, at, Some(from)) {
            Some(to) => model.shift(at, Some(from), Some(to), reason),
            None => is_done &= reason == Reason::Removal && is_in_sync_on_all_staying(model, at),
        }
    }
    is_done
}

/// Whether every node that stays has the partition in sync, so that a node may leave with its replica.
fn is_in_sync_on_all_staying(model: &Model<'_>, at: usize) -> bool {
    let mut staying = model.hosts.iter().filter(|host| host.service != Service::Leaving);
    staying.all(|host| model.parts[at].image.isr.contains(&host.id))
}

/// Moves the largest replicas off disks that are nearly full, to roomy ones.
pub(super) fn shed(model: &mut Model<'_>) {
    let image = model.image;
    for from in 0..model.hosts.len() {
        let node = model.hosts[from].id;
        let is_full = |model: &Model<'_>, disk: &crate::balance::situation::DiskUse| {
            disk.percent_with(0) >= model.situation.full_percent
                || image.ailing(node).contains(&disk.id)
        };
        if !model.hosts[from].disks.iter().any(|disk| is_full(model, disk)) {
            continue;
        }

        let is_here = |at: &usize| {
            model.parts[*at].bytes > 0 && model.parts[*at].image.replicas.contains(&node)
        };
        let mut largest = Vec::from_iter((0..model.parts.len()).filter(is_here));

        // Replicas that are on their way out count first, or each plan would shed as many again.
        largest.sort_by_key(|at| (!model.parts[*at].is_moving(), Reverse(model.parts[*at].bytes)));
        for at in largest {
            let Some(disk) = model
                .disk_of(at, from)
                .filter(|disk| is_full(model, disk) && !model.is_full())
                .map(|disk| disk.id)
            else {
                continue;
            };

            let SizedPartition { topic, number, bytes, .. } = model.parts[at];
            let leaves = match topic.reassignments.get(&number) {
                Some(moving) => !moving.target.contains(&node),
                None if !model.replicas(at).contains(&node) => true,
                None => model.is_movable(at) && move_to_room(model, at, from),
            };
            model.hosts[from]
                .disks
                .iter_mut()
                .filter(|it| leaves && it.id == disk)
                .for_each(|it| it.free += bytes);
        }
    }
}

/// Plans to move the replica of partition `at` from host `from` to a roomy disk, without putting the partition on fewer racks.
/// Returns whether there is such a disk.
fn move_to_room(model: &mut Model<'_>, at: usize, from: usize) -> bool {
    let is_better = |to: &usize| {
        model.disk_for(at, *to).is_some_and(|disk| model.is_roomy(at, disk))
            && model.replicas_in_rack(at, *to, Some(from))
                <= model.replicas_in_rack(at, from, Some(from))
    };
    let to = (0..model.hosts.len()).filter(is_better).min_by_key(|to| model.hosts[*to].weight);
    let Some(to) = to else { return false };

    model.shift(at, Some(from), Some(to), Reason::FullDisk);
    true
}
