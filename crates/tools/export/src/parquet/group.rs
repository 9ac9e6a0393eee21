//! A row group in memory: the pages of each column, in Parquet's plain encoding.
//!
//! Levels are runs. A column catches up with the rows that left it null only when it gets a value, so absent columns
//! cost nothing for each row.

use bytes::Bytes;
use parquet::basic::Type as Physical;
use parquet::schema::types::ColumnDescriptor;
use schemas::{Cell, ColumnType};

use super::schema::decimal_storage;
use crate::cells;
use crate::columns::Layout;
use crate::limits::FIXED_LEAVES;
use crate::limits::{COLUMN_BYTES, PAGE_BYTES};
use crate::row::Row;

/// Enough for the levels of a page with few nulls.
const HEAD_BYTES: usize = 64;

/// Repetition or definition levels, run-length encoded. `level` and `run` are the value and the length of the open run.
#[derive(Default)]
struct Levels {
    runs: Vec<u8>,
    level: u8,
    run: u32,
}

impl Levels {
    fn push(&mut self, level: u8, count: u32) {
        if level != self.level {
            self.end_run();
            self.level = level;
        }
        self.run += count;
    }

    /// Encodes the open run, unless it is empty: its length as a varint header, and then its level.
    fn end_run(&mut self) {
        let mut header = u64::from(std::mem::take(&mut self.run)) << 1;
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
    head: usize,
    /// The number of values, including nulls.
    pub(super) count: u32,
    booleans: u32,
}

impl Page {
    /// Encodes the page: the kinds of levels that `column` has, followed by the values.
    pub(super) fn into_bytes(mut self, column: &ColumnDescriptor) -> Bytes {
        let mut levels = Vec::new();
        if column.max_rep_level() > 0 {
            self.repetitions.write(&mut levels);
        }
        if column.max_def_level() > 0 {
            self.definitions.write(&mut levels);
        }

        let Some(start) = self.head.checked_sub(levels.len()) else {
            return [&levels, &self.values[self.head..]].concat().into();
        };

        self.values[start..self.head].copy_from_slice(&levels);
        Bytes::from(self.values).slice(start..)
    }
}

/// The pages of one leaf column in a row group.
#[derive(Default)]
pub(super) struct Leaf {
    pub(super) full: Vec<Page>,
    pub(super) page: Page,
    rows: u32,
    /// The least and the greatest value, for 64-bit numbers.
    pub(super) range: Option<(i64, i64)>,
}

impl Leaf {
    /// Appends nulls until the column has `rows` rows.
    pub(super) fn pad(&mut self, rows: u32) {
        if self.rows < rows {
            let nulls = rows - self.rows;
            self.page.repetitions.push(0, nulls);
            self.page.definitions.push(0, nulls);
            self.page.count += nulls;
            self.rows = rows;
        }
    }

    /// Starts the row `row`, and a new page if `len` more bytes would overfill the current one. Pages end only between rows.
    fn begin(&mut self, row: u32, len: usize) {
        self.pad(row);
        self.rows += 1;
        let filled = self.page.values.len() - self.page.head;
        if filled + len > PAGE_BYTES && filled > 0 {
            let mut values = Vec::with_capacity(HEAD_BYTES + PAGE_BYTES.min(2 * filled).max(len));
            values.resize(HEAD_BYTES, 0);
            let next = Page { values, head: HEAD_BYTES, ..Page::default() };
            self.full.push(std::mem::replace(&mut self.page, next));
        }
    }

    /// Appends a value of fixed width. Returns about how many bytes it takes, as do the methods below.
    fn fixed<const N: usize>(&mut self, row: u32, value: [u8; N]) -> usize {
        self.begin(row, N);
        self.page.definitions.push(1, 1);
        self.page.count += 1;
        self.page.values.extend_from_slice(&value);
        N
    }

    fn long(&mut self, row: u32, value: i64) -> usize {
        let (least, greatest) = self.range.unwrap_or((value, value));
        self.range = Some((least.min(value), greatest.max(value)));
        self.fixed(row, value.to_le_bytes())
    }

    /// Appends an unscaled number, which has at most `precision` digits.
    fn decimal(&mut self, row: u32, number: i128, precision: u8) -> usize {
        match decimal_storage(precision) {
            Physical::INT32 => self.fixed(row, (number as i32).to_le_bytes()),
            Physical::INT64 => self.long(row, number as i64),
            _ => {
                // Readers expect the shortest form.
                let spare = ((number ^ (number >> 127)).leading_zeros() as usize - 1) / 8;
                self.bytes(row, number.to_be_bytes().get(spare..))
            }
        }
    }

    fn boolean(&mut self, row: u32, value: bool) -> usize {
        self.begin(row, 1);
        let page = &mut self.page;
        page.definitions.push(1, 1);
        match (page.booleans % 8, page.values.last_mut()) {
            (bit @ 1.., Some(byte)) => *byte |= u8::from(value) << bit,
            _ => page.values.push(value.into()),
        }
        page.count += 1;
        page.booleans += 1;
        1
    }

    fn bytes(&mut self, row: u32, value: Option<&[u8]>) -> usize {
        let Some(bytes) = value else { return 0 };
        self.begin(row, bytes.len() + 4);
        self.entry(1, value)
    }

    /// Appends a definition level and, unless it is null, a byte array to the current row.
    fn entry(&mut self, definition: u8, value: Option<&[u8]>) -> usize {
        self.page.definitions.push(definition, 1);
        self.page.count += 1;
        let Some(value) = value else { return 2 };
        self.page.values.extend_from_slice(&(value.len() as u32).to_le_bytes());
        self.page.values.extend_from_slice(value);
        value.len() + 4
    }
}

pub(crate) struct Group {
    pub(super) fixed: [Leaf; FIXED_LEAVES],
    pub(super) typed: Vec<Leaf>,
    pub(super) rows: u32,
    pub(crate) bytes: usize,
}

impl Group {
    pub(crate) fn new(layout: &Layout) -> Group {
        let typed: Vec<_> = layout.columns.iter().map(|_| Leaf::default()).collect();
        Group { fixed: Default::default(), rows: 0, bytes: typed.len() * COLUMN_BYTES, typed }
    }

    /// Appends a record's fixed fields, headers and decoded cells to the columns of this row group, and counts their size.
    pub(crate) fn push(&mut self, row: &Row<'_>) {
        let [offset, timestamp, key, value, names, values, error] = &mut self.fixed;
        let at = self.rows;
        self.rows += 1;
        self.bytes += offset.long(at, row.offset)
            + row.timestamp.map_or(0, |it| timestamp.long(at, it))
            + key.bytes(at, row.key)
            + value.bytes(at, row.value)
            + error.bytes(at, row.error.map(str::as_bytes));

        for (index, (name, value)) in row.headers.enumerate() {
            for leaf in [&mut *names, &mut *values] {
                if index == 0 {
                    leaf.begin(at, 0);
                }
                leaf.page.repetitions.push(u8::from(index > 0), 1);
            }
            self.bytes += names.entry(1, Some(String::from_utf8_lossy(name).as_bytes()))
                + values.entry(1 + u8::from(value.is_some()), value);
        }

        for (index, kind, cell) in row.cells {
            let Some(leaf) = self.typed.get_mut(*index) else { continue };
            self.bytes += match cell {
                Cell::Null => 0,
                Cell::Boolean(it) => leaf.boolean(at, *it),
                Cell::Int(it) => leaf.fixed(at, it.to_le_bytes()),
                // Unsigned values get no statistics, because `long` would compare them as signed.
                Cell::Long(it) if *kind == ColumnType::UnsignedLong => {
                    leaf.fixed(at, it.to_le_bytes())
                }
                Cell::Long(it) => leaf.long(at, *it),
                Cell::Float(it) => leaf.fixed(at, it.to_le_bytes()),
                Cell::Double(it) => leaf.fixed(at, it.to_le_bytes()),
                Cell::Text(it) => leaf.bytes(at, Some(it.as_bytes())),
                Cell::Bytes(it) => match kind {
                    ColumnType::Decimal { precision, .. } => {
                        leaf.decimal(at, cells::unscaled(it), *precision)
                    }
                    _ => leaf.bytes(at, Some(it)),
                },
            };
        }
    }
}
