//! The binary on a real file system that is small: filled by producers until they are refused, used
//! meanwhile, freed, restarted. Mounts a tmpfs, and says so when it may not.

use std::path::PathBuf;
use std::time::Duration;

use client::{ClientError, ClientOptions, Cluster, NewRecord, Producer, ProducerOptions};
use env::Env;
use wire::ErrorCode;

use crate::support::{Broker, Mounted, Sandbox, walser};

const VALUE_BYTES: usize = 500_000;

fn start(disks: &[&Mounted]) -> Broker {
    let dirs: Vec<String> = disks
        .iter()
        .map(|disk| disk.0.join("data").display().to_string())
        .collect();
    let mut command = walser();
    command.args(["start", "--set", "listeners=PLAINTEXT://127.0.0.1:0"]);
    command.args(["--set", "group.initial.rebalance.delay.ms=0"]);
    command.args(["--data-dir", &dirs.join(",")]);
    Broker::launch(command).for_long_test().ready()
}

fn count(broker: &Broker, topic: &str) -> usize {
    broker
        .out(&["topic", "consume", topic, "-o", "json"])
        .lines()
        .count()
}

/// What a producer that does not wait long is told.
fn produce(broker: &Broker, topic: &str, value: &str) -> Result<(), ClientError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        let options = ClientOptions::default();
        let cluster = Cluster::connect(&Env::system(), &broker.address, options).await?;
        let options = ProducerOptions {
            delivery_timeout: Duration::from_secs(2),
            ..Default::default()
        };
        let producer = Producer::new(&cluster, options);
        let sent = producer
            .send(NewRecord::new(topic, value.to_owned()))
            .await?;
        sent.wait().await.map(|_| ())
    })
}

fn refused(done: Result<(), ClientError>) -> bool {
    match done {
        Ok(()) => false,
        Err(error) => {
            assert_eq!(error.code(), Some(ErrorCode::KafkaStorageError), "{error}");
            true
        }
    }
}

/// Writes until the broker refuses a record. Returns the number of accepted records.
fn fill(broker: &Broker, topic: &str) -> usize {
    let value = "x".repeat(VALUE_BYTES);
    let mut acknowledged = 0;
    while !refused(produce(broker, topic, &value)) {
        acknowledged += 1;
        assert!(acknowledged < 200, "never refused");
    }
    acknowledged
}

/// Repeats a write until the broker accepts it.
fn wait_until_taken(broker: &Broker, topic: &str, value: &str) {
    let clock = Env::system().clock;
    let begun = clock.monotonic();
    while refused(produce(broker, topic, value)) {
        assert!(
            clock.monotonic() < begun + Duration::from_secs(60),
            "still refused although there is room"
        );
    }
}

#[test]
fn a_full_disk_loses_nothing_and_needs_no_restart() {
    let sandbox = Sandbox::new("full-disk");
    let mounted = Mounted::tmpfs(sandbox.path("mount"));
    let broker = start(&[&mounted]);
    broker.out(&["topic", "create", "big"]);
    broker.out(&["topic", "create", "kept"]);
    produce(&broker, "kept", "one").unwrap();

    let value = "x".repeat(VALUE_BYTES);
    let acknowledged = fill(&broker, "big");
    assert!(
        acknowledged >= 20,
        "refused after {acknowledged} records of 500 KB"
    );

    // Reads, commits and metadata changes still work.
    assert_eq!(count(&broker, "big"), acknowledged);
    let read = broker.out(&["topic", "consume", "kept", "--group", "g", "--max", "1"]);
    assert!(read.contains("one"), "{read}");
    broker.out(&["topic", "create", "later"]);
    assert!(refused(produce(&broker, "later", &value)));

    // A kill and a restart change nothing.
    broker.kill();
    let broker = start(&[&mounted]);
    assert_eq!(count(&broker, "big"), acknowledged);
    let group = broker.out(&["group", "describe", "g"]);
    assert!(group.contains("kept"), "{group}");
    assert!(refused(produce(&broker, "later", &value)));

    broker.out(&["topic", "delete", "big"]);
    wait_until_taken(&broker, "kept", &value);
    assert_eq!(count(&broker, "kept"), 2);
    assert_eq!(broker.stop(), Some(0));
}

/// Fills the disk to the last byte, like another program would.
fn take_all(disk: &Mounted) -> PathBuf {
    let path = disk.0.join("foreign");
    let file = crate::support::disk()
        .open(&path, env::disk::OpenMode::Create)
        .unwrap();
    for size in [1 << 20, 4096, 1] {
        let bytes = vec![1; size];
        while file
            .write_all_at(&[std::io::IoSlice::new(&bytes)], file.len().unwrap())
            .is_ok()
        {}
    }
    path
}

/// Each start uses some of the space that the broker keeps for this case. Before the next one,
/// another program takes all free space again.
#[test]
fn a_broker_starts_on_a_disk_that_something_else_has_filled() {
    let sandbox = Sandbox::new("full-before");
    let mounted = Mounted::tmpfs(sandbox.path("mount"));
    let broker = start(&[&mounted]);
    for topic in ["big", "kept", "idle"] {
        broker.out(&["topic", "create", topic]);
    }
    let value = "x".repeat(VALUE_BYTES);
    (0..10).for_each(|_| produce(&broker, "big", &value).unwrap());
    produce(&broker, "kept", "one").unwrap();
    let read = broker.out(&["topic", "consume", "kept", "--group", "g", "--max", "1"]);
    assert!(read.contains("one"), "{read}");
    produce(&broker, "kept", "two").unwrap();
    broker.kill();

    let mut foreign = take_all(&mounted);
    let mut broker = start(&[&mounted]);
    for _ in 0..3 {
        assert_eq!((count(&broker, "big"), count(&broker, "kept")), (10, 2));
        assert!(refused(produce(&broker, "kept", "no")));
        broker.kill();
        foreign = take_all(&mounted);
        broker = start(&[&mounted]);
    }
    assert_eq!((count(&broker, "big"), count(&broker, "kept")), (10, 2));

    // Only the deletion frees space. The broker accepts it at once.
    broker.out(&["topic", "delete", "big"]);
    let group = broker.out(&["group", "describe", "g"]);
    assert!(group.contains("kept"), "{group}");
    crate::support::disk().remove_file(&foreign).unwrap();
    wait_until_taken(&broker, "kept", "three");
    assert_eq!(count(&broker, "kept"), 3);
    let read = broker.out(&["topic", "consume", "kept", "--group", "g", "--max", "2"]);
    assert!(read.contains("two") && read.contains("three"), "{read}");
    assert_eq!(broker.stop(), Some(0));
}

#[test]
fn a_full_disk_does_not_affect_the_other_disk() {
    let sandbox = Sandbox::new("full-of-two");
    let disks = ["one", "two"].map(|name| Mounted::tmpfs(sandbox.path(name)));
    let all: Vec<&Mounted> = disks.iter().collect();
    let [_, second] = &disks;
    let broker = start(&all);
    let topics = ["a", "b"];
    for topic in topics {
        broker.out(&["topic", "create", topic]);
        produce(&broker, topic, "one").unwrap();
    }
    let is_in_second =
        |topic: &str| crate::support::disk().exists(&second.0.join(format!("data/{topic}-0")));
    let (full, roomy): (Vec<&str>, Vec<&str>) =
        topics.iter().partition(|topic| is_in_second(topic));
    assert_eq!((full.len(), roomy.len()), (1, 1), "{full:?} {roomy:?}");
    let full = full[0];
    let roomy = roomy[0];
    // Another program uses part of the disk.
    let filler = second.0.join("filler");
    crate::support::disk()
        .replace(&filler, &vec![1; 16 << 20])
        .unwrap();

    let value = "x".repeat(VALUE_BYTES);
    let acknowledged = 1 + fill(&broker, full);
    let others = 10;
    for _ in 0..others {
        produce(&broker, roomy, &value).unwrap();
    }
    // New partitions go to the disk that has room.
    broker.out(&["topic", "create", "later", "--partitions", "3"]);
    for _ in 0..6 {
        produce(&broker, "later", "one").unwrap();
    }
    let full_ones = (0..3).filter(|index| {
        crate::support::disk().exists(&second.0.join(format!("data/later-{index}")))
    });
    assert_eq!(full_ones.count(), 0);
    assert!(refused(produce(&broker, full, &value)));
    assert_eq!(
        (count(&broker, full), count(&broker, roomy)),
        (acknowledged, 1 + others)
    );

    broker.kill();
    let broker = start(&all);
    assert_eq!(
        (count(&broker, full), count(&broker, roomy)),
        (acknowledged, 1 + others)
    );
    assert!(refused(produce(&broker, full, &value)));
    produce(&broker, roomy, &value).unwrap();

    // Once there is room, no restart is needed.
    crate::support::disk().remove_file(&filler).unwrap();
    wait_until_taken(&broker, full, &value);
    assert_eq!(
        (count(&broker, full), count(&broker, roomy)),
        (acknowledged + 1, 2 + others)
    );
    assert_eq!(broker.stop(), Some(0));
}
