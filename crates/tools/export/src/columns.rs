//! The typed columns of a run: the union of all schemas that it has met.
//!
//! Columns are only added, and their types only widen. So a change starts one new file in each partition, and records
//! that alternate between schemas share the next. Names differ in more than their case, because DuckDB ignores it.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use schemas::Column;

use crate::limits::COLUMNS_MAX;
use crate::widening::wider;

/// Our own columns, and those that readers take from the folders' names.
const RESERVED: [&str; 12] = [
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

#[derive(Clone, Debug, Default)]
pub(crate) struct Layout {
    /// Rises with each change.
    pub(crate) generation: u32,
    pub(crate) columns: Vec<Column>,
}

/// The columns of the layout that the cells of one schema's table go to.
#[derive(Debug)]
pub(crate) struct Placement {
    /// Layouts from this generation on can hold the cells.
    pub(crate) generation: u32,
    pub(crate) indexes: Vec<usize>,
}

#[derive(Default)]
pub(crate) struct Union {
    pub(crate) layout: Arc<Layout>,
    /// By the name in lower case: the index, and the generation of the column's last change.
    known: HashMap<String, (usize, u32)>,
}

impl Union {
    /// Adds `columns` to the layout, or widens the existing columns with their names, and returns where each one is. The names must
    /// already be free of collisions. `None` if the layout would get too many columns.
    pub(crate) fn place(&mut self, columns: Vec<Column>) -> Option<Placement> {
        let new = columns.iter().filter(|it| !self.known.contains_key(&it.name.to_lowercase()));
        if self.known.len() + new.count() > COLUMNS_MAX {
            return None;
        }

        let next = self.layout.generation + 1;
        let mut placement = Placement { generation: 0, indexes: Vec::new() };
        for column in columns {
            let end = self.layout.columns.len();
            let (index, changed) =
                self.known.entry(column.name.to_lowercase()).or_insert((end, next));
            let old = self.layout.columns.get(*index).map(|it| it.kind);
            let kind = old.map_or(column.kind, |old| wider(old, column.kind));

            if old != Some(kind) {
                let layout = Arc::make_mut(&mut self.layout);
                layout.generation = next;
                *changed = next;
                match layout.columns.get_mut(*index) {
                    Some(known) => known.kind = kind,
                    None => layout.columns.push(column),
                }
            }

            placement.generation = placement.generation.max(*changed);
            placement.indexes.push(*index);
        }
        Some(placement)
    }
}

/// Renames the fields that would collide with our columns or with each other. The others keep their names.
pub(crate) fn renamed(mut fields: Vec<Column>) -> Vec<Column> {
    let mut taken: HashSet<String> = RESERVED.map(str::to_owned).into();
    // A field `value_timestamp` gets a prefix too, so that it never shares a column with a field `timestamp`.
    let is_reserved = |name: &str| {
        let name = name.to_lowercase();
        let mut stems = std::iter::successors(Some(&*name), |it| it.strip_prefix("value_"));
        stems.any(|it| it.is_empty() || RESERVED.contains(&it))
    };
    let mut order: Vec<&mut Column> = fields.iter_mut().collect();

    // Lower case first. The order of the fields does not matter, so that a new version can change it.
    order.sort_by(|a, b| b.name.cmp(&a.name));
    order.retain(|it| is_reserved(&it.name) || !taken.insert(it.name.to_lowercase()));
    for field in order {
        let prefix = if is_reserved(&field.name) { "value_" } else { "" };
        let stem = format!("{prefix}{}", field.name);
        field.name.clone_from(&stem);
        let mut number = 1;
        while !taken.insert(field.name.to_lowercase()) {
            number += 1;
            field.name = format!("{stem}_{number}");
        }
    }
    fields
}
