//! Rows as lines of JSON. Bytes that are not UTF-8 go into a field that ends in `_base64`, as in the HTTP API.

use base64::Engine;
use base64::engine::{self, general_purpose};
use schemas::{Cell, ColumnType};
use serde::Serialize;

use crate::cells;
use crate::columns::Layout;
use crate::limits::PAGE_BYTES;
use crate::row::Row;

#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
static BASE64: std::sync::LazyLock<engine::Simd> =
    std::sync::LazyLock::new(|| engine::Simd::standard(general_purpose::PAD));
#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
static BASE64: engine::GeneralPurpose = general_purpose::STANDARD;

/// NDJSON lines in memory. They are split into pages, because a single buffer would be copied each time it grows.
#[derive(Default)]
pub(crate) struct Lines {
    pub(crate) pages: Vec<Vec<u8>>,
    pub(crate) bytes: usize,
}

impl Lines {
    pub(crate) fn push(&mut self, layout: &Layout, row: &Row<'_>) {
        if self.pages.last().is_none_or(|it| it.len() >= PAGE_BYTES - PAGE_BYTES / 16) {
            self.pages.push(Vec::with_capacity(PAGE_BYTES.min(2 * self.bytes)));
        }
        if let Some(page) = self.pages.last_mut() {
            let before = page.len();
            line(page, layout, row);
            self.bytes += page.len() - before;
        }
    }
}

/// Appends a row as one line of JSON.
fn line(out: &mut Vec<u8>, layout: &Layout, row: &Row<'_>) {
    field(out, b"{\"record_offset\":", &row.offset);
    field(out, b",\"timestamp\":", &row.timestamp);
    bytes(out, b",\"key", row.key);
    bytes(out, b",\"value", row.value);
    out.extend_from_slice(b",\"headers\":[");

    for (index, (name, value)) in row.headers.enumerate() {
        let before: &[u8] = if index == 0 { b"{\"name\":" } else { b",{\"name\":" };
        field(out, before, &String::from_utf8_lossy(name));
        bytes(out, b",\"value", value);
        out.push(b'}');
    }

    out.push(b']');
    if let Some(error) = row.error {
        field(out, b",\"decode_error\":", &error);
    }

    for (index, kind, cell) in row.cells {
        if let Some(column) = layout.columns.get(*index) {
            field(out, b",", &column.name);
            typed(out, cell, *kind);
        }
    }
    out.extend_from_slice(b"}\n");
}

fn field(out: &mut Vec<u8>, before: &[u8], value: &impl Serialize) {
    out.extend_from_slice(before);
    // Numbers and text always serialize, and a vector takes every write.
    let _ = serde_json::to_writer(out, value);
}

/// Appends a field as a string if its bytes are UTF-8, and as `NAME_base64` otherwise. `name` lacks its closing quote.
fn bytes(out: &mut Vec<u8>, name: &[u8], bytes: Option<&[u8]>) {
    out.extend_from_slice(name);
    match bytes.map(str::from_utf8).transpose() {
        Ok(text) => field(out, b"\":", &text),
        Err(_) => base64(out, b"_base64\":", bytes.unwrap_or_default()),
    }
}

fn base64(out: &mut Vec<u8>, before: &[u8], bytes: &[u8]) {
    out.extend_from_slice(before);
    out.push(b'"');
    let start = out.len();
    out.resize(start + bytes.len().div_ceil(3) * 4, 0);
    // The room is exact.
    let _ = BASE64.encode_slice(bytes, &mut out[start..]);
    out.push(b'"');
}

/// Appends a colon and the cell as a JSON value.
fn typed(out: &mut Vec<u8>, cell: &Cell, kind: ColumnType) {
    match (cell, kind) {
        (Cell::Null, _) => out.extend_from_slice(b":null"),
        (Cell::Boolean(it), _) => field(out, b":", it),
        (Cell::Int(it), ColumnType::Int) => field(out, b":", it),
        (Cell::Long(it), ColumnType::Long) => field(out, b":", it),
        (Cell::Long(it), ColumnType::UnsignedLong) => field(out, b":", &it.cast_unsigned()),
        (Cell::Float(it), _) if it.is_finite() => field(out, b":", it),
        (Cell::Double(it), _) if it.is_finite() => field(out, b":", it),
        (Cell::Text(it), ColumnType::Json) => {
            out.push(b':');
            out.extend_from_slice(forms::json::compact(it).as_bytes());
        }
        (Cell::Text(it), _) => field(out, b":", it),
        (Cell::Bytes(it), ColumnType::Bytes) => base64(out, b":", it),
        _ => field(out, b":", &cells::text(cell, kind)),
    }
}
