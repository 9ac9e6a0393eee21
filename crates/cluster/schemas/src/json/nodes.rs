//! A parsed schema as a graph without annotations.
//!
//! A subschema with several kinds of keywords becomes an `All` of one node for each kind. Every cycle in the graph
//! passes through a property or an item.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Number, Value};

use super::numbers::{BOUNDS, is_whole};
use super::types::{ALL_TYPES, ARRAY, BOOLEAN, FRACTION, INTEGER, NULL, OBJECT, STRING, Types};

pub(super) type Id = usize;
/// The schema `true`, which also stands for an absent keyword.
pub(super) const ANY: Id = 0;
/// The schema `false`.
pub(super) const NEVER: Id = 1;

pub(super) fn type_of(value: &Value) -> Types {
    match value {
        Value::Null => NULL,
        Value::Bool(_) => BOOLEAN,
        Value::Number(it) if is_whole(it) => INTEGER,
        Value::Number(_) => FRACTION,
        Value::String(_) => STRING,
        Value::Array(_) => ARRAY,
        Value::Object(_) => OBJECT,
    }
}

#[derive(Debug)]
pub(super) enum Kind {
    Any,
    Never,
    Ref(Id),
    TypeKeywords(Box<TypeKeywords>),
    /// `enum` or `const`. The keys are the values' canonical texts.
    Enum(BTreeMap<String, Value>),
    All(Vec<Id>),
    /// `oneOf` if it is exclusive, else `anyOf`.
    Union {
        branches: Vec<Id>,
        is_exclusive: bool,
    },
    Not(Id),
    /// `if`, `then` and `else`.
    If([Id; 3]),
    Contains {
        id: Id,
        min: u64,
        max: u64,
    },
    PropertyNames(Id),
    /// `inner` holds the other keywords of the same subschema.
    Unevaluated {
        inner: Id,
        properties: Id,
        items: Id,
    },
}

/// The keywords that apply to one JSON type each.
#[derive(Debug, Default)]
pub(super) struct TypeKeywords {
    pub(super) checks: Checks,
    pub(super) properties: BTreeMap<String, Id>,
    /// The names of the properties, in the submitted order.
    pub(super) order: Vec<String>,
    pub(super) patterns: BTreeMap<String, Id>,
    pub(super) additional: Id,
    /// The schema that the object must fit if it has the property.
    pub(super) dependents: BTreeMap<String, Id>,
    pub(super) prefix: Vec<Id>,
    /// The items after the prefix.
    pub(super) items: Id,
    /// The types whose parts all count as evaluated. For this, a written `true` differs from an absent keyword.
    pub(super) evaluates: Types,
}

/// The plain keywords that hold no subschema.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Checks {
    /// The types that `type` leaves out.
    pub(super) refused: Types,
    pub(super) bounds: [Option<Number>; BOUNDS.len()],
    pub(super) multiple_of: Option<Number>,
    pub(super) pattern: Option<String>,
    pub(super) is_unique: bool,
    pub(super) required: BTreeSet<String>,
    /// The properties that the object must have if it has the first one.
    pub(super) needs: BTreeMap<String, BTreeSet<String>>,
}

impl TypeKeywords {
    pub(super) fn types(&self) -> Types {
        ALL_TYPES & !self.checks.refused
    }

    /// Whether an undeclared property can have any value.
    pub(super) fn is_open(&self) -> bool {
        self.patterns.is_empty() && self.additional == ANY
    }

    pub(super) fn is_empty(&self) -> bool {
        self.checks == Checks::default()
            && (self.is_open() && self.properties.is_empty() && self.dependents.is_empty())
            && (self.prefix.is_empty() && self.items == ANY && self.evaluates == 0)
    }

    pub(super) fn item(&self, index: usize) -> Id {
        self.prefix.get(index).copied().unwrap_or(self.items)
    }
}

#[derive(Debug)]
pub(super) struct Node {
    pub(super) kind: Kind,
    pub(super) has_default: bool,
    /// No value of another type fits.
    pub(super) types: Types,
    /// The node that this one leads to after all `Ref`s. That is itself if it is no `Ref`.
    pub(super) target: Id,
    /// The steps that reading its own keywords takes.
    weight: usize,
}

impl Node {
    pub(super) fn new(id: Id, kind: Kind) -> Node {
        Node { kind, has_default: false, types: ALL_TYPES, target: id, weight: 0 }
    }
}

impl Kind {
    /// The budget steps that reading this node's own keywords costs.
    fn weight(&self) -> usize {
        let steps = |text: &String| 1 + text.len() / 64;
        match self {
            Kind::Enum(values) => values.keys().map(steps).sum(),
            Kind::All(ids) | Kind::Union { branches: ids, .. } => ids.len(),
            Kind::TypeKeywords(it) => {
                let Checks { required, needs, pattern, .. } = &it.checks;
                let named = [&it.properties, &it.patterns, &it.dependents]
                    .into_iter()
                    .flat_map(BTreeMap::keys);
                let texts =
                    named.chain(required).chain(needs.keys()).chain(needs.values().flatten());
                it.prefix.len() + texts.chain(pattern).map(steps).sum::<usize>()
            }
            _ => 0,
        }
    }

    /// The nodes that apply to the same value as this one.
    fn in_place(&self) -> Vec<Id> {
        match self {
            Kind::Ref(id) | Kind::Not(id) | Kind::Unevaluated { inner: id, .. } => vec![*id],
            Kind::All(ids) | Kind::Union { branches: ids, .. } => ids.clone(),
            Kind::If(ids) => ids.to_vec(),
            Kind::TypeKeywords(it) => it.dependents.values().copied().collect(),
            _ => Vec::new(),
        }
    }
}

#[derive(Debug)]
pub(super) struct Nodes(pub(super) Vec<Node>);

impl Nodes {
    pub(super) fn at(&self, id: Id) -> NodeRef<'_> {
        NodeRef { nodes: self, written: &self.0[id] }
    }

    /// Computes the types, the weight and the target of each node, after those of the nodes that apply to the same value. Fails if such
    /// nodes form a cycle.
    pub(super) fn settle(&mut self) -> Result<(), String> {
        let mut users = vec![Vec::new(); self.0.len()];
        let mut waits = Vec::new();
        for (id, node) in self.0.iter().enumerate() {
            let parts = node.kind.in_place();
            parts.iter().for_each(|&part| users[part].push(id));
            waits.push(parts.len());
        }

        let mut ready = Vec::from_iter((0..waits.len()).filter(|&id| waits[id] == 0));
        while let Some(id) = ready.pop() {
            self.0[id].types = self.types_of(&self.0[id].kind);
            self.0[id].weight = self.0[id].kind.weight();
            if let Kind::Ref(next) = self.0[id].kind {
                self.0[id].target = self.0[next].target;
                self.0[id].has_default |= self.0[next].has_default;
            }
            for &user in &users[id] {
                waits[user] -= 1;
                if waits[user] == 0 {
                    ready.push(user);
                }
            }
        }

        if waits.iter().any(|&it| it > 0) {
            return Err("a $ref leads back to itself, with no property or item between".to_owned());
        }
        Ok(())
    }

    /// The JSON types that a node of this kind can accept. Its parts must be computed already.
    fn types_of(&self, kind: &Kind) -> Types {
        let of = |id: &Id| self.0[*id].types;
        match kind {
            Kind::Never => 0,
            Kind::Ref(id) | Kind::Unevaluated { inner: id, .. } => of(id),
            Kind::TypeKeywords(it) => it.types(),
            Kind::Enum(values) => values.values().fold(0, |all, it| all | type_of(it)),
            Kind::All(ids) => ids.iter().fold(ALL_TYPES, |all, id| all & of(id)),
            Kind::Union { branches, .. } => branches.iter().fold(0, |all, id| all | of(id)),
            _ => ALL_TYPES,
        }
    }
}

/// A node in its graph. It looks through references.
#[derive(Clone, Copy)]
pub(super) struct NodeRef<'a> {
    nodes: &'a Nodes,
    written: &'a Node,
}

impl<'a> NodeRef<'a> {
    /// Another node of the same graph.
    pub(super) fn to(self, id: Id) -> NodeRef<'a> {
        self.nodes.at(id)
    }

    pub(super) fn kind(self) -> &'a Kind {
        &self.nodes.0[self.written.target].kind
    }

    pub(super) fn weight(self) -> usize {
        self.nodes.0[self.written.target].weight
    }

    pub(super) fn types(self) -> Types {
        self.written.types
    }

    pub(super) fn has_default(self) -> bool {
        self.written.has_default
    }

    /// Tells nodes apart, also those of two graphs.
    pub(super) fn key(self) -> *const Kind {
        self.kind()
    }
}
