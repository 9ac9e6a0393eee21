//! Avro, Protobuf and JSON Schema behind one type.
//!
//! Schemas and payloads are hostile. Nothing here does I/O, so no `$ref` or `import` is ever
//! fetched. Depth, memory and work have the bounds in [`limits`], and all recursion fits into a
//! stack of 2 MiB.

mod avro;
mod digits;
mod json;
pub mod limits;
mod outcomes;
mod protobuf;
mod size;
mod table;
mod values;

use registry::{Format, Import};
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};

use self::avro::schema;
use self::digits::{RoundedNumbers, has_duplicate_key, reformats_a_number};

pub use outcomes::{BudgetExceeded, Incompatibility, InvalidSchema, ValidationError, WorkBudget};
pub use table::{Cell, Column, ColumnType};

/// A parsed schema, with all that it uses.
#[derive(Debug)]
pub struct Schema(AnySchema);

#[derive(Debug)]
enum AnySchema {
    Avro(schema::Schema),
    Protobuf(crate::protobuf::schema::Schema),
    Json(json::Schema),
}

macro_rules! dispatch {
    ($any:expr, $schema:ident => $body:expr) => {
        match &$any.0 {
            AnySchema::Avro($schema) => $body,
            AnySchema::Protobuf($schema) => $body,
            AnySchema::Json($schema) => $body,
        }
    };
}

impl Schema {
    /// Parses a schema of any format. Each of `imports` must come after those that it uses itself.
    pub fn parse(format: Format, text: &str, imports: &[Import]) -> Result<Schema, InvalidSchema> {
        size::check_size(text, imports)?;
        let text = text.trim_start_matches('\u{feff}');
        Ok(Schema(match format {
            Format::Avro => AnySchema::Avro(schema::Schema::parse(text, imports)?),
            Format::Protobuf => {
                AnySchema::Protobuf(crate::protobuf::schema::Schema::parse(text, imports)?)
            }
            Format::Json => AnySchema::Json(json::Schema::parse(text, imports)?),
        }))
    }

    /// The schema's format: Avro, Protobuf or JSON Schema.
    #[must_use]
    pub fn format(&self) -> Format {
        match self.0 {
            AnySchema::Avro(_) => Format::Avro,
            AnySchema::Protobuf(_) => Format::Protobuf,
            AnySchema::Json(_) => Format::Json,
        }
    }

    /// The text that the registry stores and returns. It parses to a schema with the same text and
    /// identity.
    #[must_use]
    pub fn text(&self) -> String {
        dispatch!(self, schema => schema.text())
    }

    /// The text for `normalize=true`. It reads and writes the same payloads.
    #[must_use]
    pub fn normalized(&self) -> String {
        dispatch!(self, schema => schema.normalized())
    }

    /// Equal for two texts exactly if they are the same schema. The registry stores its digest, so
    /// it must never change.
    #[must_use]
    pub fn identity(&self) -> Vec<u8> {
        dispatch!(self, schema => schema.identity())
    }

    /// For Avro, the identity of the text that defines all imported types itself. Generated classes
    /// have that text.
    #[must_use]
    pub fn inlined_identity(&self) -> Option<Vec<u8>> {
        match &self.0 {
            AnySchema::Avro(schema) => schema.inlined_identity(),
            _ => None,
        }
    }

    /// For Protobuf, its `FileDescriptorProto` in base64.
    #[must_use]
    pub fn descriptor_base64(&self) -> Option<String> {
        match &self.0 {
            AnySchema::Protobuf(schema) => Some(schema.descriptor_base64()),
            _ => None,
        }
    }

    /// Lists why this schema, as the reader, cannot read all that `writer` writes. Empty if they
    /// are compatible. `budget` limits the work.
    pub fn incompatibilities(
        &self,
        writer: &Schema,
        budget: &mut WorkBudget,
    ) -> Result<Vec<Incompatibility>, BudgetExceeded> {
        match (&self.0, &writer.0) {
            (AnySchema::Avro(reader), AnySchema::Avro(writer)) => {
                reader.incompatibilities(writer, budget)
            }
            (AnySchema::Protobuf(reader), AnySchema::Protobuf(writer)) => {
                reader.incompatibilities(writer, budget)
            }
            (AnySchema::Json(reader), AnySchema::Json(writer)) => {
                reader.incompatibilities(writer, budget)
            }
            _ => Ok(vec![Incompatibility {
                rule: "SCHEMA_TYPE_CHANGED",
                path: String::new(),
                problem: format!(
                    "the reader is {}, and the writer {}",
                    self.format(),
                    writer.format()
                ),
                fix: "Use another subject".to_owned(),
            }]),
        }
    }

    /// Decodes a payload to readable JSON. The payload is a record's bytes after the schema id.
    pub fn decode(&self, payload: &[u8]) -> Result<Value, ValidationError> {
        dispatch!(self, schema => schema.decode(payload))
    }

    /// Decodes a payload to JSON text. For JSON Schema it returns the compacted original if
    /// printing the parsed value would change a number or drop a duplicate key.
    pub fn decode_to_text(&self, payload: &[u8]) -> Result<Box<RawValue>, ValidationError> {
        let value = self.decode(payload)?;
        let json = if matches!(self.0, AnySchema::Json(_)) {
            str::from_utf8(payload).ok()
        } else {
            None
        };
        match json.filter(|text| reformats_a_number(text) || has_duplicate_key(&value, text)) {
            Some(original) => RawValue::from_string(forms::json::compact(
                original.trim_start_matches('\u{feff}'),
            )),
            None => to_raw_value(&value),
        }
        .map_err(|error| ValidationError::at_path("", error))
    }

    /// The payload for JSON such as [`Schema::decode`] gives. `message` names a Protobuf message
    /// other than the first.
    pub fn encode(&self, value: &Value, message: Option<&str>) -> Result<Vec<u8>, ValidationError> {
        self.encode_parsed(value, "", message)
    }

    /// Encodes `value` as a record's payload. `message` names a Protobuf message other than the
    /// first.
    ///
    /// `text` is the JSON that `value` was parsed from. It is needed because parsing rounds long
    /// numbers and drops duplicate keys.
    pub fn encode_parsed(
        &self,
        value: &Value,
        text: &str,
        message: Option<&str>,
    ) -> Result<Vec<u8>, ValidationError> {
        if has_duplicate_key(value, text) {
            return Err(ValidationError::at_path(
                "",
                "an object has the same name twice",
            ));
        }
        match (&self.0, message) {
            (AnySchema::Protobuf(schema), _) => {
                schema.encode(value, message, &RoundedNumbers::from_json(text))
            }
            (AnySchema::Avro(schema), None) => {
                schema.encode(value, &RoundedNumbers::from_json(text))
            }
            (AnySchema::Json(schema), None) if !reformats_a_number(text) => schema.encode(value),
            // Validate the value, but keep the text, so that its numbers stay as they were written.
            (AnySchema::Json(schema), None) => schema
                .encode(value)
                .map(|_| forms::json::compact(text).into()),
            _ => Err(ValidationError::at_path(
                "",
                "only a Protobuf schema has messages to choose from",
            )),
        }
    }

    /// The number of the payload's table. A Protobuf schema has one for each message, and other
    /// schemas only number 0.
    pub fn table_index(&self, payload: &[u8]) -> Result<usize, ValidationError> {
        match &self.0 {
            AnySchema::Protobuf(schema) => schema.table_index(payload),
            _ => Ok(0),
        }
    }

    /// The columns for payloads as table rows: one for each top-level field, or else the one column
    /// `value`. `table` selects the message of a Protobuf schema.
    #[must_use]
    pub fn columns(&self, table: usize) -> Vec<Column> {
        match &self.0 {
            AnySchema::Avro(schema) => schema.columns(),
            AnySchema::Protobuf(schema) => schema.columns(table),
            AnySchema::Json(schema) => schema.columns(),
        }
    }

    /// Whether a payload's table row holds all its data.
    ///
    /// It may not: a JSON document may have properties that its schema does not name, and a
    /// Protobuf message without indexes may be another than the first. The cell of a Protobuf
    /// timestamp lacks its nanoseconds, and an extension has no cell. An Avro null in place of a
    /// record looks like a record of nulls.
    #[must_use]
    pub fn is_row_lossless(&self, payload: &[u8]) -> bool {
        match &self.0 {
            AnySchema::Avro(schema) => schema.is_row_lossless(payload),
            AnySchema::Protobuf(schema) => schema.is_row_lossless(payload),
            AnySchema::Json(_) => false,
        }
    }

    /// A payload as one cell for each column of its table.
    pub fn decode_row(&self, payload: &[u8]) -> Result<Vec<Cell>, ValidationError> {
        dispatch!(self, schema => schema.decode_row(payload))
    }
}
