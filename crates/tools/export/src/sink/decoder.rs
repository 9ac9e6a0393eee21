//! Decodes the keys and values that name a schema, and remembers schemas and where their cells go.

use std::borrow::Cow;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use records::Record;
use registry::{RecordSide, SchemaId};
use schemas::{Cell, Column, ColumnType, Schema};

use crate::columns::{self, ColumnLayout, ColumnMapping, SchemaUnion};
use crate::error::RegistryError;
use crate::limits::{
    COLUMNS_MAX, LIKELY_ID_MAX, MISS_LASTS, MISSES_MAX, MISSES_TRUSTED, RECENT_MAX, SCHEMAS_MAX,
};
use crate::options::SchemaSource;
use crate::widening;

/// DuckDB keeps microseconds in 64 bits, and fails on a whole column for one time that it cannot
/// hold.
const MILLIS_MAX: u64 = 9_000_000_000_000_000;

/// The schema ids of a key and a value, with their payloads.
pub(super) type SchemaIds<'a> = [Option<(SchemaId, Cow<'a, [u8]>)>; 2];

/// Finds the schema id or GUID of a record's key and of its value, each in a header or at the start
/// of the bytes.
pub(super) fn schema_ids<'a>(record: &Record<'a>) -> SchemaIds<'a> {
    [
        (RecordSide::Key, record.key),
        (RecordSide::Value, record.value),
    ]
    .map(|(side, bytes)| {
        let bytes = bytes?;
        let header = record
            .headers
            .filter(|(name, _)| *name == side.schema_id_header().as_bytes())
            .last();
        SchemaId::from_record(bytes, header.and_then(|(_, value)| value))
    })
}

/// What decoding adds to a row.
#[derive(Default)]
pub(super) struct DecodedRecord {
    /// With the index of the column and the cell's type.
    pub(super) cells: Vec<(usize, ColumnType, Cell)>,
    /// The oldest layout that can hold the cells.
    pub(super) layout_generation: u32,
    pub(super) error: Option<String>,
    /// Whether the cells hold the whole value.
    pub(super) replaces_value: bool,
}

impl DecodedRecord {
    /// Converts each cell to the type of its column, which another schema version may have widened.
    /// If a conversion is inexact, clears `replaces_value`, so that the record's raw value is
    /// exported too.
    pub(super) fn widen(&mut self, layout: &ColumnLayout) {
        for (index, kind, cell) in &mut self.cells {
            if let Some(column) = layout
                .columns
                .get(*index)
                .filter(|column| column.kind != *kind)
            {
                let widened = widening::widen(cell, *kind, column.kind);
                self.replaces_value &= widened.is_exact;
                *cell = widened.cell;
                *kind = column.kind;
            }
        }
    }

    fn add_cells(&mut self, table: &FieldColumns, cells: impl Iterator<Item = Cell>) {
        self.layout_generation = self.layout_generation.max(table.mapping.generation);
        let columns = table.mapping.indexes.iter().zip(&table.kinds);
        self.cells.extend(
            columns
                .zip(cells)
                .map(|((index, kind), cell)| (*index, *kind, cell)),
        );
    }
}

/// The output columns and the types for the fields of one message type of a schema.
struct FieldColumns {
    mapping: ColumnMapping,
    kinds: Vec<ColumnType>,
}

impl FieldColumns {
    fn new(union: &mut SchemaUnion, columns: Vec<Column>) -> Option<FieldColumns> {
        let kinds = columns.iter().map(|column| column.kind).collect();
        Some(FieldColumns {
            mapping: union.merge_columns(columns)?,
            kinds,
        })
    }
}

struct CachedSchema {
    schema: Arc<Schema>,
    /// Whether the record's id surely names this schema. A plain number may by accident begin with
    /// the id of a schema, and fit it.
    is_certain_match: bool,
    /// By the index of the schema's message type. `None` for one that would exceed the limit of
    /// columns.
    columns_by_message: HashMap<usize, Option<FieldColumns>>,
}

#[derive(Default)]
pub(super) struct Decoder {
    pub(super) schema_union: SchemaUnion,
    schema_cache: HashMap<SchemaId, CachedSchema>,
    /// Until when each schema id counts as unknown.
    unknown_ids: HashMap<SchemaId, Duration>,
    /// The last schema ids that were not looked up.
    recently_skipped: VecDeque<SchemaId>,
    key_columns: Option<FieldColumns>,
}

impl Decoder {
    /// Looks up and caches the schemas that [`Decoder::decode`] needs for a record's key and value.
    ///
    /// Random bytes can look like a schema id. So after many failed lookups, an implausible id is
    /// looked up only when it repeats.
    pub(super) async fn load_schemas(
        &mut self,
        schema_ids: &SchemaIds<'_>,
        schemas: &impl SchemaSource,
        now: Duration,
    ) -> Result<(), RegistryError> {
        if self.schema_cache.len() >= SCHEMAS_MAX {
            self.schema_cache.clear();
        }
        if self.unknown_ids.len() >= MISSES_MAX {
            self.unknown_ids = self.unknown_ids.drain().take(MISSES_TRUSTED).collect();
        }

        for &(schema_id, _) in schema_ids.iter().flatten() {
            if self.schema_cache.contains_key(&schema_id) {
                continue;
            }
            let is_plausible = matches!(schema_id, SchemaId::Id(0..LIKELY_ID_MAX));
            match self.unknown_ids.get(&schema_id) {
                Some(retry_at) if now < *retry_at => {}
                _ if !is_plausible
                    && self.unknown_ids.len() >= MISSES_TRUSTED
                    && !self.recently_skipped.contains(&schema_id) =>
                {
                    self.recently_skipped.truncate(RECENT_MAX - 1);
                    self.recently_skipped.push_front(schema_id);
                }
                _ => match schemas.schema(schema_id).await? {
                    Some(schema) => {
                        let is_certain_match = match schema_id {
                            SchemaId::Id(id) => schemas.is_of_topic(id).await,
                            SchemaId::Guid(_) => true,
                        };
                        self.schema_cache.insert(
                            schema_id,
                            CachedSchema {
                                schema,
                                is_certain_match,
                                columns_by_message: HashMap::new(),
                            },
                        );
                    }
                    None => _ = self.unknown_ids.insert(schema_id, now + MISS_LASTS),
                },
            }
        }
        Ok(())
    }

    /// Decodes a record's key and value into cells. If both fail, the error is that of the value.
    pub(super) fn decode(&mut self, [key, value]: &SchemaIds<'_>) -> DecodedRecord {
        let mut decoded = DecodedRecord::default();
        let key = key.as_ref().and_then(|(schema_id, payload)| {
            self.decode_key(*schema_id, payload, &mut decoded).err()
        });
        let value = value.as_ref().and_then(|(schema_id, payload)| {
            self.decode_value(*schema_id, payload, &mut decoded).err()
        });
        decoded.error = value.or(key);
        decoded
    }

    /// Adds the key to `decoded` as the cell `key_json`. A key with an unknown schema is no error.
    fn decode_key(
        &mut self,
        schema_id: SchemaId,
        payload: &[u8],
        decoded: &mut DecodedRecord,
    ) -> Result<(), String> {
        // Ignore an unknown id: a plain numeric key can begin with a zero byte too, and so look
        // like a schema id. The raw key is always exported, so nothing is lost.
        let Some(cached) = self.schema_cache.get(&schema_id) else {
            return Ok(());
        };
        let json = (cached.schema.decode_to_text(payload))
            .map_err(|error| format!("the key does not fit schema {schema_id}: {error}"))?;
        if self.key_columns.is_none() {
            let column = Column {
                name: "key_json".to_owned(),
                kind: ColumnType::Json,
            };
            self.key_columns = FieldColumns::new(&mut self.schema_union, vec![column]);
        }
        let columns = self
            .key_columns
            .as_ref()
            .ok_or_else(too_many_columns_error)?;
        decoded.add_cells(columns, [Cell::Text(json.to_string())].into_iter());
        Ok(())
    }

    /// Decodes a record's value with its cached schema, and adds the schema id and the fields to
    /// `decoded` as cells. The error is the text for the output column `decode_error`.
    fn decode_value(
        &mut self,
        schema_id: SchemaId,
        payload: &[u8],
        decoded: &mut DecodedRecord,
    ) -> Result<(), String> {
        let Some(CachedSchema {
            schema,
            is_certain_match,
            columns_by_message: tables,
        }) = self.schema_cache.get_mut(&schema_id)
        else {
            return Err(match self.unknown_ids.get(&schema_id) {
                // The id looked like random bytes, so it was not even looked up.
                None => format!("{schema_id} is unlikely to name a schema"),
                Some(_) => format!("no schema {schema_id} was found"),
            });
        };

        let describe_mismatch =
            |error| format!("the value does not fit schema {schema_id}: {error}");
        let message_index = schema.table_index(payload).map_err(describe_mismatch)?;
        let row = schema.decode_row(payload).map_err(describe_mismatch)?;
        let field_columns = tables.entry(message_index).or_insert_with(|| {
            let mut columns = columns::resolve_name_collisions(schema.columns(message_index));
            columns.insert(
                0,
                Column {
                    name: "schema_id".to_owned(),
                    kind: ColumnType::Text,
                },
            );
            FieldColumns::new(&mut self.schema_union, columns)
        });
        let field_columns = field_columns.as_ref().ok_or_else(too_many_columns_error)?;
        let is_out_of_range = |pair: (&ColumnType, &Cell)| match pair {
            (ColumnType::TimestampMillis, Cell::Long(ms)) => ms.unsigned_abs() > MILLIS_MAX,
            _ => false,
        };

        // The first column is the schema id, which `row` lacks.
        if field_columns
            .kinds
            .iter()
            .skip(1)
            .zip(&row)
            .any(is_out_of_range)
        {
            return Err(
                "a time in the value is too far from 1970 for readers of these files".to_owned(),
            );
        }

        decoded.add_cells(
            field_columns,
            [Cell::Text(schema_id.to_string())].into_iter().chain(row),
        );
        // The raw value is dropped only if the columns surely hold all of it.
        decoded.replaces_value = *is_certain_match && schema.is_row_lossless(payload);
        Ok(())
    }
}

fn too_many_columns_error() -> String {
    format!("the schemas of the topic have more than {COLUMNS_MAX} columns")
}
