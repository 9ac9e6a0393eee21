//! What the workloads on Kafka's protocol have in common.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result};
use client::{
    Admin, ClientOptions, Cluster, Connection, ConsumedRecord, Consumer, ConsumerOptions, Delivery,
    Isolation, NewRecord, NewTopic, OffsetReset, OffsetSpec, Producer, ProducerOptions,
};
use env::clock::sleep;
use records::Offset;
use wire::ErrorCode;

use super::clients::Clients;
use super::connection::{random_pause, retry};
use super::tracker::DeliveryTracker;
use crate::plan::Site;
use crate::syncs::record_latency;
use crate::{history, random};

pub(super) const POLL_TIMEOUT: Duration = Duration::from_millis(500);

impl Clients {
    /// Connects a Kafka client to the main cluster or its mirror, and retries until that succeeds.
    pub(super) async fn connect(&self, site: Site) -> Cluster {
        let bootstrap = self.plan.bootstrap_servers(site);
        let options = ClientOptions {
            connect_timeout: Duration::from_secs(2),
            request_timeout: Duration::from_secs(4),
            ..ClientOptions::named("sim")
        };
        retry("a Kafka client", || async {
            Ok(Cluster::connect(&self.env, &bootstrap, options.clone()).await?)
        })
        .await
    }

    /// Creates a topic, and returns the client that has created it. The topic
    /// uses tiered storage if the plan has it. One topic in four bypasses the broker's write-ahead
    /// journal.
    pub(super) async fn create_topic(
        &self,
        name: &str,
        partitions: i32,
        settings: &[(&str, &str)],
    ) -> Result<Cluster> {
        let tiered_settings = [
            ("remote.storage.enable", "true"),
            ("local.retention.ms", "1000"),
            ("segment.ms", random::pick(&["200", "1000"])),
        ];
        let journal_setting =
            (random::one_in(4) && !self.plan.counts_syncs).then_some(&("journal.enable", "false"));
        let settings = settings
            .iter()
            .chain(tiered_settings.iter().filter(|_| self.plan.has_tiers))
            .chain(journal_setting);
        let topic = NewTopic {
            name: name.to_owned(),
            partitions: Some(partitions),
            replication_factor: Some(self.plan.replication_factor.try_into()?),
            configs: settings
                .map(|(key, value)| (key.to_string(), value.to_string()))
                .collect(),
        };

        let cluster = self.connect(Site::Main).await;
        Admin::new(&cluster).create_topic(&topic).await?;
        cluster.topic_or_create(name).await?;
        Ok(cluster)
    }

    /// Starts a consumer that reads a topic from its start after the producers have stopped. It has
    /// to get exactly the messages that the first consumer got, each once.
    pub(super) fn spawn_second_consumer(
        &'static self,
        site: Site,
        topic: &'static str,
        tracker: &'static DeliveryTracker,
    ) {
        self.spawn_awaited("the second consumer", async move {
            tracker.wait_until_closed().await;
            let mut consumer = new_consumer(&self.connect(site).await, topic).await;
            let mut message_ids = BTreeSet::new();

            while tracker.check_complete().is_err() || !tracker.has_delivered_exactly(&message_ids)
            {
                for record in poll(&mut consumer).await {
                    let message_id: u64 = str::from_utf8(record_value(&record))?.parse()?;
                    assert!(
                        message_ids.insert(message_id),
                        "{topic} has {message_id} twice at {site:?}"
                    );
                }
            }
            Ok(())
        });
    }

    /// An idempotent producer that outlasts every fault.
    pub(super) async fn new_producer(&self) -> Producer {
        let options = ProducerOptions {
            delivery_timeout: Duration::from_secs(600),
            ..ProducerOptions::default()
        };
        Producer::new(&self.connect(Site::Main).await, options)
    }

    /// Starts a producer that sends one message at a time until the workload ends, and reports each
    /// acknowledgement to the tracker. `make_record` builds a record from its body.
    pub(super) fn spawn_producer(
        &'static self,
        tracker: &'static DeliveryTracker,
        make_record: impl Fn(String) -> NewRecord + Send + 'static,
    ) {
        self.spawn_awaited("a producer", async move {
            let producer = self.new_producer().await;
            while let Some(message_id) = tracker.next_message_id() {
                let record = make_record(message_id.to_string());
                record_latency("Kafka produce", send(&producer, record).await.wait()).await?;
                tracker.record_acknowledged(message_id);
                random_pause().await;
            }
            Ok(())
        });
    }
}

pub(super) async fn send(producer: &Producer, record: NewRecord) -> Delivery {
    retry("a producer", || async {
        Ok(producer.send(record.clone()).await?)
    })
    .await
}

/// A consumer of committed records, at the start of a topic.
pub(super) async fn new_consumer(cluster: &Cluster, topic: &str) -> Consumer {
    retry("a consumer", || async {
        let options = ConsumerOptions {
            isolation: Isolation::ReadCommitted,
            reset: OffsetReset::Earliest,
            ..ConsumerOptions::default()
        };
        let mut consumer = Consumer::new(cluster, options);
        consumer
            .assign_topic(topic, OffsetSpec::Exact(Offset::ZERO))
            .await?;
        Ok(consumer)
    })
    .await
}

/// Polls after a random pause. Logs an error and returns no records, because faults make polls
/// fail.
pub(super) async fn poll(consumer: &mut Consumer) -> Vec<ConsumedRecord> {
    sleep(random::millis(1..=200)).await;
    consumer.poll(POLL_TIMEOUT).await.unwrap_or_else(|error| {
        history::log(&format!("a consumer tries again: {error}"));
        Vec::new()
    })
}

/// Passes each committed record of a topic to the tracker.
pub(super) async fn consume(cluster: &Cluster, topic: &str, tracker: &DeliveryTracker) -> ! {
    let mut consumer = new_consumer(cluster, topic).await;
    loop {
        for record in poll(&mut consumer).await {
            tracker.record_received(record_value(&record));
        }
    }
}

pub(super) fn record_value(record: &ConsumedRecord) -> &[u8] {
    record.value.as_deref().unwrap_or_default()
}

pub(super) async fn connect_to_leader(
    cluster: &Cluster,
    topic: &str,
    partition: i32,
) -> Result<Connection> {
    let node = cluster
        .topic(topic)
        .await?
        .partition(partition)
        .and_then(|metadata| metadata.leader);
    Ok(cluster
        .connect_to_node(node.context("the partition has no leader")?)
        .await?)
}

pub(super) fn check_error_code(error_code: i16) -> Result<()> {
    Ok(ErrorCode::from_wire(error_code).ok()?)
}
