//! What a stream stores beside its log, as keys and values. docs/format/jetstream.md has the bytes.
//!
//! A checkpoint has only what has changed, and is stored as a whole or not at all. Together, all
//! checkpoints describe the stream after the message `Header::last_sequence`. A replay derives
//! everything after that from the log.

use std::ops::Range;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::sequence::Sequence;

/// The version of the values below.
const FORMAT_VERSION: u8 = 1;

/// How soon a stream needs a checkpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Urgency {
    /// It needs none.
    #[default]
    None,
    /// Removed messages take disk space until then.
    Space,
    /// A failover would repeat deliveries until then.
    Progress,
    /// A client waits for it.
    Awaited,
}

/// The changes since the last checkpoint, and what may happen once they are stored.
#[derive(Debug, Default)]
pub struct Checkpoint {
    /// Its number, from 1, among those of this leader.
    pub revision: u64,
    /// The changes, in order.
    pub changes: Vec<Change>,
    /// The reply subjects of the acknowledgements that it confirms.
    pub confirmations: Vec<String>,
    /// The log needs no message before this one.
    pub first_needed: Sequence,
    /// If it is time to free the middle of the log: the messages that it needs below a sequence.
    pub needed: Option<(Vec<Range<Sequence>>, Sequence)>,
}

/// A change of a stream's keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Sets a key.
    Put(Vec<u8>, Vec<u8>),
    /// Deletes all keys that begin with these bytes.
    Delete(Vec<u8>),
}

/// The key of a value. Its postcard encoding is no prefix of another key's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Key<'a> {
    /// A [`Header`].
    Header,
    /// The stream's configuration as JSON.
    Config,
    /// The runs of messages in a page of the index, as a [`StoredPage`].
    Page(u64),
    /// A part of the consumer with this name.
    Consumer(&'a str, ConsumerPart),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ConsumerPart {
    /// A [`StoredDefinition`].
    Definition,
    /// A [`StoredProgress`].
    Progress,
    /// The [`StoredDelivery`] of each unacknowledged message in a page.
    Deliveries(u64),
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Header {
    /// The leader epoch of the checkpoint. It shows whether the log has lost messages since.
    pub leader_epoch: i32,
    pub last_sequence: Sequence,
    pub last_time_ms: i64,
    /// The messages in all pages. It shows whether a page is lost.
    pub message_count: u64,
}

/// The first slot and the length of each run.
pub(crate) type StoredPage = Vec<(u16, u16)>;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StoredDefinition {
    /// JSON.
    pub config: String,
    pub created_ms: i64,
}

/// A message's sequence in its stream and in its consumer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SequencePair {
    pub stream_seq: Sequence,
    pub consumer_seq: u64,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct StoredProgress {
    pub delivered: SequencePair,
    pub ack_floor: SequencePair,
    /// Up to this sequence, the consumer gets only the last message of each subject.
    pub snapshot_end: Sequence,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct StoredDelivery {
    pub first: SequencePair,
    pub count: u64,
    /// The time of day of the next delivery. `None` if it has had its last one.
    pub due_ms: Option<i64>,
}

fn encode(value: &impl Serialize, start: Vec<u8>) -> Vec<u8> {
    // Every length is known, so this cannot fail.
    postcard::serialize_with_flavor(value, start).unwrap_or_default()
}

impl Key<'_> {
    pub fn put(self, value: &impl Serialize) -> Change {
        Change::Put(
            encode(&self, Vec::new()),
            encode(value, vec![FORMAT_VERSION]),
        )
    }

    pub fn delete(self) -> Change {
        Change::Delete(encode(&self, Vec::new()))
    }

    /// Sets the key to a list, or deletes it if that is empty.
    pub fn put_list(self, items: &[impl Serialize]) -> Change {
        if items.is_empty() {
            self.delete()
        } else {
            self.put(&items)
        }
    }

    /// Deletes all parts of a consumer.
    pub fn delete_consumer(name: &str) -> Change {
        let mut prefix = encode(&Key::Consumer(name, ConsumerPart::Definition), Vec::new());
        // The part takes the last byte.
        prefix.pop();
        Change::Delete(prefix)
    }
}

/// Decodes a stored value. The error is for the operator.
pub(crate) fn decode<T: DeserializeOwned>(value: &[u8]) -> Result<T, String> {
    match value.split_first() {
        Some((&FORMAT_VERSION, body)) => {
            postcard::from_bytes(body).map_err(|error| error.to_string())
        }
        _ => Err("a newer release has written its checkpoint".to_owned()),
    }
}
