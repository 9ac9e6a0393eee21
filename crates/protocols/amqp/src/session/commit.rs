//! Commits a transaction of AMQP or STOMP: its messages reach all their queues or none, and then
//! its settlements count.
//!
//! A commit first routes all messages and checks all limits. One batch for one partition is atomic
//! by itself. Anything more goes into a transaction of the log. If that is aborted through no fault
//! of its messages, the commit makes a new attempt.
//!
//! Settlements are stored by the queue engine, after the outcome. So a crash in between repeats
//! deliveries, and loses nothing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use broker::TopicImage;
use broker::access::QuotaKind;
use broker::activity::drops::DropDetails;
use broker::topology::Queue;
use broker::transactions::TRANSACTION_STATE_TOPIC;
use bytes::Bytes;
use env::clock::{Deadline, sleep};
use futures_util::future::{OptionFuture, join, join_all};
use futures_util::{StreamExt, TryStreamExt, stream};
use gateway::limits::{COMMIT_TIMEOUT, NODE_TIMEOUT};
use gateway::transactions::Transaction;
use gateway::{Error, Kind, RecoveryCheck, Result, TopicAndPartition, WriteFlow};
use listeners::TransactionMemory;
use records::sequence;

use super::connection::VhostConnection;
use super::publisher::{Publisher, route_into_batch};
use super::receiver::{Receiver, Settlement};
use crate::driver::capacity::{CapacityReservation, rejects_at_limit};
use crate::driver::publish_batch::{
    EncodedBatch, PublishBatch, ReplyAddress, send_direct_replies, target_exists,
};
use crate::driver::queue_manager::QueueManager;
use crate::limits::{
    COMMIT_ATTEMPTS_MAX, COMMIT_BYTES_PER_SECOND, COMMIT_PARTITIONS_PER_SECOND, COMMIT_TIMEOUT_MAX,
    ROUND_COPIES_BYTES_MAX, ROUND_COPIES_MAX,
};
use crate::message::Message;
use crate::metrics::{DropReason, PUBLISHED, QUEUE_FULL_DETAIL};

/// The memory for the index of a record in a partition's list, which may be half empty.
const BYTES_PER_COPY: usize = 8;
/// The time that a requester gets to take the replies that it has, before more are sent.
const REPLY_BACKOFF: Duration = Duration::from_millis(20);
/// The backoff while the node of a requester does not respond.
const CANCEL_BACKOFF: Duration = Duration::from_millis(500);

/// The messages of a transaction that is about to commit. Dropping it before
/// [`TransactionCommit::finish`] rolls them back.
pub struct TransactionCommit {
    connection: VhostConnection,
    write_flow: WriteFlow,
    memory: TransactionMemory,
    batches: Vec<PublishBatch>,
    routed_count: u64,
    unroutable_count: usize,
    /// Whether a mandatory message was routed. The deletion of a queue then rolls the commit back.
    has_mandatory: bool,
}

/// One partition of a queue, with its records.
struct TargetPartition<'a> {
    queue: Arc<Queue>,
    topic: Arc<TopicImage>,
    partition: i32,
    batch_bytes_max: usize,
    batches: Vec<PartitionRecords<'a>>,
}

/// The records of one publish batch that go to a partition.
struct PartitionRecords<'a> {
    records: &'a EncodedBatch<'a>,
    record_indexes: Vec<i32>,
    delayed_indexes: &'a [i32],
}

/// A commit whose messages are all routed.
struct CommitPlan<'a> {
    queue_manager: &'a Arc<QueueManager>,
    /// The capacity that the commit has reserved in queues with a limit.
    reservations: parking_lot::Mutex<Vec<CapacityReservation>>,
    write_flow: &'a WriteFlow,
    /// See [`TransactionCommit::has_mandatory`].
    has_mandatory: bool,
    targets: Vec<TargetPartition<'a>>,
    /// How many partitions are written at a time.
    concurrency: usize,
}

/// A commit whose messages are stored.
#[derive(Default)]
struct StoredCommit<'a> {
    /// The transaction of the log, if it took one. That one is committed.
    transaction: Option<Transaction<'a>>,
    /// [`CommitPlan::snapshot_recovery_state`] from when the messages were appended.
    recovery_checks: Vec<RecoveryCheck>,
}

/// The error of a commit whose outcome is unknown. Each protocol closes the connection for it.
fn unknown_outcome_error(cause: &Error) -> Error {
    Kind::TimedOut.error(format_args!(
        "the outcome of the commit is unknown: {}",
        cause.message
    ))
}

/// The error of a commit that has certainly failed. Unless a queue has rejected it, the client
/// should try another node.
fn rollback_error(cause: &Error) -> Error {
    let kind = if cause.is_permanent_rejection() {
        cause.kind
    } else {
        Kind::Unavailable
    };
    kind.error(format_args!(
        "{}; the transaction is rolled back",
        cause.message
    ))
}

impl TransactionCommit {
    /// Begins the commit of an AMQP or STOMP transaction, whose messages the reservation `memory`
    /// covers. The publisher has to be idle, so that the order of messages holds.
    #[must_use]
    pub fn new(publisher: &Publisher, mut memory: TransactionMemory) -> TransactionCommit {
        memory.begin_commit();
        let connection = publisher.connection.clone();
        let write_flow = publisher.write_flow.clone();
        TransactionCommit {
            connection,
            write_flow,
            memory,
            batches: Vec::new(),
            routed_count: 0,
            unroutable_count: 0,
            has_mandatory: false,
        }
    }

    /// Like [`TransactionCommit::add`], for a message that must not be dropped with a queue that is
    /// deleted meanwhile.
    pub async fn add_mandatory(&mut self, message: &Message<'_>) -> Result<bool> {
        let is_routed = self.add(message).await?;
        self.has_mandatory |= is_routed;
        Ok(is_routed)
    }

    /// Routes a message of the transaction, and adds it to the commit without storing it yet.
    /// Returns whether a queue will get it.
    pub async fn add(&mut self, message: &Message<'_>) -> Result<bool> {
        if self
            .batches
            .last()
            .is_none_or(|batch| !batch.has_capacity_for(message))
        {
            if let Some(full_batch) = self.batches.last() {
                Kind::TooLarge.ensure(
                    self.memory.grow(BYTES_PER_COPY * full_batch.copy_count),
                    "the transaction needs more memory than the node has for it",
                )?;
                // Routing more at once would hold other connections up.
                tokio::task::yield_now().await;
            }
            self.batches.push(PublishBatch::default());
        }

        let last_index = self.batches.len() - 1;
        let publish_batch = &mut self.batches[last_index];
        let is_routed = route_into_batch(&self.connection, &self.write_flow, message, move |_| {
            publish_batch
        })?;
        if is_routed {
            self.routed_count += 1;
        } else {
            self.unroutable_count += 1;
        }
        Ok(is_routed)
    }

    /// Stores the transaction's messages in all their queues or in none, and then its settlements.
    /// Returns the memory reservation, for a caller that still holds some of the messages.
    ///
    /// After [`Kind::TimedOut`], the outcome is unknown, and the client must not be told of a
    /// rollback. After any other error, no queue delivers a message and nothing is settled.
    pub async fn finish(
        self,
        receiver: &mut Receiver,
        settlements: &[Settlement],
    ) -> Result<TransactionMemory> {
        let TransactionCommit {
            connection,
            write_flow,
            batches: mut publish_batches,
            routed_count,
            unroutable_count,
            memory,
            has_mandatory,
        } = self;
        let queue_manager = &**connection.queue_manager();
        publish_batches.retain(|batch| !batch.builder.is_empty());
        if !publish_batches.is_empty() {
            connection
                .agent()
                .charge_quota_and_wait(
                    QuotaKind::Produce,
                    publish_batches.iter().map(PublishBatch::memory_bytes).sum(),
                )
                .await;
        }

        queue_manager
            .register_bcc_secret()
            .await
            .map_err(|error| rollback_error(&error))?;

        // Each list has one entry for each publish batch.
        let mut encoded_batches = Vec::new();
        let mut delayed_indexes = Vec::new();
        let mut indexes_by_partition = Vec::new();
        let mut replies = Vec::new();
        for publish_batch in publish_batches {
            encoded_batches.push(
                publish_batch
                    .builder
                    .build()
                    .map_err(|error| Kind::TooLarge.error(error))?,
            );
            delayed_indexes.push(publish_batch.delayed_indexes);
            indexes_by_partition.push(publish_batch.indexes_by_partition);
            replies.push(publish_batch.direct_replies);
        }

        let records = Vec::from_iter(encoded_batches.iter().map(EncodedBatch::parse));
        let mut targets = BTreeMap::new();
        for ((batch_records, delayed_indexes), indexes_by_partition) in records
            .iter()
            .zip(&delayed_indexes)
            .zip(indexes_by_partition)
        {
            for (key @ (_, partition), (queue, record_indexes)) in indexes_by_partition {
                let target = targets
                    .entry(key)
                    .or_insert_with(|| TargetPartition::new(queue_manager, queue, partition));
                if let Some(target) = target {
                    target.batches.push(PartitionRecords {
                        records: batch_records,
                        record_indexes,
                        delayed_indexes,
                    });
                }
            }
        }

        if has_mandatory && targets.values().any(Option::is_none) {
            return Err(rollback_error(&gateway::unavailable(
                "a queue has just been deleted",
            )));
        }

        let largest_batch_bytes = encoded_batches.iter().map(Bytes::len).max().unwrap_or(1);
        let plan = CommitPlan {
            queue_manager: connection.queue_manager(),
            reservations: Default::default(),
            write_flow: &write_flow,
            has_mandatory,
            targets: targets.into_values().flatten().collect(),
            concurrency: (ROUND_COPIES_BYTES_MAX / largest_batch_bytes).clamp(2, ROUND_COPIES_MAX),
        };

        plan.check_queue_limits()
            .await
            .and_then(|()| receiver.require_settleable(settlements))
            .map_err(|error| rollback_error(&error))?;
        let StoredCommit {
            transaction,
            recovery_checks,
        } = plan.store().await?;
        PUBLISHED.fetch_add(routed_count, Relaxed);
        DropReason::Unroutable
            .record_drops(unroutable_count, DropDetails::detail("in a transaction"));

        // A program may look into a queue as soon as it has the response, so that waits for the
        // transaction markers.
        let closing = OptionFuture::from(transaction.map(Transaction::close));
        let settling = async {
            for (batch_records, replies) in records.iter().zip(replies) {
                let reply_calls = replies.into_iter().map(|(address, record_indexes)| {
                    send_replies_or_cancel(
                        connection.queue_manager(),
                        address,
                        batch_records,
                        record_indexes,
                    )
                });
                join_all(Vec::from_iter(reply_calls)).await;
            }
            receiver.settle_durably(settlements).await
        };
        let (settle_result, _) = join(settling, closing).await;

        // A recovery of a partition since the append may have discarded the messages.
        let recovery_result = recovery_checks
            .iter()
            .try_for_each(|check| check.require_no_recovery_since(plan.queue_manager.node()));
        settle_result
            .and(recovery_result)
            .map_err(|error| unknown_outcome_error(&error))?;
        Ok(memory)
    }
}

/// Sends the RabbitMQ direct replies of a committed transaction, and retries while the requester's
/// buffer is full. Direct replies are not stored, so they follow the outcome and cannot change it.
/// A requester that may have missed one is cancelled.
async fn send_replies_or_cancel(
    queue_manager: &Arc<QueueManager>,
    address: ReplyAddress,
    records: &EncodedBatch<'_>,
    mut record_indexes: Vec<i32>,
) {
    let mut deadline = Deadline::after(NODE_TIMEOUT);
    // Without a response, the requester may have the replies, so they are not sent again.
    while queue_manager.node().image().is_alive(address.node)
        && !deadline.has_passed()
        && let Some(rejected) =
            send_direct_replies(queue_manager, address, records, &record_indexes).await
    {
        match rejected.len() {
            0 => return,
            // The requester makes progress, so it gets more time.
            count if count < record_indexes.len() => deadline = Deadline::after(NODE_TIMEOUT),
            _ => {}
        }
        record_indexes = rejected;
        sleep(REPLY_BACKOFF).await;
    }

    DropReason::Full.record_drops(record_indexes.len(), DropDetails::detail(QUEUE_FULL_DETAIL));
    queue_manager
        .internal_client
        .spawn(cancel_requester(queue_manager.clone(), address));
}

/// Tells the node of a direct-reply consumer that the consumer has missed replies, which cancels
/// it. An empty list of replies says that. This retries until that node responds. A node that the
/// cluster has fenced closes its connections by itself.
async fn cancel_requester(queue_manager: Arc<QueueManager>, address: ReplyAddress) {
    let empty = Bytes::new();
    while queue_manager.node().image().is_alive(address.node)
        && send_direct_replies(&queue_manager, address, &EncodedBatch::parse(&empty), &[])
            .await
            .is_none()
    {
        sleep(CANCEL_BACKOFF).await;
    }
}

impl PartitionRecords<'_> {
    fn has_delay(&self, record_indexes: &[i32]) -> bool {
        !self.delayed_indexes.is_empty()
            && record_indexes
                .iter()
                .any(|index| self.delayed_indexes.binary_search(index).is_ok())
    }
}

impl<'a> TargetPartition<'a> {
    /// A target without records yet. `None` if the queue is deleted, in which case its messages are
    /// dropped.
    fn new(
        queue_manager: &QueueManager,
        queue: Arc<Queue>,
        partition: i32,
    ) -> Option<TargetPartition<'a>> {
        let topic = queue_manager
            .node()
            .image()
            .topic_by_id(queue.topic)?
            .clone();
        let batch_bytes_max = queue_manager.batch_bytes_max(&topic);
        Some(TargetPartition {
            queue,
            topic,
            partition,
            batch_bytes_max,
            batches: Vec::new(),
        })
    }

    fn topic_partition(&self) -> TopicAndPartition {
        (self.topic.name.clone(), self.partition)
    }

    fn record_bytes(&self) -> usize {
        let bytes_of = |batch: &PartitionRecords<'_>| -> usize {
            batch
                .record_indexes
                .iter()
                .map(|index| batch.records.encoded_size(*index))
                .sum()
        };
        self.batches.iter().map(bytes_of).sum()
    }

    /// Splits the partition's records into batches that its topic accepts, and calls `append` for
    /// each in order. `append` gets the encoded batch with whether it has delayed records, and its
    /// producer sequence number.
    async fn append_batches<F: Future<Output = Result<()>>>(
        &self,
        append: impl Fn((Bytes, bool), i32) -> F,
    ) -> Result<()> {
        let mut next_sequence = 0;
        for part in &self.batches {
            let mut record_indexes = &part.record_indexes[..];
            while !record_indexes.is_empty() {
                let (batch, count) = part
                    .records
                    .build_sub_batch(record_indexes, self.batch_bytes_max)?;
                append(
                    (batch, part.has_delay(&record_indexes[..count])),
                    next_sequence,
                )
                .await?;
                next_sequence = sequence::add(next_sequence, count.try_into().unwrap_or(i32::MAX));
                record_indexes = &record_indexes[count..];
            }
        }
        Ok(())
    }

    fn fits_one_batch(&self) -> bool {
        let [
            PartitionRecords {
                records,
                record_indexes,
                ..
            },
        ] = &self.batches[..]
        else {
            return false;
        };
        records
            .build_sub_batch(record_indexes, self.batch_bytes_max)
            .is_ok_and(|(_, count)| count == record_indexes.len())
    }
}

impl<'a> CommitPlan<'a> {
    fn queue_exists(&self, queue: &Queue) -> bool {
        target_exists(&self.queue_manager.node().image(), queue)
    }

    /// Returns `outcome`, but ignores a failure if the queue has been deleted meanwhile, unless a
    /// message is mandatory.
    fn ignore_if_deleted(&self, queue: &Queue, outcome: Result<()>) -> Result<()> {
        outcome.or_else(|error| {
            if self.has_mandatory || self.queue_exists(queue) {
                Err(error)
            } else {
                Ok(())
            }
        })
    }

    /// Runs some work for several partitions at a time, until the first fails.
    async fn run_concurrently(&self, work: Vec<impl Future<Output = Result<()>>>) -> Result<()> {
        stream::iter(work)
            .buffer_unordered(self.concurrency)
            .try_collect()
            .await
    }

    /// Checks the limits of all target queues, so that a commit that one of them rejects writes
    /// nothing.
    async fn check_queue_limits(&self) -> Result<()> {
        let targets_by_queue = self
            .targets
            .chunk_by(|one, other| one.queue.id == other.queue.id);
        let mut work = Vec::new();
        for targets in targets_by_queue {
            work.push(async move {
                self.ignore_if_deleted(&targets[0].queue, self.prepare_queue(targets).await)
            });
        }
        self.run_concurrently(work).await
    }

    /// Checks the size and length limits of one queue, reserves capacity there, and prepares its
    /// topic for delayed messages. `targets` are the queue's partitions.
    async fn prepare_queue(&self, targets: &[TargetPartition<'a>]) -> Result<()> {
        let TargetPartition {
            queue,
            topic,
            batch_bytes_max,
            ..
        } = &targets[0];
        let name = &queue.declaration.name;
        let mut has_delay = false;
        for part in targets.iter().flat_map(|target| &target.batches) {
            Kind::TooLarge.ensure(
                part.record_indexes
                    .iter()
                    .all(|index| part.records.encoded_size(*index) <= *batch_bytes_max),
                format_args!("a message is larger than max.message.bytes of queue {name}"),
            )?;
            has_delay |= part.has_delay(&part.record_indexes);
        }

        if rejects_at_limit(queue) {
            let parts = targets.iter().flat_map(|target| &target.batches);
            let sizes = parts
                .flat_map(|part| {
                    part.record_indexes
                        .iter()
                        .map(|index| part.records.body_bytes(*index))
                })
                .collect();
            let reservation = self
                .queue_manager
                .reserve_capacity_in_flow(self.write_flow, queue, sizes)
                .await?;
            let rejected_count = reservation
                .message_fits
                .iter()
                .filter(|fits| !**fits)
                .count();
            DropReason::record_rejected_by_full_queue(rejected_count, name);
            Kind::Conflict.ensure(rejected_count == 0, format_args!("queue {name} is full"))?;
            self.reservations.lock().push(reservation);
        }
        if has_delay {
            Box::pin(self.queue_manager.enable_delayed_delivery(queue, topic)).await?;
        }
        Ok(())
    }

    /// Snapshots the recovery state of all target partitions, so that a later loss of their records
    /// can be detected. The partitions of the transaction coordinators are included, because a
    /// transaction whose outcome is lost gets aborted.
    fn snapshot_recovery_state(&self) -> Vec<RecoveryCheck> {
        let node = self.queue_manager.node();
        let targets = self.targets.iter();
        let mut checks = Vec::from_iter(
            targets.map(|target| RecoveryCheck::capture(node, target.topic.id, target.partition)),
        );

        if let Some(transaction_state) = node.image().topic(TRANSACTION_STATE_TOPIC) {
            let indexes = (0..).take(transaction_state.partitions.len());
            checks.extend(
                indexes.map(|index| RecoveryCheck::capture(node, transaction_state.id, index)),
            );
        }
        checks
    }

    /// Appends the commit's messages to all target partitions. A single batch is atomic by itself,
    /// and anything more goes into a Kafka transaction.
    async fn store(&self) -> Result<StoredCommit<'a>> {
        let target = match &self.targets[..] {
            [] => return Ok(StoredCommit::default()),
            [only] if only.fits_one_batch() => only,
            _ => return Box::pin(self.store_in_transaction()).await,
        };

        let write_flow = self.write_flow;
        let producer = &*self.queue_manager.internal_client.producer;
        let topic = &*target.topic;
        let partition = target.partition;
        let append = move |batch, _| async move {
            let write = |deadlines| {
                producer.append_with_definite_rejection((topic, partition), batch, deadlines)
            };
            write_flow
                .write((&topic.name, partition), write)
                .await
                .map(drop)
        };
        let storing = async move {
            self.ignore_if_deleted(&target.queue, target.append_batches(append).await)
        };

        // Only a rejection proves that the batch is not stored.
        self.run_concurrently(vec![storing])
            .await
            .map_err(|error| {
                if error.is_permanent_rejection() {
                    rollback_error(&error)
                } else {
                    unknown_outcome_error(&error)
                }
            })?;
        Ok(StoredCommit {
            transaction: None,
            recovery_checks: self.snapshot_recovery_state(),
        })
    }

    /// Appends the commit's messages in a Kafka transaction. Retries if that is aborted through no
    /// fault of the messages, as after a failover.
    async fn store_in_transaction(&self) -> Result<StoredCommit<'a>> {
        let transactor = &self.queue_manager.internal_client.transactor;
        let mut attempt = 0;
        let timeout = self.attempt_timeout();
        loop {
            // An open transaction holds up the consumers of all its queues, so any wait for a
            // partition comes before it.
            self.wait_until_writable(attempt)
                .await
                .map_err(|error| rollback_error(&error))?;
            let partitions = self
                .targets
                .iter()
                .map(TargetPartition::topic_partition)
                .collect();
            // Two failures may be two failovers. More suggest that the time is too short.
            let timeout = COMMIT_TIMEOUT_MAX.min(timeout * (1 + attempt / 2));
            let cause = match transactor.begin(self.write_flow, partitions, timeout).await {
                Err(error) if error.is(Kind::Ended) => error,
                Err(error) => return Err(rollback_error(&error)),
                Ok(transaction) => {
                    let append_result = self.append_all(&transaction).await;
                    // The coordinator rejects the commit after a recovery that comes before its
                    // decision.
                    let recovery_checks = self.snapshot_recovery_state();
                    if append_result.is_ok()
                        && transaction
                            .commit()
                            .await
                            .map_err(|error| unknown_outcome_error(&error))?
                    {
                        return Ok(StoredCommit {
                            transaction: Some(transaction),
                            recovery_checks,
                        });
                    }

                    transaction.abort().await;
                    append_result.err().unwrap_or_else(|| {
                        Kind::Ended.error("the coordinator has aborted each attempt")
                    })
                }
            };

            attempt += 1;
            if attempt == COMMIT_ATTEMPTS_MAX || cause.is_permanent_rejection() {
                return Err(rollback_error(&cause));
            }
        }
    }

    /// Returns the timeout for one attempt of the Kafka transaction. It grows with the bytes and
    /// the partitions.
    fn attempt_timeout(&self) -> Duration {
        let bytes: usize = self.targets.iter().map(TargetPartition::record_bytes).sum();
        let seconds =
            bytes / COMMIT_BYTES_PER_SECOND + self.targets.len() / COMMIT_PARTITIONS_PER_SECOND;
        COMMIT_TIMEOUT + Duration::from_secs(seconds as u64)
    }

    /// Waits until the target partitions accept writes. The first `attempt` waits only for those on
    /// a disk that is full or has failed, and a retry for all.
    async fn wait_until_writable(&self, attempt: u32) -> Result<()> {
        let mut work = Vec::new();
        for target in &self.targets {
            if attempt > 0
                || self
                    .write_flow
                    .has_full_or_failed_disk((&target.topic.name, target.partition))
            {
                work.push(async move {
                    let topic_partition = target.topic_partition();
                    let outcome = self
                        .queue_manager
                        .internal_client
                        .transactor
                        .await_writable(self.write_flow, &topic_partition)
                        .await;
                    self.ignore_if_deleted(&target.queue, outcome)
                });
            }
        }
        self.run_concurrently(work).await
    }

    /// Appends the records of every target partition within `transaction`.
    async fn append_all(&self, transaction: &Transaction<'_>) -> Result<()> {
        let mut work = Vec::new();
        for target in &self.targets {
            let topic_partition = (&*target.topic, target.partition);
            let append =
                move |batch, sequence| transaction.append(topic_partition, batch, sequence);
            work.push(async move {
                self.ignore_if_deleted(&target.queue, target.append_batches(append).await)
            });
        }
        self.run_concurrently(work).await
    }
}
