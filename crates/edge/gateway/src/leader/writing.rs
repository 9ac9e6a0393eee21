//! The tasks of producers, at the leader of a partition. Each ends when all in-sync replicas have its effect.

use std::sync::Arc;

use broker::append::{Acks, Admission, Appended, acknowledged, append};
use broker::groups::delay::{End, Key};
use broker::read::Isolation;
use broker::transactions::GATEWAY_VERSION;
use broker::{Partition, TopicId};
use bytes::Bytes;
use messages::{ID_HEADER, OWNER_HEADER, is_owned_by, is_user, text};
use records::{BatchHeader, Offset, ProducerId, Record, Timestamp};

use super::Leader;
use crate::error::{Kind, Result, unavailable};
use crate::stored::{Place, Response};

impl Leader {
    pub(super) async fn append(
        &self,
        (place, topic): (Place, Option<TopicId>),
        batch: Bytes,
        is_delayed: bool,
        is_transactional: bool,
    ) -> Result<Response> {
        self.require_schemas(&place, &batch).await?;
        let partition = self.led(&place)?;
        Kind::Unavailable
            .unless(!self.node.is_cut_off(), "the leader has lost contact to its cluster")?;

        let is_meant = topic.is_none_or(|it| it == partition.id().topic_id);
        Kind::Unavailable.unless(is_meant, "this node has another topic of that name")?;
        Kind::Unavailable.unless(
            !is_delayed || partition.delays_delivery(),
            "delivery.delay is not in force yet",
        )?;

        let admission = if is_transactional { admission(&partition, &batch)? } else { None };
        let Appended { info, acknowledged_at, epoch, .. } =
            append(&partition, &batch, Acks::All, admission)?;
        acknowledged(&partition, acknowledged_at, epoch).await.map_err(unavailable)?;

        let mut time = info.append_time;
        // The caller's own repetition has a later time than what is stored.
        if info.duplicate
            && BatchHeader::parse(&batch)
                .is_ok_and(|it| it.producer_id.is_some_and(ProducerId::is_of_key))
        {
            let stored =
                self.replicas.read_entries(&partition, info.first, Isolation::Uncommitted).await;
            let first = stored.ok().and_then(|it| it.entries.into_iter().next());
            time = time.or(first.filter(|it| it.offset == info.first).map(|it| it.timestamp));
        }
        Ok(Response { timestamp: time.map(|it| it.0), ..info.first.into() })
    }

    pub(super) async fn prepare(
        &self,
        place: Place,
        batch: Bytes,
        check_after_ms: i64,
        is_repeated: bool,
    ) -> Result<Response> {
        self.require_schemas(&place, &batch).await?;
        let first_check = Timestamp(self.node.env.clock.wall_ms()).plus_ms(check_after_ms);
        let is_same = |it: &Record<'_>, other: &Record<'_>| {
            it.value == other.value
                && [ID_HEADER, OWNER_HEADER].iter().all(|name| text(it, name) == text(other, name))
        };
        let partition = self.led(&place)?;
        let is_same = is_repeated.then_some(is_same);
        Ok(self
            .drivers
            .delays
            .prepare_half(&partition, batch, first_check, user_of, is_same)
            .await?
            .into())
    }

    pub(super) async fn end(
        &self,
        place: Place,
        offset: i64,
        meant: Meant,
        commits: bool,
    ) -> Result<Response> {
        let end = if commits { End::Committed } else { End::RolledBack };
        self.drivers.delays.end_half(&self.led(&place)?, Offset(offset), end, is(meant)).await?;
        Ok(Response::default())
    }

    pub(super) async fn recall(
        &self,
        place: Place,
        offset: i64,
        meant: Meant,
        due: i64,
    ) -> Result<Response> {
        let key = Key { due: Timestamp(due), origin: Offset(offset) };
        let user = meant.1.clone().filter(|it| is_user(it));
        self.drivers.delays.recall(&self.led(&place)?, key, (user, user_of), is(meant)).await?;
        Ok(Response::default())
    }
}

/// The leader does not ask the coordinator, because a gateway has done that for all its partitions at once.
fn admission(partition: &Arc<Partition>, batch: &[u8]) -> Result<Admission> {
    let header = BatchHeader::parse(batch).map_err(|it| Kind::Invalid.because(it))?;
    let verification =
        partition.verification(header.producer_id.unwrap_or_default(), header.producer_epoch)?;
    Ok(verification.map(|it| it.of_version(GATEWAY_VERSION)))
}

/// Whose share a hidden message takes.
fn user_of(record: &Record<'_>) -> Option<String> {
    text(record, OWNER_HEADER).filter(|it| is_user(it)).map(str::to_owned)
}

/// The id of a message, and the owner that it must have.
type Meant = (String, Option<String>);

fn is((id, owner): Meant) -> impl FnOnce(&Record<'_>) -> bool {
    move |record| {
        text(record, ID_HEADER) == Some(&id) && owner.is_none_or(|it| is_owned_by(record, &it))
    }
}
