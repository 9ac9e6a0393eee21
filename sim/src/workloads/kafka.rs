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

use super::Clients;
use super::ledger::Ledger;
use super::line::{pause, retry};
use crate::plan::Site;
use crate::syncs::timed;
use crate::{dice, history};

pub(super) const POLL_WAIT: Duration = Duration::from_millis(500);

impl Clients {
    pub(super) async fn connect(&self, site: Site) -> Cluster {
        let bootstrap = self.plan.bootstrap(site);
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

    /// Returns the client that has created it.
    pub(super) async fn create_topic(
        &self,
        name: &str,
        partitions: i32,
        settings: &[(&str, &str)],
    ) -> Result<Cluster> {
        let tiered = [
            ("remote.storage.enable", "true"),
            ("local.retention.ms", "1000"),
            ("segment.ms", dice::pick(&["200", "1000"])),
        ];
        let unjournaled =
            (dice::one_in(4) && !self.plan.counts_syncs).then_some(&("journal.enable", "false"));
        let settings =
            settings.iter().chain(tiered.iter().filter(|_| self.plan.has_tiers)).chain(unjournaled);
        let topic = NewTopic {
            name: name.to_owned(),
            partitions: Some(partitions),
            replication_factor: Some(3),
            configs: settings.map(|(key, value)| (key.to_string(), value.to_string())).collect(),
        };

        let cluster = self.connect(Site::Main).await;
        Admin::new(&cluster).create_topic(&topic, false).await?;
        cluster.topic_or_create(name).await?;
        Ok(cluster)
    }

    /// Starts a consumer that reads a topic again at the end of the run. It has to get what the first one got.
    pub(super) fn spawn_rereader(
        &'static self,
        site: Site,
        topic: &'static str,
        ledger: &'static Ledger,
    ) {
        self.spawn_finite("the second consumer", async move {
            ledger.until_closed().await;
            let mut consumer = consumer(&self.connect(site).await, topic).await;
            let mut read = BTreeSet::new();

            while ledger.check_complete().is_err() || !ledger.has_delivered_exactly(&read) {
                for record in poll(&mut consumer).await {
                    let number: u64 = str::from_utf8(body(&record))?.parse()?;
                    assert!(read.insert(number), "{topic} has {number} twice at {site:?}");
                }
            }
            Ok(())
        });
    }

    /// An idempotent producer that outlasts every fault.
    pub(super) async fn producer(&self) -> Producer {
        let options = ProducerOptions {
            delivery_timeout: Duration::from_secs(600),
            ..ProducerOptions::default()
        };
        Producer::new(&self.connect(Site::Main).await, options)
    }

    /// Starts a producer that sends one message after the other. `record` gets its body.
    pub(super) fn spawn_producer(
        &'static self,
        ledger: &'static Ledger,
        record: impl Fn(String) -> NewRecord + Send + 'static,
    ) {
        self.spawn_finite("a producer", async move {
            let producer = self.producer().await;
            while let Some(number) = ledger.next() {
                let record = record(number.to_string());
                timed("Kafka produce", send(&producer, record).await.wait()).await?;
                ledger.confirm(number);
                pause().await;
            }
            Ok(())
        });
    }
}

pub(super) async fn send(producer: &Producer, record: NewRecord) -> Delivery {
    retry("a producer", || async { Ok(producer.send(record.clone()).await?) }).await
}

/// A consumer of committed records, at the start of a topic.
pub(super) async fn consumer(cluster: &Cluster, topic: &str) -> Consumer {
    retry("a consumer", || async {
        let options = ConsumerOptions {
            isolation: Isolation::ReadCommitted,
            reset: OffsetReset::Earliest,
            ..ConsumerOptions::default()
        };
        let mut consumer = Consumer::new(cluster, options);
        consumer.assign_topic(topic, OffsetSpec::Exact(Offset::ZERO)).await?;
        Ok(consumer)
    })
    .await
}

pub(super) async fn poll(consumer: &mut Consumer) -> Vec<ConsumedRecord> {
    sleep(dice::ms(1..=200)).await;
    consumer.poll(POLL_WAIT).await.unwrap_or_else(|error| {
        history::note(&format!("a consumer tries again: {error}"));
        Vec::new()
    })
}

/// Passes each committed record of a topic to the ledger.
pub(super) async fn consume(cluster: &Cluster, topic: &str, ledger: &Ledger) -> ! {
    let mut consumer = consumer(cluster, topic).await;
    loop {
        for record in poll(&mut consumer).await {
            ledger.receive(body(&record));
        }
    }
}

pub(super) fn body(record: &ConsumedRecord) -> &[u8] {
    record.value.as_deref().unwrap_or_default()
}

pub(super) async fn leader(cluster: &Cluster, topic: &str, partition: i32) -> Result<Connection> {
    let node = cluster.topic(topic).await?.partition(partition).and_then(|it| it.leader);
    Ok(cluster.node(node.context("the partition has no leader")?).await?)
}

pub(super) fn check(error_code: i16) -> Result<()> {
    Ok(ErrorCode::from_wire(error_code).ok()?)
}
