//! Decodes and encodes the keys and values of the HTTP API's records by their schemas, with the caller's permissions.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use forms::record::Draft;
use gateway::Agent;
use http::api::encoding::{Choices, SchemaChoice};
use http::call::Call;
use http::error::{Error, Result, invalid};
use http::limits::{DECODED_BYTES_MAX, RECORDS_BYTES_MAX, SCHEMAS_BYTES_MAX};
use http::reading::decoding::{Decoded, Decoder, Part, Parts};
use parking_lot::Mutex;
use registry::{Mark, Refusal, Side, Which};
use tokio::runtime::Handle;

use crate::agent::RegistryAgent;
use crate::parsing::ParsedSchema;

/// How long schemas are cached. A stream then asks again, so it notices a lost permission and a registry that is back.
const CACHE_TTL: Duration = Duration::from_secs(10);

/// The schemas of one search or stream.
pub(crate) struct Schemas {
    agent: RegistryAgent,
    runtime: Handle,
    cache: Mutex<SchemaCache>,
}

#[derive(Default)]
struct SchemaCache {
    schemas: HashMap<Mark, Option<Arc<ParsedSchema>>>,
    bytes: usize,
    until: Duration,
    /// The registry has not answered, so further records do not wait for it.
    is_away: bool,
}

impl Schemas {
    pub fn new(agent: &Agent) -> Schemas {
        Schemas {
            agent: RegistryAgent::new(agent.clone()),
            runtime: Handle::current(),
            cache: Mutex::default(),
        }
    }

    /// Returns the schema for an id or GUID, from the cache or else from the registry. `None` if it is unknown, denied or unavailable.
    /// Blocks the calling thread.
    fn schema(&self, mark: Mark) -> Option<Arc<ParsedSchema>> {
        let now = self.agent.gateway().env().clock.monotonic();
        {
            let mut cache = self.cache.lock();
            if now >= cache.until || cache.bytes > SCHEMAS_BYTES_MAX {
                *cache = SchemaCache { until: now + CACHE_TTL, ..SchemaCache::default() };
            }
            match cache.schemas.get(&mark) {
                Some(found) => return found.clone(),
                None if cache.is_away => return None,
                None => {}
            }
        }

        let (sender, answer) = tokio::sync::oneshot::channel();
        let agent = self.agent.clone();
        self.runtime.spawn(async move { drop(sender.send(agent.schema_of(mark).await)) });
        let answer = answer.blocking_recv().ok()?;
        let mut cache = self.cache.lock();
        cache.is_away = answer.as_ref().is_err_and(|it| it.error_code.status() >= 500);

        let found = answer.ok().flatten().map(Arc::new);
        cache.bytes += 64 + found.as_ref().map_or(0, |it| it.bytes);
        cache.schemas.insert(mark, found.clone());
        found
    }
}

impl Decoder for Schemas {
    fn decode(&self, (key, value, headers): Parts<'_>) -> Decoded {
        let part = |side: Side, bytes: Option<&[u8]>| {
            let header = headers.iter().rfind(|it| it.0 == side.header().as_bytes());
            let (mark, payload) = Mark::of(bytes?, header.and_then(|it| it.1))?;
            let parsed = self.schema(mark)?;
            let json = parsed.schema.decode_to_text(&payload).map_err(|it| it.to_string());
            let json = json.and_then(|it| match it.get().len() {
                ..=DECODED_BYTES_MAX => Ok(it),
                _ => Err(format!("its JSON has more than {DECODED_BYTES_MAX} bytes")),
            });
            Some(Part { id: parsed.id, json })
        };
        Decoded { key: part(Side::Key, key), value: part(Side::Value, value) }
    }
}

/// Encodes the JSON keys and values of `drafts` with the chosen schemas, and puts the schema id before each. A null key or value stays
/// null.
pub(super) async fn encode(
    call: &Call,
    mut drafts: Vec<Draft>,
    choices: Choices,
) -> Result<Vec<Draft>> {
    for (side, choice) in [Side::Key, Side::Value].into_iter().zip(choices) {
        let Some(SchemaChoice { subject, version, message }) = choice else { continue };
        let subject = subject.unwrap_or_else(|| side.subject(call.name("topic")));
        let parsed = RegistryAgent::new(call.agent.clone())
            .schema_in(subject, version.map_or(Which::Latest, Which::Number))
            .await
            .map_err(error_of)?;
        let encoding = call.app.work(move || {
            let mut bytes = 0;
            for (number, draft) in (1..).zip(&mut drafts) {
                let (part, is_text) = match side {
                    Side::Key => (&mut draft.key, draft.is_key_text),
                    Side::Value => (&mut draft.value, draft.is_value_text),
                };
                let Some(given) = part else { continue };
                let message = message.as_deref();
                let text = String::from_utf8_lossy(given);
                let encode = |json| parsed.schema.encode_parsed(&json, &text, message);
                let as_text = || parsed.schema.encode(&(*text).into(), message);
                let payload = match serde_json::from_slice(given) {
                    // A string can hold the JSON, as when it comes from a topic without a schema.
                    Ok(json) if is_text => as_text().or_else(|_| encode(json)),
                    Ok(json) => encode(json),
                    Err(_) => as_text(),
                };

                let payload = payload.map_err(|misfit| {
                    invalid(format!(
                        "The {} of record {number} does not fit schema {}: {misfit}.",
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

                *part = Some(Mark::Id(parsed.id).before(&payload));
                // Readers would prefer an old mark in a header to the new one.
                let old = std::mem::take(&mut draft.headers);
                for (name, value) in old.iter().filter(|it| it.0 != side.header()) {
                    draft.headers.push(name, value).map_err(invalid)?;
                }
            }
            Ok(drafts)
        });
        drafts = encoding.await?;
    }
    Ok(drafts)
}

fn error_of(Refusal { error_code, message }: Refusal) -> Error {
    use http::error::Code::{Denied, Invalid, NotFound, Unavailable};
    let code = match error_code.status() {
        403 => Denied,
        404 => NotFound,
        500.. => Unavailable,
        _ => Invalid,
    };
    code.says(message)
}
