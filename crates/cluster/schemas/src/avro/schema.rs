//! A parsed Avro schema, with the table that its records become.

use serde_json::Value;

use super::types::{TypeId, Types};
use crate::table::Column;

#[derive(Debug)]
pub(crate) struct Schema {
    pub(super) types: Types,
    pub(super) root: TypeId,
    /// The schema in the form that Java prints.
    pub(super) printed: Value,
    pub(super) table: Table,
}

#[derive(Debug)]
pub(super) struct Table {
    pub(super) columns: Vec<Column>,
    /// The types of the fields. Empty if the whole value is the one column.
    pub(super) fields: Vec<TypeId>,
}
