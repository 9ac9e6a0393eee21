//! Serves the requests of producers at the leader of a partition. Each request completes when all
//! in-sync replicas have its effect.

use std::sync::Arc;

use broker::append::{Acks, AppendedBatches, TransactionVerification, append, wait_for_acks};
use broker::entries::Entry;
use broker::groups::delay::{FiringKey, HalfOutcome};
use broker::read::Isolation;
use broker::transactions::GATEWAY_TRANSACTION_VERSION;
use broker::{ConditionalAppendError, Partition, ProducedBatch, TopicId, TopicRef};
use bytes::Bytes;
use messages::{ID_HEADER, OWNER_HEADER, header_text, is_authenticated_owner, is_owned_by};
use records::{Batch, BatchHeader, LeaderEpoch, Offset, ProducerId, Record, Timestamp};

use super::{AppendKind, Attempt, Delivery, ExpectedMessage, RequestHandler};
use crate::error::{Kind, Result, unavailable};
use crate::idempotency::FindBatches;
use crate::request::ConditionalAppend;
use crate::stored::{FIRST_DELIVERY, Response, StoredRecord, TopicAndPartition};

impl RequestHandler {
    /// Appends a batch, and waits for all in-sync replicas. `topic_id` guards against another topic
    /// with the same name.
    pub(super) async fn append(
        &self,
        topic_partition: TopicAndPartition,
        topic_id: Option<TopicId>,
        batch: Bytes,
        delivery: Delivery,
        kind: AppendKind,
    ) -> Result<Response> {
        // Skip validation for a duplicate, because the topic's schema rules may have changed since
        // it was stored.
        let duplicate = self.find_duplicate(&topic_partition, &batch);
        if duplicate.is_none() {
            self.validate_schemas(&topic_partition, &batch).await?;
        }
        let partition = self.leader_partition(&topic_partition)?;
        Kind::Unavailable.ensure(
            !self.node.is_cut_off_from_quorum(),
            "the leader has lost contact to its cluster",
        )?;

        let is_same_topic = topic_id.is_none_or(|id| id == partition.id().topic_id);
        Kind::Unavailable.ensure(is_same_topic, "this node has another topic of that name")?;
        Kind::Unavailable.ensure(
            delivery == Delivery::Immediate || partition.delays_delivery(),
            "delivery.delay is not in force yet",
        )?;

        if let Some((stored, epoch)) = duplicate {
            wait_for_acks(&partition, stored.last_offset.next(), epoch)
                .await
                .map_err(unavailable)?;
            return Ok(self
                .duplicate_response(&partition, stored.first_offset())
                .await);
        }

        let verification = match kind {
            AppendKind::Transactional => transaction_verification(&partition, &batch)?,
            AppendKind::Idempotent => None,
        };
        let AppendedBatches {
            info,
            end_offset: acknowledged_at,
            epoch,
            ..
        } = append(&partition, &batch, Acks::All, verification)?;
        wait_for_acks(&partition, acknowledged_at, epoch)
            .await
            .map_err(unavailable)?;

        if info.is_duplicate && has_idempotency_key(&batch) {
            return Ok(self.duplicate_response(&partition, info.first_offset).await);
        }
        Ok(Response {
            timestamp: info.append_time.map(|timestamp| timestamp.0),
            ..info.first_offset.into()
        })
    }

    /// Builds the response to a duplicate batch. A client's retry has a later timestamp than the
    /// original, so this reads the stored one.
    async fn duplicate_response(
        &self,
        partition: &Arc<Partition>,
        first_offset: Offset,
    ) -> Response {
        let read_result = self
            .replicas
            .read_entries(partition, first_offset, Isolation::Uncommitted)
            .await;
        let entry = read_result
            .ok()
            .and_then(|fetched| fetched.entries.into_iter().next());
        let timestamp = entry
            .filter(|entry| entry.offset == first_offset)
            .map(|entry| entry.timestamp.0);
        Response {
            timestamp,
            ..first_offset.into()
        }
    }

    /// If a batch has an idempotency key and is already in the log, returns the stored batch and
    /// the current leader epoch.
    fn find_duplicate(
        &self,
        topic_partition: &TopicAndPartition,
        batch: &[u8],
    ) -> Option<(ProducedBatch, LeaderEpoch)> {
        let header = BatchHeader::parse(batch).ok()?;
        let producer_id = header
            .producer_id
            .filter(|producer_id| producer_id.is_idempotency_key())?;
        let partition = self.leader_partition(topic_partition).ok()?;
        let epoch = partition.leader_epoch();
        let stored = partition
            .log()
            .ok()?
            .first_batch_of(producer_id, header.producer_epoch)?;
        let has_same_sequences = (stored.first_sequence, stored.last_sequence)
            == (header.base_sequence, header.last_sequence());
        has_same_sequences.then_some((stored, epoch))
    }

    /// The record count of each batch that earlier attempts with the request's idempotency key have
    /// stored in a partition. A retry uses them to form the same batches.
    ///
    /// Each batch has a producer id that is derived from the key and the batch's index. The search
    /// stops at the first one that is missing.
    pub(super) fn find_batches(&self, request: &FindBatches) -> Result<Vec<usize>> {
        let partition = self.leader_partition(&request.partition)?;
        Kind::Unavailable.ensure(partition.is_leader(), "the partition has another leader")?;
        let log = partition.log().map_err(unavailable)?;
        let record_counts = (0..).map_while(|batch_index| {
            let (id, epoch, sequence) = request.key.derive_producer(batch_index);
            let stored = log.first_batch_of(id, epoch)?;
            let record_count =
                usize::try_from(stored.last_offset.next() - stored.first_offset()).ok()?;
            (stored.first_sequence == sequence).then_some(record_count)
        });
        Ok(record_counts.collect())
    }

    /// Appends a batch unless a record with the same key (and header) exists at or after offset
    /// `from`. Returns that conflicting record.
    ///
    /// Waits until the in-sync replicas have the batch or the conflicting record.
    pub(super) async fn append_unless_conflict(
        self: Arc<RequestHandler>,
        request: ConditionalAppend,
    ) -> Result<Option<StoredRecord>> {
        let ConditionalAppend {
            partition: id,
            batch,
            from,
            key,
            header,
        } = request;
        let partition = self
            .replicas
            .topic(TopicRef::Id(id.topic_id()))?
            .leader_partition(id.number)?;
        self.validate_schemas(&(partition.id().topic.clone(), id.number), &batch)
            .await?;

        let conflicts = move |entry: &Entry| {
            let record = entry.record();
            record.key == Some(&key)
                && header
                    .as_ref()
                    .is_none_or(|(name, value)| header_text(&record, name) == Some(value))
        };
        let epoch = partition.leader_epoch();
        let appending = self.replicas.append_unless_conflict(
            partition.clone(),
            batch.clone(),
            Offset(from),
            conflicts,
        );
        let (required_offset, conflict) = match appending.await {
            Ok(appended) => (appended.end_offset, None),
            Err(ConditionalAppendError::Conflict(entry)) => (entry.offset.next(), Some(entry)),
            Err(ConditionalAppendError::Unreadable(error)) => return Err(unavailable(error)),
            Err(ConditionalAppendError::Rejected(error)) => return Err(error.into()),
        };
        wait_for_acks(&partition, required_offset, epoch)
            .await
            .map_err(unavailable)?;

        // A retry finds the record of its first attempt, which is not a conflict.
        let is_from_earlier_attempt = |entry: &Entry| {
            Batch::parse(&batch).is_ok_and(|request_batch| {
                request_batch.record_section() == entry.bytes
                    && request_batch.header.max_timestamp == entry.timestamp
            })
        };
        Ok(conflict
            .filter(|entry| !is_from_earlier_attempt(entry))
            .map(|entry| StoredRecord::new(id.number, FIRST_DELIVERY, entry)))
    }

    /// Stores a RocketMQ half message, which stays invisible until its transaction commits.
    ///
    /// `check_after_ms` is the time until the broker asks the producer for the outcome. A retry
    /// first looks for a copy that an earlier attempt has stored.
    pub(super) async fn prepare_half_message(
        &self,
        topic_partition: TopicAndPartition,
        batch: Bytes,
        check_after_ms: i64,
        attempt: Attempt,
    ) -> Result<Response> {
        self.validate_schemas(&topic_partition, &batch).await?;
        let first_check = Timestamp(self.node.env.clock.wall_ms()).plus_ms(check_after_ms);
        let partition = self.leader_partition(&topic_partition)?;

        let duplicate_check = (attempt == Attempt::Retry).then_some(is_same_message);
        let delays = &self.drivers.delays;
        let offset = delays
            .append_half_record(
                &partition,
                batch,
                first_check,
                quota_owner_of,
                duplicate_check,
            )
            .await?;
        Ok(offset.into())
    }

    /// Commits or rolls back the RocketMQ half (transactional) message at `offset`.
    pub(super) async fn end_half_message(
        &self,
        topic_partition: TopicAndPartition,
        offset: i64,
        expected: ExpectedMessage,
        decision: HalfOutcome,
    ) -> Result<Response> {
        let partition = self.leader_partition(&topic_partition)?;
        self.drivers
            .delays
            .end_half_record(&partition, Offset(offset), decision, expected.matcher())
            .await?;
        Ok(Response::default())
    }

    /// Cancels the delayed message at `offset`, which is due at `deliver_at_ms`, so that it is
    /// never delivered. RocketMQ calls that a recall. The record must have the id and the owner in
    /// `expected`.
    pub(super) async fn recall_delayed_message(
        &self,
        topic_partition: TopicAndPartition,
        offset: i64,
        expected: ExpectedMessage,
        deliver_at_ms: i64,
    ) -> Result<Response> {
        let key = FiringKey {
            due_time: Timestamp(deliver_at_ms),
            original_offset: Offset(offset),
        };
        let user = expected
            .owner
            .clone()
            .filter(|owner| is_authenticated_owner(owner));
        let partition = self.leader_partition(&topic_partition)?;
        self.drivers
            .delays
            .recall(&partition, key, user, quota_owner_of, expected.matcher())
            .await?;
        Ok(Response::default())
    }
}

/// Whether the producer id of a batch was derived from a client's idempotency key.
fn has_idempotency_key(batch: &[u8]) -> bool {
    BatchHeader::parse(batch).is_ok_and(|header| {
        header
            .producer_id
            .is_some_and(ProducerId::is_idempotency_key)
    })
}

/// Whether two records have the same value, message id and owner.
fn is_same_message(left: &Record<'_>, right: &Record<'_>) -> bool {
    left.value == right.value
        && [ID_HEADER, OWNER_HEADER]
            .iter()
            .all(|name| header_text(left, name) == header_text(right, name))
}

/// Builds the proof that lets a partition accept the first batch of a transaction. It is `None` if
/// the partition needs none.
///
/// The leader does not ask the coordinator, because the sending gateway has done that for all its
/// partitions at once.
fn transaction_verification(
    partition: &Arc<Partition>,
    batch: &[u8],
) -> Result<TransactionVerification> {
    let header = BatchHeader::parse(batch).map_err(|error| Kind::Invalid.error(error))?;
    let verification = partition.required_verification(
        header.producer_id.unwrap_or_default(),
        header.producer_epoch,
    )?;
    Ok(verification
        .map(|verification| verification.with_transaction_version(GATEWAY_TRANSACTION_VERSION)))
}

/// The user against whose limit a delayed or half message counts.
fn quota_owner_of(record: &Record<'_>) -> Option<String> {
    header_text(record, OWNER_HEADER)
        .filter(|owner| is_authenticated_owner(owner))
        .map(str::to_owned)
}

impl ExpectedMessage {
    /// A test for whether a record is this message.
    fn matcher(self) -> impl FnOnce(&Record<'_>) -> bool {
        let ExpectedMessage { id, owner } = self;
        move |record| {
            header_text(record, ID_HEADER) == Some(&id)
                && owner.is_none_or(|owner| is_owned_by(record, &owner))
        }
    }
}
