//! Kafka: an idempotent producer for each partition, one with `acks=1` that makes logs diverge, and consumers.
//!
//! Each confirmed record has to arrive once and in its order. Producers and consumers have to agree on the record at each offset.
//! One consumer begins only at the end of the run, so with tiers it reads from the bucket. Another reads from the mirror.

use std::collections::BTreeMap;

use anyhow::Result;
use client::{Acks, Admin, ConfigChange, ConfigResource, NewRecord, Producer, ProducerOptions};
use env::clock::sleep;
use parking_lot::Mutex;
use records::Offset;

use super::kafka;
use super::ledger::{Ledger, Promise};
use super::line::pause;
use super::{Clients, leak, mirror, spawn};
use crate::dice;
use crate::plan::Site;

const TOPIC: &str = "orders";

/// Begins the values that may be lost or repeated.
const UNSAFE: &str = "acks=1 ";

struct Partition {
    number: i32,
    ledger: &'static Ledger,
    /// The value at each offset, as some client has learnt it first.
    values: Mutex<BTreeMap<Offset, Vec<u8>>>,
}

impl Partition {
    fn place(&self, offset: Offset, value: &[u8]) {
        let is_same = self.values.lock().entry(offset).or_insert_with(|| value.to_vec()) == value;
        assert!(is_same, "partition {} has had two records at offset {offset}", self.number);
    }

    fn ends_before(&self, offset: Offset) -> bool {
        self.ledger.is_closed() && self.values.lock().range(offset..).next().is_none()
    }
}

pub(super) async fn run(clients: &'static Clients) -> Result<()> {
    let count = dice::pick(&[1, 3, 6]);
    let partitions = leak(Vec::from_iter((0..count).map(|number| Partition {
        number,
        ledger: clients.ledger("kafka", Promise::OnceInOrder),
        values: Mutex::default(),
    })));
    let cluster = clients.create_topic(TOPIC, count, &[]).await?;

    if dice::one_in(3) {
        clients.create_topic("idle", 3, &[]).await?;
    }
    if clients.plan.has_mirror {
        mirror::create(clients).await?;
        clients.spawn_finite("the mirror", async {
            compare(clients, Site::Mirror, partitions).await;
            // A promotion would leave out what the source takes later.
            clients.until_others_have_finished().await;
            mirror::promote(clients).await;
            Ok(())
        });
    }
    for partition in partitions {
        clients.spawn_finite("a producer", produce(clients, partition, count));
    }
    if dice::one_in(2) {
        spawn(produce_unsafely(clients, partitions));
    }
    if dice::one_in(2) {
        spawn(reconfigure(clients, partitions[0].ledger));
    }
    clients.spawn_finite("the late consumer", async {
        partitions[0].ledger.until_closed().await;
        compare(clients, Site::Main, partitions).await;
        Ok(())
    });

    let mut consumer = kafka::consumer(&cluster, TOPIC).await;
    loop {
        for record in kafka::poll(&mut consumer).await {
            let partition = &partitions[usize::try_from(record.partition)?];
            let value = kafka::body(&record);
            partition.place(record.offset, value);
            if !value.starts_with(UNSAFE.as_bytes()) {
                partition.ledger.receive(value);
            }
        }
    }
}

/// Reads every offset, up to the last that any client knows when the producers have stopped.
async fn compare(clients: &Clients, site: Site, partitions: &[Partition]) {
    let mut consumer = kafka::consumer(&clients.connect(site).await, TOPIC).await;
    let mut next = vec![Offset::ZERO; partitions.len()];

    while !partitions.iter().zip(&next).all(|(partition, next)| partition.ends_before(*next)) {
        for record in kafka::poll(&mut consumer).await {
            let number = record.partition.unsigned_abs() as usize;
            assert_eq!(
                record.offset, next[number],
                "the offsets of partition {number} jump at {site:?}"
            );
            partitions[number].place(record.offset, kafka::body(&record));
            next[number] = record.offset.next();
        }
    }
}

async fn produce(clients: &Clients, partition: &'static Partition, producers: i32) -> Result<()> {
    let producer = clients.producer().await;

    while let Some(number) = partition.ledger.next() {
        let record = NewRecord::new(TOPIC, number.to_string()).to_partition(partition.number);
        let delivery = kafka::send(&producer, record).await;
        spawn(async move {
            if let Some(offset) = delivery.wait().await?.offset {
                partition.place(offset, number.to_string().as_bytes());
            }
            partition.ledger.confirm(number);
            Ok(())
        });
        sleep(dice::ms(1..=dice::pick(&[5, 400 * u64::try_from(producers)?]))).await;
    }
    Ok(producer.flush().await?)
}

async fn produce_unsafely(clients: &Clients, partitions: &[Partition]) -> Result<()> {
    let options =
        ProducerOptions { acks: Acks::Leader, idempotent: false, ..ProducerOptions::default() };
    let producer = Producer::new(&clients.connect(Site::Main).await, options);

    while !partitions[0].ledger.is_closed() {
        for partition in partitions {
            // A large record bypasses the journal.
            let padding = " ".repeat(if dice::one_in(50) { 40_000 } else { 0 });
            let value = format!("{UNSAFE}{}{padding}", dice::number());
            _ = producer.send(NewRecord::new(TOPIC, value).to_partition(partition.number)).await;
        }
        pause().await;
    }
    Ok(())
}

/// Changes settings that must not affect the records, as an operator would.
async fn reconfigure(clients: &Clients, ledger: &Ledger) -> Result<()> {
    let admin = Admin::new(&clients.connect(Site::Main).await);

    while !ledger.is_closed() {
        let (name, values) = dice::pick(&[
            ("leader.replication.throttled.replicas", ["*", ""]),
            ("follower.replication.throttled.replicas", ["*", ""]),
            ("segment.ms", ["300", "60000"]),
        ]);
        let change = ConfigChange::Set(dice::pick(&values).to_owned());
        _ = admin.alter_configs(&ConfigResource::topic(TOPIC), &[(name, change)], false).await;
        pause().await;
    }
    Ok(())
}
