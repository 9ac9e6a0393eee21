//! The assignors: pure functions from members and topics to targets.
//!
//! A *slot* is a member's position in the input, and its target has the same position in the
//! result. Previous targets may overlap, or name units that no longer exist.

mod balance;
pub(super) mod pool;
mod sticky;

pub(super) use sticky::{Tasks, assign_sticky};

use self::pool::{TopicPool, add_loads, add_to_targets, index_previous_targets};
use super::member::{AssignmentUnits, ManagedMember};
use crate::limits;
use balance::balance;
use std::collections::BTreeMap;

/// The `uniform` assignor: balances the number of partitions per member, and returns the assignment
/// of each of `members`. It moves a partition only to a subscriber that has at least two fewer than
/// the current owner. A pool is a set of topics with the same subscribers.
pub(super) fn assign_uniform(
    members: &[&ManagedMember],
    pools: &[TopicPool],
) -> Vec<AssignmentUnits> {
    let previous_targets = index_previous_targets(members);
    // `loads` counts the partitions of each member. `owners` has the index of each partition's
    // member.
    let mut loads = vec![0; members.len()];
    let mut plans = Vec::new();
    for pool in pools {
        let partitions = pool.units();
        let owners = pool.previous_owners(&partitions, &previous_targets);
        add_loads(&mut loads, &owners);
        plans.push((pool, partitions, owners));
    }

    // A move in one pool can unbalance another.
    for _ in 0..limits::BALANCE_PASSES_MAX {
        let mut has_moved = false;
        for (pool, _, owners) in &mut plans {
            has_moved |= balance(&pool.member_indexes, owners, &mut loads);
        }
        if !has_moved || pools.len() == 1 {
            break;
        }
    }

    let mut targets = vec![AssignmentUnits::new(); members.len()];
    plans
        .iter()
        .for_each(|(_, partitions, owners)| add_to_targets(&mut targets, partitions, owners));
    targets
}

/// The `range` assignor: splits each topic into consecutive ranges of partitions, one for each
/// subscriber. Returns the assignment of each member. A pool is a set of topics with the same
/// subscribers.
pub(super) fn assign_range(member_count: usize, pools: &[TopicPool]) -> Vec<AssignmentUnits> {
    let mut targets = vec![AssignmentUnits::new(); member_count];
    for pool in pools {
        for (topic, partition_count) in &pool.sources {
            let mut unassigned = 0..*partition_count;
            for (served_count, &member_index) in pool
                .member_indexes
                .iter()
                .enumerate()
                .take(unassigned.len())
            {
                let range_len = unassigned
                    .len()
                    .div_ceil(pool.member_indexes.len() - served_count);
                targets[member_index]
                    .extend(topic.clone().units(unassigned.by_ref().take(range_len)));
            }
        }
    }
    targets
}

/// The `simple` assignor of share groups. In each pool (a set of topics with the same subscribers),
/// it gives every partition a member and every member a partition. Returns the assignment of each
/// of `members`.
pub(super) fn assign_simple(
    members: &[&ManagedMember],
    pools: &[TopicPool],
) -> Vec<AssignmentUnits> {
    let previous = index_previous_targets(members);
    let mut targets = vec![AssignmentUnits::new(); members.len()];
    let mut loads = vec![0; members.len()];
    for pool in pools {
        let partitions = pool.units();
        if partitions.len() >= pool.member_indexes.len() {
            let mut owners = pool.previous_owners(&partitions, &previous);
            // Each pool is balanced by itself, so the loads from earlier pools do not count.
            pool.member_indexes
                .iter()
                .for_each(|&member_index| loads[member_index] = 0);
            add_loads(&mut loads, &owners);
            balance(&pool.member_indexes, &mut owners, &mut loads);
            add_to_targets(&mut targets, &partitions, &owners);
            continue;
        }

        // With more members than partitions, the members are spread over the partitions.
        let mut partition_of_member = BTreeMap::new();
        for (index, partition) in partitions.iter().enumerate() {
            partition_of_member.extend(
                pool.previous_holders(partition, &previous)
                    .map(|member_index| (member_index, index)),
            );
        }

        let mut partition_indexes: Vec<_> = pool
            .member_indexes
            .iter()
            .map(|member_index| partition_of_member.get(member_index).copied())
            .collect();
        let mut member_counts = vec![0; partitions.len()];
        add_loads(&mut member_counts, &partition_indexes);
        balance(
            &Vec::from_iter(0..partitions.len()),
            &mut partition_indexes,
            &mut member_counts,
        );
        for (&member_index, index) in pool.member_indexes.iter().zip(partition_indexes) {
            targets[member_index].extend(index.map(|index| partitions[index].clone()));
        }
    }
    targets
}
