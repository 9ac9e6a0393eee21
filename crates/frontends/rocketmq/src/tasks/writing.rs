//! The tasks of producers, at the leader of a partition. Each ends when all in-sync replicas have its effect.

use std::future::poll_fn;

use broker::groups::delay::{End, Key};
use bytes::Bytes;
use records::{Offset, Record, Timestamp};

use super::{Done, Place};
use crate::gather;
use crate::listener::Shared;
use crate::message::{ID_HEADER, is_owned_by, text};
use crate::status::{Code, Result, unavailable};

impl Shared {
    pub(super) async fn append(
        &self,
        place: Place,
        batch: Bytes,
        is_delayed: bool,
    ) -> Result<Done> {
        let partition = self.led(&place)?;
        Code::Unavailable.unless(
            !is_delayed || partition.delays_delivery(),
            "delivery.delay is not in force yet",
        )?;
        // The timer reads the whole batch of each delayed message, so those stay alone.
        let (offset, mut replicated) = match (is_delayed, batch) {
            (true, batch) => gather::write(&partition, &batch)?,
            (false, batch) => self.gatherer.write(&partition, batch).await?,
        };
        poll_fn(|context| replicated.poll(context)).await.map_err(unavailable)?;
        Ok(offset.into())
    }

    pub(super) async fn prepare(
        &self,
        place: Place,
        batch: Bytes,
        check_after_ms: i64,
    ) -> Result<Done> {
        let first_check = Timestamp(self.wall_ms()).plus_ms(check_after_ms);
        Ok(self
            .broker
            .drivers()
            .delays
            .prepare_half(&self.led(&place)?, batch, first_check)
            .await?
            .into())
    }

    pub(super) async fn end(
        &self,
        place: Place,
        offset: i64,
        meant: Meant,
        commits: bool,
    ) -> Result<Done> {
        let end = if commits { End::Committed } else { End::RolledBack };
        self.broker
            .drivers()
            .delays
            .end_half(&self.led(&place)?, (Offset(offset), end), is(meant))
            .await?;
        Ok(Done::default())
    }

    pub(super) async fn recall(
        &self,
        place: Place,
        offset: i64,
        meant: Meant,
        due: i64,
    ) -> Result<Done> {
        let key = Key { due: Timestamp(due), origin: Offset(offset) };
        self.broker.drivers().delays.recall(&self.led(&place)?, key, is(meant)).await?;
        Ok(Done::default())
    }
}

/// The id of a message, and the owner that it must have.
type Meant = (String, Option<String>);

fn is((id, owner): Meant) -> impl FnOnce(&Record<'_>) -> bool {
    move |record| {
        text(record, ID_HEADER) == Some(&id) && owner.is_none_or(|it| is_owned_by(record, &it))
    }
}
