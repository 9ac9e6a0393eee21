//! The records of `__schemas`. docs/format/schemas.md describes them. They are stored by position,
//! so new variants go to the end.
//!
//! Each record has the whole state of its key. So compaction may drop every earlier one, and replay
//! needs no order between keys.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::request::Digest;
use crate::views::{Format, Level, Mode, Reference};

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Key {
    /// It never gets a tombstone, so no id is free again.
    Schema(i32),
    Version(String, i32),
    /// Of a subject, or of the whole registry.
    Settings(Option<String>),
    /// Ids that another registry has given out. It never gets a tombstone.
    Reserved,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Value {
    Schema(Schema),
    Version(VersionEntry),
    Settings(Settings),
    Reserved(i32),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Schema {
    pub digest: Digest,
    pub guid: Uuid,
    /// `None` once its last version is deleted permanently.
    pub body: Option<SchemaBody>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct SchemaBody {
    pub format: Format,
    pub text: String,
    /// Each with the id behind it.
    pub references: Vec<(Reference, i32)>,
    /// JSON.
    pub metadata: Option<String>,
    /// The digest of the same schema with its references inlined.
    pub inlined_digest: Option<Digest>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct VersionEntry {
    pub id: i32,
    pub registered_ms: i64,
    pub is_deleted: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Settings {
    pub level: Option<Level>,
    pub normalize: Option<bool>,
    pub mode: Option<Mode>,
}

impl SchemaBody {
    pub(crate) fn memory_bytes(&self) -> usize {
        let references = self
            .references
            .iter()
            .map(|(reference, _)| 128 + reference.name.len() + 2 * reference.subject.len());
        self.text.len() + self.metadata.as_ref().map_or(0, String::len) + references.sum::<usize>()
    }
}
