//! Kafka's transactions over two partitions, in the old protocol or the new. The producer commits, aborts or crashes.

use std::time::Duration;

use anyhow::{Result, ensure};
use client::{Cluster, Connection, CoordinatorKind};
use env::clock::{Deadline, sleep};
use records::{BatchBuilder, Codec, ProducerEpoch, ProducerId, Timestamp};
use wire::ErrorCode;
use wire::messages::add_partitions_to_txn::{AddPartitionsToTxnRequest, AddPartitionsToTxnTopic};
use wire::messages::end_txn::EndTxnRequest;
use wire::messages::init_producer_id::InitProducerIdRequest;
use wire::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};

use super::Clients;
use super::kafka::{self, check};
use super::ledger::{Ledger, Promise};
use super::line::{pause, retry};
use crate::plan::Site;
use crate::syncs::timed;
use crate::{dice, history};

const TOPIC: &str = "payments";
const PARTITIONS: [i32; 2] = [0, 1];
const ANSWER_WITHIN: Duration = Duration::from_secs(4);
const TRANSACTION_TIMEOUTS_MS: [i32; 2] = [1_000, 10_000];
/// A request is repeated for at least as long as its transaction can last.
const RETRY_TIME_MIN: Duration = Duration::from_secs(10);

/// Kafka's defaults. Under heavy packet loss, one request takes seconds, so the short times above would fail every transaction.
const USUAL_ANSWER_WITHIN: Duration = Duration::from_secs(30);
const USUAL_TRANSACTION_TIMEOUT_MS: i32 = 60_000;

pub(super) async fn run(clients: &'static Clients) -> Result<()> {
    let ledger = clients.ledger("transactions", Promise::Once);
    let cluster = clients.create_topic(TOPIC, 2, &[]).await?;

    spawn_producers(clients, TOPIC, ["teller", "cashier"], ledger);

    clients.spawn_rereader(Site::Main, TOPIC, ledger);
    if clients.plan.has_mirror {
        clients.spawn_rereader(Site::Mirror, TOPIC, ledger);
    }
    kafka::consume(&cluster, TOPIC, ledger).await
}

/// Starts one producer for each protocol, on a topic with two partitions.
pub(super) fn spawn_producers(
    clients: &'static Clients,
    topic: &'static str,
    names: [&'static str; 2],
    ledger: &'static Ledger,
) {
    for (name, bumps_epochs) in names.into_iter().zip([false, true]) {
        clients.spawn_finite(name, async move {
            retry(name, || async {
                Producer::start(clients, topic, name, bumps_epochs).await?.run(ledger).await
            })
            .await;
            Ok(())
        });
    }
}

struct Producer {
    cluster: Cluster,
    topic: &'static str,
    name: &'static str,
    /// KIP-890: each transaction has its own epoch, and a write adds its partition.
    bumps_epochs: bool,
    answer_within: Duration,
    retry_time: Duration,
    id: i64,
    epoch: i16,
    /// Each transaction has one record in each partition, so they share this.
    sequence: i32,
}

impl Producer {
    async fn start(
        clients: &Clients,
        topic: &'static str,
        name: &'static str,
        bumps_epochs: bool,
    ) -> Result<Producer> {
        let cluster = clients.connect(Site::Main).await;
        let (answer_within, transaction_timeout_ms) = if clients.plan.has_heavy_packet_loss() {
            (USUAL_ANSWER_WITHIN, USUAL_TRANSACTION_TIMEOUT_MS)
        } else {
            (ANSWER_WITHIN, dice::pick(&TRANSACTION_TIMEOUTS_MS))
        };
        let request = InitProducerIdRequest {
            transactional_id: Some(name.into()),
            transaction_timeout_ms,
            ..Default::default()
        };
        let coordinator = cluster.coordinator(CoordinatorKind::Transaction, name).await?;
        let answer = coordinator.send_within(&request, answer_within).await?;
        check(answer.error_code)?;

        Ok(Producer {
            cluster,
            topic,
            name,
            bumps_epochs,
            answer_within,
            retry_time: RETRY_TIME_MIN
                .max(Duration::from_millis(transaction_timeout_ms.unsigned_abs().into())),
            id: answer.producer_id,
            epoch: answer.producer_epoch,
            sequence: 0,
        })
    }

    async fn run(mut self, ledger: &Ledger) -> Result<()> {
        while let Some(numbers) = ledger.next_transaction(PARTITIONS.len()) {
            tracing::debug!(
                "{} writes {numbers:?} as {} in epoch {}",
                self.name,
                self.id,
                self.epoch
            );
            if !self.bumps_epochs {
                self.insist(|| timed("transaction: AddPartitionsToTxn", self.add_partitions()))
                    .await?;
            }
            for (partition, number) in PARTITIONS.into_iter().zip(&numbers) {
                let step = if self.bumps_epochs {
                    "transaction: first produce"
                } else {
                    "transaction: produce"
                };
                self.insist(|| timed(step, self.write(partition, *number))).await?;
                pause().await;
            }
            ensure!(!dice::one_in(20), "it crashes in a transaction");

            if dice::one_in(4) {
                self.end(false).await?;
                history::count("aborts");
            } else {
                ledger.allow(&numbers);
                timed("transaction: EndTxn", self.end(true)).await?;
                numbers.iter().for_each(|number| ledger.confirm(*number));
            }
            pause().await;
        }
        Ok(())
    }

    async fn add_partitions(&self) -> Result<()> {
        let request = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: self.name.into(),
            v3_and_below_producer_id: self.id,
            v3_and_below_producer_epoch: self.epoch,
            v3_and_below_topics: vec![AddPartitionsToTxnTopic {
                name: self.topic.into(),
                partitions: PARTITIONS.into(),
            }],
            ..Default::default()
        };
        let answer =
            self.coordinator().await?.send_version(&request, 3, self.answer_within).await?;
        let results = &answer.results_by_topic_v3_and_below[0].results_by_partition;
        results.iter().try_for_each(|result| check(result.partition_error_code))
    }

    async fn write(&self, index: i32, number: u64) -> Result<()> {
        let now = Timestamp(self.cluster.env().clock.wall_ms());
        let batch = BatchBuilder::new(Codec::None)
            .producer(ProducerId(self.id), ProducerEpoch(self.epoch), self.sequence)
            .transactional()
            .push(now, None, Some(number.to_string().as_bytes()), &[])
            .build()?;
        let partition_data = vec![PartitionProduceData { index, records: Some(batch) }];
        let request = ProduceRequest {
            transactional_id: Some(self.name.into()),
            acks: -1,
            timeout_ms: 3_000,
            topic_data: vec![TopicProduceData {
                name: self.topic.into(),
                partition_data,
                ..Default::default()
            }],
        };

        let version = if self.bumps_epochs { 12 } else { 11 };
        let leader = kafka::leader(&self.cluster, self.topic, index).await?;
        let answer = leader.send_version(&request, version, self.answer_within).await?;
        check(answer.responses[0].partition_responses[0].error_code)
    }

    async fn end(&mut self, committed: bool) -> Result<()> {
        let request = EndTxnRequest {
            transactional_id: self.name.into(),
            producer_id: self.id,
            producer_epoch: self.epoch,
            committed,
        };
        let version = if self.bumps_epochs { 5 } else { 4 };
        let attempt = || async {
            let answer = self
                .coordinator()
                .await?
                .send_version(&request, version, self.answer_within)
                .await?;
            check(answer.error_code).map(|()| answer)
        };

        if self.bumps_epochs {
            self.epoch = self.insist(attempt).await?.producer_epoch;
        } else {
            // In the old protocol, a late first attempt would end the next transaction (KAFKA-17754). So the producer starts anew.
            attempt().await?;
            self.sequence += 1;
        }
        Ok(())
    }

    async fn coordinator(&self) -> Result<Connection> {
        Ok(self.cluster.coordinator(CoordinatorKind::Transaction, self.name).await?)
    }

    /// Repeats a request with fresh metadata, as real clients do, unless its error is final.
    async fn insist<T, F: Future<Output = Result<T>>>(&self, attempt: impl Fn() -> F) -> Result<T> {
        let deadline = Deadline::after(self.retry_time);
        while !deadline.has_passed() {
            match attempt().await {
                Ok(answer) => return Ok(answer),
                Err(error) if is_final(&error) => return Err(error),
                Err(error) => tracing::debug!("{} repeats a request: {error}", self.name),
            }
            self.cluster.forget_topic(self.topic);
            self.cluster.forget_coordinator(CoordinatorKind::Transaction, self.name);
            sleep(dice::ms(10..=200)).await;
        }
        attempt().await
    }
}

fn is_final(error: &anyhow::Error) -> bool {
    error.downcast_ref::<ErrorCode>().is_some_and(|code| !code.is_retriable())
}
