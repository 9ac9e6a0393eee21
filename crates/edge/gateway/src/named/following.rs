//! Reads from a position that is an offset and a leader epoch.
//!
//! After an unclean election, new records take the offsets of those that were given up. A reader that went on from its offset
//! would skip them. So it first asks where its epoch ended, and goes back there.

use std::time::Duration;

use broker::sessions::PartitionId;

use super::mapping::{self, Mapped};
use super::remote::Remote;
use crate::error::{Kind, Result};
use crate::limits::NODE_WAIT;
use crate::stored::within;
use crate::task::{Done, Named, Stored, Task};

/// Where an epoch has ended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cut {
    /// Offsets of that epoch are right up to this one.
    pub end: i64,
    /// The epoch of those that have moved back.
    pub epoch: i32,
}

pub(crate) enum Followed {
    /// With the epoch of the next offset.
    Records(Done, i32),
    Cut(Cut),
}

impl Followed {
    pub(crate) fn messages(&mut self) -> &mut [Stored] {
        match self {
            Followed::Records(read, _) => &mut read.messages,
            Followed::Cut(_) => &mut [],
        }
    }
}

impl Remote {
    /// [`Remote::follow`] for all subscribers of this node.
    pub(crate) async fn feed(
        &self,
        mapped: &Mapped,
        position: (i64, i32),
        wait: Duration,
    ) -> Result<Followed> {
        within(self.deliveries().urgent_room(), Followed::messages, || {
            self.follow(mapped, position, wait)
        })
        .await
    }

    /// See [`mapping::renew`].
    pub(crate) fn renew(&self, partition: PartitionId, known: i32) -> Option<i32> {
        mapping::renew(&self.router.here.replicas, partition, known)
    }

    pub(crate) async fn cut(&self, mapped: &Mapped, known: i32) -> Result<Cut> {
        let current = mapping::epoch(self.node(), mapped.id);
        let task = Named::EpochEnd { partition: mapped.id, epoch: known, current };
        Ok(Cut { end: self.at(mapped, task, NODE_WAIT).await?.offset, epoch: current })
    }

    /// Reads some records, and waits for the first, unless the reader has to go back.
    pub(crate) async fn follow(
        &self,
        mapped: &Mapped,
        (from, known): (i64, i32),
        wait: Duration,
    ) -> Result<Followed> {
        let task = Task::Named(Box::new(Named::Read { partition: mapped.id, from, wait }));
        let (place, patience) = (mapped.place(), self.router.within(wait + NODE_WAIT));
        let go_on = || {
            Kind::Unavailable.unless(self.renew(mapped.id, known).is_some(), "the log may be cut")
        };
        let read = self.router.repeat(&place, (&task, &task), patience, go_on).await;
        match self.renew(mapped.id, known) {
            Some(epoch) => Ok(Followed::Records(read?, epoch)),
            None => Box::pin(self.cut(mapped, known)).await.map(Followed::Cut),
        }
    }
}
