//! Rows in memory, already in the encoding of their file. A record's bytes are copied once, into a chunk.

use std::sync::Arc;

use crate::columns::Layout;
use crate::ndjson;
use crate::options::Format;
use crate::parquet::group;
use crate::row::Row;

pub(crate) enum Chunk {
    Parquet(Box<group::Group>),
    Ndjson(ndjson::Lines),
}

impl Chunk {
    pub(crate) fn new(format: Format, layout: &Arc<Layout>) -> Chunk {
        match format {
            Format::Parquet(_) => Chunk::Parquet(Box::new(group::Group::new(layout))),
            Format::Ndjson => Chunk::Ndjson(ndjson::Lines::default()),
        }
    }

    pub(crate) fn push(&mut self, layout: &Layout, row: &Row<'_>) {
        match self {
            Chunk::Parquet(group) => group.push(row),
            Chunk::Ndjson(lines) => lines.push(layout, row),
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        match self {
            Chunk::Parquet(group) => group.bytes,
            Chunk::Ndjson(lines) => lines.bytes,
        }
    }
}
