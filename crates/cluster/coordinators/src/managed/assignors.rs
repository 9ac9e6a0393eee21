//! The assignors: pure functions from members and topics to targets.
//!
//! A *slot* is a member's position in the input, and its target has the same position in the result.
//! Previous targets may overlap, or name units that no longer exist.

mod balance;
pub(super) mod pool;
mod sticky;

pub(super) use sticky::{Tasks, sticky};

use self::pool::{Pool, add_loads, hand_out, previous};
use super::member::{Member, Units};
use crate::limits;
use balance::balance;
use std::collections::BTreeMap;

/// The `uniform` assignor: balances the number of partitions per member. It moves a partition only to a subscriber that has at
/// least two fewer than the current owner.
pub(super) fn uniform(members: &[&Member], pools: &[Pool]) -> Vec<Units> {
    let previous = previous(members);
    let mut loads = vec![0; members.len()];
    let mut plans = Vec::new();
    for pool in pools {
        let units = pool.units();
        let owners = pool.owners(&units, &previous);
        add_loads(&mut loads, &owners);
        plans.push((pool, units, owners));
    }

    // A move in one pool can unbalance another.
    for _ in 0..limits::BALANCE_PASSES_MAX {
        let mut has_moved = false;
        for (pool, _, owners) in &mut plans {
            has_moved |= balance(&pool.slots, owners, &mut loads);
        }
        if !has_moved || pools.len() == 1 {
            break;
        }
    }

    let mut targets = vec![Units::new(); members.len()];
    plans.iter().for_each(|(_, units, owners)| hand_out(&mut targets, units, owners));
    targets
}

/// The `range` assignor: cuts each topic into consecutive ranges, one for each subscriber.
pub(super) fn range(slots: usize, pools: &[Pool]) -> Vec<Units> {
    let mut targets = vec![Units::new(); slots];
    for pool in pools {
        for (source, count) in &pool.sources {
            let mut unassigned = 0..*count;
            for (served, &slot) in pool.slots.iter().enumerate().take(unassigned.len()) {
                let range_len = unassigned.len().div_ceil(pool.slots.len() - served);
                targets[slot].extend(source.clone().units(unassigned.by_ref().take(range_len)));
            }
        }
    }
    targets
}

/// For share groups: gives every partition a member, and every member a partition of each of its pools.
pub(super) fn simple(members: &[&Member], pools: &[Pool]) -> Vec<Units> {
    let previous = previous(members);
    let mut targets = vec![Units::new(); members.len()];
    let mut loads = vec![0; members.len()];
    for pool in pools {
        let units = pool.units();
        if units.len() >= pool.slots.len() {
            let mut owners = pool.owners(&units, &previous);
            pool.slots.iter().for_each(|&slot| loads[slot] = 0);
            add_loads(&mut loads, &owners);
            balance(&pool.slots, &mut owners, &mut loads);
            hand_out(&mut targets, &units, &owners);
            continue;
        }

        // With more members than partitions, the members are spread over the partitions.
        let mut unit_of_slot = BTreeMap::new();
        for (index, unit) in units.iter().enumerate() {
            unit_of_slot.extend(pool.holders(unit, &previous).map(|slot| (slot, index)));
        }

        let mut unit_indexes: Vec<_> =
            pool.slots.iter().map(|slot| unit_of_slot.get(slot).copied()).collect();
        let mut member_counts = vec![0; units.len()];
        add_loads(&mut member_counts, &unit_indexes);
        balance(&Vec::from_iter(0..units.len()), &mut unit_indexes, &mut member_counts);
        for (&slot, index) in pool.slots.iter().zip(unit_indexes) {
            targets[slot].extend(index.map(|index| units[index].clone()));
        }
    }
    targets
}
