//! Kafka's transactions over two partitions, in the old protocol or the new. The producer commits,
//! aborts or crashes.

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

use super::clients::Clients;
use super::connection::{random_pause, retry};
use super::kafka::{self, check_error_code};
use super::tracker::{DeliveryTracker, Guarantee};
use crate::plan::Site;
use crate::syncs::record_latency;
use crate::{history, random};

const TOPIC: &str = "payments";
const PARTITIONS: [i32; 2] = [0, 1];
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
const TRANSACTION_TIMEOUTS_MS: [i32; 2] = [1_000, 10_000];
/// A request is repeated for at least as long as its transaction can last.
const RETRY_TIME_MIN: Duration = Duration::from_secs(10);

/// Kafka's defaults. Under heavy packet loss, one request takes seconds, so the short times above
/// would fail every transaction.
const DEFAULT_REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const DEFAULT_TRANSACTION_TIMEOUT_MS: i32 = 60_000;

/// Runs two transactional producers, and checks with `read_committed` consumers that exactly the
/// committed transactions arrive, also in the mirror.
pub(super) async fn run(clients: &'static Clients) -> Result<()> {
    let tracker = clients.add_tracker("transactions", Guarantee::ExactlyOnce);
    let cluster = clients.create_topic(TOPIC, 2, &[]).await?;

    spawn_producers(clients, TOPIC, ["teller", "cashier"], tracker);

    clients.spawn_second_consumer(Site::Main, TOPIC, tracker);
    if clients.plan.has_mirror {
        clients.spawn_second_consumer(Site::Mirror, TOPIC, tracker);
    }
    kafka::consume(&cluster, TOPIC, tracker).await
}

/// Starts two transactional producers on a topic with two partitions: one with the old transaction
/// protocol, and one with that of KIP-890. Each restarts after an error.
pub(super) fn spawn_producers(
    clients: &'static Clients,
    topic: &'static str,
    names: [&'static str; 2],
    tracker: &'static DeliveryTracker,
) {
    for (name, protocol) in names.into_iter().zip([TxnProtocol::V1, TxnProtocol::V2]) {
        clients.spawn_awaited(name, async move {
            retry(name, || async {
                Producer::start(clients, topic, name, protocol)
                    .await?
                    .run(tracker)
                    .await
            })
            .await;
            Ok(())
        });
    }
}

/// The version of Kafka's transaction protocol.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TxnProtocol {
    V1,
    /// KIP-890: each transaction has its own epoch, and a write adds its partition.
    V2,
}

struct Producer {
    cluster: Cluster,
    topic: &'static str,
    transactional_id: &'static str,
    protocol: TxnProtocol,
    request_timeout: Duration,
    retry_time: Duration,
    producer_id: i64,
    epoch: i16,
    /// Each transaction has one record in each partition, so they share this.
    sequence: i32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Commit,
    Abort,
}

impl Producer {
    /// Connects and sends InitProducerId, which fences any earlier producer with this transactional
    /// id.
    async fn start(
        clients: &Clients,
        topic: &'static str,
        transactional_id: &'static str,
        protocol: TxnProtocol,
    ) -> Result<Producer> {
        let cluster = clients.connect(Site::Main).await;
        let (request_timeout, transaction_timeout_ms) = if clients.plan.has_heavy_packet_loss() {
            (DEFAULT_REQUEST_TIMEOUT, DEFAULT_TRANSACTION_TIMEOUT_MS)
        } else {
            (REQUEST_TIMEOUT, random::pick(&TRANSACTION_TIMEOUTS_MS))
        };
        let request = InitProducerIdRequest {
            transactional_id: Some(transactional_id.into()),
            transaction_timeout_ms,
            ..Default::default()
        };
        let coordinator = cluster
            .connect_to_coordinator(CoordinatorKind::Transaction, transactional_id)
            .await?;
        let response = coordinator
            .send_with_timeout(&request, request_timeout)
            .await?;
        check_error_code(response.error_code)?;

        Ok(Producer {
            cluster,
            topic,
            transactional_id,
            protocol,
            request_timeout,
            retry_time: RETRY_TIME_MIN.max(Duration::from_millis(
                transaction_timeout_ms.unsigned_abs().into(),
            )),
            producer_id: response.producer_id,
            epoch: response.producer_epoch,
            sequence: 0,
        })
    }

    /// Writes one record to each partition in each transaction, until the workload ends. Commits
    /// most transactions, aborts some, and sometimes crashes on purpose.
    async fn run(mut self, tracker: &DeliveryTracker) -> Result<()> {
        while let Some(message_ids) = tracker.next_transaction(PARTITIONS.len()) {
            tracing::debug!(
                "{} writes {message_ids:?} as {} in epoch {}",
                self.transactional_id,
                self.producer_id,
                self.epoch
            );
            if self.protocol == TxnProtocol::V1 {
                self.with_retries(|| {
                    record_latency("transaction: AddPartitionsToTxn", self.add_partitions())
                })
                .await?;
            }
            for (partition, message_id) in PARTITIONS.into_iter().zip(&message_ids) {
                let latency_name = if self.protocol == TxnProtocol::V2 {
                    "transaction: first produce"
                } else {
                    "transaction: produce"
                };
                self.with_retries(|| {
                    record_latency(latency_name, self.produce(partition, *message_id))
                })
                .await?;
                random_pause().await;
            }
            ensure!(!random::one_in(20), "it crashes in a transaction");

            if random::one_in(4) {
                self.end_transaction(Outcome::Abort).await?;
                history::increment("aborts");
            } else {
                tracker.record_commit_request(&message_ids);
                record_latency("transaction: EndTxn", self.end_transaction(Outcome::Commit))
                    .await?;
                message_ids
                    .iter()
                    .for_each(|message_id| tracker.record_acknowledged(*message_id));
            }
            random_pause().await;
        }
        Ok(())
    }

    async fn add_partitions(&self) -> Result<()> {
        let request = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: self.transactional_id.into(),
            v3_and_below_producer_id: self.producer_id,
            v3_and_below_producer_epoch: self.epoch,
            v3_and_below_topics: vec![AddPartitionsToTxnTopic {
                name: self.topic.into(),
                partitions: PARTITIONS.into(),
            }],
            ..Default::default()
        };
        let response = self
            .coordinator()
            .await?
            .send_version(&request, 3, self.request_timeout)
            .await?;
        let results = &response.results_by_topic_v3_and_below[0].results_by_partition;
        results
            .iter()
            .try_for_each(|result| check_error_code(result.partition_error_code))
    }

    /// Sends one transactional record to a partition's leader. The message's id is its value.
    async fn produce(&self, partition_index: i32, message_id: u64) -> Result<()> {
        let now = Timestamp(self.cluster.env().clock.wall_ms());
        let batch = BatchBuilder::new(Codec::None)
            .producer(
                ProducerId(self.producer_id),
                ProducerEpoch(self.epoch),
                self.sequence,
            )
            .transactional()
            .push(now, None, Some(message_id.to_string().as_bytes()), &[])
            .build()?;
        let partition_data = vec![PartitionProduceData {
            index: partition_index,
            records: Some(batch),
        }];
        let request = ProduceRequest {
            transactional_id: Some(self.transactional_id.into()),
            acks: -1,
            timeout_ms: 3_000,
            topic_data: vec![TopicProduceData {
                name: self.topic.into(),
                partition_data,
                ..Default::default()
            }],
        };

        let version = if self.protocol == TxnProtocol::V2 {
            12
        } else {
            11
        };
        let leader = kafka::connect_to_leader(&self.cluster, self.topic, partition_index).await?;
        let response = leader
            .send_version(&request, version, self.request_timeout)
            .await?;
        check_error_code(response.responses[0].partition_responses[0].error_code)
    }

    /// Sends EndTxn, and prepares the epoch or the sequence number of the next transaction.
    async fn end_transaction(&mut self, outcome: Outcome) -> Result<()> {
        let request = EndTxnRequest {
            transactional_id: self.transactional_id.into(),
            producer_id: self.producer_id,
            producer_epoch: self.epoch,
            committed: outcome == Outcome::Commit,
        };
        let version = if self.protocol == TxnProtocol::V2 {
            5
        } else {
            4
        };
        let attempt = || async {
            let response = self
                .coordinator()
                .await?
                .send_version(&request, version, self.request_timeout)
                .await?;
            check_error_code(response.error_code).map(|()| response)
        };

        if self.protocol == TxnProtocol::V2 {
            self.epoch = self.with_retries(attempt).await?.producer_epoch;
        } else {
            // No retry: in the old protocol, a late first attempt would end the next transaction
            // (KAFKA-17754). After an error, the producer starts anew.
            attempt().await?;
            self.sequence += 1;
        }
        Ok(())
    }

    async fn coordinator(&self) -> Result<Connection> {
        Ok(self
            .cluster
            .connect_to_coordinator(CoordinatorKind::Transaction, self.transactional_id)
            .await?)
    }

    /// Repeats a request with fresh metadata, as real clients do, until it succeeds, its error is
    /// not retriable, or the retry time is over.
    async fn with_retries<T, F: Future<Output = Result<T>>>(
        &self,
        attempt: impl Fn() -> F,
    ) -> Result<T> {
        let deadline = Deadline::after(self.retry_time);
        while !deadline.has_passed() {
            match attempt().await {
                Ok(response) => return Ok(response),
                Err(error) if is_fatal(&error) => return Err(error),
                Err(error) => {
                    tracing::debug!("{} repeats a request: {error}", self.transactional_id);
                }
            }
            self.cluster.invalidate_topic(self.topic);
            self.cluster
                .invalidate_coordinator(CoordinatorKind::Transaction, self.transactional_id);
            sleep(random::millis(10..=200)).await;
        }
        attempt().await
    }
}

fn is_fatal(error: &anyhow::Error) -> bool {
    error
        .downcast_ref::<ErrorCode>()
        .is_some_and(|code| !code.is_retriable())
}
