//! One record as the encoders of all formats take it.

use records::Headers;
use schemas::{Cell, ColumnType};

pub(crate) struct Row<'a> {
    pub(crate) offset: i64,
    pub(crate) timestamp: Option<i64>,
    pub(crate) key: Option<&'a [u8]>,
    pub(crate) value: Option<&'a [u8]>,
    pub(crate) headers: Headers<'a>,
    pub(crate) error: Option<&'a str>,
    /// Each with the index of its column, and its type. In Parquet, that is the column's.
    pub(crate) cells: &'a [(usize, ColumnType, Cell)],
}
