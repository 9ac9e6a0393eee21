//! Whether two subschemas are equal but for annotations and references.

use std::collections::{BTreeMap, HashSet};

use super::nodes::{At, Id, Kind};
use crate::outcomes::{Budget, TooMuchWork};

pub(super) fn is_same(
    one: At<'_>,
    other: At<'_>,
    budget: &mut Budget,
) -> Result<bool, TooMuchWork> {
    let mut open = vec![(one, other)];
    let mut seen = HashSet::new();
    while let Some((one, other)) = open.pop() {
        if !seen.insert((one.key(), other.key())) {
            continue;
        }
        let own = parts(one.kind());
        let others = parts(other.kind());
        budget.spend(one.weight() + other.weight() + 5 * (1 + own.len()) + others.len())?;
        if own.len() != others.len() || !is_alike(one.kind(), other.kind()) {
            return Ok(false);
        }
        open.extend(own.into_iter().zip(others).map(|it| (one.to(it.0), other.to(it.1))));
    }
    Ok(true)
}

/// Compares all but the subschemas.
fn is_alike(one: &Kind, other: &Kind) -> bool {
    let keys =
        |one: &BTreeMap<String, Id>, other: &BTreeMap<String, Id>| one.keys().eq(other.keys());
    match (one, other) {
        (Kind::Plain(one), Kind::Plain(other)) => {
            (one.checks == other.checks && one.evaluates == other.evaluates)
                && keys(&one.properties, &other.properties)
                && keys(&one.patterns, &other.patterns)
                && keys(&one.dependents, &other.dependents)
        }
        (Kind::Enum(one), Kind::Enum(other)) => one.keys().eq(other.keys()),
        (Kind::Union { is_exclusive: one, .. }, Kind::Union { is_exclusive: other, .. }) => {
            one == other
        }
        (Kind::Contains { min, max, .. }, Kind::Contains { min: low, max: high, .. }) => {
            (min, max) == (low, high)
        }
        _ => std::mem::discriminant(one) == std::mem::discriminant(other),
    }
}

fn parts(kind: &Kind) -> Vec<Id> {
    match kind {
        Kind::Any | Kind::Never | Kind::Enum(_) => Vec::new(),
        Kind::Ref(id) | Kind::Not(id) | Kind::Contains { id, .. } | Kind::PropertyNames(id) => {
            vec![*id]
        }
        Kind::All(ids) | Kind::Union { branches: ids, .. } => ids.clone(),
        Kind::If(ids) => ids.to_vec(),
        Kind::Unevaluated { inner, properties, items } => vec![*inner, *properties, *items],
        Kind::Plain(it) => {
            let named = [&it.properties, &it.patterns, &it.dependents]
                .into_iter()
                .flat_map(BTreeMap::values);
            named.chain(&it.prefix).chain([&it.additional, &it.items]).copied().collect()
        }
    }
}
