//! Keeps records out of a topic that demands schemas, unless they carry an id of its subject.
//! Payloads are not decoded. Every write of a client passes here, so the gate also checks that no
//! key reaches into the MQTT topics of another mapping.
//!
//! The node caches the ids of each subject. It rejects an id only after a new lookup in the
//! registry, so a producer can use a schema as soon as it is registered. A deletion returns once
//! all live nodes have expired their caches.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use log::{AppendError, RejectedRecord};
use parking_lot::Mutex;
use records::{Record, batches};
use registry::{RecordSide, SchemaId};

use crate::mqtt_key_check;
use crate::node::Node;
use crate::topic_table::Topic;

/// How long the cached ids of a subject are trusted. That matters only for a node that has missed a
/// deletion.
const CACHE_TTL: Duration = Duration::from_secs(10);

/// A request to the registry for the schema ids of a subject. It yields `None` if the registry does
/// not respond.
pub type SchemaIdLookup = Pin<Box<dyn Future<Output = Option<Vec<SchemaId>>> + Send>>;

/// Checks the schema ids of produced records, with a cache of the ids of each subject.
pub struct SchemaGate {
    node: Arc<Node>,
    registry_lookup: OnceLock<Box<dyn Fn(String) -> SchemaIdLookup + Send + Sync>>,
    cache: Mutex<HashMap<String, CachedSchemaIds>>,
    /// Counts the schema deletions that this node has heard of. A response of the registry from
    /// before one is not cached.
    deletion_count: AtomicU64,
}

/// Tells a node that versions of this subject were deleted.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) struct ExpireSubject(pub String);

link::request!(ExpireSubject, "schemas.expire", Conditional, Data => ());

#[derive(Clone, Default)]
struct CachedSchemaIds {
    ids: Arc<HashSet<SchemaId>>,
    expires_at: Duration,
}

/// A record whose key or value lacks a schema id of the topic's subject.
struct SchemaViolation {
    fault: RejectedRecord,
    /// Whether the record has some schema id, which may have been registered since the cache was
    /// filled.
    has_schema_id: bool,
}

/// Why the [`SchemaGate`] does not let records pass.
#[derive(Debug)]
pub enum SchemaCheckError {
    /// A record has no schema id of the topic's subject, or its key makes an MQTT topic that is
    /// mapped elsewhere.
    Rejected(AppendError),
    /// The registry does not respond. The producer should try again.
    RegistryUnavailable,
}

impl SchemaCheckError {
    fn invalid_record(fault: RejectedRecord) -> SchemaCheckError {
        SchemaCheckError::Rejected(AppendError::InvalidRecord {
            message: fault.message.clone(),
            records: vec![fault],
        })
    }
}

impl SchemaGate {
    /// Sets the function that fetches the schema ids of a subject from the registry. Only the first
    /// call has an effect.
    pub fn set_registry_lookup(
        &self,
        lookup: impl Fn(String) -> SchemaIdLookup + Send + Sync + 'static,
    ) {
        let _ = self.registry_lookup.set(Box::new(lookup));
    }

    /// Expires the cached schema ids of `subject` on all live nodes, so that they fetch them from
    /// the registry again.
    pub async fn expire_everywhere(&self, subject: String) {
        self.node
            .broadcast_to_live_nodes(&ExpireSubject(subject))
            .await;
    }

    pub(crate) fn expire(&self, subject: &str) {
        let mut cache = self.cache.lock();
        self.deletion_count.fetch_add(1, Ordering::Relaxed);
        if let Some(cached) = cache.get_mut(subject) {
            cached.expires_at = Duration::ZERO;
        }
    }

    fn cached_ids(&self, subject: &str) -> CachedSchemaIds {
        self.cache.lock().get(subject).cloned().unwrap_or_default()
    }
}

impl fmt::Debug for SchemaGate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SchemaGate")
    }
}

/// The parts of a record, key or value, for which the topic requires a schema.
fn sides_requiring_schema(topic: &Topic) -> impl Iterator<Item = RecordSide> + use<> {
    let config = topic.config();
    let key = config.requires_key_schema.then_some(RecordSide::Key);
    key.into_iter()
        .chain(config.requires_value_schema.then_some(RecordSide::Value))
}

impl SchemaGate {
    /// Creates the check of schema ids with an empty cache. It cannot reach the registry until its
    /// lookup is set.
    pub(crate) fn new(node: Arc<Node>) -> SchemaGate {
        SchemaGate {
            node,
            registry_lookup: OnceLock::new(),
            cache: Mutex::default(),
            deletion_count: AtomicU64::new(0),
        }
    }

    /// Whether the batches pass with the cached schema ids alone, so that they may be appended
    /// without [`SchemaGate::check`].
    #[must_use]
    pub fn passes_from_cache(&self, topic: &Topic, batches: &[u8]) -> bool {
        self.misrouted_record(topic, batches).is_none()
            && sides_requiring_schema(topic).all(|side| {
                let cached = self.cached_ids(&side.subject(&topic.name));
                self.node.env.clock.monotonic() < cached.expires_at
                    && check_schema_ids(topic, side, &cached, batches).is_ok()
            })
    }

    /// The first record whose key would publish to an MQTT topic that is mapped to another log
    /// topic.
    fn misrouted_record(&self, topic: &Topic, batches: &[u8]) -> Option<RejectedRecord> {
        let config = self.node.config();
        let decompressed_bytes_max = topic.config().log.decompressed_bytes_max;
        mqtt_key_check::find_misrouted_record(&config, &topic.name, decompressed_bytes_max, batches)
    }

    /// Checks that each record of the batches has a schema id of the topic's subject, if the topic
    /// requires that. Fetches the ids from the schema registry unless the cache lets the records
    /// pass. While the registry does not respond, the ids that it has confirmed before still pass.
    pub async fn check(&self, topic: &Topic, batches: &[u8]) -> Result<(), SchemaCheckError> {
        if self.passes_from_cache(topic, batches) {
            return Ok(());
        }

        if let Some(fault) = self.misrouted_record(topic, batches) {
            return Err(SchemaCheckError::invalid_record(fault));
        }

        for side in sides_requiring_schema(topic) {
            let subject = side.subject(&topic.name);
            // A record without any id is rejected without a lookup in the registry.
            if let Err(SchemaViolation {
                fault,
                has_schema_id: false,
            }) = check_schema_ids(topic, side, &self.cached_ids(&subject), batches)
            {
                return Err(SchemaCheckError::invalid_record(fault));
            }

            let deletions_before = self.deletion_count.load(Ordering::Relaxed);
            let response =
                self.registry_lookup
                    .get()
                    .ok_or(SchemaCheckError::RegistryUnavailable)?(subject.clone())
                .await;
            let has_response = response.is_some();
            let now = self.node.env.clock.monotonic();
            let ids = response.map_or_else(
                || self.cached_ids(&subject).ids,
                |ids| Arc::new(ids.into_iter().collect()),
            );

            let cached = CachedSchemaIds {
                ids,
                expires_at: now + CACHE_TTL,
            };

            {
                let mut cache = self.cache.lock();
                // Rather than let the map grow, drop the subjects that have not been used for long.
                if cache.len() == cache.capacity() {
                    cache.retain(|_, entry| now < entry.expires_at + 100 * CACHE_TTL);
                }
                // A response from before a deletion may have deleted ids, so it is not cached.
                if deletions_before == self.deletion_count.load(Ordering::Relaxed) {
                    cache.insert(subject, cached.clone());
                }
            }

            check_schema_ids(topic, side, &cached, batches).map_err(
                |SchemaViolation {
                     fault,
                     has_schema_id,
                 }| {
                    if has_schema_id && !has_response {
                        SchemaCheckError::RegistryUnavailable
                    } else {
                        SchemaCheckError::invalid_record(fault)
                    }
                },
            )?;
        }
        Ok(())
    }
}

/// Checks that the key or the value, as `side` says, of each record in the batches `bytes` has one
/// of the `allowed` schema ids. Fails with the first record that does not.
fn check_schema_ids(
    topic: &Topic,
    side: RecordSide,
    allowed: &CachedSchemaIds,
    bytes: &[u8],
) -> Result<(), SchemaViolation> {
    let undecodable = |cause: &dyn fmt::Display| {
        let message = format!("its schema cannot be checked: {cause}");
        SchemaViolation {
            fault: RejectedRecord { index: 0, message },
            has_schema_id: false,
        }
    };
    let bytes_max = topic.config().log.decompressed_bytes_max;

    // A damaged batch ends the check. The log rejects it, with an error that makes the producer
    // send it again.
    for batch in batches(bytes)
        .map_while(Result::ok)
        .take_while(|batch| batch.check_crc().is_ok())
    {
        let record_bytes = batch
            .uncompressed_records(bytes_max)
            .map_err(|error| undecodable(&error))?;
        for (index, record) in (0..).zip(batch.records(&record_bytes)) {
            // A null key or value needs no schema.
            let Some(schema_id) = schema_id_of(&record.map_err(|error| undecodable(&error))?, side)
            else {
                continue;
            };
            if schema_id.is_none_or(|id| !allowed.ids.contains(&id)) {
                let actual = schema_id.map_or_else(
                    || "no schema id".to_owned(),
                    |id| format!("the schema id {id}"),
                );
                let part = side.name();
                let subject = side.subject(&topic.name);
                let message = format!(
                    "the record's {part} has {actual}, and the topic demands one of the subject {subject}"
                );
                let fault = RejectedRecord { index, message };
                return Err(SchemaViolation {
                    fault,
                    has_schema_id: schema_id.is_some(),
                });
            }
        }
    }
    Ok(())
}

/// The schema id of a record's key or value, from a header or else from the start of the data. The
/// outer `None` is for null, which needs no schema, and `Some(None)` for data without an id.
fn schema_id_of(record: &Record<'_>, side: RecordSide) -> Option<Option<SchemaId>> {
    let bytes = if side == RecordSide::Key {
        record.key
    } else {
        record.value
    }?;
    let header = record
        .headers
        .filter(|(name, _)| *name == side.schema_id_header().as_bytes())
        .last();
    Some(
        SchemaId::split_prefix(header.and_then(|(_, value)| value).unwrap_or(bytes))
            .map(|(schema_id, _)| schema_id),
    )
}
