//! Turns the JSON keys and values of new records into payloads of a schema.

use schemars::JsonSchema;
use serde::Deserialize;

/// A version in the schema registry.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SchemaChoice {
    /// The default is TOPIC-key or TOPIC-value.
    pub subject: Option<String>,
    /// The default is the latest.
    pub version: Option<i32>,
    /// For Protobuf. The default is the first message.
    pub message: Option<String>,
}

/// The schemas of keys and of values.
pub type KeyValueSchemas = [Option<SchemaChoice>; 2];
