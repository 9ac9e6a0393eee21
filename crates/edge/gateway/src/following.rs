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
    pub end: i64,
    /// The leader epoch that a consumer uses after it has rewound.
    pub epoch: i32,
}

/// What a consumer finds at its position.
pub enum FollowOutcome {
    /// The records, and the leader epoch of the next offset.
    Records(Response, i32),
    /// The log may have been truncated, so the consumer has to rewind.
    Cut(EpochBoundary),
}

impl FollowOutcome {
    /// The records, if it has any.
    pub fn messages(&mut self) -> &mut [Stored] {
        match self {
            FollowOutcome::Records(read, _) => &mut read.messages,
            FollowOutcome::Cut(_) => &mut [],
        }
    }
}

impl Remote {
    /// [`Remote::offset_at`] for a partition with an id.
    #[env::boxed]
    pub async fn locate(&self, partition: PartitionId, at: Position) -> Result<i64> {
        self.offset_at(&self.place_of(partition)?, at, CALL_TIME_MAX).await
    }

    /// Waits for a permit for a subscriber that is behind and reads the log by itself, from offset `from`.
    ///
    /// Reads that may wait for the bucket have permits of their own, so they do not hold up reads from disk.
    pub async fn turn(&self, partition: PartitionId, from: i64) -> Option<SemaphorePermit<'_>> {
        let is_uploaded = partition
            .in_image(&self.node().image())
            .is_some_and(|it| it.remote.as_ref().is_some_and(|it| from < it.end));
        self.reads[usize::from(is_uploaded)].acquire().await.ok()
    }

    /// Reads some committed records, and waits for the first. The reply's `offset` is the next one to read.
    #[env::boxed]
    pub async fn read(
        &self,
        partition: PartitionId,
        from: i64,
        wait: Duration,
    ) -> Result<Response> {
        self.at(partition, &Read { partition, from, wait }, wait + NODE_WAIT).await
    }

    /// The partition's current leader epoch, which goes with any offset that is looked up now.
    #[must_use]
    pub fn epoch(&self, partition: PartitionId) -> i32 {
        partition.in_image(&self.node().image()).map_or(0, |it| it.leader_epoch.0)
    }

    /// The newest leader epoch in which the offsets of epoch `known` are still valid.
    ///
    /// `None` if the log may have been truncated since, by an unclean election or because the topic is not synced. Only the leader knows
    /// where.
    #[must_use]
    pub fn renew(&self, partition: PartitionId, known: i32) -> Option<i32> {
        let current = self.epoch(partition);
        let (topic, number) = (partition.topic_id(), partition.number);
        let is_doubted =
            current > known && self.replicas.may_be_truncated(topic, number, LeaderEpoch(known));
        (!is_doubted).then_some(current.max(known))
    }

    /// Asks the leader at which offset the epoch `known` ended.
    #[env::boxed]
    pub async fn cut(&self, partition: PartitionId, known: i32) -> Result<EpochBoundary> {
        let (topic, epoch) = (partition.topic_id(), LeaderEpoch(known));
        let end = LogPosition { topic, partition: partition.number, epoch, offset: Offset::MAX };
        let LogPosition { offset, epoch, .. } = insist(|| self.validate(end)).await?;
        Ok(EpochBoundary { end: offset.0, epoch: epoch.0 })
    }

    /// Where a reader goes on that was at `position`. Fails if only the leader can tell, and does not answer.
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

    /// Reads some records, and waits for the first, unless the reader has to rewind.
    ///
    /// `position` holds the next offset, and the leader epoch that the reader knows.
    #[env::boxed]
    pub async fn follow(
        &self,
        partition: PartitionId,
        position: (i64, i32),
        wait: Duration,
    ) -> Result<FollowOutcome> {
        let (from, known) = position;
        let place = self.place_of(partition)?;
        let deadlines = self.router.within(wait + NODE_WAIT);
        let go_on = || {
            Kind::Unavailable.unless(self.renew(partition, known).is_some(), "the log may be cut")
        };
        let read = self
            .router
            .repeat(
                &place,
                &Read { partition, from, wait },
                deadlines,
                self.router.link().epoch(),
                go_on,
            )
            .await;
        match self.renew(partition, known) {
            Some(epoch) => Ok(FollowOutcome::Records(read?, epoch)),
            None => Box::pin(self.cut(partition, known)).await.map(FollowOutcome::Cut),
        }
    }

    /// Runs [`Remote::follow`] on behalf of all subscribers of this node, and reserves memory for the messages.
    #[env::boxed]
    pub async fn feed(
        &self,
        partition: PartitionId,
        position: (i64, i32),
        wait: Duration,
    ) -> Result<FollowOutcome> {
        let follow = || self.follow(partition, position, wait);
        within(self.deliveries().urgent_room(), FollowOutcome::messages, follow).await
    }
}
