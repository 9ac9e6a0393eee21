//! A parsed schema as a graph without annotations.
//!
//! A subschema with several kinds of keywords becomes an `All` of one node for each kind. Every
//! cycle in the graph passes through a property or an item.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Number, Value};

use super::numbers::{BOUNDS, is_integer};
use super::types::{ALL_TYPES, ARRAY, BOOLEAN, FRACTION, INTEGER, NULL, OBJECT, STRING, TypeSet};
use crate::outcomes::BYTES_PER_STEP;

pub(super) type NodeId = usize;
/// The schema `true`, which also stands for an absent keyword.
pub(super) const TRUE_SCHEMA: NodeId = 0;
/// The schema `false`.
pub(super) const FALSE_SCHEMA: NodeId = 1;

/// The bit for a value's JSON type. A number without a fractional part counts as an integer.
pub(super) fn type_of(value: &Value) -> TypeSet {
    match value {
        Value::Null => NULL,
        Value::Bool(_) => BOOLEAN,
        Value::Number(number) if is_integer(number) => INTEGER,
        Value::Number(_) => FRACTION,
        Value::String(_) => STRING,
        Value::Array(_) => ARRAY,
        Value::Object(_) => OBJECT,
    }
}

#[derive(Debug)]
pub(super) enum NodeKind {
    Any,
    Never,
    Ref(NodeId),
    TypeKeywords(Box<TypeKeywords>),
    /// `enum` or `const`. The keys are the values' canonical texts.
    Enum(BTreeMap<String, Value>),
    AllOf(Vec<NodeId>),
    /// `oneOf` if it is exclusive, else `anyOf`.
    Union {
        branches: Vec<NodeId>,
        is_exclusive: bool,
    },
    Not(NodeId),
    /// `if`, `then` and `else`.
    If([NodeId; 3]),
    Contains {
        id: NodeId,
        min: u64,
        max: u64,
    },
    PropertyNames(NodeId),
    /// `inner` holds the other keywords of the same subschema.
    Unevaluated {
        inner: NodeId,
        properties: NodeId,
        items: NodeId,
    },
}

/// The keywords that apply to one JSON type each.
#[derive(Debug, Default)]
pub(super) struct TypeKeywords {
    pub(super) constraints: Constraints,
    pub(super) properties: BTreeMap<String, NodeId>,
    /// The names of the properties, in the submitted order.
    pub(super) property_order: Vec<String>,
    pub(super) pattern_properties: BTreeMap<String, NodeId>,
    pub(super) additional_properties: NodeId,
    /// The schema that the object must fit if it has the property.
    pub(super) dependent_schemas: BTreeMap<String, NodeId>,
    pub(super) prefix_items: Vec<NodeId>,
    /// The items after the prefix.
    pub(super) items: NodeId,
    /// The types whose parts all count as evaluated. For this, a written `true` differs from an
    /// absent keyword.
    pub(super) fully_evaluated_types: TypeSet,
}

/// The plain keywords that hold no subschema.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Constraints {
    /// The types that `type` leaves out.
    pub(super) excluded_types: TypeSet,
    pub(super) bounds: [Option<Number>; BOUNDS.len()],
    pub(super) multiple_of: Option<Number>,
    pub(super) pattern: Option<String>,
    pub(super) unique_items: bool,
    pub(super) required: BTreeSet<String>,
    /// The properties that the object must have if it has the first one.
    pub(super) dependent_required: BTreeMap<String, BTreeSet<String>>,
}

impl TypeKeywords {
    pub(super) fn types(&self) -> TypeSet {
        ALL_TYPES & !self.constraints.excluded_types
    }

    /// Whether an undeclared property can have any value.
    pub(super) fn is_open(&self) -> bool {
        self.pattern_properties.is_empty() && self.additional_properties == TRUE_SCHEMA
    }

    pub(super) fn is_empty(&self) -> bool {
        self.constraints == Constraints::default()
            && (self.is_open() && self.properties.is_empty() && self.dependent_schemas.is_empty())
            && (self.prefix_items.is_empty()
                && self.items == TRUE_SCHEMA
                && self.fully_evaluated_types == 0)
    }

    pub(super) fn item_schema(&self, index: usize) -> NodeId {
        self.prefix_items.get(index).copied().unwrap_or(self.items)
    }
}

#[derive(Debug)]
pub(super) struct Node {
    pub(super) kind: NodeKind,
    pub(super) has_default: bool,
    /// No value of another type fits.
    pub(super) types: TypeSet,
    /// The node that this one leads to after all `Ref`s. That is itself if it is no `Ref`.
    pub(super) target: NodeId,
    /// The steps that reading its own keywords takes.
    cost: usize,
}

impl Node {
    pub(super) fn new(id: NodeId, kind: NodeKind) -> Node {
        Node {
            kind,
            has_default: false,
            types: ALL_TYPES,
            target: id,
            cost: 0,
        }
    }
}

impl NodeKind {
    /// The cost of reading this node's own keywords, in steps of the work budget that limits a
    /// schema comparison.
    fn cost(&self) -> usize {
        let steps = |text: &String| 1 + text.len() / BYTES_PER_STEP;
        match self {
            NodeKind::Enum(values) => values.keys().map(steps).sum(),
            NodeKind::AllOf(ids) | NodeKind::Union { branches: ids, .. } => ids.len(),
            NodeKind::TypeKeywords(keywords) => {
                let Constraints {
                    required,
                    dependent_required: needs,
                    pattern,
                    ..
                } = &keywords.constraints;
                let property_names = [
                    &keywords.properties,
                    &keywords.pattern_properties,
                    &keywords.dependent_schemas,
                ]
                .into_iter()
                .flat_map(BTreeMap::keys);
                let texts = property_names
                    .chain(required)
                    .chain(needs.keys())
                    .chain(needs.values().flatten());
                keywords.prefix_items.len() + texts.chain(pattern).map(steps).sum::<usize>()
            }
            _ => 0,
        }
    }

    /// The subschemas that apply to the same value as this node, and not to one of its properties
    /// or items.
    fn in_place_subschemas(&self) -> Vec<NodeId> {
        match self {
            NodeKind::Ref(id) | NodeKind::Not(id) | NodeKind::Unevaluated { inner: id, .. } => {
                vec![*id]
            }
            NodeKind::AllOf(ids) | NodeKind::Union { branches: ids, .. } => ids.clone(),
            NodeKind::If(ids) => ids.to_vec(),
            NodeKind::TypeKeywords(keywords) => {
                keywords.dependent_schemas.values().copied().collect()
            }
            _ => Vec::new(),
        }
    }
}

#[derive(Debug)]
pub(super) struct Nodes(pub(super) Vec<Node>);

impl Nodes {
    pub(super) fn node(&self, id: NodeId) -> NodeRef<'_> {
        NodeRef {
            nodes: self,
            node: &self.0[id],
        }
    }

    /// Computes the accepted JSON types, the cost and the `$ref` target of each node. It goes in
    /// topological order, so that each node comes after the subschemas that apply to the same
    /// value. Fails if those form a cycle.
    pub(super) fn resolve(&mut self) -> Result<(), String> {
        let mut parents = vec![Vec::new(); self.0.len()];
        let mut unresolved_counts = Vec::new();
        for (id, node) in self.0.iter().enumerate() {
            let subschemas = node.kind.in_place_subschemas();
            subschemas.iter().for_each(|&part| parents[part].push(id));
            unresolved_counts.push(subschemas.len());
        }

        let mut ready =
            Vec::from_iter((0..unresolved_counts.len()).filter(|&id| unresolved_counts[id] == 0));
        while let Some(id) = ready.pop() {
            self.0[id].types = self.accepted_types(&self.0[id].kind);
            self.0[id].cost = self.0[id].kind.cost();
            if let NodeKind::Ref(next) = self.0[id].kind {
                self.0[id].target = self.0[next].target;
                self.0[id].has_default |= self.0[next].has_default;
            }
            for &parent in &parents[id] {
                unresolved_counts[parent] -= 1;
                if unresolved_counts[parent] == 0 {
                    ready.push(parent);
                }
            }
        }

        if unresolved_counts.iter().any(|&count| count > 0) {
            return Err("a $ref leads back to itself, with no property or item between".to_owned());
        }
        Ok(())
    }

    /// The bit set of JSON types that a node of this kind can accept. The types of its subschemas
    /// must be computed already.
    fn accepted_types(&self, kind: &NodeKind) -> TypeSet {
        let types_of = |id: &NodeId| self.0[*id].types;
        match kind {
            NodeKind::Never => 0,
            NodeKind::Ref(id) | NodeKind::Unevaluated { inner: id, .. } => types_of(id),
            NodeKind::TypeKeywords(keywords) => keywords.types(),
            NodeKind::Enum(values) => values.values().fold(0, |all, value| all | type_of(value)),
            NodeKind::AllOf(ids) => ids.iter().fold(ALL_TYPES, |all, id| all & types_of(id)),
            NodeKind::Union { branches, .. } => {
                branches.iter().fold(0, |all, id| all | types_of(id))
            }
            _ => ALL_TYPES,
        }
    }
}

/// A node in its graph. It looks through references.
#[derive(Clone, Copy)]
pub(super) struct NodeRef<'a> {
    nodes: &'a Nodes,
    node: &'a Node,
}

impl<'a> NodeRef<'a> {
    /// Another node of the same graph.
    pub(super) fn node_at(self, id: NodeId) -> NodeRef<'a> {
        self.nodes.node(id)
    }

    pub(super) fn kind(self) -> &'a NodeKind {
        &self.nodes.0[self.node.target].kind
    }

    pub(super) fn cost(self) -> usize {
        self.nodes.0[self.node.target].cost
    }

    pub(super) fn types(self) -> TypeSet {
        self.node.types
    }

    pub(super) fn has_default(self) -> bool {
        self.node.has_default
    }

    /// Tells nodes apart, also those of two graphs.
    pub(super) fn identity(self) -> *const NodeKind {
        self.kind()
    }
}
