//! Kafka: an idempotent producer for each partition, one with `acks=1` that makes logs diverge, and a consumer.
//!
//! Each confirmed record has to arrive once, in its order, and at the offset that its producer was told.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use client::{
    Acks, Admin, ClientOptions, Cluster, ConfigChange, ConfigResource, ConsumedRecord, Consumer,
    ConsumerOptions, NewRecord, NewTopic, OffsetSpec, Producer, ProducerOptions,
};
use env::Env;
use env::clock::sleep;
use parking_lot::Mutex;
use records::Offset;

use super::ledger::Ledger;
use crate::{dice, history};

pub(crate) const TOPIC: &str = "orders";

/// Begins the values that may be lost or repeated.
const UNSAFE: &str = "acks=1 ";

pub(crate) struct LogHistory {
    pub(super) ledger: Arc<Ledger>,
    partitions: Vec<Mutex<PartitionHistory>>,
}

#[derive(Default)]
struct PartitionHistory {
    /// All values that the consumer has read, by offset.
    read: Vec<Vec<u8>>,
    last_read: u64,
    /// The offset of each number, as the producer or the consumer has learnt it first.
    offsets: BTreeMap<u64, Offset>,
}

impl PartitionHistory {
    fn place(&mut self, number: u64, offset: Offset) {
        assert_eq!(
            *self.offsets.entry(number).or_insert(offset),
            offset,
            "record {number} is not where it was confirmed"
        );
    }
}

impl LogHistory {
    /// The values of each partition.
    pub(crate) fn read(&self) -> Vec<Vec<Vec<u8>>> {
        self.partitions.iter().map(|partition| partition.lock().read.clone()).collect()
    }

    fn receive(&self, record: &ConsumedRecord) {
        let mut partition = self.partitions[record.partition.unsigned_abs() as usize].lock();
        assert_eq!(
            usize::try_from(record.offset.0),
            Ok(partition.read.len()),
            "the offsets of partition {} jump",
            record.partition
        );
        let value = record.value.as_deref().unwrap_or_default();
        partition.read.push(value.to_vec());
        if value.starts_with(UNSAFE.as_bytes()) {
            return;
        }

        let Some(number) = self.ledger.receive(value) else { panic!("{record:?} is stored twice") };
        assert!(
            number > partition.last_read,
            "{record:?} comes after record {}",
            partition.last_read
        );
        partition.last_read = number;
        partition.place(number, record.offset);
    }
}

pub(super) fn start(env: Env, bootstrap: String) -> Arc<LogHistory> {
    let partitions = (0..dice::pick(&[1, 3, 6])).map(|_| Mutex::default()).collect();
    let log = Arc::new(LogHistory { ledger: Ledger::new("kafka"), partitions });
    spawn_client(run(env, bootstrap, log.clone()));
    log
}

/// A client that gives up ends the run.
fn spawn_client(client: impl Future<Output = Result<()>> + Send + 'static) {
    env::spawn(async {
        if let Err(error) = client.await {
            history::end(Err(error.context("a Kafka client has given up")));
        }
    });
}

async fn run(env: Env, bootstrap: String, log: Arc<LogHistory>) -> Result<()> {
    let options = ClientOptions {
        connect_timeout: Duration::from_secs(2),
        request_timeout: Duration::from_secs(4),
        ..ClientOptions::named("sim")
    };
    let connect = || Cluster::connect(&env, &bootstrap, options.clone());

    let cluster = connect().await?;
    let count = i32::try_from(log.partitions.len())?;
    let topic = NewTopic {
        name: TOPIC.to_owned(),
        partitions: Some(count),
        replication_factor: Some(3),
        configs: Default::default(),
    };
    Admin::new(&cluster).create_topic(&topic, false).await?;
    cluster.topic_or_create(TOPIC).await?;

    for partition in 0..count {
        spawn_client(produce(connect().await?, log.clone(), partition));
    }
    if dice::one_in(2) {
        spawn_client(produce_unsafely(connect().await?, count));
    }
    if dice::one_in(2) {
        spawn_client(reconfigure(connect().await?));
    }

    let mut consumer = Consumer::new(&cluster, ConsumerOptions::default());
    consumer.assign_topic(TOPIC, OffsetSpec::Exact(Offset::ZERO)).await?;
    loop {
        match consumer.poll(Duration::from_millis(500)).await {
            Ok(records) => records.iter().for_each(|record| log.receive(record)),
            Err(error) => history::note(&format!("Kafka's consumer tries again: {error}")),
        }
        sleep(dice::ms(1..=100)).await;
    }
}

async fn produce(cluster: Cluster, log: Arc<LogHistory>, partition: i32) -> Result<()> {
    let options = ProducerOptions {
        delivery_timeout: Duration::from_secs(600),
        ..ProducerOptions::default()
    };
    let producer = Producer::new(&cluster, options);

    while let Some(number) = log.ledger.next() {
        let record = NewRecord::new(TOPIC, number.to_string()).to_partition(partition);
        let delivery = match producer.send(record).await {
            // It has found no node in time.
            Err(error) if error.is_retriable() => {
                sleep(dice::ms(100..=500)).await;
                continue;
            }
            outcome => outcome?,
        };
        let own = log.clone();
        spawn_client(async move {
            if let Some(offset) = delivery.wait().await?.offset {
                own.partitions[partition.unsigned_abs() as usize].lock().place(number, offset);
            }
            own.ledger.confirm(number);
            Ok(())
        });
        sleep(dice::ms(1..=dice::pick(&[5, 300 * log.partitions.len() as u64]))).await;
    }
    Ok(producer.flush().await?)
}

async fn produce_unsafely(cluster: Cluster, count: i32) -> Result<()> {
    let options =
        ProducerOptions { acks: Acks::Leader, idempotent: false, ..ProducerOptions::default() };
    let producer = Producer::new(&cluster, options);
    loop {
        for partition in 0..count {
            _ = producer
                .send(
                    NewRecord::new(TOPIC, format!("{UNSAFE}{}", dice::number()))
                        .to_partition(partition),
                )
                .await;
        }
        sleep(dice::ms(1..=400)).await;
    }
}

/// Changes settings that must not affect the records, as an operator would.
async fn reconfigure(cluster: Cluster) -> Result<()> {
    let admin = Admin::new(&cluster);
    loop {
        let (name, values) = dice::pick(&[
            ("leader.replication.throttled.replicas", ["*", ""]),
            ("follower.replication.throttled.replicas", ["*", ""]),
            ("segment.ms", ["300", "60000"]),
        ]);
        let change = ConfigChange::Set(dice::pick(&values).to_owned());
        _ = admin.alter_configs(&ConfigResource::topic(TOPIC), &[(name, change)], false).await;
        sleep(dice::ms(1..=400)).await;
    }
}
