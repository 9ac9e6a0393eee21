//! Protobuf schemas, from `.proto` text or from a `FileDescriptorProto` in base64.
//!
//! `protox` parses the text, and `prost-reflect` resolves its names. Both trust their input, so The
//! modules `scan` and `check` inspect it first. Printing, comparing and payloads are our own code,
//! because they need limits and the path of a mistake.

mod builtin;
mod check;
mod compare;
mod decode;
mod encode;
mod field_info;
mod link;
mod literal;
mod messages;
mod options;
mod print;
mod rows;
mod scan;
pub(crate) mod schema;
#[cfg(test)]
mod tests;
mod wire;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use registry::Import;
use serde_json::Value;

use self::link::Source;
use self::messages::MessageIndex;
use self::print::FieldOrder;
use self::schema::Schema;
use crate::digits::RoundedNumbers;
use crate::limits::TEXT_BYTES_MAX;
use crate::outcomes::{
    BudgetExceeded, Incompatibility, InvalidSchema, ValidationError, WorkBudget,
};
use crate::table::{Cell, Column};

impl Schema {
    /// Parses .proto text or a descriptor in Base64, and links it with its imports.
    pub(crate) fn parse(text: &str, imports: &[Import]) -> Result<Schema, InvalidSchema> {
        let source = Source::detect(text)?;
        let linked = link::link(&source, imports)?;
        let printed = print::print_file(&linked, FieldOrder::Declared)?;
        let messages = MessageIndex::for_file(&linked.file);
        if let Source::Text(text) = source {
            return Ok(Schema {
                linked,
                messages,
                text: text.to_owned(),
                printed,
            });
        }

        // The registry stores only text, so a descriptor is printed and parsed again. That rejects
        // one which could not be read back.
        let unprintable =
            |reason: &str| InvalidSchema(format!("the descriptor has no .proto text: {reason}"));
        if printed.len() > TEXT_BYTES_MAX {
            return Err(unprintable(&format!(
                "it would have more than {TEXT_BYTES_MAX} bytes"
            )));
        }

        let reparsed = Schema::parse(&printed, imports).map_err(|reason| unprintable(&reason.0))?;
        // Records name their message by position, so the positions must survive printing.
        if !reparsed.messages.has_same_indexes(&messages) {
            return Err(unprintable(
                "its groups are not in the order of their fields",
            ));
        }
        Ok(reparsed)
    }

    pub(crate) fn text(&self) -> String {
        self.text.clone()
    }

    pub(crate) fn normalized(&self) -> String {
        // Full names and nested options can take the printed text past a limit that the submitted
        // one keeps.
        let fits = |text: &String| text.len() <= TEXT_BYTES_MAX && scan::sanitize(text).is_ok();
        print::print_file(&self.linked, FieldOrder::ByNumber)
            .ok()
            .filter(fits)
            .unwrap_or_else(|| self.text())
    }

    pub(crate) fn identity(&self) -> Vec<u8> {
        self.printed.clone().into_bytes()
    }

    pub(crate) fn descriptor_base64(&self) -> String {
        STANDARD.encode(self.linked.encode_descriptor())
    }

    pub(crate) fn incompatibilities(
        &self,
        writer: &Schema,
        budget: &mut WorkBudget,
    ) -> Result<Vec<Incompatibility>, BudgetExceeded> {
        compare::find_incompatibilities(self, writer, budget)
    }

    pub(crate) fn decode(&self, payload: &[u8]) -> Result<Value, ValidationError> {
        let (_, message, body) = self.messages.split_payload(payload)?;
        decode::Decoder::new(&self.messages, body).decode_message(message, &[body], 0)
    }

    /// Encodes JSON as the named message, or else the first, with Confluent's message indexes in
    /// front. `rounded` has the original text of the numbers that lost digits when the JSON was
    /// parsed.
    pub(crate) fn encode(
        &self,
        value: &Value,
        message: Option<&str>,
        rounded: &RoundedNumbers<'_>,
    ) -> Result<Vec<u8>, ValidationError> {
        let (message, mut payload) = self.messages.find_by_name(message)?;
        payload.extend(encode::Encoder::new(rounded).encode_message(message, value, 0)?);
        Ok(payload)
    }

    /// Whether a payload's table row holds all its data. Rows have no extensions, unknown fields or
    /// nanoseconds, and without message indexes the payload's message type is only a guess.
    pub(crate) fn is_row_lossless(&self, payload: &[u8]) -> bool {
        self.messages
            .split_at_indexes(payload)
            .is_ok_and(|(_, message, body)| {
                let is_extension = |number| self.messages.extension(message, number).is_some();
                let has_extension = || wire::fields(body).any(|(number, _)| is_extension(number));
                let is_extended = message.extension_ranges().len() > 0 && has_extension();
                !is_extended
                    && !rows::has_nanoseconds(message, body)
                    && !rows::has_unknown_fields(message, body, 0)
            })
    }

    pub(crate) fn table_index(&self, payload: &[u8]) -> Result<usize, ValidationError> {
        self.messages
            .split_payload(payload)
            .map(|(table, ..)| table)
    }

    pub(crate) fn columns(&self, table: usize) -> Vec<Column> {
        self.messages
            .get(table)
            .map(rows::columns)
            .unwrap_or_default()
    }

    pub(crate) fn decode_row(&self, payload: &[u8]) -> Result<Vec<Cell>, ValidationError> {
        let (_, message, body) = self.messages.split_payload(payload)?;
        rows::decode_row(
            &mut decode::Decoder::new(&self.messages, body),
            message,
            body,
        )
    }
}
