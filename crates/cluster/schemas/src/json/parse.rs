//! Turns documents into nodes: first every subschema, then the references between them.

use std::collections::{BTreeMap, HashMap};
use std::ptr;
use std::rc::Rc;

use registry::Import;
use serde_json::{Map, Value};

use super::addresses::{percent_decode, resolve_uri, split_fragment};
use super::nodes::{FALSE_SCHEMA, Node, NodeId, NodeKind, Nodes, TRUE_SCHEMA};
use super::shapes::read_string_keyword;
use crate::limits::{NAMES_BYTES_MAX, NODES_MAX};
use crate::outcomes::{ValidationError, expected_error};
use crate::values::{self, excerpt};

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
    ids_by_value: HashMap<*const Value, NodeId>,
    scopes_by_uri: HashMap<Rc<str>, Scope<'a>>,
    imports: HashMap<&'a str, Scope<'a>>,
    /// By the root of the scope, and the name.
    anchors: HashMap<(*const Value, String), NodeId>,
    /// The references without a target yet.
    unresolved_refs: Vec<(NodeId, &'a str, Scope<'a>)>,
    /// The dynamic anchors, by name.
    dynamic_anchors: BTreeMap<&'a str, Vec<NodeId>>,
    uri_bytes: usize,
}

/// Parses a JSON Schema with its imports into a graph of nodes. Returns the nodes, the root, and
/// the dynamic anchors that share a name. The error is a clause in lower case.
pub(super) fn parse(
    document: &Value,
    imports: &[Import],
) -> Result<(Nodes, NodeId, Vec<NodeId>), String> {
    let import_error =
        |import: &Import, problem| format!("in the reference {}: {problem}", excerpt(&import.name));
    let mut documents = Vec::new();
    for import in imports {
        documents.push(
            values::parse(import.text.as_bytes())
                .map_err(|problem| import_error(import, problem))?,
        );
    }

    let mut parser = Parser::default();
    // The schemas `true` and `false` have the fixed ids 0 and 1.
    parser.add(NodeKind::Any);
    parser.add(NodeKind::Never);
    for (import, document) in imports.iter().zip(&documents) {
        parser
            .parse_document(&import.name, document)
            .map_err(|error| import_error(import, error.to_string()))?;
    }

    let root = parser
        .parse_document("", document)
        .map_err(|error| error.to_string())?;
    while let Some((id, reference, scope)) = parser.unresolved_refs.pop() {
        let target = parser.resolve_reference(reference, &scope);
        let target =
            target.map_err(|error| format!("the $ref \"{}\": {error}", excerpt(reference)))?;
        parser.nodes[id].kind = NodeKind::Ref(target);
    }

    let mut nodes = Nodes(parser.nodes);
    nodes.resolve()?;
    Ok((
        nodes,
        root,
        parser
            .dynamic_anchors
            .into_values()
            .filter(|ids| ids.len() > 1)
            .flatten()
            .collect(),
    ))
}

impl<'a> Parser<'a> {
    pub(super) fn add(&mut self, kind: NodeKind) -> NodeId {
        let id = self.nodes.len();
        self.nodes.push(Node::new(id, kind));
        id
    }

    /// Adds a node for a reference, whose target is filled in once all documents are parsed.
    pub(super) fn add_reference(&mut self, reference: &'a str, scope: &Scope<'a>) -> NodeId {
        let id = self.add(NodeKind::Ref(TRUE_SCHEMA));
        self.unresolved_refs.push((id, reference, scope.clone()));
        id
    }

    /// Parses the JSON Schema document `root`, and registers it under the URI `name` so that a
    /// `$ref` can find it. A document without `$schema` is draft 7.
    fn parse_document(
        &mut self,
        name: &'a str,
        root: &'a Value,
    ) -> Result<NodeId, ValidationError> {
        let base = resolve_uri("", split_fragment(name).0).into();
        let scope = Scope {
            base,
            root,
            draft: draft_of(root).unwrap_or(Draft::SixOrSeven),
        };
        self.scopes_by_uri.insert(scope.base.clone(), scope.clone());
        self.imports.insert(split_fragment(name).0, scope.clone());
        self.parse_schema(root, &scope)
    }

    /// Parses a subschema into a node, or returns the node that it has already. The depth of the
    /// JSON bounds this recursion.
    pub(super) fn parse_schema(
        &mut self,
        value: &'a Value,
        outer: &Scope<'a>,
    ) -> Result<NodeId, ValidationError> {
        let map = match value {
            Value::Bool(true) => return Ok(TRUE_SCHEMA),
            Value::Bool(false) => return Ok(FALSE_SCHEMA),
            Value::Object(map) if map.is_empty() => return Ok(TRUE_SCHEMA),
            Value::Object(map) => map,
            _ => {
                return Err(expected_error(
                    "a schema, which is an object or a boolean",
                    value,
                ));
            }
        };
        if let Some(&id) = self.ids_by_value.get(&ptr::from_ref(value)) {
            return Ok(id);
        }
        if self.nodes.len() > NODES_MAX {
            return Err(ValidationError::at_path(
                "",
                format!("the schema has more than {NODES_MAX} parts"),
            ));
        }

        // Reserve the node first, because its anchors need the id. Its real kind is set below.
        let id = self.add(NodeKind::Any);
        self.ids_by_value.insert(value, id);
        let scope = self.enter_scope(id, value, map, outer)?;
        self.nodes[id].kind = self.parse_keywords(map, &scope)?;
        self.nodes[id].has_default = map.contains_key("default");
        Ok(id)
    }

    /// Records the subschema's `$id` and anchors as targets for references. Returns the scope, with
    /// base URI and draft, in which its keywords are read.
    fn enter_scope(
        &mut self,
        id: NodeId,
        value: &'a Value,
        map: &'a Map<String, Value>,
        outer: &Scope<'a>,
    ) -> Result<Scope<'a>, ValidationError> {
        // This only checks that `$schema` is a string.
        read_string_keyword(map, "$schema")?;
        let mut scope = Scope {
            draft: draft_of(value).unwrap_or(outer.draft),
            ..outer.clone()
        };
        let draft4_id = if scope.draft == Draft::Four {
            read_string_keyword(map, "id")?
        } else {
            None
        };
        let (address, fragment) = split_fragment(
            read_string_keyword(map, "$id")?
                .or(draft4_id)
                .unwrap_or_default(),
        );

        // Up to draft 7, `$ref` hides the `$id` beside it. A whole document keeps its `$id`,
        // because others may refer to it by that.
        let is_hidden =
            scope.draft < Draft::Later && map.contains_key("$ref") && !ptr::eq(value, outer.root);
        if !address.is_empty() && !is_hidden {
            scope.base = self.resolve_in_scope(outer, address)?.into();
            scope.root = value;
            self.scopes_by_uri.insert(scope.base.clone(), scope.clone());
        }

        let anchors = [
            Some(fragment),
            read_string_keyword(map, "$anchor")?,
            read_string_keyword(map, "$dynamicAnchor")?,
        ];
        for anchor in anchors
            .into_iter()
            .flatten()
            .filter(|anchor| !anchor.is_empty())
        {
            self.anchors
                .insert((scope.root, percent_decode(anchor)), id);
        }

        // Draft 2019-09's `$recursiveAnchor` counts as a dynamic anchor with an empty name.
        let is_recursive = map.get("$recursiveAnchor") == Some(&Value::Bool(true));
        if let Some(name) =
            read_string_keyword(map, "$dynamicAnchor")?.or(is_recursive.then_some(""))
        {
            self.dynamic_anchors.entry(name).or_default().push(id);
        }
        Ok(scope)
    }

    /// Resolves `address` against the scope's base URI, and counts both towards the limit on the
    /// size of all URIs in a schema.
    fn resolve_in_scope(
        &mut self,
        scope: &Scope<'a>,
        address: &str,
    ) -> Result<String, ValidationError> {
        self.uri_bytes += scope.base.len() + address.len();
        if self.uri_bytes > NAMES_BYTES_MAX {
            return Err(ValidationError::at_path(
                "",
                format!("the addresses take more than {NAMES_BYTES_MAX} bytes"),
            ));
        }
        Ok(resolve_uri(&scope.base, address))
    }

    /// Finds the node that a `$ref` in the scope `from` names, by JSON pointer or by anchor.
    fn resolve_reference(
        &mut self,
        reference: &str,
        from: &Scope<'a>,
    ) -> Result<NodeId, ValidationError> {
        let (address, fragment) = split_fragment(reference);
        let mut scope = from.clone();
        if !address.is_empty() {
            let absolute_uri = self.resolve_in_scope(from, address)?;
            let target_scope = self
                .imports
                .get(address)
                .or_else(|| self.scopes_by_uri.get(absolute_uri.as_str()));
            let problem = "no reference has this name, and the registry fetches nothing";
            scope = target_scope
                .ok_or_else(|| ValidationError::at_path("", problem))?
                .clone();
        }

        let fragment = percent_decode(fragment);
        let not_found = || ValidationError::at_path("", "the schema has no such place");
        if fragment.is_empty() || fragment.starts_with('/') {
            // The target is new if it is under an unknown keyword, such as `components`.
            return self.parse_schema(scope.root.pointer(&fragment).ok_or_else(not_found)?, &scope);
        }
        self.anchors
            .get(&(ptr::from_ref(scope.root), fragment))
            .copied()
            .ok_or_else(not_found)
    }
}

fn draft_of(schema: &Value) -> Option<Draft> {
    let address = schema.get("$schema")?.as_str()?;
    let drafts = [
        ("draft-04", Draft::Four),
        ("draft-0", Draft::SixOrSeven),
        ("draft/20", Draft::Later),
    ];
    drafts
        .iter()
        .find(|(marker, _)| address.contains(marker))
        .map(|&(_, draft)| draft)
}
