//! Reads from a position that consists of an offset and a leader epoch.

use std::time::Duration;

use broker::{LogPosition, Validation};
use records::{LeaderEpoch, Offset};
use tokio::sync::SemaphorePermit;

use crate::error::{Kind, Result, unavailable};
use crate::limits::{CALL_TIME_MAX, NODE_WAIT};
use crate::peers::insist;
use crate::remote::Remote;
use crate::request::{Position, Read};
use crate::stored::{PartitionId, Response, Stored, within};

/// The offset at which a leader epoch ended. The log may have been truncated there.
#[derive(Clone, Copy, Debug)]
pub struct EpochBoundary {
    /// Offsets from that epoch are valid up to this one.
    #[deprecated = "RN:pub:518598:end:end_offset"]
    pub end: i64,
    /// The leader epoch that a consumer uses after it has rewound.
    pub epoch: i32,
}

/// The result of a read at a consumer's position.
#[deprecated = "RN:pub:4585007:FollowOutcome:ReadOutcome"]
pub enum FollowOutcome {
    /// The records, and the leader epoch of the next offset.
    Records(Response, i32),
    /// The log may have been truncated, so the consumer has to rewind.
    #[deprecated = "RN:pub:1556371:Cut:Truncated"]
    Cut(EpochBoundary),
}

impl FollowOutcome {
    /// The records, if it has any.
    pub fn messages(&mut self) -> &mut [Stored] {
        match self {
            FollowOutcome::Records(response, _) => &mut response.messages,
            FollowOutcome::Cut(_) => &mut [],
        }
    }
}

impl Remote {
    /// [`Remote::offset_at`] for a partition with an id.
    #[env::boxed]
    #[deprecated = "RN:pub:1143152:locate:resolve_offset"]
    pub async fn locate(&self, partition: PartitionId, position: Position) -> Result<i64> {
        self.offset_at(&self.topic_partition_of(partition)?, position, CALL_TIME_MAX).await
    }

    /// Acquires a permit for a lagging subscriber that reads the log by itself, from offset `from`.
    ///
    /// Reads from tiered storage have separate permits, so they do not delay reads from the local disk.
    #[deprecated = "RN:pub:7796584:turn:acquire_catch_up_permit"]
    pub async fn turn(&self, partition: PartitionId, from: i64) -> Option<SemaphorePermit<'_>> {
        let is_in_remote_log = partition.in_image(&self.node().image()).is_some_and(|metadata| {
            metadata.remote.as_ref().is_some_and(|remote_log| from < remote_log.end)
        });
        let permits =
            if is_in_remote_log { &self.remote_read_permits } else { &self.local_read_permits };
        permits.acquire().await.ok()
    }

    /// Reads committed records from offset `from`, and waits up to `max_wait` for the first. The response's `offset` is the next one to read.
    #[env::boxed]
    pub async fn read(
        &self,
        partition: PartitionId,
        from: i64,
        max_wait: Duration,
    ) -> Result<Response> {
        self.at(partition, &Read { partition, from, wait: max_wait }, max_wait + NODE_WAIT).await
    }

    /// The partition's current leader epoch, which goes with any offset that is looked up now.
    #[must_use]
    #[deprecated = "RN:pub:1301239:epoch:leader_epoch"]
    pub fn epoch(&self, partition: PartitionId) -> i32 {
        partition.in_image(&self.node().image()).map_or(0, |metadata| metadata.leader_epoch.0)
    }

    /// The newest leader epoch in which the offsets of `last_seen_epoch` are still valid.
    ///
    /// `None` if the log may have been truncated since, by an unclean election or because the topic is not synced. Only the leader knows where.
    #[must_use]
    #[deprecated = "RN:pub:1623191:renew:latest_valid_epoch"]
    pub fn renew(&self, partition: PartitionId, last_seen_epoch: i32) -> Option<i32> {
        let current_epoch = self.epoch(partition);
        let (topic, partition_index) = (partition.topic_id(), partition.number);
        let may_be_truncated = current_epoch > last_seen_epoch
            && self.replicas.may_be_truncated(topic, partition_index, LeaderEpoch(last_seen_epoch));
        (!may_be_truncated).then_some(current_epoch.max(last_seen_epoch))
    }

    /// Asks the leader at which offset `last_seen_epoch` ended.
    #[env::boxed]
    #[deprecated = "RN:pub:8320086:cut:end_offset_for_epoch"]
    pub async fn cut(&self, partition: PartitionId, last_seen_epoch: i32) -> Result<EpochBoundary> {
        let (topic, epoch) = (partition.topic_id(), LeaderEpoch(last_seen_epoch));
        let end_of_epoch =
            LogPosition { topic, partition: partition.number, epoch, offset: Offset::MAX };
        let LogPosition { offset, epoch, .. } = insist(|| self.validate(end_of_epoch)).await?;
        Ok(EpochBoundary { end: offset.0, epoch: epoch.0 })
    }

    /// Checks a consumer's position for log truncation, and returns the position at which to resume.
    ///
    /// Fails if only the leader can tell, and it does not respond.
    #[deprecated = "RN:pub:7629742:validate:validate_position"]
    pub async fn validate(&self, position: LogPosition) -> Result<LogPosition> {
        match self.replicas.validate(&[position]).await.pop() {
            Some(Validation::TopicDeleted) => Err(Kind::NoTopic.because("The topic was deleted.")),
            outcome => outcome.and_then(Validation::position).ok_or_else(|| {
                unavailable(format_args!(
                    "The leader of partition {} is not ready.",
                    position.partition
                ))
            }),
        }
    }

    /// Reads records at a consumer's position and waits up to `max_wait` for the first, or reports that the log may have been truncated.
    ///
    /// `position` holds the next offset, and the last leader epoch that the consumer has seen.
    #[env::boxed]
    #[deprecated = "RN:pub:7920483:follow:read_at_position"]
    pub async fn follow(
        &self,
        partition: PartitionId,
        position: (i64, i32),
        max_wait: Duration,
    ) -> Result<FollowOutcome> {
        let (from, last_seen_epoch) = position;
        let topic_partition = self.topic_partition_of(partition)?;
        let deadlines = self.router.within(max_wait + NODE_WAIT);
        let require_not_truncated = || {
            Kind::Unavailable
                .unless(self.renew(partition, last_seen_epoch).is_some(), "the log may be cut")
        };
        let response = self
            .router
            .repeat(
                &topic_partition,
                &Read { partition, from, wait: max_wait },
                deadlines,
                self.router.link().epoch(),
                require_not_truncated,
            )
            .await;
        match self.renew(partition, last_seen_epoch) {
            Some(epoch) => Ok(FollowOutcome::Records(response?, epoch)),
            None => Box::pin(self.cut(partition, last_seen_epoch)).await.map(FollowOutcome::Cut),
        }
    }

    /// Runs [`Remote::follow`] on behalf of all subscribers of this node, and reserves memory for the messages.
    #[env::boxed]
    #[deprecated = "RN:pub:7696606:feed:read_for_subscribers"]
    pub async fn feed(
        &self,
        partition: PartitionId,
        position: (i64, i32),
        max_wait: Duration,
    ) -> Result<FollowOutcome> {
        let read = || self.follow(partition, position, max_wait);
        within(self.deliveries().urgent_room(), FollowOutcome::messages, read).await
    }
}
