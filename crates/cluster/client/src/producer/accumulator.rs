//! One partition of a producer: the waiting batches, and the task that sends them in order.
//!
//! Invariants: batches are sent one at a time, in the order in which they were opened. A batch gets
//! its sequence number with its first attempt and keeps it through retries, so a broker that
//! already has the batch recognizes it. When the task abandons a batch that may have been written,
//! it takes a new producer id, so that later batches do not depend on it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use records::{BatchBuilder, Codec, ProducerEpoch, ProducerId, Timestamp, sequence};
use tokio::sync::{Notify, OnceCell, OwnedSemaphorePermit, watch};
use wire::ErrorCode;

use super::delivery::{Delivery, OutcomeReceiver};
use super::options::{Acks, ProducerOptions};
use super::record::NewRecord;
use crate::batches::Appended;
use crate::cluster::Cluster;
use crate::error::ClientError;
use crate::metadata::TopicPartition;

/// How a batch is built and when it is full.
#[derive(Clone, Copy, Debug)]
pub(super) struct BatchOptions {
    pub(super) codec: Codec,
    pub(super) level: Option<i32>,
    pub(super) max_bytes: usize,
}

/// The batches of one partition.
#[derive(Debug)]
pub(super) struct Accumulator {
    topic_partition: TopicPartition,
    batch_options: BatchOptions,
    state: Mutex<AccumulatorState>,
    /// Notified of a first record, a full batch or a flush.
    changed: Notify,
}

#[derive(Debug, Default)]
struct AccumulatorState {
    open: Option<Batch>,
    full: VecDeque<Batch>,
    is_flush_requested: bool,
    /// Result of the batch that was opened last, whether it was sent or not.
    last_outcome: Option<OutcomeReceiver>,
}

#[derive(Debug)]
struct Batch {
    builder: BatchBuilder,
    outcome: watch::Sender<Option<Result<Appended, ClientError>>>,
    /// The batch's share of the producer's buffer memory, which is freed when the batch is done.
    reservation: OwnedSemaphorePermit,
}

impl Accumulator {
    pub(super) fn new(topic_partition: TopicPartition, batch_options: BatchOptions) -> Self {
        Accumulator {
            topic_partition,
            batch_options,
            state: Mutex::default(),
            changed: Notify::new(),
        }
    }

    /// Adds a record to the partition's open batch, or to a new one if that is full. The batch
    /// keeps the record's `reservation` of buffer memory until it has been sent.
    pub(super) fn push(
        &self,
        record: &NewRecord,
        now: Timestamp,
        reservation: OwnedSemaphorePermit,
    ) -> Delivery {
        let headers: Vec<_> = record
            .headers
            .iter()
            .map(|header| (header.name.as_str(), header.value.as_deref()))
            .collect();
        let state = &mut *self.state.lock();
        let is_full = |batch: &mut Batch| {
            let bytes = batch
                .builder
                .size_estimate()
                .saturating_add(record.size_max());
            bytes > self.batch_options.max_bytes
        };
        if let Some(batch) = state.open.take_if(is_full) {
            state.full.push_back(batch);
            self.changed.notify_one();
        }

        let batch = match &mut state.open {
            Some(batch) => {
                batch.reservation.merge(reservation);
                batch
            }
            no_batch => {
                // Wake the sending task, so that the linger time starts.
                self.changed.notify_one();
                let (outcome, receiver) = watch::channel(None);
                state.last_outcome = Some(receiver);
                let builder =
                    BatchBuilder::new(self.batch_options.codec).level(self.batch_options.level);
                no_batch.insert(Batch {
                    builder,
                    outcome,
                    reservation,
                })
            }
        };

        let index = i64::from(batch.builder.record_count());
        let timestamp = record.timestamp.unwrap_or(now);
        batch.builder.push(
            timestamp,
            record.key.as_deref(),
            record.value.as_deref(),
            &headers,
        );
        Delivery {
            outcome: batch.outcome.subscribe(),
            partition: self.topic_partition.partition,
            index_in_batch: index,
        }
    }

    /// Makes the open batch leave without lingering. Returns the receiver for the last batch's
    /// result, or `None` if the partition never had a batch.
    pub(super) fn flush(&self) -> Option<OutcomeReceiver> {
        let mut state = self.state.lock();
        let last_outcome = state.last_outcome.clone()?;
        if state.open.is_some() {
            state.is_flush_requested = true;
            self.changed.notify_one();
        }
        Some(last_outcome)
    }

    /// Takes the next batch that need not linger: the oldest full one, or the open one after a
    /// flush.
    fn take_ready(&self) -> Option<Batch> {
        let mut state = self.state.lock();
        if let Some(batch) = state.full.pop_front() {
            return Some(batch);
        }
        if state.is_flush_requested {
            state.is_flush_requested = false;
            return state.open.take();
        }
        None
    }

    /// Waits for the next batch to send: a full or flushed one at once, or else the open one after
    /// `linger`.
    async fn next_batch(&self, linger: Duration) -> Batch {
        loop {
            if let Some(batch) = self.take_ready() {
                return batch;
            }
            if self.state.lock().open.is_none() {
                self.changed.notified().await;
                continue;
            }

            let is_linger_over = linger.is_zero()
                || env::clock::timeout(linger, self.changed.notified())
                    .await
                    .is_none();
            // A batch that was opened meanwhile may leave before its linger is over, which does no
            // harm.
            if is_linger_over {
                let ready = self.take_ready().or_else(|| self.state.lock().open.take());
                if let Some(batch) = ready {
                    return batch;
                }
            }
        }
    }
}

/// State that the sending tasks of a producer's partitions share.
#[derive(Debug)]
pub(super) struct Sender {
    cluster: Cluster,
    options: ProducerOptions,
    shared_producer_id: OnceCell<(ProducerId, ProducerEpoch)>,
}

/// The producer id and epoch under which a partition's batches are sent, and the next sequence
/// number.
#[derive(Clone, Copy, Debug)]
struct SequenceState {
    id: ProducerId,
    epoch: ProducerEpoch,
    next_sequence: i32,
}

/// Which producer id a partition's batches are sent under.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ProducerIdScope {
    /// The id that the producer's partitions share.
    Shared,
    /// A new id for this partition alone, because its sequence under the old one is broken.
    Dedicated,
}

impl Sender {
    pub(super) fn new(cluster: Cluster, options: ProducerOptions) -> Self {
        Sender {
            cluster,
            options,
            shared_producer_id: OnceCell::new(),
        }
    }

    pub(super) fn options(&self) -> &ProducerOptions {
        &self.options
    }

    pub(super) fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// The sending task of one partition: sends its batches one at a time, for as long as the
    /// producer lives, and reports each result to the waiting callers.
    pub(super) async fn run(self: Arc<Self>, accumulator: Arc<Accumulator>) {
        let mut sequence_state = None;
        let mut id_scope = ProducerIdScope::Shared;
        loop {
            let Batch {
                builder,
                outcome,
                reservation,
            } = accumulator.next_batch(self.options.linger).await;
            let result = self
                .send_batch(
                    &accumulator.topic_partition,
                    builder,
                    &mut sequence_state,
                    &mut id_scope,
                )
                .await;
            if let Err(error) = &result {
                tracing::debug!(partition = %accumulator.topic_partition, %error, "batch failed");
            }
            drop(reservation);
            outcome.send_replace(Some(result));
        }
    }

    /// Sends one batch until it is acknowledged, fails with an error that is not retriable, or
    /// times out.
    ///
    /// `sequence_state` and `id_scope` belong to the partition and outlive the batch. Clearing
    /// `sequence_state` makes the next attempt take a producer id and start at sequence 0.
    async fn send_batch(
        &self,
        topic_partition: &TopicPartition,
        mut builder: BatchBuilder,
        sequence_state: &mut Option<SequenceState>,
        id_scope: &mut ProducerIdScope,
    ) -> Result<Appended, ClientError> {
        let idempotent = self.options.idempotent && self.options.acks == Acks::All;
        let mut backoff = self
            .cluster
            .backoff_with_timeout(self.options.delivery_timeout);
        let record_count = builder.record_count();
        let mut encoded_batch: Option<Bytes> = None;
        let mut may_be_written = false;
        let mut has_renewed_id = false;
        loop {
            if idempotent && sequence_state.is_none() {
                let (id, epoch) = self.producer_id(*id_scope).await?;
                *sequence_state = Some(SequenceState {
                    id,
                    epoch,
                    next_sequence: 0,
                });
                // The batch has to be encoded again under the new producer id.
                encoded_batch = None;
            }

            let bytes = match &encoded_batch {
                Some(bytes) => bytes.clone(),
                None => {
                    if let Some(current) = sequence_state {
                        builder =
                            builder.producer(current.id, current.epoch, current.next_sequence);
                    }
                    let bytes = builder.build().map_err(|error| ClientError::BadBatch {
                        topic: topic_partition.topic.to_string(),
                        partition: topic_partition.partition,
                        reason: error.to_string(),
                    })?;
                    encoded_batch.insert(bytes).clone()
                }
            };

            let error = match self
                .cluster
                .produce_batch(topic_partition, None, bytes, self.options.acks)
                .await
            {
                Ok(outcome) => {
                    if let Some(current) = sequence_state {
                        current.next_sequence = sequence::add(current.next_sequence, record_count);
                    }
                    return Ok(outcome);
                }
                Err(failure) => failure.error,
            };

            may_be_written |= is_ambiguous(&error);
            if error.is_producer_state_lost() && idempotent && !has_renewed_id {
                // The broker does not have this batch, or it would know its sequence number.
                *sequence_state = None;
                *id_scope = ProducerIdScope::Dedicated;
                has_renewed_id = true;
                continue;
            }

            if error.is_retriable() {
                self.cluster.invalidate_topic(&topic_partition.topic);
                if backoff.wait().await {
                    continue;
                }
            }

            // It is unknown which sequence number the broker expects next, so later batches need a
            // new producer id.
            if may_be_written {
                *sequence_state = None;
                *id_scope = ProducerIdScope::Dedicated;
            }
            return Err(error);
        }
    }

    /// Returns the producer id and epoch for a partition's batches. Normally all partitions share
    /// one, which is requested on first use. A partition whose sequence numbers are broken gets a
    /// new, dedicated one.
    async fn producer_id(
        &self,
        scope: ProducerIdScope,
    ) -> Result<(ProducerId, ProducerEpoch), ClientError> {
        if scope == ProducerIdScope::Dedicated {
            return self.init_producer_id().await;
        }
        self.shared_producer_id
            .get_or_try_init(|| self.init_producer_id())
            .await
            .copied()
    }

    /// Requests a new producer id and epoch, and retries until the delivery timeout.
    async fn init_producer_id(&self) -> Result<(ProducerId, ProducerEpoch), ClientError> {
        let mut backoff = self
            .cluster
            .backoff_with_timeout(self.options.delivery_timeout);
        loop {
            match self.cluster.init_producer_id().await {
                Err(error) if error.is_retriable() && backoff.wait().await => {}
                result => return result,
            }
        }
    }
}

/// Whether the batch may have been written although the request failed.
fn is_ambiguous(error: &ClientError) -> bool {
    match error {
        ClientError::ConnectionLost { .. }
        | ClientError::Timeout { .. }
        | ClientError::Decode { .. }
        | ClientError::MissingInResponse { .. } => true,
        ClientError::Broker { code, .. } => matches!(
            code,
            ErrorCode::RequestTimedOut
                | ErrorCode::NotEnoughReplicasAfterAppend
                | ErrorCode::NetworkException
                | ErrorCode::UnknownServerError
        ),
        _ => false,
    }
}
