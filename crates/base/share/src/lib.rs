//! Per-user limits on a resource that all users share. One user may take nine tenths of what the others leave.
//!
//! So a cluster with one user needs no setting, and a user that takes all that it can still leaves room for the next.

use std::collections::{BTreeMap, HashMap};
use std::ops::Bound;
use std::sync::Arc;

/// Whether a user may take `more` units of a resource, of which all users together have taken `used` out of `max`. `own` returns how
/// much this user has, and is called only near the limit.
pub fn admits((used, max): (usize, usize), more: usize, own: impl FnOnce() -> usize) -> bool {
    let Some(free) = max.checked_sub(used.saturating_add(more)) else { return false };
    let fits = |own: usize| (own + more).saturating_sub(1) / 9 <= free;
    fits(used) || fits(own())
}

/// Counts how much of one shared resource each owner has taken.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Holdings {
    total: usize,
    by_owner: HashMap<Box<str>, usize>,
}

impl Holdings {
    /// What all hold together.
    #[must_use]
    pub fn total(&self) -> usize {
        self.total
    }

    /// What one owner holds.
    #[must_use]
    pub fn of(&self, owner: &str) -> usize {
        self.by_owner.get(owner).copied().unwrap_or(0)
    }

    /// Whether `more` units fit below `max`, and within the owner's per-user limit. Without an owner, only `max` counts.
    #[must_use]
    pub fn admit(&self, owner: Option<&str>, more: usize, max: usize) -> bool {
        match owner {
            Some(owner) => admits((self.total, max), more, || self.of(owner)),
            None => self.total.saturating_add(more) <= max,
        }
    }

    /// Counts an amount, whether or not it fits.
    pub fn add(&mut self, owner: Option<&str>, amount: usize) {
        self.total += amount;
        if amount == 0 {
            return;
        }
        let Some(owner) = owner else { return };
        match self.by_owner.get_mut(owner) {
            Some(own) => *own += amount,
            None => _ = self.by_owner.insert(owner.into(), amount),
        }
    }

    /// Takes back what [`Holdings::add`] has counted.
    pub fn remove(&mut self, owner: Option<&str>, amount: usize) {
        self.total -= amount;
        let Some(owner) = owner else { return };
        match self.by_owner.get_mut(owner) {
            Some(own) if *own > amount => *own -= amount,
            _ => _ = self.by_owner.remove(owner),
        }
    }
}

/// The values in `all` whose names begin with `scope`, the prefix in an ACL that allows them. Empty if `scope` is `None`.
pub fn in_scope<'a, T>(
    all: &'a BTreeMap<Arc<str>, T>,
    scope: Option<&'a str>,
) -> impl Iterator<Item = &'a T> {
    scope.into_iter().flat_map(|prefix| {
        let from = all.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        from.take_while(move |(name, _)| name.starts_with(prefix)).map(|(_, value)| value)
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn each_user_leaves_a_tenth() {
        let mut used = 0;
        let taken = [(); 5].map(|()| {
            let own = (0..=1_000)
                .take_while(|own| super::admits((used + own, 1_000), 1, || *own))
                .count();
            used += own;
            own
        });
        assert_eq!(taken, [900, 90, 9, 1, 0]);
    }

    #[test]
    fn an_owner_that_holds_nothing_is_forgotten() {
        let mut all = super::Holdings::default();
        all.add(Some("a"), 90);
        let fits = [Some("a"), Some("b"), None].map(|owner| all.admit(owner, 1, 100));
        assert_eq!(fits, [false, true, true]);
        all.remove(Some("a"), 90);
        assert_eq!(all, super::Holdings::default());
    }
}
