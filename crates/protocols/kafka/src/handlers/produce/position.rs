//! How the steps of a produce refer to the topics and partitions of the request.

use broker::{TopicId, TopicRef};
use uuid::Uuid;

/// The first version that names topics by id.
const TOPIC_IDS_SINCE: i16 = 13;

/// Where a partition is in the request, and so in the response.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RequestPosition {
    /// The index among the topics of the request.
    pub(super) topic: usize,
    /// The index among the partitions that the request has for that topic.
    pub(super) partition: usize,
}

/// Refers to a topic by id or by name, as a request of this version does.
pub(super) fn topic_ref(version: i16, id: Uuid, name: &str) -> TopicRef<'_> {
    if version >= TOPIC_IDS_SINCE {
        TopicRef::Id(TopicId(id))
    } else {
        TopicRef::Name(name)
    }
}
