//! Keeps records out of a topic that demands schemas, unless they carry an id of its subject. Payloads are not decoded.
//! Every write of a client passes here, so the gate also asks `foreign_names`.
//!
//! The node remembers the ids of each subject. It refuses an id only after the registry was asked anew, so a producer can use
//! a schema as soon as it is registered.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use log::{AppendError, RecordFault};
use parking_lot::Mutex;
use records::{Record, batches};
use registry::{Mark, Side};

use crate::foreign_names;
use crate::node::Node;
use crate::topic_table::Topic;

/// For so long, the id of a deleted version may still pass.
const TRUST: Duration = Duration::from_secs(10);

/// The ids of a subject; `None` if the registry does not answer.
pub type Asking = Pin<Box<dyn Future<Output = Option<Vec<Mark>>> + Send>>;

/// What this node knows of the subjects of its topics.
pub struct SchemaGate {
    node: Arc<Node>,
    registry: OnceLock<Box<dyn Fn(String) -> Asking + Send + Sync>>,
    known: Mutex<HashMap<String, Known>>,
}

#[derive(Clone, Default)]
struct Known {
    marks: Arc<HashSet<Mark>>,
    until: Duration,
}

/// Why records do not pass.
#[derive(Debug)]
pub enum Barred {
    /// One has no id of the subject.
    Refused(AppendError),
    /// The registry does not answer. The producer should try again.
    Unknown,
}

impl Barred {
    fn refused(fault: RecordFault) -> Barred {
        Barred::Refused(AppendError::InvalidRecord {
            message: fault.message.clone(),
            records: vec![fault],
        })
    }
}

impl SchemaGate {
    /// Sets the way to the registry. Only the first call counts.
    pub fn ask_with(&self, registry: impl Fn(String) -> Asking + Send + Sync + 'static) {
        let _ = self.registry.set(Box::new(registry));
    }

    fn known(&self, subject: &str) -> Known {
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
        SchemaGate { node, registry: OnceLock::new(), known: Mutex::default() }
    }

    /// Whether batches may be appended without [`SchemaGate::check`].
    #[must_use]
    pub fn knows(&self, topic: &Topic, batches: &[u8]) -> bool {
        foreign_names::find(
            &self.node.config(),
            (&topic.name, topic.config().log.decompressed_bytes_max),
            batches,
        )
        .is_none()
            && demanded(topic).all(|side| {
                let known = self.known(&side.subject(&topic.name));
                self.node.env.clock.monotonic() < known.until
                    && check(topic, side, &known, batches).is_ok()
            })
    }

    /// Asks the registry, and decides. While it does not answer, the ids that it has confirmed before still pass.
    pub async fn check(&self, topic: &Topic, batches: &[u8]) -> Result<(), Barred> {
        if self.knows(topic, batches) {
            return Ok(());
        }

        if let Some(fault) = foreign_names::find(
            &self.node.config(),
            (&topic.name, topic.config().log.decompressed_bytes_max),
            batches,
        ) {
            return Err(Barred::refused(fault));
        }

        for side in demanded(topic) {
            let subject = side.subject(&topic.name);
            // No answer helps a record without an id.
            if let Err((fault, false)) = check(topic, side, &self.known(&subject), batches) {
                return Err(Barred::refused(fault));
            }

            let answer = self.registry.get().ok_or(Barred::Unknown)?(subject.clone()).await;
            let is_answered = answer.is_some();
            let now = self.node.env.clock.monotonic();
            let marks = answer.map_or_else(
                || self.known(&subject).marks,
                |it| Arc::new(it.into_iter().collect()),
            );
            let known = Known { marks, until: now + TRUST };

            {
                let mut all = self.known.lock();
                if all.len() == all.capacity() {
                    all.retain(|_, it| now < it.until + 100 * TRUST);
                }
                all.insert(subject, known.clone());
            }

            check(topic, side, &known, batches).map_err(|(fault, has_mark)| {
                match has_mark && !is_answered {
                    true => Barred::Unknown,
                    false => Barred::refused(fault),
                }
            })?;
        }
        Ok(())
    }
}

/// Fails with the first record that does not pass, and whether that names a schema.
fn check(
    topic: &Topic,
    side: Side,
    known: &Known,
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

/// `None` for null, which needs no schema.
fn mark_of(record: &Record<'_>, side: Side) -> Option<Option<Mark>> {
    let bytes = if side == Side::Key { record.key } else { record.value }?;
    let header = record.headers.filter(|it| it.0 == side.header().as_bytes()).last();
    Some(Mark::split(header.and_then(|it| it.1).unwrap_or(bytes)).map(|it| it.0))
}
