//! Serves the requests of producers at the leader of a partition. Each request ends when all in-sync replicas have its effect.

use std::sync::Arc;

use broker::append::{Acks, Admission, Appended, acknowledged, append};
use broker::entries::Entry;
use broker::groups::delay::{End, Key};
use broker::read::Isolation;
use broker::transactions::GATEWAY_VERSION;
use broker::{NotAppended, Partition, ProducedBatch, TopicId, TopicRef};
use bytes::Bytes;
use messages::{ID_HEADER, OWNER_HEADER, is_owned_by, is_user, text};
use records::{Batch, BatchHeader, LeaderEpoch, Offset, ProducerId, Record, Timestamp};

use super::{ExpectedMessage, Leader};
use crate::error::{Kind, Result, unavailable};
use crate::idempotency::FindBatches;
use crate::request::AppendUnless;
use crate::stored::{Response, Stored, TopicAndPartition};

impl Leader {
    /// Appends a batch, and waits for all in-sync replicas. `topic` guards against another topic with the same name.
    pub(super) async fn append(
        &self,
        place: TopicAndPartition,
        topic: Option<TopicId>,
        batch: Bytes,
        is_delayed: bool,
        is_transactional: bool,
    ) -> Result<Response> {
        // The topic's rules may have changed since a repeated batch was stored.
        let repeated = self.find_repeated(&place, &batch);
        if repeated.is_none() {
            self.require_schemas(&place, &batch).await?;
        }
        let partition = self.led(&place)?;
        Kind::Unavailable
            .unless(!self.node.is_cut_off(), "the leader has lost contact to its cluster")?;

        let is_same_topic = topic.is_none_or(|id| id == partition.id().topic_id);
        Kind::Unavailable.unless(is_same_topic, "this node has another topic of that name")?;
        Kind::Unavailable.unless(
            !is_delayed || partition.delays_delivery(),
            "delivery.delay is not in force yet",
        )?;

        if let Some((stored, epoch)) = repeated {
            acknowledged(&partition, stored.last_offset.next(), epoch)
                .await
                .map_err(unavailable)?;
            return Ok(self.receipt_of(&partition, stored.first_offset()).await);
        }

        let admission = if is_transactional { admission(&partition, &batch)? } else { None };
        let Appended { info, acknowledged_at, epoch, .. } =
            append(&partition, &batch, Acks::All, admission)?;
        acknowledged(&partition, acknowledged_at, epoch).await.map_err(unavailable)?;

        if info.duplicate && has_idempotency_key(&batch) {
            return Ok(self.receipt_of(&partition, info.first).await);
        }
        Ok(Response { timestamp: info.append_time.map(|it| it.0), ..info.first.into() })
    }

    /// The answer to a client's retry. That has a later timestamp than the stored batch, so this reads the stored one.
    async fn receipt_of(&self, partition: &Arc<Partition>, first: Offset) -> Response {
        let stored = self.replicas.read_entries(partition, first, Isolation::Uncommitted).await;
        let entry = stored.ok().and_then(|window| window.entries.into_iter().next());
        let timestamp = entry.filter(|entry| entry.offset == first).map(|entry| entry.timestamp.0);
        Response { timestamp, ..first.into() }
    }

    /// The stored batch that a batch with an idempotency key repeats, and the leader epoch in which it was found.
    fn find_repeated(
        &self,
        place: &TopicAndPartition,
        batch: &[u8],
    ) -> Option<(ProducedBatch, LeaderEpoch)> {
        let header = BatchHeader::parse(batch).ok()?;
        let id = header.producer_id.filter(|id| id.is_of_key())?;
        let partition = self.led(place).ok()?;
        let epoch = partition.leader_epoch();
        let stored = partition.log().ok()?.first_batch_of(id, header.producer_epoch)?;
        let is_same = (stored.first_sequence, stored.last_sequence)
            == (header.base_sequence, header.last_sequence());
        is_same.then_some((stored, epoch))
    }

    /// Answers [`FindBatches`].
    pub(super) fn find_batches(&self, request: &FindBatches) -> Result<Vec<usize>> {
        let partition = self.led(&request.partition)?;
        Kind::Unavailable.unless(partition.is_leader(), "the partition has another leader")?;
        let log = partition.log().map_err(unavailable)?;
        let lengths = (0..).map_while(|number| {
            let (id, epoch, sequence) = request.key.producer(number);
            let stored = log.first_batch_of(id, epoch)?;
            let len = usize::try_from(stored.last_offset.next() - stored.first_offset()).ok()?;
            (stored.first_sequence == sequence).then_some(len)
        });
        Ok(lengths.collect())
    }

    /// Appends conditionally, and waits until the batch or the conflicting record is acknowledged.
    pub(super) async fn append_unless(
        self: Arc<Leader>,
        request: AppendUnless,
    ) -> Result<Option<Stored>> {
        let AppendUnless { partition: id, batch, from, key, header } = request;
        let partition = self.replicas.topic(TopicRef::Id(id.topic_id()))?.partition(id.number)?;
        self.require_schemas(&(partition.id().topic.clone(), id.number), &batch).await?;

        let conflicts = move |entry: &Entry| {
            let record = entry.record();
            record.key == Some(&key)
                && header.as_ref().is_none_or(|(name, value)| text(&record, name) == Some(value))
        };
        let epoch = partition.leader_epoch();
        let appending =
            self.replicas.append_unless(partition.clone(), batch.clone(), Offset(from), conflicts);
        let (end, conflict) = match appending.await {
            Ok(appended) => (appended.acknowledged_at, None),
            Err(NotAppended::Conflict(entry)) => (entry.offset.next(), Some(entry)),
            Err(NotAppended::Unreadable(refusal)) => return Err(unavailable(refusal)),
            Err(NotAppended::Refused(refusal)) => return Err(refusal.into()),
        };
        acknowledged(&partition, end, epoch).await.map_err(unavailable)?;

        // A repeated request finds its own record.
        let is_own = |entry: &Entry| {
            Batch::parse(&batch).is_ok_and(|own| {
                own.record_section() == entry.bytes && own.header.max_timestamp == entry.timestamp
            })
        };
        Ok(conflict.filter(|entry| !is_own(entry)).map(|entry| Stored::new(id.number, 1, entry)))
    }

    /// Stores a half message. If the request `is_repeated`, first looks for a copy that an earlier attempt has stored.
    pub(super) async fn prepare(
        &self,
        place: TopicAndPartition,
        batch: Bytes,
        check_after_ms: i64,
        is_repeated: bool,
    ) -> Result<Response> {
        self.require_schemas(&place, &batch).await?;
        let first_check = Timestamp(self.node.env.clock.wall_ms()).plus_ms(check_after_ms);
        let partition = self.led(&place)?;

        let is_same = is_repeated.then_some(is_same_message);
        let delays = &self.drivers.delays;
        let offset = delays.prepare_half(&partition, batch, first_check, user_of, is_same).await?;
        Ok(offset.into())
    }

    /// Commits or rolls back the half message at `offset`.
    pub(super) async fn end(
        &self,
        place: TopicAndPartition,
        offset: i64,
        expected: ExpectedMessage,
        commits: bool,
    ) -> Result<Response> {
        let end = if commits { End::Committed } else { End::RolledBack };
        let partition = self.led(&place)?;
        self.drivers.delays.end_half(&partition, Offset(offset), end, expected.matcher()).await?;
        Ok(Response::default())
    }

    /// Cancels the delayed message at `offset`, whose delivery time is `due`.
    pub(super) async fn recall(
        &self,
        place: TopicAndPartition,
        offset: i64,
        expected: ExpectedMessage,
        due: i64,
    ) -> Result<Response> {
        let key = Key { due: Timestamp(due), origin: Offset(offset) };
        let user = expected.owner.clone().filter(|owner| is_user(owner));
        let partition = self.led(&place)?;
        self.drivers.delays.recall(&partition, key, user, user_of, expected.matcher()).await?;
        Ok(Response::default())
    }
}

/// Whether the producer id of a batch was derived from a client's idempotency key.
fn has_idempotency_key(batch: &[u8]) -> bool {
    BatchHeader::parse(batch)
        .is_ok_and(|header| header.producer_id.is_some_and(ProducerId::is_of_key))
}

/// Whether two records have the same value, message id and owner.
fn is_same_message(one: &Record<'_>, other: &Record<'_>) -> bool {
    one.value == other.value
        && [ID_HEADER, OWNER_HEADER].iter().all(|name| text(one, name) == text(other, name))
}

/// Admits a transactional batch to a partition.
///
/// The leader does not ask the coordinator, because the sending gateway has done that for all its partitions at once.
fn admission(partition: &Arc<Partition>, batch: &[u8]) -> Result<Admission> {
    let header = BatchHeader::parse(batch).map_err(|it| Kind::Invalid.because(it))?;
    let verification =
        partition.verification(header.producer_id.unwrap_or_default(), header.producer_epoch)?;
    Ok(verification.map(|it| it.of_version(GATEWAY_VERSION)))
}

/// The user against whose limit a delayed or half message counts.
fn user_of(record: &Record<'_>) -> Option<String> {
    text(record, OWNER_HEADER).filter(|it| is_user(it)).map(str::to_owned)
}

impl ExpectedMessage {
    /// A test for whether a record is this message.
    fn matcher(self) -> impl FnOnce(&Record<'_>) -> bool {
        let ExpectedMessage { id, owner } = self;
        move |record| {
            text(record, ID_HEADER) == Some(&id)
                && owner.is_none_or(|owner| is_owned_by(record, &owner))
        }
    }
}
