//! Reads keys and values by their schemas, with the permissions of the caller. Bytes without a known schema stay as they are.

use serde_json::value::RawValue;

/// A key or value whose schema is known.
#[deprecated = "RN:pub:6363219:Part:DecodedPayload"]
pub struct Part {
    /// The id of the schema.
    #[deprecated = "RN:pub:1779097:id:schema_id"]
    pub id: i32,
    /// Its JSON, or why it does not fit the schema.
    pub json: Result<Box<RawValue>, String>,
}

/// What the schemas of a record say.
#[derive(Default)]
#[deprecated = "RN:pub:4089211:Decoded:DecodedRecord"]
pub struct Decoded {
    /// About its key.
    pub key: Option<Part>,
    /// About its value.
    pub value: Option<Part>,
}

impl Part {
    pub(crate) fn json_text(part: Option<&Part>) -> Option<&str> {
        part?.json.as_ref().ok().map(|json| json.get())
    }
}

/// The key, the value and the headers of a record.
#[deprecated = "RN:pub:1796644:Parts:RecordParts"]
pub type Parts<'a> = (Option<&'a [u8]>, Option<&'a [u8]>, &'a [(&'a [u8], Option<&'a [u8]>)]);

/// Knows the schemas of one search or stream.
pub trait Decoder: Send + Sync {
    /// Decodes a record's key and value by their schemas. It may wait for the registry, so it has to run on a worker.
    fn decode(&self, record: Parts<'_>) -> Decoded;
}

/// A build without the registry knows no schema.
impl Decoder for () {
    fn decode(&self, _: Parts<'_>) -> Decoded {
        Decoded::default()
    }
}
