//! Avro, as Apache Avro's Java library 1.12 reads and compares it.
//!
//! Payloads are in Confluent's framing, where a top-level `bytes` has no length in front.

mod comments;
mod compare;
mod decode;
mod defaults;
mod encode;
mod logical;
mod parse;
mod print;
#[cfg(test)]
mod round_trip;
mod rows;
pub(crate) mod schema;
#[cfg(test)]
mod tests;
mod types;

use registry::Import;
use serde_json::Value;

use self::schema::Schema;
use crate::digits::RoundedNumbers;
use crate::outcomes::{
    BudgetExceeded, Incompatibility, InvalidSchema, ValidationError, WorkBudget,
};
use crate::size;
use crate::table::{Cell, Column};
use crate::values;

impl Schema {
    /// Parses an Avro schema, and checks that the text which the registry would store parses back
    /// to the same schema.
    pub(crate) fn parse(text: &str, imports: &[Import]) -> Result<Schema, InvalidSchema> {
        let schema = Schema::parse_unchecked(text, imports)?;
        let stored = schema.text();
        size::check_stored(&stored)?;
        // Printing moves a definition to its first use. There, a name without a namespace can mean
        // another type.
        if stored != text
            && !Schema::parse_unchecked(&stored, imports)
                .is_ok_and(|reparsed| reparsed.text() == stored)
        {
            let problem = "its names are ambiguous once each type is defined at its first use";
            return Err(InvalidSchema(format!(
                "{problem}; give every type a namespace"
            )));
        }
        Ok(schema)
    }

    /// Parses the imports and then `text`, without the checks of [`Schema::parse`].
    fn parse_unchecked(text: &str, imports: &[Import]) -> Result<Schema, InvalidSchema> {
        let mut parser = parse::Parser::default();
        for import in imports {
            parser.parse_document(&import.text).map_err(|problem| {
                InvalidSchema(format!(
                    "in the reference {}: {problem}",
                    values::excerpt(&import.name)
                ))
            })?;
        }

        let first_local_type = parser.types.len();
        let root = parser.parse_document(text).map_err(InvalidSchema)?;
        let types = parser.types;
        let printed = print::print(&types, root, first_local_type).map_err(InvalidSchema)?;
        let table = schema::Table::for_schema(&types, root);
        Ok(Schema {
            types,
            root,
            printed,
            table,
        })
    }

    pub(crate) fn text(&self) -> String {
        self.printed.to_string()
    }

    pub(crate) fn normalized(&self) -> String {
        let mut copy = self.printed.clone();
        print::normalize(&mut copy);
        copy.to_string()
    }

    pub(crate) fn identity(&self) -> Vec<u8> {
        self.normalized().into_bytes()
    }

    /// The normalized text with all imported types defined inline. `None` if that would nest too
    /// deep.
    pub(crate) fn inlined_identity(&self) -> Option<Vec<u8>> {
        let mut printed = print::print(&self.types, self.root, 0).ok()?;
        print::normalize(&mut printed);
        Some(printed.to_string().into_bytes())
    }

    pub(crate) fn incompatibilities(
        &self,
        writer: &Schema,
        budget: &mut WorkBudget,
    ) -> Result<Vec<Incompatibility>, BudgetExceeded> {
        compare::find_incompatibilities(self, writer, budget)
    }

    pub(crate) fn decode(&self, payload: &[u8]) -> Result<Value, ValidationError> {
        let mut decoder = decode::Decoder::new(self, payload);
        let value = decoder.decode_value(self.root, 0)?;
        decoder.finish().map(|()| value)
    }

    /// Encodes JSON as Avro binary. `rounded` has the original text of the numbers that lost digits
    /// when the JSON was parsed.
    pub(crate) fn encode(
        &self,
        value: &Value,
        rounded: &RoundedNumbers<'_>,
    ) -> Result<Vec<u8>, ValidationError> {
        encode::encode(self, value, rounded)
    }

    pub(crate) fn columns(&self) -> Vec<Column> {
        self.table.columns.clone()
    }

    pub(crate) fn decode_row(&self, payload: &[u8]) -> Result<Vec<Cell>, ValidationError> {
        let mut decoder = decode::Decoder::new(self, payload);
        let cells = self.table.decode_row(self.root, &mut decoder)?;
        decoder.finish().map(|()| cells)
    }

    /// Whether the table row for this payload holds all its data. It does not if the schema is a
    /// nullable record and the value is null: that row looks like a record whose fields are all
    /// null.
    pub(crate) fn is_row_lossless(&self, payload: &[u8]) -> bool {
        let is_null = |branch: &types::Type| matches!(branch.kind, types::TypeKind::Null);
        !matches!(self.types.kind(self.root), types::TypeKind::Union(_))
            || !self.table.has_fields()
            || !decode::Decoder::new(self, payload)
                .read_branch(self.root)
                .is_ok_and(is_null)
    }

    /// Whether the schema is plain `bytes`, which Confluent's framing writes without a length.
    fn is_top_level_bytes(&self) -> bool {
        matches!(self.types.kind(self.root), types::TypeKind::Bytes)
    }
}
