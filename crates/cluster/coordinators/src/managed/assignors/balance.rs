//! Spreads items evenly over holders with the fewest moves, in O(n log n).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

/// Gives each item one of `holders` as its owner. Afterwards no owner has a load that exceeds that of
/// another holder by two. Returns whether an owner has changed.
///
/// `loads` counts the items of each holder, and may include other work. Among holders with the same load,
/// the earlier one gets an item first.
pub(super) fn balance(
    holders: &[usize],
    owners: &mut [Option<usize>],
    loads: &mut [usize],
) -> bool {
    let mut items: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    for (item, owner) in owners.iter().enumerate() {
        if let Some(owner) = owner {
            items.entry(*owner).or_default().push(item);
        }
    }

    // Each holder's quota: starting from its other work, the lightest holder takes the next item. One that
    // has an item to keep wins a tie.
    let owned = |rank: usize| items.get(&holders[rank]).map_or(&[][..], Vec::as_slice);
    let mut quotas = vec![0; holders.len()];
    let mut lightest = BinaryHeap::with_capacity(holders.len());
    for (rank, &holder) in holders.iter().enumerate() {
        loads[holder] -= owned(rank).len();
        lightest.push(Reverse((loads[holder], owned(rank).is_empty(), rank)));
    }

    let mut receivers = Vec::new();
    for _ in 0..owners.len() {
        let Some(Reverse((load, needs_item, rank))) = lightest.pop() else { break };
        receivers.extend(needs_item.then_some(holders[rank]));
        quotas[rank] += 1;
        loads[holders[rank]] = load + 1;
        lightest.push(Reverse((load + 1, quotas[rank] >= owned(rank).len(), rank)));
    }

    for (rank, quota) in quotas.into_iter().enumerate() {
        let owned = owned(rank);
        let surplus = owned.len().saturating_sub(quota);
        // Taken at even distances, so that the holder gives up a part of each topic.
        (1..=surplus).for_each(|nth| owners[owned[nth * owned.len() / surplus - 1]] = None);
    }

    let free = owners.iter_mut().filter(|owner| owner.is_none());
    free.zip(&receivers).for_each(|(owner, &receiver)| *owner = Some(receiver));
    !receivers.is_empty()
}
