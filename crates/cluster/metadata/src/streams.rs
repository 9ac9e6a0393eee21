//! The streams of JetStream. A stream is a topic with one partition that has a declaration.
//!
//! Invariants: no two streams or services have overlapping subjects, and a declaration ends with
//! its topic.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use shared_map::SharedMap;

use crate::controller_error::ControllerError;
use crate::ids::TopicId;
pub use crate::limits::STREAMS_MAX;
use crate::new_topic::NewTopic;

/// The declarations of a cluster, by the names of their topics.
pub type Streams = SharedMap<Arc<str>, Arc<StreamDeclaration>>;

/// What makes a topic a stream. The order of the fields is part of the metadata format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamDeclaration {
    /// Its topic.
    pub topic: TopicId,
    /// The filters of the subjects that it stores.
    pub subjects: Vec<String>,
    /// Its configuration as JSON. Only the protocol reads it, except for `deny_purge`.
    pub config: String,
    /// When it was created, in milliseconds since 1970.
    pub created_ms: i64,
}

/// A request to create or update a stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamChange {
    /// The topic to create. An update applies only its settings.
    pub topic: NewTopic,
    /// See [`StreamDeclaration::subjects`].
    pub subjects: Vec<String>,
    /// See [`StreamDeclaration::config`].
    pub config: String,
    /// The time of the request.
    pub now_ms: i64,
    /// The declaration that an update has seen. It fails if that has changed.
    pub replaces: Option<StreamDeclaration>,
    /// The replication factor, if an update changes it.
    pub new_replication_factor: Option<u16>,
}

/// The settings of every stream's topic. Only the stream removes its messages, and it needs one
/// clock for their age.
pub(crate) const FIXED_SETTINGS: [(&str, &str); 7] = [
    ("cleanup.policy", "delete"),
    ("confluent.key.schema.validation", "false"),
    ("confluent.value.schema.validation", "false"),
    ("delivery.delay", "false"),
    ("message.timestamp.type", "LogAppendTime"),
    ("retention.bytes", "-1"),
    ("retention.ms", "-1"),
];

/// Restores the fixed settings of a stream's topic that `settings` leave out, and rejects other
/// values for them.
pub(crate) fn keep_fixed_settings(
    settings: &mut BTreeMap<String, String>,
) -> Result<(), ControllerError> {
    for (key, fixed_value) in FIXED_SETTINGS {
        let value = settings
            .entry(key.to_owned())
            .or_insert_with(|| fixed_value.to_owned());
        if value != fixed_value {
            return Err(ControllerError::InvalidConfig {
                reason: format!(
                    "The topic holds a stream of JetStream, and needs {key}={fixed_value}. \
                     Set limits on the stream."
                ),
            });
        }
    }
    Ok(())
}
