//! Appends to several partitions in one transaction of the log.
//!
//! The coordinator knows all partitions before the first batch leaves. So each of them gets a
//! marker whatever becomes of this node, and that marker refuses a batch that comes late. The
//! coordinator aborts a transaction that outlasts its timeout.
//!
//! A *slot* is a producer id with its next epoch. It serves one transaction at a time, and the next
//! once all markers are written.

use std::sync::Arc;
use std::time::Duration;

use broker::TopicImage;
use broker::transactions::{Producer, TRANSACTION_STATE_TOPIC};
use bytes::Bytes;
use parking_lot::Mutex;
use records::{ProducerEpoch, ProducerId};

use crate::error::{Kind, Result};
use crate::flow::WriteFlow;
use crate::leader;
use crate::limits::{COMMIT_TIMEOUT, MARKERS_TIMEOUT, SLOT_IDLE_MAX};
use crate::request::{StepOutcome, TransactionStep};
use crate::router::{RequestDeadlines, Router};
use crate::stored::TopicAndPartition;

/// How often a transaction checks whether the transaction state topic exists yet.
const COORDINATOR_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Begins transactions for the clients of this node.
pub struct Transactor {
    router: Arc<Router>,
    /// The free slots. The newest is last.
    idle_producers: Mutex<Vec<IdleProducer>>,
}

struct IdleProducer {
    producer: Producer,
    /// When the slot's last transaction ended.
    idle_since: Duration,
}

/// How a transaction is to end.
#[derive(Clone, Copy)]
enum Decision {
    Commit,
    Abort,
}

/// A transaction that is registered at its coordinator.
pub struct Transaction<'a> {
    transactor: &'a Transactor,
    flow: &'a WriteFlow,
    producer: Producer,
    coordinator: TopicAndPartition,
    timeout: Duration,
    /// The deadlines for appends, which end with the transaction's timeout.
    deadlines: RequestDeadlines,
}

impl Transactor {
    /// Creates a transactor that has no transactional id yet.
    #[must_use]
    pub fn new(router: Arc<Router>) -> Transactor {
        Transactor {
            router,
            idle_producers: Mutex::default(),
        }
    }

    /// Waits until a partition accepts writes. The flow counts as blocked while a disk is full.
    #[env::boxed]
    pub async fn await_writable(
        &self,
        flow: &WriteFlow,
        topic_partition: &TopicAndPartition,
    ) -> Result<()> {
        self.write_step(
            flow,
            topic_partition,
            TransactionStep::Probe(topic_partition.clone()),
        )
        .await
        .map(drop)
    }

    /// Begins a transaction over `partitions`, by registering them all at the coordinator. `flow`
    /// tracks the client's writes, which wait while a disk is full. Fails with [`Kind::Ended`] if
    /// the coordinator has aborted or expired the producer id.
    pub async fn begin<'a>(
        &'a self,
        flow: &'a WriteFlow,
        partitions: Vec<TopicAndPartition>,
        timeout: Duration,
    ) -> Result<Transaction<'a>> {
        let producer = self.take_producer(timeout);
        let coordinator = self.coordinator_of(producer.id).await?;
        let (state_topic, state_partition) = &coordinator;
        // Wait for disk space at the coordinator first, so that the transaction's timeout does not
        // run meanwhile.
        if flow.has_full_or_failed_disk((state_topic, *state_partition)) {
            self.await_writable(flow, &coordinator).await?;
        }
        let begin = TransactionStep::Begin {
            producer: producer.id.0,
            epoch: producer.epoch.0,
            timeout,
            partitions,
        };
        self.write_step(flow, &coordinator, begin).await?;
        let deadlines = self.router.deadlines_after(timeout);
        Ok(Transaction {
            transactor: self,
            flow,
            producer,
            coordinator,
            timeout,
            deadlines,
        })
    }

    /// Takes an idle producer id from the pool, or creates one. A producer id keeps its first
    /// timeout, so only those with the default timeout are reused.
    fn take_producer(&self, timeout: Duration) -> Producer {
        let mut idle = self.idle_producers.lock();
        let now = self.router.now();
        let expired_count = idle.partition_point(|slot| slot.idle_since + SLOT_IDLE_MAX < now);
        idle.drain(..expired_count);

        if timeout == COMMIT_TIMEOUT
            && let Some(slot) = idle.pop()
        {
            return slot.producer;
        }
        let id = ProducerId::for_gateway(self.router.local.node.env.random.next_u64());
        Producer {
            id,
            epoch: ProducerEpoch(0),
        }
    }

    /// The partition of the transaction state topic that coordinates `producer`. Creates that topic
    /// and waits for it if it is missing.
    async fn coordinator_of(&self, producer: ProducerId) -> Result<TopicAndPartition> {
        let local = &self.router.local;
        if leader::find_topic(&local.node, TRANSACTION_STATE_TOPIC).is_err() {
            // Another call may be creating it.
            let _ = local.replicas.auto_create(TRANSACTION_STATE_TOPIC).await;
        }

        let deadline = self.router.now() + COMMIT_TIMEOUT;
        loop {
            if let Some(state_partition) = local.drivers.transactions.partition_of_gateway(producer)
            {
                return Ok((TRANSACTION_STATE_TOPIC.into(), state_partition));
            }
            Kind::Unavailable.ensure(
                self.router.now() < deadline,
                "transactions have no coordinator yet",
            )?;
            env::clock::sleep(COORDINATOR_POLL_INTERVAL).await;
        }
    }

    /// Sends a step of a transaction to the leader of a partition, with retries. It runs as a write
    /// of the client's `flow`: it waits while a disk is full, and fails if this node has been
    /// fenced since the client connected.
    async fn write_step(
        &self,
        flow: &WriteFlow,
        topic_partition: &TopicAndPartition,
        step: TransactionStep,
    ) -> Result<StepOutcome> {
        let step = &step;
        let write = |deadlines| {
            self.router.call_leader_with_precondition(
                topic_partition,
                step,
                deadlines,
                flow.epoch(),
                || Ok(()),
            )
        };
        let (topic, partition) = topic_partition;
        flow.write((topic, *partition), write).await
    }
}

impl Transaction<'_> {
    /// Appends a batch once to a topic's partition. `batch` holds the bytes and whether they are
    /// delayed. `sequence` counts the transaction's earlier records in that partition.
    #[env::boxed]
    pub async fn append(
        &self,
        target: (&TopicImage, i32),
        batch: (Bytes, bool),
        sequence: i32,
    ) -> Result<()> {
        let (topic, partition) = target;
        let (batch, is_delayed) = batch;
        let batch = records::batch::with_transactional_producer(
            &batch,
            self.producer.id,
            self.producer.epoch,
            sequence,
        );
        let topic_partition = (topic.name.clone(), partition);
        let batch = batch.map_err(|error| Kind::Invalid.error(error))?;
        let step = TransactionStep::Store {
            topic_partition: topic_partition.clone(),
            topic: topic.id,
            batch,
            is_delayed,
        };
        let router = &self.transactor.router;
        router
            .call_leader_with_precondition(
                &topic_partition,
                &step,
                self.deadlines,
                self.flow.epoch(),
                || router.require_topic_exists(topic.id),
            )
            .await
            .map(drop)
    }

    /// Commits the transaction. Returns false if the transaction is aborted instead. An error
    /// leaves the outcome unknown.
    #[env::boxed]
    pub async fn commit(&self) -> Result<bool> {
        let outcome = self
            .transactor
            .write_step(
                self.flow,
                &self.coordinator,
                self.end_step(Decision::Commit),
            )
            .await?;
        Ok(outcome == StepOutcome::Committed)
    }

    /// Aborts the transaction, so that the consumers of its partitions need not wait for its
    /// timeout.
    pub async fn abort(self) {
        if self
            .call_coordinator(self.end_step(Decision::Abort))
            .await
            .is_ok()
        {
            self.close().await;
        }
    }

    /// Waits a limited time for the markers of an ended transaction, after which consumers see its
    /// outcome. Then returns its producer id to the pool, if it can be reused.
    pub async fn close(self) {
        let are_markers_written = self
            .call_coordinator(TransactionStep::AwaitMarkers(self.producer.id.0))
            .await
            .is_ok();
        let next_producer = self.producer.with_next_epoch();
        // Only producers with the default timeout are reused, because an id keeps its first
        // timeout. It also needs a spare epoch, because the end of its next transaction raises the
        // epoch again.
        if are_markers_written
            && self.timeout == COMMIT_TIMEOUT
            && !next_producer.with_next_epoch().is_exhausted()
        {
            let mut idle = self.transactor.idle_producers.lock();
            idle.push(IdleProducer {
                producer: next_producer,
                idle_since: self.transactor.router.now(),
            });
        }
    }

    fn end_step(&self, decision: Decision) -> TransactionStep {
        let commits = matches!(decision, Decision::Commit);
        TransactionStep::End {
            producer: self.producer.id.0,
            epoch: self.producer.epoch.0,
            commits,
        }
    }

    /// Sends a step to the transaction coordinator, with a short timeout.
    async fn call_coordinator(&self, step: TransactionStep) -> Result<StepOutcome> {
        let router = &self.transactor.router;
        router
            .call_leader(
                &self.coordinator,
                &step,
                router.deadlines_after(MARKERS_TIMEOUT),
            )
            .await
    }
}
