//! Rows as lines of JSON. Bytes that are not UTF-8 go into a field that ends in `_base64`, as in
//! the HTTP API.

use base64::Engine;
use base64::engine::{self, general_purpose};
use schemas::{Cell, ColumnType};
use serde::Serialize;

use crate::cells;
use crate::columns::ColumnLayout;
use crate::limits::PAGE_BYTES;
use crate::row::Row;

#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
static BASE64: std::sync::LazyLock<engine::Simd> =
    std::sync::LazyLock::new(|| engine::Simd::standard(general_purpose::PAD));
#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
static BASE64: engine::GeneralPurpose = general_purpose::STANDARD;

/// NDJSON lines in memory. They are split into pages, because a single buffer would be copied each
/// time it grows.
#[derive(Default)]
pub(crate) struct NdjsonBuffer {
    pub(crate) pages: Vec<Vec<u8>>,
    pub(crate) bytes: usize,
}

impl NdjsonBuffer {
    /// Appends a row as one line of JSON. The lines are stored in pages (separate buffers), to
    /// avoid copying one large buffer as it grows.
    pub(crate) fn push(&mut self, layout: &ColumnLayout, row: &Row<'_>) {
        // A new page starts when less than a sixteenth of the last one is free, so that a line
        // rarely makes a page reallocate.
        if self
            .pages
            .last()
            .is_none_or(|page| page.len() >= PAGE_BYTES - PAGE_BYTES / 16)
        {
            // The capacity grows with the buffered bytes, so that a partition with few rows takes
            // little memory.
            self.pages
                .push(Vec::with_capacity(PAGE_BYTES.min(2 * self.bytes)));
        }
        if let Some(page) = self.pages.last_mut() {
            let old_len = page.len();
            write_line(page, layout, row);
            self.bytes += page.len() - old_len;
        }
    }
}

/// Appends a record as one line of JSON: its fixed fields, its headers, and then the fields that
/// were decoded with its schema.
fn write_line(out: &mut Vec<u8>, layout: &ColumnLayout, row: &Row<'_>) {
    write_field(out, b"{\"record_offset\":", &row.offset);
    write_field(out, b",\"timestamp\":", &row.timestamp);
    write_bytes_field(out, b",\"key", row.key);
    write_bytes_field(out, b",\"value", row.value);
    out.extend_from_slice(b",\"headers\":[");

    for (index, (name, value)) in row.headers.enumerate() {
        let prefix: &[u8] = if index == 0 {
            b"{\"name\":"
        } else {
            b",{\"name\":"
        };
        write_field(out, prefix, &String::from_utf8_lossy(name));
        write_bytes_field(out, b",\"value", value);
        out.push(b'}');
    }

    out.push(b']');
    if let Some(error) = row.error {
        write_field(out, b",\"decode_error\":", &error);
    }

    for (index, kind, cell) in row.cells {
        if let Some(column) = layout.columns.get(*index) {
            write_field(out, b",", &column.name);
            write_cell(out, cell, *kind);
        }
    }
    out.extend_from_slice(b"}\n");
}

fn write_field(out: &mut Vec<u8>, prefix: &[u8], value: &impl Serialize) {
    out.extend_from_slice(prefix);
    // Numbers and text always serialize, and a vector takes every write.
    let _ = serde_json::to_writer(out, value);
}

/// Appends a field as a string if its bytes are UTF-8, and as `NAME_base64` otherwise. `name` lacks
/// its closing quote.
fn write_bytes_field(out: &mut Vec<u8>, name: &[u8], bytes: Option<&[u8]>) {
    out.extend_from_slice(name);
    match bytes.map(str::from_utf8).transpose() {
        Ok(text) => write_field(out, b"\":", &text),
        Err(_) => write_base64_field(out, b"_base64\":", bytes.unwrap_or_default()),
    }
}

fn write_base64_field(out: &mut Vec<u8>, prefix: &[u8], bytes: &[u8]) {
    out.extend_from_slice(prefix);
    out.push(b'"');
    let start = out.len();
    out.resize(start + bytes.len().div_ceil(3) * 4, 0);
    // The buffer has exactly the size of the encoding, so this cannot fail.
    let _ = BASE64.encode_slice(bytes, &mut out[start..]);
    out.push(b'"');
}

/// Appends a colon and the cell as a JSON value. What JSON has no type for, such as a date or an
/// infinite float, becomes a string.
fn write_cell(out: &mut Vec<u8>, cell: &Cell, kind: ColumnType) {
    match (cell, kind) {
        (Cell::Null, _) => out.extend_from_slice(b":null"),
        (Cell::Boolean(value), _) => write_field(out, b":", value),
        (Cell::Int(value), ColumnType::Int) => write_field(out, b":", value),
        (Cell::Long(value), ColumnType::Long) => write_field(out, b":", value),
        (Cell::Long(value), ColumnType::UnsignedLong) => {
            write_field(out, b":", &value.cast_unsigned());
        }
        (Cell::Float(value), _) if value.is_finite() => write_field(out, b":", value),
        (Cell::Double(value), _) if value.is_finite() => write_field(out, b":", value),
        (Cell::Text(value), ColumnType::Json) => {
            out.push(b':');
            out.extend_from_slice(forms::json::compact(value).as_bytes());
        }
        (Cell::Text(value), _) => write_field(out, b":", value),
        (Cell::Bytes(value), ColumnType::Bytes) => write_base64_field(out, b":", value),
        _ => write_field(out, b":", &cells::format_cell(cell, kind)),
    }
}
