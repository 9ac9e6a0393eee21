//! Appends to several partitions in one transaction of the log.
//!
//! The coordinator knows all partitions before the first batch leaves. So each of them gets a marker whatever becomes of this
//! node, and that marker refuses a batch that comes late. The coordinator aborts a transaction that outlasts its timeout.
//!
//! A *slot* is a producer id with its next epoch. It serves one transaction at a time, and the next once all markers are written.

use std::sync::Arc;
use std::time::Duration;

use broker::TopicImage;
use broker::transactions::{Producer, TRANSACTION_STATE_TOPIC};
use bytes::Bytes;
use parking_lot::Mutex;
use records::{ProducerEpoch, ProducerId};

use crate::error::{Kind, Result};
use crate::flow::Flow;
use crate::leader;
use crate::limits::{COMMIT_TIMEOUT, MARKERS_WAIT, SLOT_IDLE_MAX};
use crate::request::{Step, StepOutcome};
use crate::router::{RequestDeadlines, Router};
use crate::stored::TopicAndPartition;

/// Begins transactions for the clients of this node.
pub struct Transactor {
    router: Arc<Router>,
    /// The free slots. The newest is last.
    idle: Mutex<Vec<IdleSlot>>,
}

struct IdleSlot {
    producer: Producer,
    /// When the slot's last transaction ended.
    since: Duration,
}

/// A transaction that its coordinator knows.
pub struct Transaction<'a> {
    transactor: &'a Transactor,
    flow: &'a Flow,
    slot: Producer,
    coordinator: TopicAndPartition,
    timeout: Duration,
    /// The deadlines for appends, which end with the transaction's timeout.
    deadlines: RequestDeadlines,
}

impl Transactor {
    /// Creates a transactor that has no transactional id yet.
    #[must_use]
    pub fn new(router: Arc<Router>) -> Transactor {
        Transactor { router, idle: Mutex::default() }
    }

    /// Waits until a partition takes writes. The flow is held while a disk has no room.
    #[env::boxed]
    pub async fn await_writable(&self, flow: &Flow, place: &TopicAndPartition) -> Result<()> {
        self.write(flow, place, Step::Probe(place.clone())).await.map(drop)
    }

    /// Begins a transaction over `places`. Fails with [`Kind::Ended`] if the coordinator has aborted or expired the slot's producer id.
    pub async fn begin<'a>(
        &'a self,
        flow: &'a Flow,
        places: Vec<TopicAndPartition>,
        timeout: Duration,
    ) -> Result<Transaction<'a>> {
        let slot = self.take_slot(timeout);
        let coordinator = self.coordinator_of(slot.id).await?;
        if flow.lacks_room((&coordinator.0, coordinator.1)) {
            self.await_writable(flow, &coordinator).await?;
        }
        let begin = Step::Begin { producer: slot.id.0, epoch: slot.epoch.0, timeout, places };
        self.write(flow, &coordinator, begin).await?;
        let deadlines = self.router.within(timeout);
        Ok(Transaction { transactor: self, flow, slot, coordinator, timeout, deadlines })
    }

    /// Takes an idle slot or creates one. A slot keeps its first timeout, so only slots with the usual timeout are reused.
    fn take_slot(&self, timeout: Duration) -> Producer {
        let mut idle = self.idle.lock();
        let now = self.router.now();
        let stale = idle.partition_point(|slot| slot.since + SLOT_IDLE_MAX < now);
        idle.drain(..stale);

        if timeout == COMMIT_TIMEOUT
            && let Some(slot) = idle.pop()
        {
            return slot.producer;
        }
        let id = ProducerId::of_gateway(self.router.here.node.env.random.next_u64());
        Producer { id, epoch: ProducerEpoch(0) }
    }

    /// The partition of the transaction state topic that coordinates `producer`. Creates that topic and waits for it if it is missing.
    async fn coordinator_of(&self, producer: ProducerId) -> Result<TopicAndPartition> {
        let here = &self.router.here;
        if leader::topic(&here.node, TRANSACTION_STATE_TOPIC).is_err() {
            // Another call may be creating it.
            let _ = here.replicas.auto_create(TRANSACTION_STATE_TOPIC).await;
        }

        let until = self.router.now() + COMMIT_TIMEOUT;
        loop {
            if let Some(shard) = here.drivers.transactions.partition_of_gateway(producer) {
                return Ok((TRANSACTION_STATE_TOPIC.into(), shard));
            }
            Kind::Unavailable
                .unless(self.router.now() < until, "transactions have no coordinator yet")?;
            env::clock::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Runs a step at the leader of a partition as a write of `flow`, with retries until the flow's epoch ends.
    async fn write(
        &self,
        flow: &Flow,
        place: &TopicAndPartition,
        step: Step,
    ) -> Result<StepOutcome> {
        let task = &step;
        let write = |deadlines| self.router.repeat(place, task, deadlines, flow.epoch(), || Ok(()));
        flow.write((&place.0, place.1), write).await
    }
}

impl Transaction<'_> {
    /// Appends a batch once to a topic's partition. `batch` holds the bytes and whether they are delayed.
    /// `sequence` counts the transaction's earlier records in that partition.
    #[env::boxed]
    pub async fn append(
        &self,
        target: (&TopicImage, i32),
        batch: (Bytes, bool),
        sequence: i32,
    ) -> Result<()> {
        let (topic, partition) = target;
        let (batch, is_delayed) = batch;
        let batch = records::batch::in_transaction(&batch, self.slot.id, self.slot.epoch, sequence);
        let place = (topic.name.clone(), partition);
        let batch = batch.map_err(|it| Kind::Invalid.because(it))?;
        let task = Step::Store { place: place.clone(), topic: topic.id, batch, is_delayed };
        let router = &self.transactor.router;
        router
            .repeat(&place, &task, self.deadlines, self.flow.epoch(), || {
                router.require_topic(topic.id)
            })
            .await
            .map(drop)
    }

    /// Commits the transaction. Returns false if the transaction is aborted instead. An error leaves the outcome unknown.
    #[env::boxed]
    pub async fn commit(&self) -> Result<bool> {
        let ended = self.transactor.write(self.flow, &self.coordinator, self.end(true)).await?;
        Ok(ended == StepOutcome::Committed)
    }

    /// Aborts the transaction, so that the consumers of its partitions need not wait for its timeout.
    pub async fn abort(self) {
        if self.ask_briefly(self.end(false)).await.is_ok() {
            self.close().await;
        }
    }

    /// Waits a while for the markers of a transaction that has ended, after which consumers see its outcome. Then makes the slot
    /// available for reuse, if possible.
    pub async fn close(self) {
        let is_marked = self.ask_briefly(Step::AwaitMarkers(self.slot.id.0)).await.is_ok();
        let next = self.slot.raised();
        // The end of the next transaction raises the epoch again.
        if is_marked && self.timeout == COMMIT_TIMEOUT && !next.raised().is_exhausted() {
            let mut idle = self.transactor.idle.lock();
            idle.push(IdleSlot { producer: next, since: self.transactor.router.now() });
        }
    }

    fn end(&self, commits: bool) -> Step {
        Step::End { producer: self.slot.id.0, epoch: self.slot.epoch.0, commits }
    }

    async fn ask_briefly(&self, step: Step) -> Result<StepOutcome> {
        let router = &self.transactor.router;
        router.at_leader(&self.coordinator, &step, router.within(MARKERS_WAIT)).await
    }
}
