//! Whether two subschemas are equal but for annotations and references.

use std::collections::{BTreeMap, HashSet};

use super::nodes::{NodeId, NodeKind, NodeRef};
use crate::outcomes::{BudgetExceeded, WorkBudget};

/// Whether two subschemas are equal, apart from annotations and from how they use references.
pub(super) fn is_same(
    one: NodeRef<'_>,
    other: NodeRef<'_>,
    budget: &mut WorkBudget,
) -> Result<bool, BudgetExceeded> {
    let mut pending = vec![(one, other)];
    let mut seen = HashSet::new();
    while let Some((one, other)) = pending.pop() {
        if !seen.insert((one.identity(), other.identity())) {
            continue;
        }
        let one_children = subschemas(one.kind());
        let other_children = subschemas(other.kind());
        // Limit the work. The charge is an estimate for reading both nodes, remembering the pair
        // and queueing its children.
        budget.spend(
            one.cost() + other.cost() + 5 * (1 + one_children.len()) + other_children.len(),
        )?;
        if one_children.len() != other_children.len() || !is_shallow_equal(one.kind(), other.kind())
        {
            return Ok(false);
        }
        pending.extend(
            one_children
                .into_iter()
                .zip(other_children)
                .map(|(left, right)| (one.node_at(left), other.node_at(right))),
        );
    }
    Ok(true)
}

/// Whether two nodes are equal, apart from their subschemas.
fn is_shallow_equal(one: &NodeKind, other: &NodeKind) -> bool {
    let same_keys = |one: &BTreeMap<String, NodeId>, other: &BTreeMap<String, NodeId>| {
        one.keys().eq(other.keys())
    };
    match (one, other) {
        (NodeKind::TypeKeywords(one), NodeKind::TypeKeywords(other)) => {
            (one.constraints == other.constraints
                && one.fully_evaluated_types == other.fully_evaluated_types)
                && same_keys(&one.properties, &other.properties)
                && same_keys(&one.pattern_properties, &other.pattern_properties)
                && same_keys(&one.dependent_schemas, &other.dependent_schemas)
        }
        (NodeKind::Enum(one), NodeKind::Enum(other)) => one.keys().eq(other.keys()),
        (
            NodeKind::Union {
                is_exclusive: one, ..
            },
            NodeKind::Union {
                is_exclusive: other,
                ..
            },
        ) => one == other,
        (
            NodeKind::Contains { min, max, .. },
            NodeKind::Contains {
                min: other_min,
                max: other_max,
                ..
            },
        ) => (min, max) == (other_min, other_max),
        _ => std::mem::discriminant(one) == std::mem::discriminant(other),
    }
}

/// The subschemas of a node, in a fixed order.
fn subschemas(kind: &NodeKind) -> Vec<NodeId> {
    match kind {
        NodeKind::Any | NodeKind::Never | NodeKind::Enum(_) => Vec::new(),
        NodeKind::Ref(id)
        | NodeKind::Not(id)
        | NodeKind::Contains { id, .. }
        | NodeKind::PropertyNames(id) => {
            vec![*id]
        }
        NodeKind::AllOf(ids) | NodeKind::Union { branches: ids, .. } => ids.clone(),
        NodeKind::If(ids) => ids.to_vec(),
        NodeKind::Unevaluated {
            inner,
            properties,
            items,
        } => vec![*inner, *properties, *items],
        NodeKind::TypeKeywords(keywords) => {
            let by_name = [
                &keywords.properties,
                &keywords.pattern_properties,
                &keywords.dependent_schemas,
            ]
            .into_iter()
            .flat_map(BTreeMap::values);
            by_name
                .chain(&keywords.prefix_items)
                .chain([&keywords.additional_properties, &keywords.items])
                .copied()
                .collect()
        }
    }
}
