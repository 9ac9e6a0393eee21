//! Reads keys and values by their schemas, with the rights of the caller. Bytes without a known schema stay as they are.

use serde_json::value::RawValue;

/// A key or value whose schema is known.
pub(crate) struct Part {
    pub id: i32,
    /// Its JSON, or why it does not fit the schema.
    pub json: Result<Box<RawValue>, String>,
}

/// What the schemas of a record say.
#[derive(Default)]
pub(crate) struct Decoded {
    pub key: Option<Part>,
    pub value: Option<Part>,
}

impl Part {
    pub fn text(part: Option<&Part>) -> Option<&str> {
        part?.json.as_ref().ok().map(|it| it.get())
    }
}

#[cfg(feature = "registry")]
pub(crate) use by_registry::Decoder;

/// A build without the registry knows no schema.
#[cfg(not(feature = "registry"))]
pub(crate) struct Decoder;

#[cfg(not(feature = "registry"))]
impl Decoder {
    pub fn new(_: &gateway::Agent) -> Decoder {
        Decoder
    }

    pub fn decode(&self, _: &super::record::Seen<'_>) -> Decoded {
        Decoded::default()
    }
}

#[cfg(feature = "registry")]
mod by_registry {
    use std::collections::HashMap;
    use std::sync::Arc;
    use std::time::Duration;

    use gateway::Agent;
    use gateway::registry::Parsed;
    use parking_lot::Mutex;
    use registry::{Mark, Side};
    use tokio::runtime::Handle;

    use super::{Decoded, Part};
    use crate::limits::{DECODED_BYTES_MAX, SCHEMAS_BYTES_MAX};
    use crate::reading::record::Seen;

    /// A stream asks again after this time, so it notices a lost permission and a registry that is back.
    const TRUST: Duration = Duration::from_secs(10);

    /// The schemas of one search or stream.
    pub(crate) struct Decoder {
        agent: Agent,
        runtime: Handle,
        known: Mutex<Known>,
    }

    #[derive(Default)]
    struct Known {
        schemas: HashMap<Mark, Option<Arc<Parsed>>>,
        bytes: usize,
        until: Duration,
        /// The registry has not answered, so further records do not wait for it.
        is_away: bool,
    }

    impl Decoder {
        pub fn new(agent: &Agent) -> Decoder {
            Decoder { agent: agent.clone(), runtime: Handle::current(), known: Mutex::default() }
        }

        /// It may wait for the registry, so it has to run on a worker.
        pub fn decode(&self, seen: &Seen<'_>) -> Decoded {
            let part = |side: Side, bytes: Option<&[u8]>| {
                let header = seen.headers.iter().rfind(|it| it.0 == side.header().as_bytes());
                let (mark, payload) = Mark::of(bytes?, header.and_then(|it| it.1))?;
                let parsed = self.schema(mark)?;
                let json = parsed.schema.decode_to_text(&payload).map_err(|it| it.to_string());
                let json = json.and_then(|it| match it.get().len() {
                    ..=DECODED_BYTES_MAX => Ok(it),
                    _ => Err(format!("its JSON has more than {DECODED_BYTES_MAX} bytes")),
                });
                Some(Part { id: parsed.id, json })
            };
            Decoded { key: part(Side::Key, seen.key), value: part(Side::Value, seen.value) }
        }

        fn schema(&self, mark: Mark) -> Option<Arc<Parsed>> {
            let now = self.agent.gateway().env().clock.monotonic();
            {
                let mut known = self.known.lock();
                if now >= known.until || known.bytes > SCHEMAS_BYTES_MAX {
                    *known = Known { until: now + TRUST, ..Known::default() };
                }
                match known.schemas.get(&mark) {
                    Some(found) => return found.clone(),
                    None if known.is_away => return None,
                    None => {}
                }
            }
            let ((sender, answer), agent) = (tokio::sync::oneshot::channel(), self.agent.clone());
            self.runtime.spawn(async move { drop(sender.send(agent.schema_of(mark).await)) });
            let (answer, mut known) = (answer.blocking_recv().ok()?, self.known.lock());
            known.is_away = answer.as_ref().is_err_and(|it| it.error_code.status() >= 500);
            let found = answer.ok().flatten().map(Arc::new);
            known.bytes += 64 + found.as_ref().map_or(0, |it| it.bytes);
            known.schemas.insert(mark, found.clone());
            found
        }
    }
}
