//! One partition of a producer: the waiting batches, and the task that sends them in order.
//!
//! Invariants: batches are sent one at a time, in the order in which they were opened. A batch gets
//! its sequence number with its first attempt and keeps it through retries, so a broker that
//! already has the batch recognizes it. When the lane abandons a batch that may have been written,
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
    pub(super) bytes: usize,
}

/// The batches of one partition.
#[derive(Debug)]
pub(super) struct Lane {
    place: TopicPartition,
    batch_options: BatchOptions,
    waiting: Mutex<LaneState>,
    /// Notified of a first record, a full batch or a flush.
    changed: Notify,
}

#[derive(Debug, Default)]
struct LaneState {
    open: Option<Batch>,
    full: VecDeque<Batch>,
    flushing: bool,
    /// Result of the batch that was opened last, whether it was sent or not.
    last: Option<OutcomeReceiver>,
}

#[derive(Debug)]
struct Batch {
    builder: BatchBuilder,
    outcome: watch::Sender<Option<Result<Appended, ClientError>>>,
    /// Reserves room in the producer's budget until the batch is done.
    room: OwnedSemaphorePermit,
}

impl Lane {
    pub(super) fn new(place: TopicPartition, batch_options: BatchOptions) -> Self {
        Lane { place, batch_options, waiting: Mutex::default(), changed: Notify::new() }
    }

    /// Adds a record to the open batch, or to a new one if that is full.
    pub(super) fn push(
        &self,
        record: &NewRecord,
        now: Timestamp,
        room: OwnedSemaphorePermit,
    ) -> Delivery {
        let headers: Vec<_> = record
            .headers
            .iter()
            .map(|header| (header.name.as_str(), header.value.as_deref()))
            .collect();
        let waiting = &mut *self.waiting.lock();
        let full = |batch: &mut Batch| {
            let bytes = batch.builder.size_estimate().saturating_add(record.size_max());
            bytes > self.batch_options.bytes
        };
        if let Some(batch) = waiting.open.take_if(full) {
            waiting.full.push_back(batch);
            self.changed.notify_one();
        }

        let batch = match &mut waiting.open {
            Some(batch) => {
                batch.room.merge(room);
                batch
            }
            none => {
                self.changed.notify_one();
                let (outcome, receiver) = watch::channel(None);
                waiting.last = Some(receiver);
                let builder =
                    BatchBuilder::new(self.batch_options.codec).level(self.batch_options.level);
                none.insert(Batch { builder, outcome, room })
            }
        };

        let index = i64::from(batch.builder.record_count());
        let timestamp = record.timestamp.unwrap_or(now);
        batch.builder.push(timestamp, record.key.as_deref(), record.value.as_deref(), &headers);
        Delivery { outcome: batch.outcome.subscribe(), partition: self.place.partition, index }
    }

    /// Makes the open batch leave without lingering. Returns the receiver for the last batch's result, or `None` if the lane
    /// never had a batch.
    pub(super) fn flush(&self) -> Option<OutcomeReceiver> {
        let mut waiting = self.waiting.lock();
        let last = waiting.last.clone()?;
        if waiting.open.is_some() {
            waiting.flushing = true;
            self.changed.notify_one();
        }
        Some(last)
    }

    /// The next batch that need not wait for more records.
    fn take_ready(&self) -> Option<Batch> {
        let mut waiting = self.waiting.lock();
        if let Some(batch) = waiting.full.pop_front() {
            return Some(batch);
        }
        if waiting.flushing {
            waiting.flushing = false;
            return waiting.open.take();
        }
        None
    }

    /// Waits for the next batch. An open batch may linger.
    async fn next(&self, linger: Duration) -> Batch {
        loop {
            if let Some(batch) = self.take_ready() {
                return batch;
            }
            if self.waiting.lock().open.is_none() {
                self.changed.notified().await;
                continue;
            }

            let lingered = linger.is_zero()
                || env::clock::timeout(linger, self.changed.notified()).await.is_none();
            // A batch that was opened meanwhile may leave before its linger is over, which does no
            // harm.
            if lingered {
                let ready = self.take_ready().or_else(|| self.waiting.lock().open.take());
                if let Some(batch) = ready {
                    return batch;
                }
            }
        }
    }
}

/// State that the lanes of a producer share.
#[derive(Debug)]
pub(super) struct Sender {
    cluster: Cluster,
    options: ProducerOptions,
    identity: OnceCell<(ProducerId, ProducerEpoch)>,
}

/// The identity under which a lane sends, and its next sequence number.
#[derive(Clone, Copy, Debug)]
struct Identity {
    id: ProducerId,
    epoch: ProducerEpoch,
    next_sequence: i32,
}

impl Sender {
    pub(super) fn new(cluster: Cluster, options: ProducerOptions) -> Self {
        Sender { cluster, options, identity: OnceCell::new() }
    }

    pub(super) fn options(&self) -> &ProducerOptions {
        &self.options
    }

    pub(super) fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// Sends the batches of a lane for as long as the producer lives.
    pub(super) async fn run(self: Arc<Self>, lane: Arc<Lane>) {
        let mut identity = None;
        let mut fresh = false;
        loop {
            let Batch { builder, outcome, room } = lane.next(self.options.linger).await;
            let result = self.deliver(&lane.place, builder, &mut identity, &mut fresh).await;
            if let Err(error) = &result {
                tracing::debug!(partition = %lane.place, %error, "batch failed");
            }
            drop(room);
            outcome.send_replace(Some(result));
        }
    }

    /// Sends one batch until it is acknowledged, rejected with an error that is not retriable, or
    /// timed out.
    ///
    /// `fresh`: the lane needs a producer id of its own instead of the shared one.
    async fn deliver(
        &self,
        place: &TopicPartition,
        mut builder: BatchBuilder,
        identity: &mut Option<Identity>,
        fresh: &mut bool,
    ) -> Result<Appended, ClientError> {
        let idempotent = self.options.idempotent && self.options.acks == Acks::All;
        let mut backoff = self.cluster.backoff_within(self.options.delivery_timeout);
        let count = builder.record_count();
        let mut built: Option<Bytes> = None;
        let mut may_be_written = false;
        let mut renewed = false;
        loop {
            if idempotent && identity.is_none() {
                let (id, epoch) = self.identify(*fresh).await?;
                *identity = Some(Identity { id, epoch, next_sequence: 0 });
                built = None;
            }

            let bytes = match &built {
                Some(bytes) => bytes.clone(),
                None => {
                    if let Some(current) = identity {
                        builder =
                            builder.producer(current.id, current.epoch, current.next_sequence);
                    }
                    let bytes = builder.build().map_err(|error| ClientError::BadBatch {
                        topic: place.topic.to_string(),
                        partition: place.partition,
                        reason: error.to_string(),
                    })?;
                    built.insert(bytes).clone()
                }
            };

            let error = match self.cluster.append(place, None, bytes, self.options.acks).await {
                Ok(outcome) => {
                    if let Some(current) = identity {
                        current.next_sequence = sequence::add(current.next_sequence, count);
                    }
                    return Ok(outcome);
                }
                Err(failure) => failure.error,
            };

            may_be_written |= is_ambiguous(&error);
            if error.is_identity_lost() && idempotent && !renewed {
                // The broker does not have this batch, or it would know its sequence number.
                *identity = None;
                *fresh = true;
                renewed = true;
                continue;
            }

            if error.is_retriable() {
                self.cluster.forget_topic(&place.topic);
                if backoff.wait().await {
                    continue;
                }
            }

            if may_be_written {
                *identity = None;
                *fresh = true;
            }
            return Err(error);
        }
    }

    /// Returns the producer id and epoch that all lanes share, or requests new ones if `fresh`.
    async fn identify(&self, fresh: bool) -> Result<(ProducerId, ProducerEpoch), ClientError> {
        if fresh {
            return self.init_producer_id().await;
        }
        self.identity.get_or_try_init(|| self.init_producer_id()).await.copied()
    }

    async fn init_producer_id(&self) -> Result<(ProducerId, ProducerEpoch), ClientError> {
        let mut backoff = self.cluster.backoff_within(self.options.delivery_timeout);
        loop {
            match self.cluster.new_producer().await {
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
        | ClientError::Missing { .. } => true,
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
