//! Assigns the records of a request to partitions and batches, in the way that an earlier attempt has.

use std::collections::BTreeMap;

use broker::TopicImage;
use forms::record::Draft;
use futures_util::future::try_join_all;
use gateway::{Agent, IdempotencyKey};

use crate::error::{Result, invalid, no_such};

/// The most bytes that the format adds to a batch.
const BATCH_OVERHEAD: usize = 61;
/// The most bytes that the format adds to a record.
const RECORD_OVERHEAD: usize = 36;
/// The most bytes that the format adds to a header.
const HEADER_OVERHEAD: usize = 10;
/// Room for the header with which the gateway names the author of a delayed record.
const AUTHOR_OVERHEAD: usize = 512;

/// Where the records of a request go.
pub(super) struct Layout {
    /// The request's idempotency key, for this assignment.
    pub key: Option<IdempotencyKey>,
    pub partitions: BTreeMap<i32, PartitionRecords>,
}

/// The records of one partition.
#[derive(Default)]
pub(super) struct PartitionRecords {
    /// Their indexes in the request.
    indexes: Vec<usize>,
    /// The lengths of the batches that an earlier attempt has stored.
    stored: Vec<usize>,
}

impl Layout {
    /// Validates the records, and assigns them to partitions. If the topic has grown within
    /// `remembered_ms`, first looks for an attempt from before.
    pub(super) async fn find(
        agent: &Agent,
        topic: &TopicImage,
        drafts: &[Draft],
        key: Option<IdempotencyKey>,
        remembered_ms: u64,
    ) -> Result<Layout> {
        validate(topic, drafts)?;
        let env = agent.gateway().env();
        let Some(key) = key else {
            let partitions = assign(drafts, &env.random.id(), topic.partitions.len());
            return Ok(Layout { key: None, partitions });
        };

        let layout = |growths, count| Layout {
            key: Some(key.after_growths(growths)),
            partitions: assign(drafts, key.seed(), count),
        };
        let forgotten_ms = env.clock.wall_ms().saturating_sub_unsigned(remembered_ms);
        for (growths, growth) in topic.growths.iter().enumerate() {
            if growth.time_ms > forgotten_ms {
                let mut earlier = layout(growths, growth.partitions_before);
                if earlier.recall(agent, topic).await? {
                    return Ok(earlier);
                }
            }
        }
        Ok(layout(topic.growths.len(), topic.partitions.len()))
    }

    /// Asks the partitions what earlier attempts have stored. Returns whether there is anything.
    pub(super) async fn recall(&mut self, agent: &Agent, topic: &TopicImage) -> Result<bool> {
        let Some(key) = &self.key else { return Ok(false) };
        let asking = self.partitions.keys().map(|number| agent.stored_batches(topic, *number, key));
        let found = try_join_all(Vec::from_iter(asking)).await?;
        for (records, stored) in self.partitions.values_mut().zip(found) {
            records.stored = stored;
        }
        Ok(self.partitions.values().any(|records| !records.stored.is_empty()))
    }
}

impl PartitionRecords {
    /// The indexes of the records in each batch: first those that are stored, then new ones of at most `bytes_max`.
    pub(super) fn batches(&self, drafts: &[Draft], bytes_max: usize) -> Vec<&[usize]> {
        let mut stored = self.stored.iter().copied();
        let mut rest = self.indexes.as_slice();
        let mut batches = Vec::new();
        while !rest.is_empty() {
            let mut bytes = BATCH_OVERHEAD;
            let fitting = rest.iter().take_while(|index| {
                bytes += size_max(&drafts[**index]);
                bytes <= bytes_max
            });
            let len = stored.next().unwrap_or_else(|| fitting.count()).clamp(1, rest.len());
            let (batch, later) = rest.split_at(len);
            batches.push(batch);
            rest = later;
        }
        batches
    }
}

fn validate(topic: &TopicImage, drafts: &[Draft]) -> Result<()> {
    for draft in drafts {
        if let Some(partition) = draft.partition {
            topic.partition(partition).ok_or_else(|| no_such("partition", partition))?;
        }
        // A record that was copied from a log may have -1, which stands for no timestamp.
        let timestamp_min = if draft.is_copy { -1 } else { 0 };
        if draft.timestamp.is_some_and(|timestamp| timestamp < timestamp_min) {
            return Err(invalid("A timestamp cannot be negative."));
        }
    }
    Ok(())
}

/// Records without a key or a partition go to the partition of `shared_key`, so they stay in order.
fn assign(drafts: &[Draft], shared_key: &[u8], count: usize) -> BTreeMap<i32, PartitionRecords> {
    let mut partitions = BTreeMap::<i32, PartitionRecords>::new();
    for (index, draft) in drafts.iter().enumerate() {
        let by_key =
            || client::partition_for_key(draft.key.as_deref().unwrap_or(shared_key), count);
        partitions.entry(draft.partition.unwrap_or_else(by_key)).or_default().indexes.push(index);
    }
    partitions
}

/// An upper bound on the bytes that a record takes in a batch.
fn size_max(draft: &Draft) -> usize {
    let len = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
    let headers: usize =
        draft.headers.iter().map(|(name, value)| HEADER_OVERHEAD + name.len() + len(value)).sum();
    let is_delayed = draft.headers.iter().any(|(name, _)| name.starts_with("walser-deliver-"));
    let author = if is_delayed { AUTHOR_OVERHEAD } else { 0 };
    RECORD_OVERHEAD + len(draft.key.as_deref()) + len(draft.value.as_deref()) + headers + author
}
