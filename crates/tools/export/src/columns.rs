//! The typed columns of a run: the union of all schemas that it has met.
//!
//! Columns are only added, and their types only widen. So a change starts one new file in each
//! partition, and records that alternate between schemas share the next. Names differ in more than
//! their case, because DuckDB ignores it.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use schemas::Column;

use crate::limits::COLUMNS_MAX;
use crate::widening::common_type;

/// The export's fixed columns, and those that query engines derive from the Hive directory names.
const RESERVED_NAMES: [&str; 12] = [
    "record_offset",
    "timestamp",
    "key",
    "key_base64",
    "key_json",
    "value",
    "value_base64",
    "headers",
    "decode_error",
    "schema_id",
    "topic",
    "partition",
];

/// The columns that hold the decoded fields of records.
#[derive(Clone, Debug, Default)]
pub(crate) struct ColumnLayout {
    /// Rises with each change.
    pub(crate) generation: u32,
    pub(crate) columns: Vec<Column>,
}

/// The columns of the layout that the cells of one schema's table go to.
#[derive(Debug)]
pub(crate) struct ColumnMapping {
    /// Layouts from this generation on can hold the cells.
    pub(crate) generation: u32,
    pub(crate) indexes: Vec<usize>,
}

/// Merges the columns of all schemas that an export has seen into one layout.
#[derive(Default)]
pub(crate) struct SchemaUnion {
    pub(crate) layout: Arc<ColumnLayout>,
    /// By the name in lower case: the index, and the generation of the column's last change.
    columns_by_name: HashMap<String, (usize, u32)>,
}

impl SchemaUnion {
    /// Adds the `columns` of one schema to the export's merged column layout. A column with an
    /// existing name widens the type of that column. Each change starts a new generation (version)
    /// of the layout.
    ///
    /// Returns the layout index of each column, and the first generation that can hold them all.
    /// `None` if the layout would get too many columns. The names in `columns` must be distinct,
    /// ignoring case.
    pub(crate) fn merge_columns(&mut self, columns: Vec<Column>) -> Option<ColumnMapping> {
        let new_columns = columns.iter().filter(|column| {
            !self
                .columns_by_name
                .contains_key(&column.name.to_lowercase())
        });
        if self.columns_by_name.len() + new_columns.count() > COLUMNS_MAX {
            return None;
        }

        let next_generation = self.layout.generation + 1;
        let mut mapping = ColumnMapping {
            generation: 0,
            indexes: Vec::new(),
        };
        for column in columns {
            let next_index = self.layout.columns.len();
            let (index, last_change_generation) = self
                .columns_by_name
                .entry(column.name.to_lowercase())
                .or_insert((next_index, next_generation));
            let old_kind = self
                .layout
                .columns
                .get(*index)
                .map(|existing| existing.kind);
            let kind = old_kind.map_or(column.kind, |old_kind| common_type(old_kind, column.kind));

            if old_kind != Some(kind) {
                let layout = Arc::make_mut(&mut self.layout);
                layout.generation = next_generation;
                *last_change_generation = next_generation;
                match layout.columns.get_mut(*index) {
                    Some(existing_column) => existing_column.kind = kind,
                    None => layout.columns.push(column),
                }
            }

            mapping.generation = mapping.generation.max(*last_change_generation);
            mapping.indexes.push(*index);
        }
        Some(mapping)
    }
}

/// Renames the schema fields that would collide with the export's fixed columns or with each other,
/// ignoring case. A reserved name gets the prefix `value_`, and a duplicate gets a number.
pub(crate) fn resolve_name_collisions(mut fields: Vec<Column>) -> Vec<Column> {
    let mut used_names: HashSet<String> = RESERVED_NAMES.map(str::to_owned).into();
    // A field `value_timestamp` gets a prefix too, so that it never shares a column with a field
    // `timestamp`.
    let is_reserved = |name: &str| {
        let name = name.to_lowercase();
        let mut stems = std::iter::successors(Some(&*name), |stem| stem.strip_prefix("value_"));
        stems.any(|stem| stem.is_empty() || RESERVED_NAMES.contains(&stem))
    };
    let mut colliding_fields: Vec<&mut Column> = fields.iter_mut().collect();

    // Of names that differ only in case, the lower-case one sorts first and stays unchanged.
    // Sorting also makes the result independent of the field order, which a new schema version can
    // change.
    colliding_fields.sort_by(|a, b| b.name.cmp(&a.name));
    // Each field with a free name claims it here. Only the others remain to be renamed.
    colliding_fields
        .retain(|field| is_reserved(&field.name) || !used_names.insert(field.name.to_lowercase()));
    for field in colliding_fields {
        let prefix = if is_reserved(&field.name) {
            "value_"
        } else {
            ""
        };
        let stem = format!("{prefix}{}", field.name);
        field.name.clone_from(&stem);
        let mut suffix = 1;
        while !used_names.insert(field.name.to_lowercase()) {
            suffix += 1;
            field.name = format!("{stem}_{suffix}");
        }
    }
    fields
}
