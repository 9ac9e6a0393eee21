//! Format strings for records, such as `%k %v\n`. The letters are kcat's, with `%v` and `%d` added.

use std::io::{self, Write};
use std::str::FromStr;

use client::ConsumedRecord;

use super::values::unescape;

/// A parsed format string.
#[derive(Clone, Debug)]
pub(crate) struct RecordFormat(Vec<FormatPiece>);

#[derive(Clone, Debug)]
enum FormatPiece {
    Text(String),
    Field(WriteField),
    /// The key or the value, decoded with its schema if it has one.
    DecodedField(WriteField),
}

type WriteField = fn(&ConsumedRecord, &mut dyn Write) -> io::Result<()>;

/// The placeholders that may follow a percent sign, each with the function that writes its field.
/// The first match counts.
const PLACEHOLDERS: &[(&str, WriteField)] = &[
    ("t", |record, out| out.write_all(record.topic.as_bytes())),
    ("p", |record, out| write!(out, "{}", record.partition)),
    ("o", |record, out| write!(out, "{}", record.offset.0)),
    ("k{hex}", |record, out| {
        write_hex(record.key.as_deref(), out)
    }),
    ("k", |record, out| write_raw(record.key.as_deref(), out)),
    ("v{hex}", |record, out| {
        write_hex(record.value.as_deref(), out)
    }),
    ("v", |record, out| write_raw(record.value.as_deref(), out)),
    ("s", |record, out| write_raw(record.value.as_deref(), out)),
    ("K", |record, out| write_size(record.key.as_deref(), out)),
    ("S", |record, out| write_size(record.value.as_deref(), out)),
    ("h", write_headers),
    ("T", |record, out| write!(out, "{}", record.timestamp.0)),
    ("d", write_time),
    ("%", |_, out| out.write_all(b"%")),
];

impl FromStr for RecordFormat {
    type Err = String;

    /// Splits a format string such as `%k %v` into literal text and placeholders for record fields.
    /// Fails for an unknown placeholder.
    fn from_str(text: &str) -> Result<Self, String> {
        let text = unescape(text)?;
        let mut rest = text.as_str();
        let mut pieces = Vec::new();
        while let Some((before, after)) = rest.split_once('%') {
            let placeholder = PLACEHOLDERS.iter().find_map(|(name, write_field)| {
                Some((after.strip_prefix(name)?, *name, *write_field))
            });
            let Some((after, name, write_field)) = placeholder else {
                let unknown_name: String = after.chars().take(1).collect();
                let valid_names: Vec<_> = PLACEHOLDERS.iter().map(|(name, _)| *name).collect();
                return Err(format!(
                    "a format has no '%{unknown_name}'; use %{}",
                    valid_names.join(" %")
                ));
            };

            // Only the plain key and value are printed in decoded form. Sizes and hex dumps
            // describe the stored bytes.
            let to_piece = if matches!(name, "k" | "v" | "s") {
                FormatPiece::DecodedField
            } else {
                FormatPiece::Field
            };
            pieces.extend([FormatPiece::Text(before.to_owned()), to_piece(write_field)]);
            rest = after;
        }

        pieces.push(FormatPiece::Text(rest.to_owned()));
        Ok(RecordFormat(pieces))
    }
}

impl RecordFormat {
    /// Writes one record in this format. `decoded_record` is the same record with its key and value
    /// decoded by their schemas. Sizes and hexadecimal digits are always those of the stored bytes.
    pub(crate) fn write(
        &self,
        record: &ConsumedRecord,
        decoded_record: &ConsumedRecord,
        out: &mut crate::output::EscapingWriter<'_>,
    ) -> io::Result<()> {
        self.0.iter().try_for_each(|piece| match piece {
            // The user has typed this text, so its control characters are not escaped.
            FormatPiece::Text(text) => out.inner.write_all(text.as_bytes()),
            FormatPiece::Field(write_field) => write_field(record, out),
            FormatPiece::DecodedField(write_field) => write_field(decoded_record, out),
        })
    }
}

fn write_raw(bytes: Option<&[u8]>, out: &mut dyn Write) -> io::Result<()> {
    out.write_all(bytes.unwrap_or_default())
}

fn write_hex(bytes: Option<&[u8]>, out: &mut dyn Write) -> io::Result<()> {
    out.write_all(::hex::encode(bytes.unwrap_or_default()).as_bytes())
}

fn write_size(bytes: Option<&[u8]>, out: &mut dyn Write) -> io::Result<()> {
    match bytes {
        Some(bytes) => write!(out, "{}", bytes.len()),
        None => out.write_all(b"-1"),
    }
}

fn write_headers(record: &ConsumedRecord, out: &mut dyn Write) -> io::Result<()> {
    record
        .headers
        .iter()
        .enumerate()
        .try_for_each(|(index, header)| {
            write!(out, "{}{}=", if index == 0 { "" } else { "," }, header.name)?;
            write_raw(header.value.as_deref(), out)
        })
}

fn write_time(record: &ConsumedRecord, out: &mut dyn Write) -> io::Result<()> {
    match jiff::Timestamp::from_millisecond(record.timestamp.0) {
        Ok(time) => write!(out, "{time:.3}"),
        Err(_) => write!(out, "{}", record.timestamp.0),
    }
}
