//! Spreads items evenly over holders with the fewest moves, in O(n log n).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

/// Makes one of `holders` the owner of each item, where `owners[i]` is the owner of item `i`.
/// Afterwards no owner's load exceeds that of another holder by two or more. Returns whether any
/// owner has changed.
///
/// `loads` counts the items of each holder, and may include other work. Among holders with the same
/// load, the earlier one gets an item first.
pub(super) fn balance(
    holders: &[usize],
    owners: &mut [Option<usize>],
    loads: &mut [usize],
) -> bool {
    let mut items_by_owner: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    for (item, owner) in owners.iter().enumerate() {
        if let Some(owner) = owner {
            items_by_owner.entry(*owner).or_default().push(item);
        }
    }

    // Compute each holder's quota. Starting from the loads of their other work, the holder with the
    // lowest load takes the next item. In a tie, a holder that can keep an item that it already
    // owns wins.
    let owned = |holder_index: usize| {
        items_by_owner
            .get(&holders[holder_index])
            .map_or(&[][..], Vec::as_slice)
    };
    let mut quotas = vec![0; holders.len()];
    let mut lightest = BinaryHeap::with_capacity(holders.len());
    for (holder_index, &holder) in holders.iter().enumerate() {
        loads[holder] -= owned(holder_index).len();
        lightest.push(Reverse((
            loads[holder],
            owned(holder_index).is_empty(),
            holder_index,
        )));
    }

    let mut receivers = Vec::new();
    for _ in 0..owners.len() {
        let Some(Reverse((load, needs_new_item, holder_index))) = lightest.pop() else {
            break;
        };
        receivers.extend(needs_new_item.then_some(holders[holder_index]));
        quotas[holder_index] += 1;
        loads[holders[holder_index]] = load + 1;
        lightest.push(Reverse((
            load + 1,
            quotas[holder_index] >= owned(holder_index).len(),
            holder_index,
        )));
    }

    for (holder_index, quota) in quotas.into_iter().enumerate() {
        let owned = owned(holder_index);
        let surplus = owned.len().saturating_sub(quota);
        // Release the surplus at even distances, so that the holder loses a part of each topic.
        (1..=surplus).for_each(|nth| owners[owned[nth * owned.len() / surplus - 1]] = None);
    }

    let unowned = owners.iter_mut().filter(|owner| owner.is_none());
    unowned
        .zip(&receivers)
        .for_each(|(owner, &receiver)| *owner = Some(receiver));
    !receivers.is_empty()
}
