//! Keeps the topic of a deleted queue if consumers of other protocols still need its records.

use std::ops::Range;
use std::time::Duration;

use broker::TopicImage;
use broker::topology::{Queue, TopologyRequest};
use env::clock::{Deadline, sleep};
use gateway::limits::RETRY_BACKOFF;
use gateway::{Kind, PartitionId, Position, Result, unavailable};

use super::queue_manager::QueueManager;

/// How long a deletion waits for coordinator shards that are loading.
const COORDINATOR_LOAD_TIMEOUT: Duration = Duration::from_secs(10);

impl QueueManager {
    /// Returns the request that deletes `queue`. That is `deletion` itself, or a form of it that
    /// keeps the queue's topic, if MQTT stores messages there or a consumer group still needs its
    /// records.
    pub(super) async fn keep_topic_if_needed(
        &self,
        queue: &Queue,
        deletion: TopologyRequest,
    ) -> Result<TopologyRequest> {
        let topic = self.node().image().topic_by_id(queue.topic).cloned();
        let Some(topic) = topic.filter(|_| queue.owns_topic) else {
            return Ok(deletion);
        };

        let offset_ranges = self.partition_offset_ranges(&topic).await?;
        if !self.is_mqtt_topic(&topic.name)
            && !self
                .is_needed_by_other_consumers(&topic, offset_ranges.as_deref())
                .await?
        {
            return Ok(deletion);
        }
        let offset_ranges = offset_ranges.ok_or_else(|| {
            unavailable("other readers need the queue's topic, and it has no leader")
        })?;
        let end_offsets = offset_ranges.iter().map(|offsets| offsets.end).collect();
        Ok(TopologyRequest::KeepTopic {
            deletion: Box::new(deletion),
            ends: end_offsets,
        })
    }

    /// Whether a queue and its topic were made for one connection. Such a topic is deleted without
    /// a check for other consumers, because a group that subscribes to a pattern would otherwise
    /// leave one behind for each client.
    pub(super) fn is_connection_private(&self, queue: &Queue) -> bool {
        queue.declaration.owner.is_some()
            && self
                .node()
                .image()
                .topology()
                .queue_starts(queue.topic)
                .is_none()
    }

    /// Returns the range of offsets in each partition of a topic. `None` if a partition has no
    /// leader.
    async fn partition_offset_ranges(&self, topic: &TopicImage) -> Result<Option<Vec<Range<i64>>>> {
        if topic
            .partitions
            .iter()
            .any(|partition| partition.leader.is_none())
        {
            return Ok(None);
        }
        let mut ranges = Vec::new();
        for (partition_index, _) in (0..).zip(&topic.partitions) {
            let locate = |position| {
                self.internal_client
                    .resolve_offset(PartitionId::of(topic, partition_index), position)
            };
            ranges.push(locate(Position::Start).await?..locate(Position::AfterWritten).await?);
        }
        Ok(Some(ranges))
    }

    /// Whether a consumer group or an MQTT session has yet to read some records of a queue's topic.
    /// `offset_ranges` has the offsets in each partition. If they are unknown, any such consumer
    /// counts.
    async fn is_needed_by_other_consumers(
        &self,
        topic: &TopicImage,
        offset_ranges: Option<&[Range<i64>]>,
    ) -> Result<bool> {
        if offset_ranges.is_some_and(|offset_ranges| offset_ranges.iter().all(Range::is_empty)) {
            return Ok(false);
        }

        let deadline = Deadline::after(COORDINATOR_LOAD_TIMEOUT);
        let first_needed = loop {
            if let Some(offsets) = self
                .internal_client
                .drivers
                .claim_collector
                .first_needed_by_others(topic)
                .await
            {
                break offsets;
            }
            Kind::Unavailable.ensure(
                !deadline.has_passed(),
                "cannot tell whether consumer groups need the queue's topic; see 'walser cluster check'",
            )?;
            sleep(RETRY_BACKOFF).await;
        };
        Ok(first_needed
            .into_iter()
            .any(|(partition_index, needed_offset)| {
                let offsets = offset_ranges.and_then(|offset_ranges| {
                    offset_ranges.get(usize::try_from(partition_index).ok()?)
                });
                offsets.is_none_or(|offsets| needed_offset.0.max(offsets.start) < offsets.end)
            }))
    }
}
