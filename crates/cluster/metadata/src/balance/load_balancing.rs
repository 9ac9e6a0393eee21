//! The moves that make nodes equal: first in racks, then in bytes, then in the number of replicas.
//!
//! No step undoes an earlier one. A move for racks spreads a partition further. A move for bytes
//! keeps its racks, and lowers the sum of the squares of the nodes' weights. A move for numbers
//! keeps both, and lowers the sum of the squares of the nodes' numbers. So the moves come to an
//! end.

use std::collections::HashSet;

use super::input::Tolerance;
use super::model::{BrokerModel, ClusterModel};
use crate::placement_control::{MoveReason, ServiceState};

/// The most replicas that one search for a replica to move examines.
const EXAMINED_REPLICAS_MAX: usize = 4_096;

/// The most movable replicas that one search chooses among.
const CANDIDATES_MAX: usize = 64;

/// The step between two examined replicas. It is a prime, so a search visits no replica twice, and
/// reaches many topics early.
const SAMPLING_STRIDE: usize = 1_000_003;

/// Plans moves among the serving brokers that accept replicas: first to spread replicas over racks,
/// then to balance bytes, then replica counts.
pub(super) fn balance_load(model: &mut ClusterModel<'_>, tolerance: Tolerance) {
    let is_eligible = |broker: &usize| {
        model.brokers[*broker].accepts_replicas
            && model.brokers[*broker].service == ServiceState::Serving
    };
    let eligible_brokers = Vec::from_iter((0..model.brokers.len()).filter(is_eligible));
    spread_over_racks(model, &eligible_brokers);
    equalize_load(
        model,
        eligible_brokers.clone(),
        MoveReason::Bytes,
        tolerance.percent,
        tolerance.bytes,
    );
    equalize_load(
        model,
        eligible_brokers,
        MoveReason::Replicas,
        tolerance.percent,
        tolerance.replicas,
    );
}

/// Whether the broker `destination` has disk space for the replica of `partition` that is now on
/// `source`. All three are indexes into the model.
///
/// A nearly full disk qualifies only if the source disk is about as full (within one percentage
/// point), as with brokers that share a disk.
fn has_disk_space(
    model: &ClusterModel<'_>,
    partition: usize,
    source: usize,
    destination: usize,
) -> bool {
    model
        .disk_for_new_replica(partition, destination)
        .is_some_and(|disk| {
            let is_no_fuller = |source_disk: &crate::balance::input::DiskUsage| {
                disk.used_percent_with(model.partitions[partition].bytes)
                    <= source_disk.used_percent_with(0) + 1
            };
            model.has_headroom(partition, disk)
                || model
                    .current_disk(partition, source)
                    .is_some_and(is_no_fuller)
        })
}

/// Plans to move each replica that shares its rack with others of its partition to the least loaded
/// broker in a rack with fewer of them. Brokers and partitions are indexes into the model.
fn spread_over_racks(model: &mut ClusterModel<'_>, eligible_brokers: &[usize]) {
    let racks: HashSet<&str> = eligible_brokers
        .iter()
        .map(|broker| model.brokers[*broker].rack)
        .collect();
    if racks.len() <= 1 {
        return;
    }

    for &source in eligible_brokers {
        for index in 0..model.brokers[source].movable_partitions.len() {
            let partition = model.brokers[source].movable_partitions[index];
            let in_same_rack = model.replicas_in_rack(partition, source, Some(source));
            // Skip a replica that is alone in its rack, or that an earlier planned move has taken
            // off `source`.
            if in_same_rack == 0
                || model.is_plan_full()
                || !model
                    .planned_replicas(partition)
                    .contains(&model.brokers[source].id)
            {
                continue;
            }

            let is_better = |destination: &usize| {
                model.replicas_in_rack(partition, *destination, Some(source)) < in_same_rack
                    && has_disk_space(model, partition, source, *destination)
            };
            let load = |destination: &usize| {
                // A replica's weight is its size in bytes, or 0 if it is small. For a small one,
                // only the replica count decides.
                (
                    model.brokers[*destination].weight * model.weight(partition).min(1),
                    model.brokers[*destination].replica_count,
                )
            };
            if let Some(destination) = eligible_brokers
                .iter()
                .copied()
                .filter(is_better)
                .min_by_key(load)
            {
                model.plan_move(
                    partition,
                    Some(source),
                    Some(destination),
                    MoveReason::Racks,
                );
            }
        }
    }
}

/// Plans moves from the most loaded brokers to the least loaded, until they differ by at most
/// `percent` of the mean or by `gap_min`, whichever is more.
///
/// The load is the weight (bytes of the larger replicas) if `reason` is `Bytes`, and the replica
/// count otherwise.
fn equalize_load(
    model: &mut ClusterModel<'_>,
    mut eligible_brokers: Vec<usize>,
    reason: MoveReason,
    percent: u64,
    gap_min: u64,
) {
    let load = |broker: &BrokerModel<'_>| {
        if reason == MoveReason::Bytes {
            broker.weight
        } else {
            broker.replica_count
        }
    };
    let mean = eligible_brokers
        .iter()
        .map(|broker| load(&model.brokers[*broker]))
        .sum::<u64>()
        / eligible_brokers.len().max(1) as u64;
    let gap_max = gap_min.max(mean.saturating_mul(percent) / 100);
    let mut exhausted_pairs = HashSet::new();
    let mut searches = 0;
    while !model.is_plan_full() {
        eligible_brokers.sort_by_key(|broker| (load(&model.brokers[*broker]), *broker));
        let loads = Vec::from_iter(
            eligible_brokers
                .iter()
                .map(|broker| (*broker, load(&model.brokers[*broker]))),
        );
        let mut pairs = loads.iter().flat_map(|&(destination, low_load)| {
            loads
                .iter()
                .rev()
                .take_while(move |(_, high_load)| *high_load > low_load + gap_max)
                .map(move |&(source, _)| (source, destination))
        });

        let next_move = pairs.find_map(|pair| {
            if exhausted_pairs.contains(&pair) {
                return None;
            }
            searches += 1;
            let (source, destination) = pair;
            let partition = choose_replica_to_move(
                model,
                source,
                destination,
                reason,
                searches * CANDIDATES_MAX,
            );
            if partition.is_none() {
                exhausted_pairs.insert(pair);
            }
            Some((partition?, pair))
        });
        let Some((partition, (source, destination))) = next_move else {
            return;
        };
        model.plan_move(partition, Some(source), Some(destination), reason);
    }
}

/// Chooses the partition whose replica should move from the broker `source` to `destination`; all
/// are indexes into the model. `None` if no sampled replica can move.
///
/// Prefers a replica that closes at most half of the gap in bytes, or a tiny one when balancing
/// replica counts. Next it prefers a topic that `destination` has too few replicas of. A *weight*
/// is a size in bytes, with small replicas counted as 0. `sample_start` varies where the sampling
/// begins.
fn choose_replica_to_move(
    model: &mut ClusterModel<'_>,
    source: usize,
    destination: usize,
    reason: MoveReason,
    sample_start: usize,
) -> Option<usize> {
    let source_broker = &model.brokers[source];
    let gap = source_broker
        .weight
        .saturating_sub(model.brokers[destination].weight);
    // A replica of nearly the whole gap would only swap the loads of the two brokers, so allow two
    // thirds at most.
    let (candidates, weight_max) = if reason == MoveReason::Bytes {
        (&source_broker.movable_large_partitions, gap / 3 * 2)
    } else {
        (&source_broker.movable_partitions, gap)
    };
    let may_move = |partition: &usize| {
        model.weight(*partition) <= weight_max
            && model
                .planned_replicas(*partition)
                .contains(&source_broker.id)
            && has_disk_space(model, *partition, source, destination)
            && model.replicas_in_rack(*partition, destination, Some(source))
                <= model.replicas_in_rack(*partition, source, Some(source))
    };

    // Examine only a sample, so that a search stays cheap on a broker with many replicas.
    let sampled = (0..candidates.len().min(EXAMINED_REPLICAS_MAX))
        .map(|step| candidates[(sample_start + step) * SAMPLING_STRIDE % candidates.len()]);
    let choices = Vec::from_iter(sampled.filter(may_move).take(CANDIDATES_MAX));
    choices.into_iter().max_by_key(|&partition| {
        let weight = model.weight(partition);
        let is_small_for_gap = if reason == MoveReason::Bytes {
            weight <= gap / 2
        } else {
            weight == 0
        };
        (
            is_small_for_gap,
            model.topic_replica_surplus(partition, source, destination),
            if is_small_for_gap { weight } else { 0 },
        )
    })
}
