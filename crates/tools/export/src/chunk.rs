//! Rows in memory, already in the encoding of their file. A record's bytes are copied once, into a
//! chunk.

use std::sync::Arc;

use crate::columns::ColumnLayout;
use crate::ndjson;
use crate::options::Format;
use crate::parquet::group;
use crate::row::Row;

/// A buffer of encoded rows that is appended to a file in one piece.
pub(crate) enum RowBuffer {
    Parquet(Box<group::RowGroup>),
    Ndjson(ndjson::NdjsonBuffer),
}

impl RowBuffer {
    pub(crate) fn new(format: Format, layout: &Arc<ColumnLayout>) -> RowBuffer {
        match format {
            Format::Parquet(_) => RowBuffer::Parquet(Box::new(group::RowGroup::new(layout))),
            Format::Ndjson => RowBuffer::Ndjson(ndjson::NdjsonBuffer::default()),
        }
    }

    pub(crate) fn push(&mut self, layout: &ColumnLayout, row: &Row<'_>) {
        match self {
            RowBuffer::Parquet(group) => group.push(row),
            RowBuffer::Ndjson(lines) => lines.push(layout, row),
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        match self {
            RowBuffer::Parquet(group) => group.bytes,
            RowBuffer::Ndjson(lines) => lines.bytes,
        }
    }
}
