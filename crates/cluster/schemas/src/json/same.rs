//! Whether two subschemas are equal but for annotations and references.

use std::collections::{BTreeMap, HashSet};

use super::nodes::{Id, Kind, NodeRef};
use crate::outcomes::{Budget, TooMuchWork};

/// Whether two subschemas are equal, apart from annotations and from how they use references.
pub(super) fn is_same(
    one: NodeRef<'_>,
    other: NodeRef<'_>,
    budget: &mut Budget,
) -> Result<bool, TooMuchWork> {
    let mut open = vec![(one, other)];
    let mut seen = HashSet::new();
    while let Some((one, other)) = open.pop() {
        if !seen.insert((one.key(), other.key())) {
            continue;
        }
        let one_parts = parts(one.kind());
        let other_parts = parts(other.kind());
        budget
            .spend(one.weight() + other.weight() + 5 * (1 + one_parts.len()) + other_parts.len())?;
        if one_parts.len() != other_parts.len() || !is_alike(one.kind(), other.kind()) {
            return Ok(false);
        }
        open.extend(
            one_parts
                .into_iter()
                .zip(other_parts)
                .map(|(left, right)| (one.to(left), other.to(right))),
        );
    }
    Ok(true)
}

/// Whether two nodes are equal, apart from their subschemas.
fn is_alike(one: &Kind, other: &Kind) -> bool {
    let keys =
        |one: &BTreeMap<String, Id>, other: &BTreeMap<String, Id>| one.keys().eq(other.keys());
    match (one, other) {
        (Kind::TypeKeywords(one), Kind::TypeKeywords(other)) => {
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

/// The subschemas of a node, in a fixed order.
fn parts(kind: &Kind) -> Vec<Id> {
    match kind {
        Kind::Any | Kind::Never | Kind::Enum(_) => Vec::new(),
        Kind::Ref(id) | Kind::Not(id) | Kind::Contains { id, .. } | Kind::PropertyNames(id) => {
            vec![*id]
        }
        Kind::All(ids) | Kind::Union { branches: ids, .. } => ids.clone(),
        Kind::If(ids) => ids.to_vec(),
        Kind::Unevaluated { inner, properties, items } => vec![*inner, *properties, *items],
        Kind::TypeKeywords(it) => {
            let named = [&it.properties, &it.patterns, &it.dependents]
                .into_iter()
                .flat_map(BTreeMap::values);
            named.chain(&it.prefix).chain([&it.additional, &it.items]).copied().collect()
        }
    }
}
