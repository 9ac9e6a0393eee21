//! Format strings for records, such as `%k %v\n`. The letters are kcat's, with `%v` and `%d` added.

use std::io::{self, Write};
use std::str::FromStr;

use client::ConsumedRecord;

use super::values::separator;

/// A parsed format string.
#[derive(Clone, Debug)]
pub(crate) struct RecordFormat(Vec<Piece>);

#[derive(Clone, Debug)]
enum Piece {
    Text(String),
    Field(WriteField),
    /// The key or the value, decoded with its schema if it has one.
    Readable(WriteField),
}

type WriteField = fn(&ConsumedRecord, &mut dyn Write) -> io::Result<()>;

/// What may follow a percent sign. The first match counts.
const FIELDS: &[(&str, WriteField)] = &[
    ("t", |it, out| out.write_all(it.topic.as_bytes())),
    ("p", |it, out| write!(out, "{}", it.partition)),
    ("o", |it, out| write!(out, "{}", it.offset.0)),
    ("k{hex}", |it, out| hex(it.key.as_deref(), out)),
    ("k", |it, out| plain(it.key.as_deref(), out)),
    ("v{hex}", |it, out| hex(it.value.as_deref(), out)),
    ("v", |it, out| plain(it.value.as_deref(), out)),
    ("s", |it, out| plain(it.value.as_deref(), out)),
    ("K", |it, out| size(it.key.as_deref(), out)),
    ("S", |it, out| size(it.value.as_deref(), out)),
    ("h", headers),
    ("T", |it, out| write!(out, "{}", it.timestamp.0)),
    ("d", time),
    ("%", |_, out| out.write_all(b"%")),
];

impl FromStr for RecordFormat {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = separator(text)?;
        let mut rest = text.as_str();
        let mut pieces = Vec::new();
        while let Some((before, after)) = rest.split_once('%') {
            let found =
                FIELDS.iter().find_map(|(name, it)| Some((after.strip_prefix(name)?, *name, *it)));
            let Some((after, name, field)) = found else {
                let given: String = after.chars().take(1).collect();
                let known: Vec<_> = FIELDS.iter().map(|(name, _)| *name).collect();
                return Err(format!("a format has no '%{given}'; use %{}", known.join(" %")));
            };

            let piece =
                if matches!(name, "k" | "v" | "s") { Piece::Readable } else { Piece::Field };
            pieces.extend([Piece::Text(before.to_owned()), piece(field)]);
            rest = after;
        }

        pieces.push(Piece::Text(rest.to_owned()));
        Ok(RecordFormat(pieces))
    }
}

impl RecordFormat {
    /// Writes one record in this format. `readable` is the record with its key and value decoded. Sizes and hexadecimal digits are
    /// always those of the stored bytes.
    pub(crate) fn write(
        &self,
        record: &ConsumedRecord,
        readable: &ConsumedRecord,
        out: &mut crate::output::EscapingWriter<'_>,
    ) -> io::Result<()> {
        self.0.iter().try_for_each(|piece| match piece {
            Piece::Text(text) => out.out.write_all(text.as_bytes()),
            Piece::Field(field) => field(record, out),
            Piece::Readable(field) => field(readable, out),
        })
    }
}

fn plain(bytes: Option<&[u8]>, out: &mut dyn Write) -> io::Result<()> {
    out.write_all(bytes.unwrap_or_default())
}

fn hex(bytes: Option<&[u8]>, out: &mut dyn Write) -> io::Result<()> {
    out.write_all(::hex::encode(bytes.unwrap_or_default()).as_bytes())
}

fn size(bytes: Option<&[u8]>, out: &mut dyn Write) -> io::Result<()> {
    match bytes {
        Some(bytes) => write!(out, "{}", bytes.len()),
        None => out.write_all(b"-1"),
    }
}

fn headers(record: &ConsumedRecord, out: &mut dyn Write) -> io::Result<()> {
    record.headers.iter().enumerate().try_for_each(|(at, header)| {
        write!(out, "{}{}=", if at == 0 { "" } else { "," }, header.name)?;
        plain(header.value.as_deref(), out)
    })
}

fn time(record: &ConsumedRecord, out: &mut dyn Write) -> io::Result<()> {
    match jiff::Timestamp::from_millisecond(record.timestamp.0) {
        Ok(time) => write!(out, "{time:.3}"),
        Err(_) => write!(out, "{}", record.timestamp.0),
    }
}
