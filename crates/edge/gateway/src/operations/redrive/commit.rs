//! Stores redriven records and their entries in the ledger in one transaction of the log.
//!
//! No consumer sees the broker's own transaction before its commit, so a crash leaves both or
//! neither. A partition that takes no records holds up no other: its dead letters stay open.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use broker::TopicImage;
use bytes::Bytes;
use client::NewRecord;
use dead_letters::{DeadLetterReader, LEDGER_TOPIC, Settlement, SettlementRun, record_bytes};
use env::clock::{Deadline, timeout_at};
use futures_util::future::join_all;
use records::{BatchBuilder, Codec, Timestamp};

use crate::agent::Agent;
use crate::error::{Error, Kind, Result, not_found, unavailable};
use crate::flow::WriteFlow;
use crate::limits::{COMMIT_TIMEOUT, PACKED_BYTES_MAX};
use crate::stored::TopicAndPartition;
use crate::transactions::Transaction;

/// How long a commit waits for a partition to accept writes. The rest of the lease is for the
/// transaction.
const WRITABLE_TIMEOUT: Duration = Duration::from_secs(7);
/// One attempt finds the batches that their topic rejects, and one may meet a failover.
const ATTEMPTS_MAX: usize = 3;

/// The records for one partition, in their order.
struct Target {
    topic: Arc<TopicImage>,
    partition: i32,
    batch_bytes_max: usize,
    batches: Vec<TargetBatch>,
}

struct TargetBatch {
    builder: BatchBuilder,
    /// Those whose records the batch has. The ledger's own batches have none.
    settlements: Vec<Settlement>,
}

/// One commit of a redrive.
struct RedriveCommit<'a> {
    agent: &'a Agent,
    flow: WriteFlow,
    targets: BTreeMap<TopicAndPartition, Target>,
    /// Those whose record an earlier commit has stored.
    without_record: Vec<Settlement>,
    /// Chooses the partition for the records without a key.
    keyless_seed: usize,
    /// Why some dead letters stay open.
    first_error: Option<Error>,
}

impl Agent {
    /// Stores what is pending in a redrive, whose permissions are checked already. If some dead
    /// letters stay open, it fails after it has stored the others.
    #[env::boxed]
    pub(crate) async fn commit_redrive(
        &self,
        run: &mut SettlementRun<'_>,
        reader: &mut DeadLetterReader,
    ) -> Result<()> {
        self.gateway.router.require_epoch(self.epoch)?;
        let mut commit = RedriveCommit {
            agent: self,
            flow: self.new_write_flow(),
            targets: BTreeMap::new(),
            without_record: Vec::new(),
            keyless_seed: self.gateway.env().random.next_u64() as usize,
            first_error: None,
        };
        for settlement in run.take_pending() {
            if let Err(error) = commit.add(settlement).await {
                commit.first_error.get_or_insert(error);
            }
        }

        let writable_deadline = Deadline::after(WRITABLE_TIMEOUT);
        for _ in 0..ATTEMPTS_MAX {
            commit.remove_unwritable_targets(writable_deadline).await;
            let has_work = commit.settlements().next().is_some();
            if has_work {
                let entries = run.ledger_records(reader, commit.settlements());
                if !commit.attempt(&entries).await? {
                    continue;
                }
                run.count_settled(commit.settlements());
            }
            return commit.first_error.map_or(Ok(()), Err);
        }
        Err(commit.first_error.unwrap_or_else(not_acknowledged_error))
    }
}

impl RedriveCommit<'_> {
    /// Adds a settlement's record to the batches of its partition.
    async fn add(&mut self, mut settlement: Settlement) -> Result<()> {
        let Some(record) = settlement.record.take() else {
            self.without_record.push(settlement);
            return Ok(());
        };
        let topic = self.agent.gateway.topic(&record.topic)?;
        let partition = self.choose_partition(&topic, &record)?;

        let key = (topic.name.clone(), partition);
        let target = match self.targets.remove(&key) {
            Some(target) => target,
            None => Target::new(self.agent, topic, partition).await?,
        };
        let target = self.targets.entry(key).or_insert(target);
        let now = Timestamp(self.agent.gateway.env().clock.wall_ms());
        target.push(&record, now).settlements.push(settlement);
        Ok(())
    }

    /// The record's own partition, or else the one that a Kafka producer would choose.
    fn choose_partition(&self, topic: &TopicImage, record: &NewRecord) -> Result<i32> {
        let by_key = |key: &Bytes| records::murmur2::partition_for_key(key, topic.partitions.len());
        if let Some(partition) = record.partition.or_else(|| record.key.as_ref().map(by_key)) {
            return Ok(partition);
        }

        let partitions = (0..).zip(&topic.partitions);
        let led = Vec::from_iter(partitions.filter(|(_, metadata)| metadata.leader.is_some()));
        let chosen = led.get(self.keyless_seed % led.len().max(1));
        chosen
            .map(|(index, _)| *index)
            .ok_or_else(not_acknowledged_error)
    }

    fn settlements(&self) -> impl Iterator<Item = &Settlement> {
        let batches = self.targets.values().flat_map(|target| &target.batches);
        batches
            .flat_map(|batch| &batch.settlements)
            .chain(&self.without_record)
    }

    /// Waits until the partitions accept writes, and leaves out those that do not by `deadline`.
    /// This comes before the transaction, which holds up the consumers of all its partitions.
    async fn remove_unwritable_targets(&mut self, deadline: Deadline) {
        self.targets.retain(|_, target| !target.batches.is_empty());
        // A later attempt needs time for one request, even if the first has waited in vain.
        let deadline = deadline.max(Deadline::after(WRITABLE_TIMEOUT / 7));
        let transactor = &self.agent.gateway.internal_client().transactor;
        let flow = &self.flow;
        let probes = self.targets.keys().cloned().map(|key| async move {
            let outcome = timeout_at(deadline, transactor.await_writable(flow, &key)).await;
            (
                key,
                outcome.unwrap_or_else(|| Err(not_acknowledged_error())),
            )
        });

        for (key, outcome) in join_all(Vec::from_iter(probes)).await {
            if let Err(error) = outcome {
                self.targets.remove(&key);
                self.first_error.get_or_insert(error);
            }
        }
    }

    /// Runs one transaction with all records and the ledger's `entries`. Returns whether it is
    /// committed. After an error, only the ledger can tell.
    async fn attempt(&mut self, entries: &[NewRecord]) -> Result<bool> {
        let gateway = &self.agent.gateway;
        let ledger_topic = gateway.image().topic(LEDGER_TOPIC).cloned();
        let ledger_topic = ledger_topic.ok_or_else(|| not_found("topic", LEDGER_TOPIC))?;
        let mut ledger = Target::new(self.agent, ledger_topic, 0).await?;
        let now = Timestamp(gateway.env().clock.wall_ms());
        for entry in entries {
            ledger.push(entry, now);
        }

        let mut partitions = Vec::from_iter(self.targets.keys().cloned());
        partitions.push((ledger.topic.name.clone(), ledger.partition));
        let transactor = &gateway.internal_client().transactor;
        let transaction = match transactor
            .begin(&self.flow, partitions, COMMIT_TIMEOUT)
            .await
        {
            Err(error) if error.is(Kind::Ended) => return Ok(false),
            transaction => transaction?,
        };

        let targets = self.targets.values_mut().chain([&mut ledger]);
        let appends = targets.map(|target| target.append(&transaction));
        let errors = Vec::from_iter(
            join_all(Vec::from_iter(appends))
                .await
                .into_iter()
                .filter_map(Result::err),
        );
        if errors.is_empty() && transaction.commit().await? {
            // The caller may look into the topics as soon as it has the response.
            transaction.close().await;
            return Ok(true);
        }

        transaction.abort().await;
        self.first_error = self
            .first_error
            .take()
            .or_else(|| errors.into_iter().find(is_rejection));
        Ok(false)
    }
}

impl Target {
    async fn new(agent: &Agent, topic: Arc<TopicImage>, partition: i32) -> Result<Target> {
        let config = agent.gateway.wait_for_config(topic.id).await?;
        Ok(Target {
            topic,
            partition,
            batch_bytes_max: PACKED_BYTES_MAX.min(config.log.batch_bytes_max()),
            batches: Vec::new(),
        })
    }

    /// Adds a record, and returns its batch. A record that is too large gets a batch of its own, so
    /// that it fails alone.
    fn push(&mut self, record: &NewRecord, now: Timestamp) -> &mut TargetBatch {
        let has_capacity = |batch: &mut TargetBatch| {
            batch.builder.size_estimate() + record_bytes(record) <= self.batch_bytes_max
        };
        let mut batch = self
            .batches
            .pop_if(has_capacity)
            .unwrap_or_else(|| TargetBatch {
                builder: BatchBuilder::new(Codec::None),
                settlements: Vec::new(),
            });

        let headers = record.headers.iter();
        let headers =
            Vec::from_iter(headers.map(|header| (&*header.name, header.value.as_deref())));
        batch.builder.push(
            now,
            record.key.as_deref(),
            record.value.as_deref(),
            &headers,
        );
        self.batches.push_mut(batch)
    }

    /// Appends the batches, and removes those that the topic rejects. After any error, the
    /// transaction has to be aborted.
    async fn append(&mut self, transaction: &Transaction<'_>) -> Result<()> {
        let mut outcome = Ok(());
        let mut sequence = 0;
        let mut index = 0;
        while let Some(TargetBatch { builder, .. }) = self.batches.get(index) {
            let batch = builder
                .build()
                .map_err(|error| Kind::TooLarge.error(error))?;
            let target = (&*self.topic, self.partition);
            match transaction.append(target, (batch, false), sequence).await {
                Ok(()) => {
                    sequence += builder.record_count();
                    index += 1;
                }
                // It goes on, so that the next attempt meets no further rejection.
                Err(error) if is_rejection(&error) => {
                    self.batches.remove(index);
                    outcome = outcome.and(Err(error));
                }
                Err(error) => return outcome.and(Err(error)),
            }
        }
        outcome
    }
}

/// Whether another attempt with the same batch would fail too.
fn is_rejection(error: &Error) -> bool {
    error.is_permanent_rejection() || error.is(Kind::NoTopic)
}

fn not_acknowledged_error() -> Error {
    unavailable(
        "a partition does not acknowledge the records of some dead letters, so those stay open",
    )
}
