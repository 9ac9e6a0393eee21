//! Per-user limits on a resource that all users share. One user may take nine tenths of what the
//! others leave.
//!
//! So a cluster with one user needs no setting, and a user that takes all that it can still leaves
//! room for the next.

use std::collections::{BTreeMap, HashMap};
use std::ops::Bound;
use std::sync::Arc;

/// Whether a user may take `requested` more units of a resource, of which all users together have
/// taken `used` out of `max`. One user may have at most nine tenths of what the others leave.
///
/// `user_usage` returns how much this user has, and is called only near the limit.
pub fn fits_user_limit(
    (used, max): (usize, usize),
    requested: usize,
    user_usage: impl FnOnce() -> usize,
) -> bool {
    let Some(free) = max.checked_sub(used.saturating_add(requested)) else {
        return false;
    };
    let fits = |usage: usize| (usage + requested).saturating_sub(1) / 9 <= free;
    fits(used) || fits(user_usage())
}

/// Counts how much of one shared resource each owner has taken.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UsageByOwner {
    total: usize,
    by_owner: HashMap<Box<str>, usize>,
}

impl UsageByOwner {
    /// What all hold together.
    #[must_use]
    pub fn total(&self) -> usize {
        self.total
    }

    /// What one owner holds.
    #[must_use]
    pub fn usage_of(&self, owner: &str) -> usize {
        self.by_owner.get(owner).copied().unwrap_or(0)
    }

    /// Whether `requested` more units fit below `max`, and within the owner's per-user limit.
    /// Without an owner, only `max` counts.
    #[must_use]
    pub fn has_capacity_for(&self, owner: Option<&str>, requested: usize, max: usize) -> bool {
        match owner {
            Some(owner) => fits_user_limit((self.total, max), requested, || self.usage_of(owner)),
            None => self.total.saturating_add(requested) <= max,
        }
    }

    /// Adds an amount to the total and to its owner's usage, without checking any limit. An amount
    /// without an owner counts only in the total.
    pub fn add(&mut self, owner: Option<&str>, amount: usize) {
        self.total += amount;
        // An owner without usage gets no entry.
        if amount == 0 {
            return;
        }
        let Some(owner) = owner else { return };
        match self.by_owner.get_mut(owner) {
            Some(usage) => *usage += amount,
            None => _ = self.by_owner.insert(owner.into(), amount),
        }
    }

    /// Subtracts an amount that [`UsageByOwner::add`] has counted. An owner whose usage reaches
    /// zero is removed.
    pub fn remove(&mut self, owner: Option<&str>, amount: usize) {
        self.total -= amount;
        let Some(owner) = owner else { return };
        match self.by_owner.get_mut(owner) {
            Some(usage) if *usage > amount => *usage -= amount,
            _ => _ = self.by_owner.remove(owner),
        }
    }
}

/// Returns the values in `by_name` whose names begin with `acl_prefix`, the prefix in an ACL that
/// allows them. Returns nothing if `acl_prefix` is `None`.
pub fn values_with_prefix<'a, T>(
    by_name: &'a BTreeMap<Arc<str>, T>,
    acl_prefix: Option<&'a str>,
) -> impl Iterator<Item = &'a T> {
    acl_prefix.into_iter().flat_map(|prefix| {
        let entries = by_name.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        entries
            .take_while(move |(name, _)| name.starts_with(prefix))
            .map(|(_, value)| value)
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn each_user_leaves_a_tenth() {
        let mut used = 0;
        let taken = [(); 5].map(|()| {
            let own = (0..=1_000)
                .take_while(|own| super::fits_user_limit((used + own, 1_000), 1, || *own))
                .count();
            used += own;
            own
        });
        assert_eq!(taken, [900, 90, 9, 1, 0]);
    }

    #[test]
    fn an_owner_that_holds_nothing_is_forgotten() {
        let mut all = super::UsageByOwner::default();
        all.add(Some("a"), 90);
        let fits = [Some("a"), Some("b"), None].map(|owner| all.has_capacity_for(owner, 1, 100));
        assert_eq!(fits, [false, true, true]);
        all.remove(Some("a"), 90);
        assert_eq!(all, super::UsageByOwner::default());
    }
}
