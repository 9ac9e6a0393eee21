//! Reads keys and values by their schemas, with the permissions of the caller. Bytes without a
//! known schema stay as they are.

use serde_json::value::RawValue;

/// A key or value whose schema is known.
pub struct DecodedPayload {
    /// The id of the schema.
    pub schema_id: i32,
    /// Its JSON, or why it does not fit the schema.
    pub json: Result<Box<RawValue>, String>,
}

/// What the schemas of a record say.
#[derive(Default)]
pub struct DecodedRecord {
    /// About its key.
    pub key: Option<DecodedPayload>,
    /// About its value.
    pub value: Option<DecodedPayload>,
}

impl DecodedPayload {
    pub(crate) fn json_text(part: Option<&DecodedPayload>) -> Option<&str> {
        part?.json.as_ref().ok().map(|json| json.get())
    }
}

/// The key, the value and the headers of a record.
pub type RecordParts<'a> = (
    Option<&'a [u8]>,
    Option<&'a [u8]>,
    &'a [(&'a [u8], Option<&'a [u8]>)],
);

/// Knows the schemas of one search or stream.
pub trait Decoder: Send + Sync {
    /// Decodes a record's key and value by their schemas. It may wait for the registry, so it has
    /// to run on a worker.
    fn decode(&self, record: RecordParts<'_>) -> DecodedRecord;
}

/// A build without the registry knows no schema.
impl Decoder for () {
    fn decode(&self, _: RecordParts<'_>) -> DecodedRecord {
        DecodedRecord::default()
    }
}
