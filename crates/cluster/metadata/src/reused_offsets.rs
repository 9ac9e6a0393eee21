//! When the offsets of a topic's name last became free for other records.
//!
//! A record's derived id names the topic, the partition and the offset. Those can come to mean
//! another record: after the topic is deleted, after a partition loses records, and after a mirror
//! is promoted without the last records of its source. Leaders use the time of the last such event
//! to keep the ids apart (`records::id::OFFSET_REUSE_HEADER`).

use std::collections::BTreeSet;

use crate::image::Image;
use crate::record::MetadataRecord;

impl Image {
    /// When the offsets of the topic with this name last became free for other records.
    #[must_use]
    pub fn offsets_reused_ms(&self, topic: &str) -> Option<i64> {
        self.offsets_reused_ms.get(topic).copied()
    }
}

/// The records to append to a controller decision, one for each topic whose offsets may now be used
/// again for other records: after its deletion, a loss of records, or the promotion of its mirror.
///
/// Record ids derive from offsets, so leaders use the recorded time to keep them apart.
pub(crate) fn offset_reuse_records(
    before: &Image,
    decision: &[MetadataRecord],
    now_ms: i64,
) -> Vec<MetadataRecord> {
    let affected_topics: BTreeSet<_> = decision
        .iter()
        .filter_map(|record| match record {
            MetadataRecord::RemoveTopic { id } => Some(*id),
            MetadataRecord::Losses { topic, .. } => Some(*topic),
            // A cluster's recovery records its losses without the controller, which then elects.
            MetadataRecord::Safety {
                topic,
                partition,
                safety,
            } => {
                let earlier = &before
                    .topic_by_id(*topic)?
                    .partition(*partition)?
                    .election_state;
                (safety.unclean_epoch != earlier.unclean_epoch).then_some(*topic)
            }
            MetadataRecord::MirroredPartition {
                topic,
                mirror: Some(mirror),
                ..
            } => (!mirror.is_read_only()).then_some(*topic),
            _ => None,
        })
        .collect();
    if affected_topics.is_empty() {
        return Vec::new();
    }
    let Ok((after, _)) = before.try_apply(decision) else {
        return Vec::new();
    };

    let mut records = Vec::new();
    for id in affected_topics {
        let Some(topic) = after.topic_by_id(id).or_else(|| before.topic_by_id(id)) else {
            continue;
        };
        // The time of a deleted topic is forgotten with its name, which bounds the metadata.
        let is_remembered = after.topic_by_id(id).is_some() || after.had_topic(&topic.name);
        if topic.internal || !is_remembered {
            continue;
        }

        // Each event needs a time of its own, also if the clock has gone back.
        let earlier_ms = before.offsets_reused_ms(&topic.name);
        let time_ms = earlier_ms.map_or(now_ms, |earlier| now_ms.max(earlier.saturating_add(1)));
        records.push(MetadataRecord::OffsetsReused {
            topic: topic.name.to_string(),
            time_ms,
        });
    }
    records
}
