//! Reads from a position that consists of an offset and a leader epoch.
//!
//! After an unclean election, new records reuse the offsets of the truncated ones. A consumer that went on from its offset would skip
//! them. So it first asks where its epoch ended, and rewinds to there.

use std::time::Duration;

use broker::append::Durability;
use broker::{PartitionImage, TopicRef};
use records::LeaderEpoch;
use tokio::sync::SemaphorePermit;

use crate::error::{Kind, Result};
use crate::limits::{CALL_TIME_MAX, NODE_WAIT};
use crate::remote::Remote;
use crate::request::{EpochEnd, Position, Read};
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
        let image = self.node().image();
        let Some(PartitionImage { leader_epoch, safety, .. }) =
            partition.in_image(&image).filter(|it| it.leader_epoch.0 > known)
        else {
            return Some(known);
        };
        let topic = self.replicas.topic(TopicRef::Id(partition.topic_id()));
        let is_unsynced = topic.is_ok_and(|it| it.config().log.durability == Durability::Relaxed);
        let may_be_cut = is_unsynced || safety.may_be_cut_after(LeaderEpoch(known));
        (!may_be_cut).then_some(leader_epoch.0)
    }

    /// Asks the leader at which offset the epoch `known` ended.
    #[env::boxed]
    pub async fn cut(&self, partition: PartitionId, known: i32) -> Result<EpochBoundary> {
        let current = self.epoch(partition);
        let request = EpochEnd { partition, epoch: known, current };
        Ok(EpochBoundary {
            end: self.at(partition, &request, NODE_WAIT).await?.offset,
            epoch: current,
        })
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
