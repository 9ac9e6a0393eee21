//! Kafka: an idempotent producer for each partition, one with `acks=1` that makes logs diverge, and
//! consumers.
//!
//! Each confirmed record has to arrive once and in its order. Producers and consumers have to agree
//! on the record at each offset. One consumer begins only at the end of the run, so with tiers it
//! reads from the bucket. Another reads from the mirror.

use std::collections::BTreeMap;

use anyhow::Result;
use client::{Acks, Admin, ConfigChange, ConfigResource, NewRecord, Producer, ProducerOptions};
use env::clock::sleep;
use parking_lot::Mutex;
use records::Offset;

use super::clients::{Clients, leak, spawn};
use super::connection::random_pause;
use super::kafka;
use super::mirror;
use super::tracker::{DeliveryTracker, Guarantee};
use crate::plan::Site;
use crate::random;

const TOPIC: &str = "orders";

/// Begins the values that may be lost or repeated.
const ACKS_ONE_PREFIX: &str = "acks=1 ";

struct TrackedPartition {
    index: i32,
    tracker: &'static DeliveryTracker,
    /// The value at each offset, as some client has learnt it first.
    values: Mutex<BTreeMap<Offset, Vec<u8>>>,
}

impl TrackedPartition {
    /// Records the value at `offset`. Panics if a client has seen another value there.
    fn check_value_at(&self, offset: Offset, value: &[u8]) {
        let is_same = self
            .values
            .lock()
            .entry(offset)
            .or_insert_with(|| value.to_vec())
            == value;
        assert!(
            is_same,
            "partition {} has had two records at offset {offset}",
            self.index
        );
    }

    /// Whether the producers have stopped, and no client has seen a record at or after `offset`.
    fn ends_before(&self, offset: Offset) -> bool {
        self.tracker.is_closed() && self.values.lock().range(offset..).next().is_none()
    }
}

/// Runs the Kafka workload of every seed: an idempotent producer for each partition, and a consumer
/// that checks order and offsets. The seed may add an idle topic, a mirror, a producer with
/// `acks=1`, and changes of the topic's settings.
pub(super) async fn run(clients: &'static Clients) -> Result<()> {
    let partition_count = random::pick(&[1, 3, 6]);
    let partitions = leak(Vec::from_iter((0..partition_count).map(|index| {
        TrackedPartition {
            index,
            tracker: clients.add_tracker("kafka", Guarantee::ExactlyOnceInOrder),
            values: Mutex::default(),
        }
    })));
    let cluster = clients.create_topic(TOPIC, partition_count, &[]).await?;

    if random::one_in(3) {
        clients.create_topic("idle", 3, &[]).await?;
    }
    if clients.plan.has_mirror {
        mirror::create(clients).await?;
        clients.spawn_awaited("the mirror", async {
            verify_offsets(clients, Site::Mirror, partitions).await;
            // Promoting the mirror stops the copying, so it would miss what other workloads produce
            // later.
            clients.wait_for_other_tasks().await;
            mirror::promote(clients).await;
            Ok(())
        });
    }
    for partition in partitions {
        clients.spawn_awaited("a producer", produce(clients, partition, partition_count));
    }
    if random::one_in(2) {
        spawn(produce_with_acks_one(clients, partitions));
    }
    if random::one_in(2) {
        spawn(reconfigure(clients, partitions[0].tracker));
    }
    clients.spawn_awaited("the late consumer", async {
        partitions[0].tracker.wait_until_closed().await;
        verify_offsets(clients, Site::Main, partitions).await;
        Ok(())
    });

    let mut consumer = kafka::new_consumer(&cluster, TOPIC).await;
    loop {
        for record in kafka::poll(&mut consumer).await {
            let partition = &partitions[usize::try_from(record.partition)?];
            let value = kafka::record_value(&record);
            partition.check_value_at(record.offset, value);
            // Records with `acks=1` may be lost or repeated, so they are not tracked.
            if !value.starts_with(ACKS_ONE_PREFIX.as_bytes()) {
                partition.tracker.record_received(value);
            }
        }
    }
}

/// Reads the topic from its start at `site`, and checks that the offsets have no gaps and have the
/// values that other clients saw. Ends at the last known offset, after the producers have stopped.
async fn verify_offsets(clients: &Clients, site: Site, partitions: &[TrackedPartition]) {
    let mut consumer = kafka::new_consumer(&clients.connect(site).await, TOPIC).await;
    let mut next_offsets = vec![Offset::ZERO; partitions.len()];

    while !partitions
        .iter()
        .zip(&next_offsets)
        .all(|(partition, offset)| partition.ends_before(*offset))
    {
        for record in kafka::poll(&mut consumer).await {
            let index = record.partition.unsigned_abs() as usize;
            assert_eq!(
                record.offset, next_offsets[index],
                "the offsets of partition {index} jump at {site:?}"
            );
            partitions[index].check_value_at(record.offset, kafka::record_value(&record));
            next_offsets[index] = record.offset.next();
        }
    }
}

/// Produces to one partition without waiting for acknowledgements, and records the offset of each.
/// The pauses grow with `producer_count`, so that the total load stays the same.
async fn produce(
    clients: &Clients,
    partition: &'static TrackedPartition,
    producer_count: i32,
) -> Result<()> {
    let producer = clients.new_producer().await;

    while let Some(message_id) = partition.tracker.next_message_id() {
        let record = NewRecord::new(TOPIC, message_id.to_string()).to_partition(partition.index);
        let delivery = kafka::send(&producer, record).await;
        spawn(async move {
            if let Some(offset) = delivery.wait().await?.offset {
                partition.check_value_at(offset, message_id.to_string().as_bytes());
            }
            partition.tracker.record_acknowledged(message_id);
            Ok(())
        });
        sleep(random::millis(
            1..=random::pick(&[5, 400 * u64::try_from(producer_count)?]),
        ))
        .await;
    }
    Ok(producer.flush().await?)
}

/// Produces untracked records with `acks=1` and ignores errors. A failover can lose such records,
/// which makes replicas diverge and truncate.
async fn produce_with_acks_one(clients: &Clients, partitions: &[TrackedPartition]) -> Result<()> {
    let options = ProducerOptions {
        acks: Acks::Leader,
        idempotent: false,
        ..ProducerOptions::default()
    };
    let producer = Producer::new(&clients.connect(Site::Main).await, options);

    while !partitions[0].tracker.is_closed() {
        for partition in partitions {
            // A large record bypasses the journal.
            let padding = " ".repeat(if random::one_in(50) { 40_000 } else { 0 });
            let value = format!("{ACKS_ONE_PREFIX}{}{padding}", random::next_u64());
            _ = producer
                .send(NewRecord::new(TOPIC, value).to_partition(partition.index))
                .await;
        }
        random_pause().await;
    }
    Ok(())
}

/// Keeps changing topic settings that must not affect the records, as an operator would. A change
/// may fail during a fault.
async fn reconfigure(clients: &Clients, tracker: &DeliveryTracker) -> Result<()> {
    let admin = Admin::new(&clients.connect(Site::Main).await);

    while !tracker.is_closed() {
        let (name, values) = random::pick(&[
            ("leader.replication.throttled.replicas", ["*", ""]),
            ("follower.replication.throttled.replicas", ["*", ""]),
            ("segment.ms", ["300", "60000"]),
            ("sync.replicas", ["all", "majority"]),
        ]);
        let change = ConfigChange::Set(random::pick(&values).to_owned());
        _ = admin
            .alter_configs(&ConfigResource::topic(TOPIC), &[(name, change)])
            .await;
        random_pause().await;
    }
    Ok(())
}
