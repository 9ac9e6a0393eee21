//! JSON Schema, drafts 4 to 2020-12, with the strict compatibility rules of Confluent's registry.
//!
//! A schema without `$schema` is draft 7. Each keyword applies in every draft, and `format` is an
//! annotation. `$dynamicRef` and `$recursiveRef` lead to their static targets. If an anchor
//! overrides one of those, the schema allows no change and encodes no value.

mod addresses;
mod bounds;
mod compare;
mod keywords;
mod nodes;
mod numbers;
mod parse;
mod patterns;
mod rows;
mod rules;
mod same;
mod shapes;
#[cfg(test)]
mod tests;
mod types;
mod validate;

use registry::Import;
use serde_json::Value;

use crate::limits::DEPTH_MAX;
use crate::outcomes::{
    BudgetExceeded, Incompatibility, InvalidSchema, ValidationError, WorkBudget,
};
use crate::size;
use crate::table::{Cell, Column};
use crate::values;
use nodes::{NodeId, NodeRef, Nodes};

#[derive(Debug)]
pub(crate) struct Schema {
    nodes: Nodes,
    root: NodeId,
    /// The dynamic anchors that share a name. With them, the target of a reference depends on the
    /// path that leads to it.
    overriding_anchors: Vec<NodeId>,
    document: Value,
    table: rows::Table,
}

impl Schema {
    pub(crate) fn parse(text: &str, imports: &[Import]) -> Result<Schema, InvalidSchema> {
        let document = values::parse(text.as_bytes()).map_err(InvalidSchema)?;
        size::check_stored(&document.to_string())?;
        let (nodes, root, overrides) = parse::parse(&document, imports).map_err(InvalidSchema)?;
        let table = rows::Table::for_schema(nodes.node(root));
        Ok(Schema {
            nodes,
            root,
            overriding_anchors: overrides,
            document,
            table,
        })
    }

    pub(crate) fn text(&self) -> String {
        self.document.to_string()
    }

    pub(crate) fn normalized(&self) -> String {
        let mut copy = self.document.clone();
        copy.sort_all_objects();
        copy.to_string()
    }

    pub(crate) fn identity(&self) -> Vec<u8> {
        self.normalized().into_bytes()
    }

    /// Lists why this JSON Schema, as the reader, rejects values that `writer` allows. Empty if
    /// they are compatible.
    ///
    /// `overriding_anchors` are the `$dynamicAnchor`s that share a name. With those, the target of
    /// a reference depends on the path that leads to it, which the comparison does not track. So
    /// such schemas pass only if they are equal.
    pub(crate) fn incompatibilities(
        &self,
        writer: &Schema,
        budget: &mut WorkBudget,
    ) -> Result<Vec<Incompatibility>, BudgetExceeded> {
        if self.overriding_anchors.is_empty() && writer.overriding_anchors.is_empty() {
            return compare::find_incompatibilities(self.root_node(), writer.root_node(), budget);
        }

        let mut is_same = self.overriding_anchors.len() == writer.overriding_anchors.len();
        for (&reader_node, &writer_node) in self
            .overriding_anchors
            .iter()
            .zip(&writer.overriding_anchors)
            .chain([(&self.root, &writer.root)])
        {
            is_same &= same::is_same(
                self.nodes.node(reader_node),
                writer.nodes.node(writer_node),
                budget,
            )?;
        }

        Ok(Vec::from_iter((!is_same).then(|| {
            Incompatibility {
                rule: "KEYWORD_CHANGED",
                path: String::new(),
                problem: "the schemas differ, and a dynamic anchor overrides another".to_owned(),
                fix:
                    "Change only annotations, or register this version with the compatibility NONE"
                        .to_owned(),
            }
        })))
    }

    pub(crate) fn decode(&self, payload: &[u8]) -> Result<Value, ValidationError> {
        values::parse(payload).map_err(|problem| ValidationError::at_path("", problem))
    }

    /// Validates a value against the schema, and returns it as JSON text.
    pub(crate) fn encode(&self, value: &Value) -> Result<Vec<u8>, ValidationError> {
        if !values::is_within_depth(value, DEPTH_MAX) {
            return Err(ValidationError::at_path("", values::too_deep_message()));
        }

        // If several `$dynamicAnchor`s share a name, the target of a reference depends on the path
        // to it, which the validator does not track.
        if !self.overriding_anchors.is_empty() {
            return Err(ValidationError::at_path(
                "",
                "cannot check a schema in which a dynamic anchor overrides another",
            ));
        }

        validate::validate(self.root_node(), value)?;
        Ok(value.to_string().into_bytes())
    }

    pub(crate) fn columns(&self) -> Vec<Column> {
        self.table.columns.clone()
    }

    pub(crate) fn decode_row(&self, payload: &[u8]) -> Result<Vec<Cell>, ValidationError> {
        let text = str::from_utf8(payload)
            .unwrap_or_default()
            .trim_start_matches('\u{feff}');
        self.table.to_row(self.decode(payload)?, text)
    }

    fn root_node(&self) -> NodeRef<'_> {
        self.nodes.node(self.root)
    }
}
