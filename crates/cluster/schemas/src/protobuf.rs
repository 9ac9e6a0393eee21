//! Protobuf schemas, from `.proto` text or from a `FileDescriptorProto` in base64.
//!
//! `protox` parses the text, and `prost-reflect` resolves its names. Both trust their input, so `scan` and `vet` check
//! it first. Printing, comparing and payloads are our own code, because they need limits and the path of a mistake.

mod builtin;
mod compare;
mod decode;
mod encode;
mod link;
mod literal;
mod messages;
mod options;
mod print;
mod rows;
mod scan;
pub(crate) mod schema;
mod slot;
#[cfg(test)]
mod tests;
mod vet;
mod wire;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use registry::Import;
use serde_json::Value;

use self::link::Source;
use self::messages::Messages;
use self::print::Order;
use self::schema::Schema;
use crate::digits::RoundedNumbers;
use crate::limits::TEXT_BYTES_MAX;
use crate::outcomes::{Break, Budget, Invalid, Misfit, TooMuchWork};
use crate::table::{Cell, Column};

impl Schema {
    /// Parses .proto text or a descriptor in Base64, and links it with its imports.
    pub(crate) fn parse(text: &str, imports: &[Import]) -> Result<Schema, Invalid> {
        let source = Source::of(text)?;
        let linked = link::link(&source, imports)?;
        let printed = print::file(&linked, Order::Declared)?;
        let messages = Messages::of(&linked.file);
        if let Source::Text(text) = source {
            return Ok(Schema { linked, messages, text: text.to_owned(), printed });
        }

        // The registry keeps only the text. Going through it refuses a descriptor that could not be read again.
        let unprintable = |why: &str| Invalid(format!("the descriptor has no .proto text: {why}"));
        if printed.len() > TEXT_BYTES_MAX {
            return Err(unprintable(&format!("it would have more than {TEXT_BYTES_MAX} bytes")));
        }

        let again = Schema::parse(&printed, imports).map_err(|why| unprintable(&why.0))?;
        if !again.messages.has_positions_of(&messages) {
            return Err(unprintable("its groups are not in the order of their fields"));
        }
        Ok(again)
    }

    pub(crate) fn text(&self) -> String {
        self.text.clone()
    }

    pub(crate) fn normalized(&self) -> String {
        // Full names and nested options can take the printed text past a limit that the submitted one keeps.
        let fits = |it: &String| it.len() <= TEXT_BYTES_MAX && scan::prepare(it).is_ok();
        print::file(&self.linked, Order::ByNumber).ok().filter(fits).unwrap_or_else(|| self.text())
    }

    pub(crate) fn identity(&self) -> Vec<u8> {
        self.printed.clone().into_bytes()
    }

    pub(crate) fn serialized(&self) -> String {
        STANDARD.encode(self.linked.descriptor())
    }

    pub(crate) fn breaks(
        &self,
        writer: &Schema,
        budget: &mut Budget,
    ) -> Result<Vec<Break>, TooMuchWork> {
        compare::breaks(self, writer, budget)
    }

    pub(crate) fn decode(&self, payload: &[u8]) -> Result<Value, Misfit> {
        let (_, message, body) = self.messages.split(payload)?;
        decode::Decoder::new(&self.messages, body).message(message, &[body], 0)
    }

    pub(crate) fn encode(
        &self,
        value: &Value,
        message: Option<&str>,
        rounded: &RoundedNumbers<'_>,
    ) -> Result<Vec<u8>, Misfit> {
        let (message, mut payload) = self.messages.choose(message)?;
        payload.extend(encode::Encoder::new(rounded).message(message, value, 0)?);
        Ok(payload)
    }

    pub(crate) fn row_is_whole(&self, payload: &[u8]) -> bool {
        self.messages.split_at_indexes(payload).is_ok_and(|(_, message, body)| {
            let is_extension = |number| self.messages.extension(message, number).is_some();
            let has_extension = || wire::fields(body).any(|it| is_extension(it.0));
            let is_extended = message.extension_ranges().len() > 0 && has_extension();
            !is_extended
                && !rows::has_nanoseconds(message, body)
                && !rows::has_unknown_fields(message, body, 0)
        })
    }

    pub(crate) fn table_of(&self, payload: &[u8]) -> Result<usize, Misfit> {
        self.messages.split(payload).map(|(table, ..)| table)
    }

    pub(crate) fn columns(&self, table: usize) -> Vec<Column> {
        self.messages.get(table).map(rows::columns).unwrap_or_default()
    }

    pub(crate) fn row(&self, payload: &[u8]) -> Result<Vec<Cell>, Misfit> {
        let (_, message, body) = self.messages.split(payload)?;
        rows::row(&mut decode::Decoder::new(&self.messages, body), message, body)
    }
}
