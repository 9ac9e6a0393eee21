//! The moves that make nodes equal: first in racks, then in bytes, then in the number of replicas.
//!
//! No step undoes an earlier one. A move for racks spreads a partition further. A move for bytes keeps its racks, and lowers
//! the sum of the squares of the nodes' weights. A move for numbers keeps both, and lowers the sum of the squares of the
//! nodes' numbers. So the moves come to an end.

use std::collections::HashSet;

use super::model::{Host, Model};
use super::situation::Tolerance;
use crate::steering::{Reason, Service};

/// The most replicas that one search for a replica to move examines.
const LOOKS_MAX: usize = 4_096;

/// The most movable replicas that one search chooses among.
const CHOICES_MAX: usize = 64;

/// The step between two examined replicas. It is a prime, so a search visits no replica twice, and reaches many topics early.
const STRIDE: usize = 1_000_003;

/// Plans moves among the serving hosts that accept replicas: first to spread racks, then to even out bytes, then replica counts.
pub(super) fn even_out(model: &mut Model<'_>, tolerance: Tolerance) {
    let is_member = |host: &usize| {
        model.hosts[*host].accepts_replicas && model.hosts[*host].service == Service::Serving
    };
    let members = Vec::from_iter((0..model.hosts.len()).filter(is_member));
    spread_over_racks(model, &members);
    level(model, members.clone(), Reason::Bytes, tolerance.percent, tolerance.bytes);
    level(model, members, Reason::Replicas, tolerance.percent, tolerance.replicas);
}

/// Whether host `to` has room for the replica of partition `at` that is now on host `from`. A crowded disk qualifies only if the
/// source disk is as full, as with nodes that share a disk.
fn has_room(model: &Model<'_>, at: usize, from: usize, to: usize) -> bool {
    model.disk_for(at, to).is_some_and(|disk| {
        let is_no_fuller = |source: &crate::balance::situation::DiskUse| {
            disk.percent_with(model.parts[at].bytes) <= source.percent_with(0) + 1
        };
        model.is_roomy(at, disk) || model.disk_of(at, from).is_some_and(is_no_fuller)
    })
}

/// Moves each replica that shares its rack with others of its partition to the least loaded member in a rack with fewer of them.
fn spread_over_racks(model: &mut Model<'_>, members: &[usize]) {
    let racks: HashSet<&str> = members.iter().map(|host| model.hosts[*host].rack).collect();
    if racks.len() <= 1 {
        return;
    }

    for &from in members {
        for index in 0..model.hosts[from].movable.len() {
            let at = model.hosts[from].movable[index];
            let in_same_rack = model.replicas_in_rack(at, from, Some(from));
            if in_same_rack == 0
                || model.is_full()
                || !model.replicas(at).contains(&model.hosts[from].id)
            {
                continue;
            }

            let is_better = |to: &usize| {
                model.replicas_in_rack(at, *to, Some(from)) < in_same_rack
                    && has_room(model, at, from, *to)
            };
            let load = |to: &usize| {
                (model.hosts[*to].weight * model.weight(at).min(1), model.hosts[*to].count)
            };
            if let Some(to) = members.iter().copied().filter(is_better).min_by_key(load) {
                model.shift(at, Some(from), Some(to), Reason::Racks);
            }
        }
    }
}

/// Moves replicas from the most loaded hosts to the least loaded, until they differ by at most `percent` of the mean or by
/// `gap_min`, whichever is more. The load is the weight for [`Reason::Bytes`], and the number of replicas otherwise.
fn level(
    model: &mut Model<'_>,
    mut members: Vec<usize>,
    reason: Reason,
    percent: u64,
    gap_min: u64,
) {
    let load = |host: &Host<'_>| if reason == Reason::Bytes { host.weight } else { host.count };
    let mean = members.iter().map(|host| load(&model.hosts[*host])).sum::<u64>()
        / members.len().max(1) as u64;
    let gap_max = gap_min.max(mean.saturating_mul(percent) / 100);
    let mut fruitless = HashSet::new();
    let mut searches = 0;
    while !model.is_full() {
        members.sort_by_key(|host| (load(&model.hosts[*host]), *host));
        let loads = Vec::from_iter(members.iter().map(|host| (*host, load(&model.hosts[*host]))));
        let mut pairs = loads.iter().flat_map(|&(to, low)| {
            loads
                .iter()
                .rev()
                .take_while(move |(_, high)| *high > low + gap_max)
                .map(move |&(from, _)| (from, to))
        });

        let found = pairs.find_map(|pair| {
            if fruitless.contains(&pair) {
                return None;
            }
            searches += 1;
            let (from, to) = pair;
            let at = choose(model, from, to, reason, searches * CHOICES_MAX);
            if at.is_none() {
                fruitless.insert(pair);
            }
            Some((at?, pair))
        });
        let Some((at, (from, to))) = found else { return };
        model.shift(at, Some(from), Some(to), reason);
    }
}

/// Chooses the partition whose replica should move from host `from` to host `to`. It prefers a replica that is small for the gap
/// between the hosts, then one of a topic that `to` has too few replicas of. `start` varies where the search begins.
fn choose(
    model: &mut Model<'_>,
    from: usize,
    to: usize,
    reason: Reason,
    start: usize,
) -> Option<usize> {
    let source = &model.hosts[from];
    let gap = source.weight.saturating_sub(model.hosts[to].weight);
    // A replica of nearly the whole gap would only swap the two hosts.
    let (candidates, weight_max) =
        if reason == Reason::Bytes { (&source.heavy, gap / 3 * 2) } else { (&source.movable, gap) };
    let may_move = |at: &usize| {
        model.weight(*at) <= weight_max
            && model.replicas(*at).contains(&source.id)
            && has_room(model, *at, from, to)
            && model.replicas_in_rack(*at, to, Some(from))
                <= model.replicas_in_rack(*at, from, Some(from))
    };

    let sampled = (0..candidates.len().min(LOOKS_MAX))
        .map(|step| candidates[(start + step) * STRIDE % candidates.len()]);
    let choices = Vec::from_iter(sampled.filter(may_move).take(CHOICES_MAX));
    choices.into_iter().max_by_key(|&at| {
        let weight = model.weight(at);
        let is_modest = if reason == Reason::Bytes { weight <= gap / 2 } else { weight == 0 };
        (is_modest, model.surplus(at, from, to), if is_modest { weight } else { 0 })
    })
}
