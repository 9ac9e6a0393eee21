//! A row group in memory: the pages of each column, in Parquet's plain encoding.
//!
//! Levels are runs. A column catches up with the rows that left it null only when it gets a value,
//! so absent columns cost nothing for each row.

use bytes::Bytes;
use parquet::basic::Type as Physical;
use parquet::schema::types::ColumnDescriptor;
use schemas::{Cell, ColumnType};

use super::schema::decimal_storage;
use crate::cells;
use crate::columns::ColumnLayout;
use crate::limits::FIXED_LEAVES;
use crate::limits::{COLUMN_BYTES, PAGE_BYTES};
use crate::row::Row;

/// Enough for the levels of a page with few nulls.
const LEVELS_RESERVED_BYTES: usize = 64;

/// Parquet's repetition or definition levels, run-length encoded. `level` and `run_length` describe
/// the open run.
#[derive(Default)]
struct Levels {
    runs: Vec<u8>,
    level: u8,
    run_length: u32,
}

impl Levels {
    fn push(&mut self, level: u8, count: u32) {
        if level != self.level {
            self.end_run();
            self.level = level;
        }
        self.run_length += count;
    }

    /// Encodes the current run of equal Parquet levels in the RLE hybrid encoding: a varint header
    /// with the length, and then the level. An empty run is skipped.
    fn end_run(&mut self) {
        // The header's lowest bit is 0 for an RLE run, and 1 for a bit-packed one.
        let mut header = u64::from(std::mem::take(&mut self.run_length)) << 1;
        if header > 0 {
            while header >= 0x80 {
                self.runs.push(header as u8 | 0x80);
                header >>= 7;
            }
            self.runs.extend([header as u8, self.level]);
        }
    }

    fn write(mut self, out: &mut Vec<u8>) {
        self.end_run();
        out.extend((self.runs.len() as u32).to_le_bytes());
        out.extend(self.runs);
    }
}

#[derive(Default)]
pub(super) struct Page {
    repetitions: Levels,
    definitions: Levels,
    values: Vec<u8>,
    /// The bytes before the first value. Levels that fit there spare a copy of the values.
    reserved_len: usize,
    /// The number of values, including nulls.
    pub(super) count: u32,
    boolean_count: u32,
}

impl Page {
    /// Encodes a Parquet data page: the repetition and definition levels that `column` has,
    /// followed by the values.
    ///
    /// `self.values` starts with `reserved_len` unused bytes. If the levels fit there, the values
    /// need no copy.
    pub(super) fn into_bytes(mut self, column: &ColumnDescriptor) -> Bytes {
        let mut levels = Vec::new();
        if column.max_rep_level() > 0 {
            self.repetitions.write(&mut levels);
        }
        if column.max_def_level() > 0 {
            self.definitions.write(&mut levels);
        }

        let Some(start) = self.reserved_len.checked_sub(levels.len()) else {
            return [&levels, &self.values[self.reserved_len..]].concat().into();
        };

        self.values[start..self.reserved_len].copy_from_slice(&levels);
        Bytes::from(self.values).slice(start..)
    }
}

/// The pages of one leaf column in a row group.
#[derive(Default)]
pub(super) struct LeafColumn {
    pub(super) full_pages: Vec<Page>,
    pub(super) page: Page,
    rows: u32,
    /// The least and the greatest value, for 64-bit numbers.
    pub(super) min_max: Option<(i64, i64)>,
}

impl LeafColumn {
    /// Appends nulls until the column has `rows` rows.
    pub(super) fn pad_with_nulls(&mut self, rows: u32) {
        if self.rows < rows {
            let nulls = rows - self.rows;
            self.page.repetitions.push(0, nulls);
            self.page.definitions.push(0, nulls);
            self.page.count += nulls;
            self.rows = rows;
        }
    }

    /// Starts the row with the index `row` in this column, after nulls for any skipped rows. Starts
    /// a new Parquet page if the `len` bytes of the row's value would overfill the current one.
    fn start_row(&mut self, row: u32, len: usize) {
        self.pad_with_nulls(row);
        self.rows += 1;
        let page_bytes = self.page.values.len() - self.page.reserved_len;
        if page_bytes + len > PAGE_BYTES && page_bytes > 0 {
            // Space before the values is reserved for the page's levels. The capacity is a guess
            // from the size of the last page.
            let mut values =
                Vec::with_capacity(LEVELS_RESERVED_BYTES + PAGE_BYTES.min(2 * page_bytes).max(len));
            values.resize(LEVELS_RESERVED_BYTES, 0);
            let next_page = Page {
                values,
                reserved_len: LEVELS_RESERVED_BYTES,
                ..Page::default()
            };
            self.full_pages
                .push(std::mem::replace(&mut self.page, next_page));
        }
    }

    /// Appends a value of fixed width. Returns about how many bytes it takes, as do the methods
    /// below.
    fn push_fixed<const N: usize>(&mut self, row: u32, value: [u8; N]) -> usize {
        self.start_row(row, N);
        self.page.definitions.push(1, 1);
        self.page.count += 1;
        self.page.values.extend_from_slice(&value);
        N
    }

    fn push_long(&mut self, row: u32, value: i64) -> usize {
        let (min, max) = self.min_max.unwrap_or((value, value));
        self.min_max = Some((min.min(value), max.max(value)));
        self.push_fixed(row, value.to_le_bytes())
    }

    /// Appends the unscaled value of a decimal with at most `precision` digits. Returns about how
    /// many bytes it takes.
    fn push_decimal(&mut self, row: u32, unscaled: i128, precision: u8) -> usize {
        match decimal_storage(precision) {
            Physical::INT32 => self.push_fixed(row, (unscaled as i32).to_le_bytes()),
            Physical::INT64 => self.push_long(row, unscaled as i64),
            _ => {
                // Readers expect the shortest two's complement form. So drop the leading bytes that
                // only repeat the sign, but keep one sign bit.
                let sign_extension_bytes =
                    ((unscaled ^ (unscaled >> 127)).leading_zeros() as usize - 1) / 8;
                self.push_bytes(row, unscaled.to_be_bytes().get(sign_extension_bytes..))
            }
        }
    }

    /// Appends a boolean, packed eight to a byte. Returns 1, as an estimate of its size in bytes.
    fn push_boolean(&mut self, row: u32, value: bool) -> usize {
        self.start_row(row, 1);
        let page = &mut self.page;
        // Definition level 1 means that the value is not null.
        page.definitions.push(1, 1);
        match (page.boolean_count % 8, page.values.last_mut()) {
            (bit @ 1.., Some(byte)) => *byte |= u8::from(value) << bit,
            _ => page.values.push(value.into()),
        }
        page.count += 1;
        page.boolean_count += 1;
        1
    }

    fn push_bytes(&mut self, row: u32, value: Option<&[u8]>) -> usize {
        let Some(bytes) = value else { return 0 };
        self.start_row(row, bytes.len() + 4);
        self.push_entry(1, value)
    }

    /// Appends a Parquet definition level and, unless `value` is null, a byte array to the current
    /// row. Returns about how many bytes that takes.
    fn push_entry(&mut self, definition_level: u8, value: Option<&[u8]>) -> usize {
        self.page.definitions.push(definition_level, 1);
        self.page.count += 1;
        // A null takes only its level, which is estimated at two bytes.
        let Some(value) = value else { return 2 };
        self.page
            .values
            .extend_from_slice(&(value.len() as u32).to_le_bytes());
        self.page.values.extend_from_slice(value);
        value.len() + 4
    }
}

pub(crate) struct RowGroup {
    pub(super) fixed_columns: [LeafColumn; FIXED_LEAVES],
    pub(super) schema_columns: Vec<LeafColumn>,
    pub(super) rows: u32,
    pub(crate) bytes: usize,
}

impl RowGroup {
    pub(crate) fn new(layout: &ColumnLayout) -> RowGroup {
        let typed: Vec<_> = layout
            .columns
            .iter()
            .map(|_| LeafColumn::default())
            .collect();
        RowGroup {
            fixed_columns: Default::default(),
            rows: 0,
            bytes: typed.len() * COLUMN_BYTES,
            schema_columns: typed,
        }
    }

    /// Appends a record's fixed fields, headers and decoded cells to the columns of this row group,
    /// and counts their size.
    pub(crate) fn push(&mut self, row: &Row<'_>) {
        let [
            offset,
            timestamp,
            key,
            value,
            header_names,
            header_values,
            error,
        ] = &mut self.fixed_columns;
        let row_index = self.rows;
        self.rows += 1;
        self.bytes += offset.push_long(row_index, row.offset)
            + row.timestamp.map_or(0, |timestamp_ms| {
                timestamp.push_long(row_index, timestamp_ms)
            })
            + key.push_bytes(row_index, row.key)
            + value.push_bytes(row_index, row.value)
            + error.push_bytes(row_index, row.error.map(str::as_bytes));

        for (index, (name, value)) in row.headers.enumerate() {
            for leaf in [&mut *header_names, &mut *header_values] {
                if index == 0 {
                    leaf.start_row(row_index, 0);
                }
                // Repetition level 0 starts a row's list of headers, and 1 continues it.
                leaf.page.repetitions.push(u8::from(index > 0), 1);
            }
            // A header's value has definition level 2 if it is present, and 1 if it is null.
            self.bytes += header_names
                .push_entry(1, Some(String::from_utf8_lossy(name).as_bytes()))
                + header_values.push_entry(1 + u8::from(value.is_some()), value);
        }

        for (index, kind, cell) in row.cells {
            let Some(leaf) = self.schema_columns.get_mut(*index) else {
                continue;
            };
            self.bytes += match cell {
                Cell::Null => 0,
                Cell::Boolean(cell_value) => leaf.push_boolean(row_index, *cell_value),
                Cell::Int(cell_value) => leaf.push_fixed(row_index, cell_value.to_le_bytes()),
                // Unsigned values get no statistics, because `push_long` would compare them as
                // signed.
                Cell::Long(cell_value) if *kind == ColumnType::UnsignedLong => {
                    leaf.push_fixed(row_index, cell_value.to_le_bytes())
                }
                Cell::Long(cell_value) => leaf.push_long(row_index, *cell_value),
                Cell::Float(cell_value) => leaf.push_fixed(row_index, cell_value.to_le_bytes()),
                Cell::Double(cell_value) => leaf.push_fixed(row_index, cell_value.to_le_bytes()),
                Cell::Text(cell_value) => leaf.push_bytes(row_index, Some(cell_value.as_bytes())),
                Cell::Bytes(cell_value) => match kind {
                    ColumnType::Decimal { precision, .. } => {
                        leaf.push_decimal(row_index, cells::decode_unscaled(cell_value), *precision)
                    }
                    _ => leaf.push_bytes(row_index, Some(cell_value)),
                },
            };
        }
    }
}
