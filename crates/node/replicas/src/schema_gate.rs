//! Keeps records out of a topic that demands schemas, unless they carry an id of its subject. Payloads are not decoded.
//! Every write of a client passes here, so the gate also asks `foreign_names`.
//!
//! The node remembers the ids of each subject. It refuses an id only after the registry was asked anew, so a producer can use
//! a schema as soon as it is registered. A deletion returns once all live nodes have expired what they remember.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use log::{AppendError, RecordFault};
use parking_lot::Mutex;
use records::{Record, batches};
use registry::{Mark, Side};

use crate::foreign_names;
use crate::node::Node;
use crate::topic_table::Topic;

/// How long the cached ids of a subject are trusted. That matters only for a node that has missed a deletion.
const CACHE_TTL: Duration = Duration::from_secs(10);

/// A request to the registry for the schema ids of a subject. It yields `None` if the registry does not answer.
pub type SchemaIdLookup = Pin<Box<dyn Future<Output = Option<Vec<Mark>>> + Send>>;

/// What this node knows of the subjects of its topics.
pub struct SchemaGate {
    node: Arc<Node>,
    registry: OnceLock<Box<dyn Fn(String) -> SchemaIdLookup + Send + Sync>>,
    known: Mutex<HashMap<String, SubjectIds>>,
    /// Counts the deletions that this node has heard of. An answer of the registry from before one is not cached.
    deletions: AtomicU64,
}

/// Tells a node that versions of this subject were deleted.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) struct ExpireSubject(pub String);

link::request!(ExpireSubject, "schemas.expire", Conditional, Data => ());

#[derive(Clone, Default)]
struct SubjectIds {
    marks: Arc<HashSet<Mark>>,
    until: Duration,
}

/// Why the [`SchemaGate`] does not let records pass.
#[derive(Debug)]
pub enum SchemaRefusal {
    /// A record has no schema id of the topic's subject, or its key makes an MQTT topic that is mapped elsewhere.
    Refused(AppendError),
    /// The registry does not answer. The producer should try again.
    Unknown,
}

impl SchemaRefusal {
    fn refused(fault: RecordFault) -> SchemaRefusal {
        SchemaRefusal::Refused(AppendError::InvalidRecord {
            message: fault.message.clone(),
            records: vec![fault],
        })
    }
}

impl SchemaGate {
    /// Sets the function that asks the registry for the ids of a subject. Only the first call has an effect.
    pub fn ask_with(&self, registry: impl Fn(String) -> SchemaIdLookup + Send + Sync + 'static) {
        let _ = self.registry.set(Box::new(registry));
    }

    /// Expires the cached schema ids of `subject` on all live nodes, so that they ask the registry again.
    pub async fn expire_everywhere(&self, subject: String) {
        self.node.tell_live_nodes(&ExpireSubject(subject)).await;
    }

    pub(crate) fn expire(&self, subject: &str) {
        let mut all = self.known.lock();
        self.deletions.fetch_add(1, Ordering::Relaxed);
        if let Some(known) = all.get_mut(subject) {
            known.until = Duration::ZERO;
        }
    }

    fn known(&self, subject: &str) -> SubjectIds {
        self.known.lock().get(subject).cloned().unwrap_or_default()
    }
}

impl fmt::Debug for SchemaGate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SchemaGate")
    }
}

fn demanded(topic: &Topic) -> impl Iterator<Item = Side> + use<> {
    let config = topic.config();
    let key = config.demands_key_schema.then_some(Side::Key);
    key.into_iter().chain(config.demands_value_schema.then_some(Side::Value))
}

impl SchemaGate {
    pub(crate) fn new(node: Arc<Node>) -> SchemaGate {
        SchemaGate {
            node,
            registry: OnceLock::new(),
            known: Mutex::default(),
            deletions: AtomicU64::new(0),
        }
    }

    /// Whether the cached ids suffice to let the batches pass, so that they may be appended without [`SchemaGate::check`].
    #[must_use]
    pub fn knows(&self, topic: &Topic, batches: &[u8]) -> bool {
        self.foreign_name(topic, batches).is_none()
            && demanded(topic).all(|side| {
                let known = self.known(&side.subject(&topic.name));
                self.node.env.clock.monotonic() < known.until
                    && check(topic, side, &known, batches).is_ok()
            })
    }

    /// See [`foreign_names::find`].
    fn foreign_name(&self, topic: &Topic, batches: &[u8]) -> Option<RecordFault> {
        let config = self.node.config();
        let unpacked_bytes_max = topic.config().log.decompressed_bytes_max;
        foreign_names::find(&config, &topic.name, unpacked_bytes_max, batches)
    }

    /// Checks the schema ids of the batches, and asks the registry unless the cache lets them pass. While the registry does not answer,
    /// the ids that it has confirmed before still pass.
    pub async fn check(&self, topic: &Topic, batches: &[u8]) -> Result<(), SchemaRefusal> {
        if self.knows(topic, batches) {
            return Ok(());
        }

        if let Some(fault) = self.foreign_name(topic, batches) {
            return Err(SchemaRefusal::refused(fault));
        }

        for side in demanded(topic) {
            let subject = side.subject(&topic.name);
            // A record without any id is refused without asking the registry.
            if let Err((fault, false)) = check(topic, side, &self.known(&subject), batches) {
                return Err(SchemaRefusal::refused(fault));
            }

            let deletions = self.deletions.load(Ordering::Relaxed);
            let answer = self.registry.get().ok_or(SchemaRefusal::Unknown)?(subject.clone()).await;
            let is_answered = answer.is_some();
            let now = self.node.env.clock.monotonic();
            let marks = answer.map_or_else(
                || self.known(&subject).marks,
                |it| Arc::new(it.into_iter().collect()),
            );

            let known = SubjectIds { marks, until: now + CACHE_TTL };

            {
                let mut all = self.known.lock();
                if all.len() == all.capacity() {
                    all.retain(|_, it| now < it.until + 100 * CACHE_TTL);
                }
                if deletions == self.deletions.load(Ordering::Relaxed) {
                    all.insert(subject, known.clone());
                }
            }

            check(topic, side, &known, batches).map_err(|(fault, has_mark)| {
                if has_mark && !is_answered {
                    SchemaRefusal::Unknown
                } else {
                    SchemaRefusal::refused(fault)
                }
            })?;
        }
        Ok(())
    }
}

/// Checks that the key or the value of each record has one of the `known` ids. Fails with the first record that does not, and with
/// whether that record has a schema id at all.
fn check(
    topic: &Topic,
    side: Side,
    known: &SubjectIds,
    bytes: &[u8],
) -> Result<(), (RecordFault, bool)> {
    let unreadable = |cause: &dyn fmt::Display| {
        (RecordFault { index: 0, message: format!("its schema cannot be checked: {cause}") }, false)
    };
    let bytes_max = topic.config().log.decompressed_bytes_max;

    // The log refuses a damaged batch, with an error that makes the producer send it again.
    for batch in batches(bytes).map_while(Result::ok).take_while(|it| it.check_crc().is_ok()) {
        let section = batch.uncompressed_records(bytes_max).map_err(|it| unreadable(&it))?;
        for (index, record) in (0..).zip(batch.records(&section)) {
            let Some(mark) = mark_of(&record.map_err(|it| unreadable(&it))?, side) else {
                continue;
            };
            if mark.is_none_or(|it| !known.marks.contains(&it)) {
                let has = mark
                    .map_or_else(|| "no schema id".to_owned(), |it| format!("the schema id {it}"));
                let part = side.name();
                let subject = side.subject(&topic.name);
                let message = format!(
                    "the record's {part} has {has}, and the topic demands one of the subject {subject}"
                );
                return Err((RecordFault { index, message }, mark.is_some()));
            }
        }
    }
    Ok(())
}

/// The schema id of a record's key or value. The outer `None` is for null, which needs no schema, and `Some(None)` for data without an
/// id.
fn mark_of(record: &Record<'_>, side: Side) -> Option<Option<Mark>> {
    let bytes = if side == Side::Key { record.key } else { record.value }?;
    let header = record.headers.filter(|(name, _)| *name == side.header().as_bytes()).last();
    Some(Mark::split(header.and_then(|(_, value)| value).unwrap_or(bytes)).map(|(mark, _)| mark))
}
