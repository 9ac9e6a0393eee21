//! The streams of JetStream. A stream is a topic with one partition that has a declaration.
//!
//! Invariants: no two streams or services have overlapping subjects, and a declaration ends with
//! its topic.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use shared_map::SharedMap;

use crate::ids::TopicId;
use crate::image::Image;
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
    /// Its configuration as JSON. Only the protocol reads it.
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

impl Image {
    /// All streams.
    #[must_use]
    pub fn streams(&self) -> &Streams {
        &self.streams
    }

    /// The name of a stream other than `except` whose subjects overlap a filter.
    #[must_use]
    pub fn stream_overlapping(&self, filter: &str, except: &str) -> Option<&str> {
        let overlaps = |subject: &String| subjects::overlap(subject, filter);
        self.streams
            .iter()
            .find(|(name, stream)| ***name != *except && stream.subjects.iter().any(overlaps))
            .map(|(name, _)| &**name)
    }
}
