//! Avro, Protobuf and JSON Schema behind one type.
//!
//! Schemas and payloads are hostile. Nothing here does I/O, so no `$ref` or `import` is ever fetched. Depth, memory and
//! work have the bounds in [`limits`], and all recursion fits into a stack of 2 MiB.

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
use self::digits::{RoundedNumbers, is_respelled, repeats_a_name};

pub use outcomes::{Break, Budget, Invalid, Misfit, TooMuchWork};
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

macro_rules! each {
    ($schema:expr, $it:ident => $body:expr) => {
        match &$schema.0 {
            AnySchema::Avro($it) => $body,
            AnySchema::Protobuf($it) => $body,
            AnySchema::Json($it) => $body,
        }
    };
}

impl Schema {
    /// Parses a schema of any format. Each of `imports` must come after those that it uses itself.
    pub fn parse(format: Format, text: &str, imports: &[Import]) -> Result<Schema, Invalid> {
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

    /// Its language.
    #[must_use]
    pub fn format(&self) -> Format {
        match self.0 {
            AnySchema::Avro(_) => Format::Avro,
            AnySchema::Protobuf(_) => Format::Protobuf,
            AnySchema::Json(_) => Format::Json,
        }
    }

    /// The text that the registry stores and returns. It parses to a schema with the same text and identity.
    #[must_use]
    pub fn text(&self) -> String {
        each!(self, it => it.text())
    }

    /// The text for `normalize=true`. It reads and writes the same payloads.
    #[must_use]
    pub fn normalized(&self) -> String {
        each!(self, it => it.normalized())
    }

    /// Equal for two texts exactly if they are the same schema. The registry stores its digest, so it must never change.
    #[must_use]
    pub fn identity(&self) -> Vec<u8> {
        each!(self, it => it.identity())
    }

    /// For Avro, the identity of the text that defines all imported types itself. Generated classes have that text.
    #[must_use]
    pub fn written_out(&self) -> Option<Vec<u8>> {
        match &self.0 {
            AnySchema::Avro(it) => it.written_out(),
            _ => None,
        }
    }

    /// For Protobuf, its `FileDescriptorProto` in base64.
    #[must_use]
    pub fn serialized(&self) -> Option<String> {
        match &self.0 {
            AnySchema::Protobuf(it) => Some(it.serialized()),
            _ => None,
        }
    }

    /// Why this schema cannot read all that `writer` writes. Empty if it can.
    pub fn breaks(&self, writer: &Schema, budget: &mut Budget) -> Result<Vec<Break>, TooMuchWork> {
        match (&self.0, &writer.0) {
            (AnySchema::Avro(reader), AnySchema::Avro(writer)) => reader.breaks(writer, budget),
            (AnySchema::Protobuf(reader), AnySchema::Protobuf(writer)) => {
                reader.breaks(writer, budget)
            }
            (AnySchema::Json(reader), AnySchema::Json(writer)) => reader.breaks(writer, budget),
            _ => Ok(vec![Break {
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

    /// A payload as JSON for people. The payload follows the record's [`registry::Mark`].
    pub fn decode(&self, payload: &[u8]) -> Result<Value, Misfit> {
        each!(self, it => it.decode(payload))
    }

    /// A payload as JSON text. It keeps the numbers of a JSON document as they are written, and a name that occurs twice.
    pub fn decode_to_text(&self, payload: &[u8]) -> Result<Box<RawValue>, Misfit> {
        let value = self.decode(payload)?;
        let json =
            if matches!(self.0, AnySchema::Json(_)) { str::from_utf8(payload).ok() } else { None };
        match json.filter(|it| is_respelled(it) || repeats_a_name(&value, it)) {
            Some(it) => {
                RawValue::from_string(forms::json::compact(it.trim_start_matches('\u{feff}')))
            }
            None => to_raw_value(&value),
        }
        .map_err(|error| Misfit::at("", error))
    }

    /// The payload for JSON such as [`Schema::decode`] gives. `message` names a Protobuf message other than the first.
    pub fn encode(&self, value: &Value, message: Option<&str>) -> Result<Vec<u8>, Misfit> {
        self.encode_parsed(value, "", message)
    }

    /// Like [`Schema::encode`], for a value with the `text` that it was parsed from. Only the text has all digits of a
    /// long number.
    pub fn encode_parsed(
        &self,
        value: &Value,
        text: &str,
        message: Option<&str>,
    ) -> Result<Vec<u8>, Misfit> {
        if repeats_a_name(value, text) {
            return Err(Misfit::at("", "an object has the same name twice"));
        }
        match (&self.0, message) {
            (AnySchema::Protobuf(it), _) => it.encode(value, message, &RoundedNumbers::of(text)),
            (AnySchema::Avro(it), None) => it.encode(value, &RoundedNumbers::of(text)),
            (AnySchema::Json(it), None) if !is_respelled(text) => it.encode(value),
            (AnySchema::Json(it), None) => {
                it.encode(value).map(|_| forms::json::compact(text).into())
            }
            _ => Err(Misfit::at("", "only a Protobuf schema has messages to choose from")),
        }
    }

    /// The number of the payload's table. A Protobuf schema has one for each message, and other schemas only number 0.
    pub fn table_of(&self, payload: &[u8]) -> Result<usize, Misfit> {
        match &self.0 {
            AnySchema::Protobuf(it) => it.table_of(payload),
            _ => Ok(0),
        }
    }

    /// One column for each top-level field. A schema without fields has the one column `value`.
    #[must_use]
    pub fn columns(&self, table: usize) -> Vec<Column> {
        match &self.0 {
            AnySchema::Avro(it) => it.columns(),
            AnySchema::Protobuf(it) => it.columns(table),
            AnySchema::Json(it) => it.columns(),
        }
    }

    /// Whether the cells of a payload stand for all of it. A JSON document may have properties that its schema does not
    /// name, and a Protobuf message without indexes may be another than the first. The cell of a Protobuf timestamp lacks its nanoseconds,
    /// and an extension has no cell. An Avro null in place of a record looks like a record of nulls.
    #[must_use]
    pub fn row_is_whole(&self, payload: &[u8]) -> bool {
        match &self.0 {
            AnySchema::Avro(it) => it.row_is_whole(payload),
            AnySchema::Protobuf(it) => it.row_is_whole(payload),
            AnySchema::Json(_) => false,
        }
    }

    /// A payload as one cell for each column of its table.
    pub fn row(&self, payload: &[u8]) -> Result<Vec<Cell>, Misfit> {
        each!(self, it => it.row(payload))
    }
}
