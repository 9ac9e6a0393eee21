//! Reads from a position that is an offset and a leader epoch.
//!
//! After an unclean election, new records take the offsets of those that were given up. A reader that went on from its offset
//! would skip them. So it first asks where its epoch ended, and goes back there.

use std::time::Duration;

use broker::append::Durability;
use broker::{Level, PartitionImage, TopicRef};
use records::LeaderEpoch;
use tokio::sync::SemaphorePermit;

use crate::error::{Kind, Result};
use crate::limits::{CALL_TIME_MAX, NODE_WAIT};
use crate::remote::Remote;
use crate::request::{EpochEnd, Position, Read};
use crate::stored::{PartitionId, Response, Stored, within};

/// Where an epoch has ended.
#[derive(Clone, Copy, Debug)]
pub struct Cut {
    /// Offsets of that epoch are right up to this one.
    pub end: i64,
    /// The epoch of those that have moved back.
    pub epoch: i32,
}

/// What a reader finds at its position.
pub enum Followed {
    /// With the epoch of the next offset.
    Records(Response, i32),
    /// It has to go back.
    Cut(Cut),
}

impl Followed {
    /// The records, if it has any.
    pub fn messages(&mut self) -> &mut [Stored] {
        match self {
            Followed::Records(read, _) => &mut read.messages,
            Followed::Cut(_) => &mut [],
        }
    }
}

impl Remote {
    /// [`Remote::offset_at`] for a partition with an id.
    #[env::boxed]
    pub async fn locate(&self, partition: PartitionId, at: Position) -> Result<i64> {
        self.offset_at(&self.place_of(partition)?, at, CALL_TIME_MAX).await
    }

    /// The turn of a subscriber that is behind, and reads the log by itself. Those that may wait for the bucket hold up no others.
    pub async fn turn(&self, partition: PartitionId, from: i64) -> Option<SemaphorePermit<'_>> {
        let is_uploaded = partition
            .in_image(&self.node().image())
            .is_some_and(|it| it.remote.as_ref().is_some_and(|it| from < it.end));
        self.reads[usize::from(is_uploaded)].acquire().await.ok()
    }

    /// Reads some committed records, and waits for the first. The offset of the answer is the next one.
    #[env::boxed]
    pub async fn read(
        &self,
        partition: PartitionId,
        from: i64,
        wait: Duration,
    ) -> Result<Response> {
        self.at(partition, &Read { partition, from, wait }, wait + NODE_WAIT).await
    }

    /// The leader epoch for offsets that are found now.
    #[must_use]
    pub fn epoch(&self, partition: PartitionId) -> i32 {
        partition.in_image(&self.node().image()).map_or(0, |it| it.leader_epoch.0)
    }

    /// The newest epoch in which the offsets of epoch `known` are right. `None` if the log may have lost its end since: by an
    /// unclean election, or because the topic is not synced. Only the leader knows where.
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
        (!may_be_cut || !image.knows(Level::CONTRACT)).then_some(leader_epoch.0)
    }

    /// Asks where an epoch has ended.
    #[env::boxed]
    pub async fn cut(&self, partition: PartitionId, known: i32) -> Result<Cut> {
        let current = self.epoch(partition);
        let request = EpochEnd { partition, epoch: known, current };
        Ok(Cut { end: self.at(partition, &request, NODE_WAIT).await?.offset, epoch: current })
    }

    /// Reads some records, and waits for the first, unless the reader has to go back.
    #[env::boxed]
    pub async fn follow(
        &self,
        partition: PartitionId,
        (from, known): (i64, i32),
        wait: Duration,
    ) -> Result<Followed> {
        let place = self.place_of(partition)?;
        let patience = self.router.within(wait + NODE_WAIT);
        let go_on = || {
            Kind::Unavailable.unless(self.renew(partition, known).is_some(), "the log may be cut")
        };
        let read =
            self.router.repeat(&place, &Read { partition, from, wait }, patience, go_on).await;
        match self.renew(partition, known) {
            Some(epoch) => Ok(Followed::Records(read?, epoch)),
            None => Box::pin(self.cut(partition, known)).await.map(Followed::Cut),
        }
    }

    /// [`Remote::follow`] for all subscribers of this node.
    #[env::boxed]
    pub async fn feed(
        &self,
        partition: PartitionId,
        position: (i64, i32),
        wait: Duration,
    ) -> Result<Followed> {
        let follow = || self.follow(partition, position, wait);
        within(self.deliveries().urgent_room(), Followed::messages, follow).await
    }
}
