//! Decodes and encodes the keys and values of the HTTP API's records by their schemas, with the
//! caller's permissions.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use forms::record::RecordInput;
use gateway::Agent;
use http::api::encoding::{KeyValueSchemas, SchemaChoice};
use http::call::Call;
use http::error::{Error, Result, invalid};
use http::limits::{DECODED_BYTES_MAX, RECORDS_BYTES_MAX, SCHEMAS_BYTES_MAX};
use http::reading::decoding::{DecodedPayload, DecodedRecord, Decoder, RecordParts};
use parking_lot::Mutex;
use registry::{RecordSide, SchemaId, SchemaRegistryError, VersionSelector};
use tokio::runtime::Handle;

use crate::agent::RegistryAgent;
use crate::parsing::ParsedSchema;

/// How long schemas are cached. A stream then asks again, so it notices a lost permission and a
/// registry that is back.
const CACHE_TTL: Duration = Duration::from_secs(10);

/// The schemas of one search or stream.
pub(crate) struct SchemaDecoder {
    agent: RegistryAgent,
    runtime: Handle,
    cache: Mutex<SchemaCache>,
}

#[derive(Default)]
struct SchemaCache {
    schemas: HashMap<SchemaId, Option<Arc<ParsedSchema>>>,
    bytes: usize,
    expires_at: Duration,
    /// The registry has not answered, so further records do not wait for it.
    is_registry_down: bool,
}

impl SchemaDecoder {
    pub fn new(agent: &Agent) -> SchemaDecoder {
        SchemaDecoder {
            agent: RegistryAgent::new(agent.clone()),
            runtime: Handle::current(),
            cache: Mutex::default(),
        }
    }

    /// Returns the schema for an id or GUID, from the cache or else from the registry. `None` if it
    /// is unknown, denied or unavailable. Blocks the calling thread.
    fn schema(&self, schema_id: SchemaId) -> Option<Arc<ParsedSchema>> {
        let now = self.agent.gateway().env().clock.monotonic();
        {
            let mut cache = self.cache.lock();
            if now >= cache.expires_at || cache.bytes > SCHEMAS_BYTES_MAX {
                *cache = SchemaCache {
                    expires_at: now + CACHE_TTL,
                    ..SchemaCache::default()
                };
            }
            match cache.schemas.get(&schema_id) {
                Some(schema) => return schema.clone(),
                // The registry has failed recently, so further records do not wait for it.
                None if cache.is_registry_down => return None,
                None => {}
            }
        }

        let (sender, response) = tokio::sync::oneshot::channel();
        let agent = self.agent.clone();
        self.runtime
            .spawn(async move { drop(sender.send(agent.schema_by_id(schema_id).await)) });
        let response = response.blocking_recv().ok()?;
        let mut cache = self.cache.lock();
        cache.is_registry_down = response
            .as_ref()
            .is_err_and(|error| error.error_code.status() >= 500);

        let schema = response.ok().flatten().map(Arc::new);
        // Each entry counts a fixed overhead, so that unknown ids fill the cache too.
        cache.bytes += 64 + schema.as_ref().map_or(0, |parsed| parsed.bytes);
        cache.schemas.insert(schema_id, schema.clone());
        schema
    }
}

impl Decoder for SchemaDecoder {
    /// Decodes a record's key and value to JSON, each with the schema that its prefix or its header
    /// names. A part is `None` if it is null, or its schema is not available.
    fn decode(&self, (key, value, headers): RecordParts<'_>) -> DecodedRecord {
        let decode_part = |side: RecordSide, bytes: Option<&[u8]>| {
            let header = headers
                .iter()
                .rfind(|&&(name, _)| name == side.schema_id_header().as_bytes());
            let (schema_id, payload) =
                SchemaId::from_record(bytes?, header.and_then(|&(_, value)| value))?;
            let parsed = self.schema(schema_id)?;
            let json = parsed
                .schema
                .decode_to_text(&payload)
                .map_err(|error| error.to_string());
            let json = json.and_then(|json| match json.get().len() {
                ..=DECODED_BYTES_MAX => Ok(json),
                _ => Err(format!("its JSON has more than {DECODED_BYTES_MAX} bytes")),
            });
            Some(DecodedPayload {
                schema_id: parsed.id,
                json,
            })
        };
        DecodedRecord {
            key: decode_part(RecordSide::Key, key),
            value: decode_part(RecordSide::Value, value),
        }
    }
}

/// Encodes the JSON keys and values of `records` with the chosen schemas, and puts the schema id
/// before each. A null key or value stays null.
pub(super) async fn encode(
    call: &Call,
    mut records: Vec<RecordInput>,
    choices: KeyValueSchemas,
) -> Result<Vec<RecordInput>> {
    for (side, choice) in [RecordSide::Key, RecordSide::Value]
        .into_iter()
        .zip(choices)
    {
        let Some(SchemaChoice {
            subject,
            version,
            message,
        }) = choice
        else {
            continue;
        };
        let subject = subject.unwrap_or_else(|| side.subject(call.path_param("topic")));
        let parsed = RegistryAgent::new(call.agent.clone())
            .schema_by_version(
                subject,
                version.map_or(VersionSelector::Latest, VersionSelector::Number),
            )
            .await
            .map_err(to_http_error)?;
        let encoding = call.app.run_blocking(move || {
            let mut bytes = 0;
            for (record_number, record) in (1..).zip(&mut records) {
                let (part, is_text) = match side {
                    RecordSide::Key => (&mut record.key, record.is_key_text),
                    RecordSide::Value => (&mut record.value, record.is_value_text),
                };
                let Some(input) = part else { continue };
                let message = message.as_deref();
                let text = String::from_utf8_lossy(input);
                let encode = |json| parsed.schema.encode_parsed(&json, &text, message);
                let as_text = || parsed.schema.encode(&(*text).into(), message);
                let payload = match serde_json::from_slice(input) {
                    // A string can hold the JSON, as when it comes from a topic without a schema.
                    Ok(json) if is_text => as_text().or_else(|_| encode(json)),
                    Ok(json) => encode(json),
                    Err(_) => as_text(),
                };

                let payload = payload.map_err(|error| {
                    invalid(format!(
                        "The {} of record {record_number} does not fit schema {}: {error}.",
                        side.name(),
                        parsed.id
                    ))
                })?;

                // Defaults can make a payload far larger than its JSON.
                bytes += payload.len();
                if bytes > RECORDS_BYTES_MAX {
                    return Err(invalid(format!(
                        "The encoded records have more than {RECORDS_BYTES_MAX} bytes."
                    )));
                }

                *part = Some(SchemaId::Id(parsed.id).prepend_to(&payload));
                // Consumers would prefer an old schema id in a header to the new one.
                let old_headers = std::mem::take(&mut record.headers);
                for (name, value) in old_headers
                    .iter()
                    .filter(|&(name, _)| name != side.schema_id_header())
                {
                    record.headers.push(name, value).map_err(invalid)?;
                }
            }
            Ok(records)
        });
        records = encoding.await?;
    }
    Ok(records)
}

fn to_http_error(
    SchemaRegistryError {
        error_code,
        message,
    }: SchemaRegistryError,
) -> Error {
    use http::error::Code::{Denied, Invalid, NotFound, Unavailable};
    let code = match error_code.status() {
        403 => Denied,
        404 => NotFound,
        500.. => Unavailable,
        _ => Invalid,
    };
    code.with_message(message)
}
