//! Decodes the keys and values that name a schema, and remembers schemas and where their cells go.

use std::borrow::Cow;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use records::Record;
use registry::{Mark, Side};
use schemas::{Cell, Column, ColumnType, Schema};

use crate::columns::{self, Layout, Placement, Union};
use crate::error::RegistryError;
use crate::limits::{
    COLUMNS_MAX, LIKELY_ID_MAX, MISS_LASTS, MISSES_MAX, MISSES_TRUSTED, RECENT_MAX, SCHEMAS_MAX,
};
use crate::options::Schemas;
use crate::widening;

/// DuckDB keeps microseconds in 64 bits, and fails on a whole column for one time that it cannot hold.
const MILLIS_MAX: u64 = 9_000_000_000_000_000;

/// The marks of a key and a value, with their payloads.
pub(super) type Marks<'a> = [Option<(Mark, Cow<'a, [u8]>)>; 2];

/// Finds the schema id or GUID of a record's key and of its value, each in a header or at the start of the bytes.
pub(super) fn marks<'a>(record: &Record<'a>) -> Marks<'a> {
    [(Side::Key, record.key), (Side::Value, record.value)].map(|(side, bytes)| {
        let bytes = bytes?;
        let header = record.headers.filter(|it| it.0 == side.header().as_bytes()).last();
        Mark::of(bytes, header.and_then(|it| it.1))
    })
}

/// What decoding adds to a row.
#[derive(Default)]
pub(super) struct DecodedRecord {
    /// With the index of the column and the cell's type.
    pub(super) cells: Vec<(usize, ColumnType, Cell)>,
    /// The oldest layout that can hold the cells.
    pub(super) generation: u32,
    pub(super) error: Option<String>,
    /// Whether the cells hold the whole value.
    pub(super) replaces_value: bool,
}

impl DecodedRecord {
    /// Gives each cell the type of its column.
    pub(super) fn widen(&mut self, layout: &Layout) {
        for (index, kind, cell) in &mut self.cells {
            if let Some(column) = layout.columns.get(*index).filter(|it| it.kind != *kind) {
                let widened = widening::widen(cell, *kind, column.kind);
                self.replaces_value &= widened.is_exact;
                *cell = widened.cell;
                *kind = column.kind;
            }
        }
    }

    fn add(&mut self, table: &Table, cells: impl Iterator<Item = Cell>) {
        self.generation = self.generation.max(table.placement.generation);
        let places = table.placement.indexes.iter().zip(&table.kinds);
        self.cells.extend(places.zip(cells).map(|((index, kind), cell)| (*index, *kind, cell)));
    }
}

struct Table {
    placement: Placement,
    kinds: Vec<ColumnType>,
}

impl Table {
    fn new(union: &mut Union, columns: Vec<Column>) -> Option<Table> {
        let kinds = columns.iter().map(|it| it.kind).collect();
        Some(Table { placement: union.place(columns)?, kinds })
    }
}

struct CachedSchema {
    schema: Arc<Schema>,
    /// Whether the mark surely names this schema. A plain number may by accident begin with the id of a schema, and fit it.
    is_meant: bool,
    /// By the number of the schema's table. `None` for a table that would exceed the limit of columns.
    tables: HashMap<usize, Option<Table>>,
}

#[derive(Default)]
pub(super) struct Decoder {
    pub(super) union: Union,
    known: HashMap<Mark, CachedSchema>,
    /// Until when each mark counts as unknown.
    misses: HashMap<Mark, Duration>,
    /// The last marks that were not looked up.
    recent: VecDeque<Mark>,
    key_table: Option<Table>,
}

impl Decoder {
    /// Looks up and caches the schemas that [`Decoder::decode`] needs. After many misses, an unlikely id is looked up only when it
    /// repeats.
    pub(super) async fn prepare(
        &mut self,
        marks: &Marks<'_>,
        schemas: &impl Schemas,
        now: Duration,
    ) -> Result<(), RegistryError> {
        if self.known.len() >= SCHEMAS_MAX {
            self.known.clear();
        }
        if self.misses.len() >= MISSES_MAX {
            self.misses = self.misses.drain().take(MISSES_TRUSTED).collect();
        }

        for &(mark, _) in marks.iter().flatten() {
            if self.known.contains_key(&mark) {
                continue;
            }
            let is_likely = matches!(mark, Mark::Id(0..LIKELY_ID_MAX));
            match self.misses.get(&mark) {
                Some(until) if now < *until => {}
                _ if !is_likely
                    && self.misses.len() >= MISSES_TRUSTED
                    && !self.recent.contains(&mark) =>
                {
                    self.recent.truncate(RECENT_MAX - 1);
                    self.recent.push_front(mark);
                }
                _ => match schemas.schema(mark).await? {
                    Some(schema) => {
                        let is_meant = match mark {
                            Mark::Id(id) => schemas.is_of_topic(id).await,
                            Mark::Guid(_) => true,
                        };
                        self.known.insert(
                            mark,
                            CachedSchema { schema, is_meant, tables: HashMap::new() },
                        );
                    }
                    None => _ = self.misses.insert(mark, now + MISS_LASTS),
                },
            }
        }
        Ok(())
    }

    /// Decodes a record's key and value into cells. If both fail, the error is that of the value.
    pub(super) fn decode(&mut self, [key, value]: &Marks<'_>) -> DecodedRecord {
        let mut decoded = DecodedRecord::default();
        let key = key.as_ref().and_then(|(mark, it)| self.key(*mark, it, &mut decoded).err());
        let value = value.as_ref().and_then(|(mark, it)| self.value(*mark, it, &mut decoded).err());
        decoded.error = value.or(key);
        decoded
    }

    /// Adds the key to `decoded` as the cell `key_json`. A key with an unknown schema is no error.
    fn key(
        &mut self,
        mark: Mark,
        payload: &[u8],
        decoded: &mut DecodedRecord,
    ) -> Result<(), String> {
        // Keys that are numbers begin with zeros too, and a key always keeps its bytes.
        let Some(known) = self.known.get(&mark) else { return Ok(()) };
        let json = (known.schema.decode_to_text(payload))
            .map_err(|misfit| format!("the key does not fit schema {mark}: {misfit}"))?;
        if self.key_table.is_none() {
            let column = Column { name: "key_json".to_owned(), kind: ColumnType::Json };
            self.key_table = Table::new(&mut self.union, vec![column]);
        }
        let table = self.key_table.as_ref().ok_or_else(too_wide)?;
        decoded.add(table, [Cell::Text(json.to_string())].into_iter());
        Ok(())
    }

    /// Adds the value's fields and its schema id to `decoded`. The error is the text for the column `decode_error`.
    fn value(
        &mut self,
        mark: Mark,
        payload: &[u8],
        decoded: &mut DecodedRecord,
    ) -> Result<(), String> {
        let Some(CachedSchema { schema, is_meant, tables }) = self.known.get_mut(&mark) else {
            return Err(match self.misses.get(&mark) {
                None => format!("{mark} is unlikely to name a schema"),
                Some(_) => format!("no schema {mark} was found"),
            });
        };

        let unfit = |misfit| format!("the value does not fit schema {mark}: {misfit}");
        let number = schema.table_of(payload).map_err(unfit)?;
        let row = schema.row(payload).map_err(unfit)?;
        let table = tables.entry(number).or_insert_with(|| {
            let mut columns = columns::renamed(schema.columns(number));
            columns.insert(0, Column { name: "schema_id".to_owned(), kind: ColumnType::Text });
            Table::new(&mut self.union, columns)
        });
        let table = table.as_ref().ok_or_else(too_wide)?;
        let is_beyond = |pair: (&ColumnType, &Cell)| match pair {
            (ColumnType::TimestampMillis, Cell::Long(ms)) => ms.unsigned_abs() > MILLIS_MAX,
            _ => false,
        };

        if table.kinds.iter().skip(1).zip(&row).any(is_beyond) {
            return Err(
                "a time in the value is too far from 1970 for readers of these files".to_owned()
            );
        }

        decoded.add(table, [Cell::Text(mark.to_string())].into_iter().chain(row));
        decoded.replaces_value = *is_meant && schema.row_is_whole(payload);
        Ok(())
    }
}

fn too_wide() -> String {
    format!("the schemas of the topic have more than {COLUMNS_MAX} columns")
}
