//! What a stream stores beside its log, as keys and values. docs/format/jetstream.md has the bytes.
//!
//! A checkpoint has only what has changed, and is stored as a whole or not at all. Together, all
//! checkpoints describe the stream after the message `Header::last_sequence`. A replay derives
//! everything after that from the log.

use std::ops::Range;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::creator::Creator;
use crate::index::PAGE_LEN;
use crate::publication::Lifetime;
use crate::sequence::Sequence;

/// The version of the values below.
const FORMAT_VERSION: u8 = 1;

/// More runs take more bytes than a bitmap.
const RUNS_MAX: usize = 42;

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
    /// A client waits for it, or summaries are due.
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

impl Change {
    /// The bytes of its key and its value.
    #[must_use]
    pub fn size(&self) -> usize {
        match self {
            Change::Put(key, value) => key.len() + value.len(),
            Change::Delete(prefix) => prefix.len(),
        }
    }
}

/// The key of a value. Its postcard encoding is no prefix of another key's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Key<'a> {
    /// A [`Header`].
    Header,
    /// The stream's configuration as JSON.
    Config,
    /// The messages in a page of the index, as a [`StoredPage`].
    Page(u64),
    /// A part of the consumer with this name.
    Consumer(&'a str, ConsumerPart),
    /// The [`SummaryRow`]s of a page of the index, compressed.
    Summary(u64),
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

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Header {
    /// The leader epoch of the checkpoint. It shows whether the log has lost messages since.
    pub leader_epoch: i32,
    pub last_sequence: Sequence,
    pub last_time_ms: i64,
    /// The messages in all pages. It shows whether a page is lost.
    pub message_count: u64,
    /// The id of the message `last_sequence`.
    pub last_id: Option<Box<str>>,
    /// The summaries have all messages below this sequence.
    pub summary_end: Sequence,
    /// The size of the messages that were removed from the middle of the log, and not freed.
    pub unfreed_bytes: u64,
}

/// All that a replay would learn from the record of a message, once its id no longer counts.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SummaryRow<'a> {
    /// The distances from the row before it, or else from 0.
    pub sequence_delta: u64,
    pub time_delta_ms: i64,
    pub size: u32,
    pub has_headers: bool,
    pub is_delete_marker: bool,
    pub lifetime: Option<Lifetime>,
    pub subject: &'a str,
}

/// The first slot and the length of each run of messages in a page.
pub(crate) type Runs = Vec<(u16, u16)>;

/// The messages of a page, in the shorter form.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum StoredPage {
    Runs(Runs),
    /// A bit for each slot, the lowest bit first.
    Bitmap(Vec<u8>),
}

impl StoredPage {
    pub fn new(runs: Runs) -> StoredPage {
        if runs.len() <= RUNS_MAX {
            return StoredPage::Runs(runs);
        }
        let mut bitmap = vec![0; PAGE_LEN as usize / 8];
        for slot in runs.into_iter().flat_map(|(first, len)| first..first + len) {
            bitmap[usize::from(slot / 8)] |= 1 << (slot % 8);
        }
        StoredPage::Bitmap(bitmap)
    }

    pub fn into_runs(self) -> Runs {
        let bitmap = match self {
            StoredPage::Runs(runs) => return runs,
            StoredPage::Bitmap(bitmap) => bitmap,
        };
        let bits = bitmap
            .iter()
            .flat_map(|byte| (0..8).map(move |bit| (byte >> bit) & 1 == 1));
        let mut runs = Runs::new();
        for (slot, _) in (0..PAGE_LEN as u16).zip(bits).filter(|(_, is_set)| *is_set) {
            match runs.last_mut() {
                Some((first, len)) if *first + *len == slot => *len += 1,
                _ => runs.push((slot, 1)),
            }
        }
        runs
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StoredDefinition {
    /// JSON.
    pub config: String,
    pub created_ms: i64,
    pub creator: Creator,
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

/// Encodes the rows of a summary. Neighbours have similar subjects, so they compress well.
pub(crate) fn compress_summary(rows: &[SummaryRow<'_>]) -> Vec<u8> {
    lz4_flex::block::compress_prepend_size(&encode(&rows, Vec::new()))
}
