//! A node with a damaged partition finds the damage, does not serve damaged records, and keeps
//! serving all others.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use broker::append::{Acks, append, wait_for_acks};
use broker::error::PartitionReadError;
use broker::{Broker, Partition, TopicRef};
use env::sim::Sim;
use records::Offset;

use crate::{batch, broker, config, create, fetch};

const SEGMENT: &str = "/data/t-0/00000000000000000000.log";
const INTERVAL: Duration = Duration::from_secs(3600);

async fn start(sim: &Sim) -> Arc<Broker> {
    let interval = INTERVAL.as_millis().to_string();
    let config = config(&[("log.dirs", "/data"), ("log.scrub.interval.ms", &interval)]);
    Broker::start(sim.env(), config, Vec::new())
        .await
        .expect("the node starts")
}

/// Starts a node with a topic of four records, each in a batch of its own. Also returns the
/// position of the third batch in the segment.
async fn filled(sim: &Sim) -> (Arc<Broker>, Arc<Partition>, u64) {
    let broker = start(sim).await;
    create(&broker, "t", 1, &[]).await;
    let partition = partition(&broker);
    for _ in 0..4 {
        write(&broker, &partition).await;
    }

    // The test damages the segment, so the records must be in it and not only in the journal.
    partition
        .log()
        .expect("it opens")
        .sync()
        .expect("the disk is sound");
    let third = 2 * fetch(&partition, Offset(0), 1)
        .expect("readable")
        .slice
        .len() as u64;
    (broker, partition, third)
}

fn partition(broker: &Broker) -> Arc<Partition> {
    let topic = broker
        .topic(TopicRef::Name("t"))
        .expect("the topic is there");
    topic.leader_partition(0).expect("the partition is there")
}

async fn write(broker: &Broker, partition: &Arc<Partition>) {
    let appended = append(partition, &batch(broker, &["value"]), Acks::All, None).expect("taken");
    wait_for_acks(partition, appended.end_offset, appended.epoch)
        .await
        .expect("taken, so acknowledged");
}

/// Waits until the damage is quarantined, and checks that only the damaged record is unreadable.
async fn expect_quarantined(broker: &Broker, partition: &Arc<Partition>) {
    let known = || partition.log().expect("it opens").damaged_ranges();
    for _ in 0..3000 {
        if !known().is_empty() {
            break;
        }
        env::clock::sleep(Duration::from_millis(10)).await;
    }

    let ranges: Vec<_> = known()
        .iter()
        .map(|range| (range.start_offset.0, range.end_offset.0))
        .collect();
    assert_eq!(ranges, [(2, 3)]);
    let read = |from| fetch(partition, Offset(from), 1 << 20);
    assert_eq!(read(0).expect("readable").slice.next_offset, Offset(2));
    assert!(matches!(read(2), Err(PartitionReadError::Damaged(_))));
    assert_eq!(read(3).expect("readable").slice.next_offset, Offset(4));

    write(broker, partition).await;
    assert_eq!(read(3).expect("readable").slice.next_offset, Offset(5));
}

#[tokio::test]
async fn the_scrub_finds_damage_in_a_closed_log() {
    let sim = Sim::new(1);
    let (broker, _, third) = filled(&sim).await;
    broker.stop().await;
    assert!(sim.disk.flip_bit(Path::new(SEGMENT), third + 66, 1));

    let broker = start(&sim).await;
    let partition = partition(&broker);
    assert!(
        partition.log_if_open().is_none(),
        "the start opened the log"
    );

    sim.clock.advance(INTERVAL);
    for _ in 0..3000 {
        if sim.env().disk.exists(Path::new("/data/t-0/quarantine")) {
            break;
        }
        env::clock::sleep(Duration::from_millis(10)).await;
    }

    for _ in 0..3000 {
        if partition.log_if_open().is_none() {
            break;
        }
        env::clock::sleep(Duration::from_millis(10)).await;
    }

    assert!(
        partition.log_if_open().is_none(),
        "the scrub left the log open"
    );
    expect_quarantined(&broker, &partition).await;
    broker.stop().await;
}

#[tokio::test]
async fn damage_found_by_a_read_is_quarantined() {
    let sim = Sim::new(1);
    let (broker, partition, third) = filled(&sim).await;
    assert!(sim.disk.flip_bit(Path::new(SEGMENT), third + 16, 1));
    // A read verifies only what is no longer fresh. The damage is in the batch header, so the read
    // itself notices it.
    sim.clock.advance(Duration::from_secs(3));
    let refused = fetch(&partition, Offset(2), 1 << 20);
    assert!(
        matches!(refused, Err(PartitionReadError::Damaged(_))),
        "{refused:?}"
    );
    expect_quarantined(&broker, &partition).await;
    broker.stop().await;
}
