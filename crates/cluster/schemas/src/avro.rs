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
use crate::outcomes::{Break, Budget, Invalid, Misfit, TooMuchWork};
use crate::size;
use crate::table::{Cell, Column};
use crate::values;

impl Schema {
    pub(crate) fn parse(text: &str, imports: &[Import]) -> Result<Schema, Invalid> {
        let schema = Schema::read(text, imports)?;
        let stored = schema.text();
        size::check_stored(&stored)?;
        // Printing moves a definition to its first use. There, a name without a namespace can mean another type.
        if stored != text && !Schema::read(&stored, imports).is_ok_and(|it| it.text() == stored) {
            let problem = "its names are ambiguous once each type is defined at its first use";
            return Err(Invalid(format!("{problem}; give every type a namespace")));
        }
        Ok(schema)
    }

    /// Parses the imports and then `text`, without the checks of [`Schema::parse`].
    fn read(text: &str, imports: &[Import]) -> Result<Schema, Invalid> {
        let mut parser = parse::Parser::default();
        for import in imports {
            parser.document(&import.text).map_err(|problem| {
                Invalid(format!("in the reference {}: {problem}", values::short(&import.name)))
            })?;
        }

        let first_own = parser.types.len();
        let root = parser.document(text).map_err(Invalid)?;
        let types = parser.types;
        let printed = print::print(&types, root, first_own).map_err(Invalid)?;
        let table = schema::Table::of(&types, root);
        Ok(Schema { types, root, printed, table })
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

    pub(crate) fn written_out(&self) -> Option<Vec<u8>> {
        let mut printed = print::print(&self.types, self.root, 0).ok()?;
        print::normalize(&mut printed);
        Some(printed.to_string().into_bytes())
    }

    pub(crate) fn breaks(
        &self,
        writer: &Schema,
        budget: &mut Budget,
    ) -> Result<Vec<Break>, TooMuchWork> {
        compare::breaks(self, writer, budget)
    }

    pub(crate) fn decode(&self, payload: &[u8]) -> Result<Value, Misfit> {
        let mut decoder = decode::Decoder::new(self, payload);
        let value = decoder.value(self.root, 0)?;
        decoder.finish().map(|()| value)
    }

    pub(crate) fn encode(
        &self,
        value: &Value,
        rounded: &RoundedNumbers<'_>,
    ) -> Result<Vec<u8>, Misfit> {
        encode::encode(self, value, rounded)
    }

    pub(crate) fn columns(&self) -> Vec<Column> {
        self.table.columns.clone()
    }

    pub(crate) fn row(&self, payload: &[u8]) -> Result<Vec<Cell>, Misfit> {
        let mut decoder = decode::Decoder::new(self, payload);
        let cells = self.table.row(self.root, &mut decoder)?;
        decoder.finish().map(|()| cells)
    }

    /// Whether the row's cells represent the whole payload. They do not for a null in a top-level union with a record.
    pub(crate) fn row_is_whole(&self, payload: &[u8]) -> bool {
        let is_null = |it: &types::Type| matches!(it.kind, types::Kind::Null);
        !matches!(self.types.kind(self.root), types::Kind::Union(_))
            || !self.table.has_fields()
            || !decode::Decoder::new(self, payload).branch(self.root).is_ok_and(is_null)
    }

    /// Whether the payload is bytes without a length.
    fn is_raw(&self) -> bool {
        matches!(self.types.kind(self.root), types::Kind::Bytes)
    }
}
