//! Keeps the topic of a deleted queue if readers of other protocols still need its records.

use std::ops::Range;
use std::time::Duration;

use broker::TopicImage;
use broker::topology::{Queue, TopologyRequest};
use env::clock::{Deadline, sleep};
use gateway::limits::RETRY_PAUSE;
use gateway::{Kind, PartitionId, Position, Result, unavailable};

use super::routing::Routing;

/// How long a deletion waits for shards of readers that are loading.
const READERS_WAIT: Duration = Duration::from_secs(10);

impl Routing {
    /// Makes the deletion of `queue` keep its topic, if others need that.
    pub(super) async fn spare_other_readers(
        &self,
        queue: &Queue,
        deletion: TopologyRequest,
    ) -> Result<TopologyRequest> {
        let topic = self.node().image().topic_by_id(queue.topic).cloned();
        let Some(topic) = topic.filter(|_| queue.owns_topic) else {
            return Ok(deletion);
        };

        let stored = self.stored_offsets(&topic).await?;
        if !self.is_mapped(&topic.name) && !self.is_claimed(&topic, stored.as_deref()).await? {
            return Ok(deletion);
        }
        let stored = stored.ok_or_else(|| {
            unavailable("other readers need the queue's topic, and it has no leader")
        })?;
        let ends = stored.iter().map(|offsets| offsets.end).collect();
        Ok(TopologyRequest::KeepTopic { deletion: Box::new(deletion), ends })
    }

    /// Whether a queue and its topic were made for one connection. Such a topic goes without a question, because a group that subscribes
    /// to a pattern would otherwise leave one behind for each client.
    pub(super) fn is_temporary(&self, queue: &Queue) -> bool {
        queue.declared.owner.is_some()
            && self.node().image().topology().queue_starts(queue.topic).is_none()
    }

    /// The offsets that each partition has. `None` if one has no leader.
    async fn stored_offsets(&self, topic: &TopicImage) -> Result<Option<Vec<Range<i64>>>> {
        if topic.partitions.iter().any(|partition| partition.leader.is_none()) {
            return Ok(None);
        }
        let mut stored = Vec::new();
        for (number, _) in (0..).zip(&topic.partitions) {
            let locate = |at| self.remote.locate(PartitionId::of(topic, number), at);
            stored.push(locate(Position::Start).await?..locate(Position::AfterWritten).await?);
        }
        Ok(Some(stored))
    }

    /// Whether a group or an MQTT session waits for some of the `stored` offsets.
    async fn is_claimed(&self, topic: &TopicImage, stored: Option<&[Range<i64>]>) -> Result<bool> {
        if stored.is_some_and(|stored| stored.iter().all(Range::is_empty)) {
            return Ok(false);
        }

        let deadline = Deadline::after(READERS_WAIT);
        let first_needed = loop {
            if let Some(offsets) = self.remote.drivers.register.first_needed_by_others(topic).await
            {
                break offsets;
            }
            Kind::Unavailable.unless(
                !deadline.has_passed(),
                "cannot tell whether consumer groups need the queue's topic; see 'walser cluster check'",
            )?;
            sleep(RETRY_PAUSE).await;
        };
        Ok(first_needed.into_iter().any(|(number, first)| {
            let offsets = stored.and_then(|stored| stored.get(usize::try_from(number).ok()?));
            offsets.is_none_or(|offsets| first.0.max(offsets.start) < offsets.end)
        }))
    }
}
