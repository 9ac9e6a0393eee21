//! Turns documents into nodes: first every subschema, then the references between them.

use std::collections::{BTreeMap, HashMap};
use std::ptr;
use std::rc::Rc;

use registry::Import;
use serde_json::{Map, Value};

use super::addresses::{resolve, split, unescaped};
use super::nodes::{ANY, Id, Kind, NEVER, Node, Nodes};
use super::shapes::text;
use crate::limits::{NAMES_BYTES_MAX, NODES_MAX};
use crate::outcomes::{Misfit, expected};
use crate::values::{self, short};

#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub(super) enum Draft {
    /// The address is in `id`.
    Four,
    /// `$ref` hides the keywords beside it.
    SixOrSeven,
    Later,
}

/// A document, or a subschema with an address of its own.
#[derive(Clone)]
pub(super) struct Scope<'a> {
    base: Rc<str>,
    root: &'a Value,
    pub(super) draft: Draft,
}

#[derive(Default)]
pub(super) struct Parser<'a> {
    nodes: Vec<Node>,
    known: HashMap<*const Value, Id>,
    addresses: HashMap<Rc<str>, Scope<'a>>,
    imports: HashMap<&'a str, Scope<'a>>,
    /// By the root of the scope, and the name.
    anchors: HashMap<(*const Value, String), Id>,
    /// The references without a target yet.
    pending: Vec<(Id, &'a str, Scope<'a>)>,
    /// The dynamic anchors, by name.
    dynamic: BTreeMap<&'a str, Vec<Id>>,
    address_bytes: usize,
}

/// Parses a schema with its imports. Returns the nodes, the root, and the dynamic anchors that share a name. The error is a clause in
/// lower case.
pub(super) fn parse(document: &Value, imports: &[Import]) -> Result<(Nodes, Id, Vec<Id>), String> {
    let within = |it: &Import, problem| format!("in the reference {}: {problem}", short(&it.name));
    let mut documents = Vec::new();
    for import in imports {
        documents.push(values::parse(import.text.as_bytes()).map_err(|it| within(import, it))?);
    }

    let mut parser = Parser::default();
    parser.add(Kind::Any);
    parser.add(Kind::Never);
    for (import, document) in imports.iter().zip(&documents) {
        parser.document(&import.name, document).map_err(|it| within(import, it.to_string()))?;
    }

    let root = parser.document("", document).map_err(|it| it.to_string())?;
    while let Some((id, reference, scope)) = parser.pending.pop() {
        let target = parser.target(reference, &scope);
        let target = target.map_err(|it| format!("the $ref \"{}\": {it}", short(reference)))?;
        parser.nodes[id].kind = Kind::Ref(target);
    }

    let mut nodes = Nodes(parser.nodes);
    nodes.settle()?;
    Ok((nodes, root, parser.dynamic.into_values().filter(|it| it.len() > 1).flatten().collect()))
}

impl<'a> Parser<'a> {
    pub(super) fn add(&mut self, kind: Kind) -> Id {
        let id = self.nodes.len();
        self.nodes.push(Node::new(id, kind));
        id
    }

    /// Adds a node for a reference, whose target is filled in once all documents are parsed.
    pub(super) fn refer(&mut self, reference: &'a str, scope: &Scope<'a>) -> Id {
        let id = self.add(Kind::Ref(ANY));
        self.pending.push((id, reference, scope.clone()));
        id
    }

    fn document(&mut self, name: &'a str, root: &'a Value) -> Result<Id, Misfit> {
        let base = resolve("", split(name).0).into();
        let scope = Scope { base, root, draft: draft_of(root).unwrap_or(Draft::SixOrSeven) };
        self.addresses.insert(scope.base.clone(), scope.clone());
        self.imports.insert(split(name).0, scope.clone());
        self.schema(root, &scope)
    }

    /// Parses a subschema into a node, or returns the node that it has already. The depth of the JSON bounds this recursion.
    pub(super) fn schema(&mut self, value: &'a Value, outer: &Scope<'a>) -> Result<Id, Misfit> {
        let map = match value {
            Value::Bool(true) => return Ok(ANY),
            Value::Bool(false) => return Ok(NEVER),
            Value::Object(map) if map.is_empty() => return Ok(ANY),
            Value::Object(map) => map,
            _ => return Err(expected("a schema, which is an object or a boolean", value)),
        };
        if let Some(&id) = self.known.get(&ptr::from_ref(value)) {
            return Ok(id);
        }
        if self.nodes.len() > NODES_MAX {
            return Err(Misfit::at("", format!("the schema has more than {NODES_MAX} parts")));
        }

        let id = self.add(Kind::Any);
        self.known.insert(value, id);
        let scope = self.enter(id, value, map, outer)?;
        self.nodes[id].kind = self.keywords(map, &scope)?;
        self.nodes[id].has_default = map.contains_key("default");
        Ok(id)
    }

    /// Records the subschema's address and anchors, and returns the scope for its keywords.
    fn enter(
        &mut self,
        id: Id,
        value: &'a Value,
        map: &'a Map<String, Value>,
        outer: &Scope<'a>,
    ) -> Result<Scope<'a>, Misfit> {
        text(map, "$schema")?;
        let mut scope = Scope { draft: draft_of(value).unwrap_or(outer.draft), ..outer.clone() };
        let old_id = if scope.draft == Draft::Four { text(map, "id")? } else { None };
        let (address, fragment) = split(text(map, "$id")?.or(old_id).unwrap_or_default());

        // Others may still know a whole document by an address that its `$ref` hides.
        let is_hidden =
            scope.draft < Draft::Later && map.contains_key("$ref") && !ptr::eq(value, outer.root);
        if !address.is_empty() && !is_hidden {
            scope.base = self.resolve(outer, address)?.into();
            scope.root = value;
            self.addresses.insert(scope.base.clone(), scope.clone());
        }

        let anchors = [Some(fragment), text(map, "$anchor")?, text(map, "$dynamicAnchor")?];
        for anchor in anchors.into_iter().flatten().filter(|it| !it.is_empty()) {
            self.anchors.insert((scope.root, unescaped(anchor)), id);
        }

        let is_recursive = map.get("$recursiveAnchor") == Some(&Value::Bool(true));
        if let Some(name) = text(map, "$dynamicAnchor")?.or(is_recursive.then_some("")) {
            self.dynamic.entry(name).or_default().push(id);
        }
        Ok(scope)
    }

    fn resolve(&mut self, scope: &Scope<'a>, address: &str) -> Result<String, Misfit> {
        self.address_bytes += scope.base.len() + address.len();
        if self.address_bytes > NAMES_BYTES_MAX {
            return Err(Misfit::at(
                "",
                format!("the addresses take more than {NAMES_BYTES_MAX} bytes"),
            ));
        }
        Ok(resolve(&scope.base, address))
    }

    /// Finds the node that a `$ref` in the scope `from` names, by JSON pointer or by anchor.
    fn target(&mut self, reference: &str, from: &Scope<'a>) -> Result<Id, Misfit> {
        let (address, fragment) = split(reference);
        let mut scope = from.clone();
        if !address.is_empty() {
            let full = self.resolve(from, address)?;
            let found = self.imports.get(address).or_else(|| self.addresses.get(full.as_str()));
            let problem = "no reference has this name, and the registry fetches nothing";
            scope = found.ok_or_else(|| Misfit::at("", problem))?.clone();
        }

        let fragment = unescaped(fragment);
        let missing = || Misfit::at("", "the schema has no such place");
        if fragment.is_empty() || fragment.starts_with('/') {
            // The target is new if it is under an unknown keyword, such as `components`.
            return self.schema(scope.root.pointer(&fragment).ok_or_else(missing)?, &scope);
        }
        self.anchors.get(&(ptr::from_ref(scope.root), fragment)).copied().ok_or_else(missing)
    }
}

fn draft_of(schema: &Value) -> Option<Draft> {
    let address = schema.get("$schema")?.as_str()?;
    let drafts =
        [("draft-04", Draft::Four), ("draft-0", Draft::SixOrSeven), ("draft/20", Draft::Later)];
    drafts.iter().find(|it| address.contains(it.0)).map(|it| it.1)
}
