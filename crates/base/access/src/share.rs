//! How much one user may take of what all users share: nine tenths of what the others leave.
//!
//! So a cluster with one user needs no setting, and a user that takes all that it can still leaves room for the next.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// Whether a user may take `more`, if `used` of `max` are taken. `own` counts what it has, and is called only near the limit.
pub fn admits((used, max): (usize, usize), more: usize, own: impl FnOnce() -> usize) -> bool {
    let Some(free) = max.checked_sub(used.saturating_add(more)) else { return false };
    let fits = |own: usize| (own + more).saturating_sub(1) / 9 <= free;
    fits(used) || fits(own())
}

/// The values whose names begin with a [scope](crate::Acls::scope).
pub fn in_scope<'a, T>(
    all: &'a BTreeMap<Arc<str>, T>,
    scope: Option<&'a str>,
) -> impl Iterator<Item = &'a T> {
    scope.into_iter().flat_map(|prefix| {
        let from = all.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        from.take_while(move |it| it.0.starts_with(prefix)).map(|it| it.1)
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
}
