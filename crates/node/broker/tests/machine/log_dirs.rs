//! A node with several log directories: where partitions are placed, and what happens when a
//! directory fails, is missing, or is the wrong one.

use std::path::Path;
use std::sync::Arc;

use broker::append::{Acks, append, wait_for_acks};
use broker::error::PartitionError;
use broker::{
    Broker, LogDir, Partition, PartitionAppendError, ReplicaHealth, StartError, TopicRef,
};
use env::sim::{CrashLoss, Sim};
use log::{LogDirError, REPLACES_LOST};
use records::Offset;

use crate::{batch, broker, config, count, create};

pub(super) const A: &str = "/disks/a";
pub(super) const B: &str = "/disks/b";
const C: &str = "/disks/c";

async fn try_start(sim: &Sim, dirs: &[&str]) -> Result<Arc<Broker>, StartError> {
    let config = config(&[("log.dirs", &dirs.join(","))]);
    Broker::start(sim.env(), config, Vec::new()).await
}

pub(super) async fn start(sim: &Sim, dirs: &[&str]) -> Arc<Broker> {
    try_start(sim, dirs).await.expect("the node starts")
}

fn partition(broker: &Broker, topic: &str, index: i32) -> Result<Arc<Partition>, PartitionError> {
    broker.topic(TopicRef::Name(topic))?.leader_partition(index)
}

pub(super) fn dir_of(broker: &Broker, topic: &str, index: i32) -> Option<String> {
    let partition = partition(broker, topic, index).ok()?;
    Some(partition.storage().dir.path().display().to_string())
}

pub(super) async fn write(
    broker: &Broker,
    topic: &str,
    index: i32,
    value: &str,
) -> Result<Offset, Option<PartitionAppendError>> {
    let found = broker
        .topic(TopicRef::Name(topic))
        .expect("the topic is there");
    let partition = found.leader_partition(index).map_err(|_| None)?;
    let appended = append(&partition, &batch(broker, &[value]), Acks::All, None).map_err(Some)?;
    wait_for_acks(&partition, appended.end_offset, appended.epoch)
        .await
        .map_err(|_| None)?;
    Ok(appended.info.first_offset)
}

fn health(broker: &Broker, topic: &str, index: i32) -> ReplicaHealth {
    let image = broker.image();
    broker
        .log_dirs()
        .replica_health(image.topic(topic).expect("there"), index)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_partitions_go_to_the_directory_with_the_fewest_and_stay_there() {
    let sim = Sim::new(51);
    let broker = start(&sim, &[A]).await;
    create(&broker, "old", 3, &[]).await;
    write(&broker, "old", 0, "one").await.expect("taken");
    broker.stop().await;

    // A directory that is added later gets new partitions until it has as many as the others.
    let broker = start(&sim, &[A, B]).await;
    assert_eq!(dir_of(&broker, "old", 0).as_deref(), Some(A));
    create(&broker, "new", 5, &[]).await;
    let places = |broker: &Broker| -> Vec<Option<String>> {
        (0..5).map(|index| dir_of(broker, "new", index)).collect()
    };
    let placed = places(&broker);
    let in_b = placed
        .iter()
        .filter(|dir| dir.as_deref() == Some(B))
        .count();
    assert_eq!(in_b, 4, "{placed:?}");
    for index in 0..5 {
        write(&broker, "new", index, "one").await.expect("taken");
    }
    // They stay in place after a stop and after a crash, and when the order of log.dirs changes.
    broker.stop().await;
    let broker = start(&sim, &[A, B]).await;
    assert_eq!(places(&broker), placed);
    for index in 0..5 {
        write(&broker, "new", index, "two").await.expect("taken");
    }
    drop(broker);
    sim.disk.crash(CrashLoss::Everything);
    let config = config(&[("log.dirs", &[B, A].join(",")), ("metadata.log.dir", A)]);
    let broker = Broker::start(sim.env(), config, Vec::new())
        .await
        .expect("the node starts");
    assert_eq!(places(&broker), placed);
    for index in 0..5 {
        assert_eq!(count(&broker, "new", index), 2);
    }
    // A deleted topic leaves no files in any directory.
    let id = broker.topic(TopicRef::Name("new")).expect("there").id;
    let answers = broker
        .replicas()
        .delete_topics(vec![id], &walser_broker::SubmitMode::Apply)
        .await;
    assert!(matches!(answers.as_slice(), [Ok(_)]), "{answers:?}");
    for dir in [A, B] {
        for index in 0..5 {
            assert!(
                !sim.disk_has(&format!("{dir}/new-{index}")),
                "{dir} {index}"
            );
        }
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_directory_does_not_affect_the_others() {
    let sim = Sim::new(52);
    let broker = start(&sim, &[A, B]).await;
    create(&broker, "t", 2, &[]).await;
    let in_a = (0..2)
        .find(|at| dir_of(&broker, "t", *at).as_deref() == Some(A))
        .expect("one");
    let in_b = 1 - in_a;
    for index in [in_a, in_b] {
        write(&broker, "t", index, "durable").await.expect("taken");
    }
    sim.disk.break_under(Path::new(B));
    assert!(
        write(&broker, "t", in_b, "lost").await.is_err(),
        "acknowledged on a broken disk"
    );
    let again = write(&broker, "t", in_b, "lost").await.expect_err("fenced");
    assert!(again.expect("refused").to_string().contains("fenced"));
    assert_eq!(
        count(&broker, "t", in_b),
        1,
        "durable records cannot be read"
    );
    assert_eq!(health(&broker, "t", in_b), ReplicaHealth::Fenced);
    // The other directory still works, and gets all new partitions.
    assert_eq!(health(&broker, "t", in_a), ReplicaHealth::Online);
    write(&broker, "t", in_a, "more").await.expect("taken");
    create(&broker, "later", 3, &[]).await;
    for index in 0..3 {
        assert_eq!(dir_of(&broker, "later", index).as_deref(), Some(A));
        write(&broker, "later", index, "one").await.expect("taken");
    }
    broker.stop().await;
    sim.disk.crash(CrashLoss::Everything);

    let broker = start(&sim, &[A, B]).await;
    assert_eq!(
        (count(&broker, "t", in_a), count(&broker, "t", in_b)),
        (2, 1)
    );
    write(&broker, "t", in_b, "again")
        .await
        .expect("a restart lifts the fence");
    broker.stop().await;
}

/// The log was not used before its directory failed, so it is opened afterwards.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_closed_log_can_be_read_after_its_directory_failed() {
    let sim = Sim::new(57);
    let broker = start(&sim, &[A, B]).await;
    create(&broker, "t", 4, &[]).await;
    for index in 0..4 {
        write(&broker, "t", index, "durable").await.expect("taken");
    }

    broker.stop().await;
    let broker = start(&sim, &[A, B]).await;
    let in_b = (0..4).filter(|at| dir_of(&broker, "t", *at).as_deref() == Some(B));
    let [used, closed] = in_b.collect::<Vec<_>>()[..] else {
        panic!("B has not two partitions")
    };
    sim.disk.break_under(Path::new(B));
    assert!(
        write(&broker, "t", used, "lost").await.is_err(),
        "acknowledged on a broken disk"
    );
    assert_eq!(health(&broker, "t", closed), ReplicaHealth::Fenced);
    assert_eq!(
        count(&broker, "t", closed),
        1,
        "durable records cannot be read"
    );

    let refused = write(&broker, "t", closed, "lost")
        .await
        .expect_err("fenced");
    assert!(refused.expect("refused").to_string().contains("fenced"));
    broker.stop().await;
}

/// Partitions of a missing directory are never created again elsewhere, even if they had no
/// records.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_missing_directory_is_offline_until_it_returns() {
    let sim = Sim::new(53);
    let broker = start(&sim, &[A, B]).await;
    create(&broker, "t", 4, &[]).await;
    let of = |broker: &Broker, dir: &str| -> Vec<i32> {
        (0..4)
            .filter(|index| dir_of(broker, "t", *index).as_deref() == Some(dir))
            .collect()
    };
    let in_a = of(&broker, A);
    let in_b = of(&broker, B);
    assert_eq!((in_a.len(), in_b.len()), (2, 2));
    write(&broker, "t", in_b[0], "kept").await.expect("taken");
    broker.stop().await;

    // The disk is not mounted: its mount point is missing, empty, or no longer in log.dirs.
    let away = Path::new("/away");
    sim.env().disk.rename(Path::new(B), away).expect("moved");
    for (case, dirs) in [
        ("gone", &[A, B][..]),
        ("empty", &[A, B, C]),
        ("not named", &[A]),
    ] {
        if case == "empty" {
            sim.env().disk.create_dir_all(Path::new(B)).expect("made");
        }

        let broker = start(&sim, dirs).await;
        for index in &in_b {
            let refused = partition(&broker, "t", *index).expect_err("the partition is offline");
            assert_eq!(refused, PartitionError::Offline, "{case}");
            assert_eq!(
                health(&broker, "t", *index),
                ReplicaHealth::Offline,
                "{case}"
            );
        }

        for index in &in_a {
            write(&broker, "t", *index, case).await.expect("taken");
        }

        let missing: Vec<_> = broker
            .log_dirs()
            .offline()
            .iter()
            .map(|it| it.path.clone())
            .collect();
        let expected = if case == "not named" {
            &[B, C][..]
        } else {
            &[B]
        };
        assert_eq!(
            missing,
            expected.iter().map(Path::new).collect::<Vec<_>>(),
            "{case}"
        );

        let name = case.replace(' ', "-");
        create(&broker, &name, 2, &[]).await;
        for index in 0..2 {
            write(&broker, &name, index, case).await.expect("taken");
        }

        broker.stop().await;
        assert!(
            !sim.disk_has(&format!("{B}/meta.properties")),
            "{case}: a new directory was set up"
        );
    }

    // Mounted at another path, the directory is found by its id. The one added meanwhile still
    // works.
    sim.env()
        .disk
        .rename(away, Path::new("/elsewhere"))
        .expect("moved");
    let broker = start(&sim, &[A, "/elsewhere", C]).await;
    assert_eq!(broker.log_dirs().offline(), []);
    assert_eq!(count(&broker, "t", in_b[0]), 1);
    for index in &in_a {
        assert_eq!(count(&broker, "t", *index), 3);
    }
    for name in ["gone", "empty", "not-named"] {
        assert_eq!(
            (count(&broker, name, 0), count(&broker, name, 1)),
            (1, 1),
            "{name}"
        );
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_directory_is_replaced_on_request() {
    let sim = Sim::new(54);
    let broker = start(&sim, &[A, B]).await;
    create(&broker, "t", 2, &[]).await;
    let in_b = (0..2)
        .find(|at| dir_of(&broker, "t", *at).as_deref() == Some(B))
        .expect("one");
    write(&broker, "t", in_b, "lost").await.expect("taken");
    broker.stop().await;

    let disk = sim.env().disk;
    disk.remove_dir_all(Path::new(B)).expect("removed");
    disk.create_dir_all(Path::new(B)).expect("made");
    let request = Path::new(B).join(REPLACES_LOST);
    disk.replace(&request, b"").expect("written");

    let broker = start(&sim, &[A, B]).await;
    assert_eq!(count(&broker, "t", in_b), 0);
    write(&broker, "t", in_b, "new").await.expect("taken");
    assert!(!disk.exists(&request), "the request must apply only once");

    broker.stop().await;
    let broker = start(&sim, &[A, B]).await;
    assert_eq!(count(&broker, "t", in_b), 1);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_directory_is_offline_and_a_wrong_one_prevents_the_start() {
    let sim = Sim::new(55);
    let broker = start(&sim, &[A, B]).await;
    create(&broker, "t", 2, &[]).await;
    for index in 0..2 {
        write(&broker, "t", index, "one").await.expect("taken");
    }
    broker.stop().await;
    let other = LogDir::open(&sim.env(), Path::new("/other"), 1).expect("a log directory");
    other.close().expect("closed");
    drop(other);

    // A directory of another cluster, the wrong order, or a copy. No file is changed.
    let before = sim.disk.change_count();
    let wrong = try_start(&sim, &[A, B, "/other"])
        .await
        .expect_err("another cluster's");
    assert!(
        matches!(wrong, StartError::LogDir(LogDirError::WrongCluster { .. })),
        "{wrong}"
    );
    let wrong = try_start(&sim, &[B, A])
        .await
        .expect_err("no metadata there");
    assert!(
        matches!(wrong, StartError::MetadataMissing { .. }),
        "{wrong}"
    );
    let wrong = try_start(&sim, &[C, A])
        .await
        .expect_err("no metadata there");
    assert!(
        matches!(wrong, StartError::MetadataMissing { .. }),
        "{wrong}"
    );
    assert_eq!(sim.disk.change_count(), before);
    let disk = sim.env().disk;
    disk.create_dir_all(Path::new(C)).expect("made");
    let meta = Path::new("meta.properties");
    disk.copy(&Path::new(B).join(meta), &Path::new(C).join(meta))
        .expect("copied");
    let wrong = try_start(&sim, &[A, B, C]).await.expect_err("a copy");
    assert!(matches!(wrong, StartError::SameLogDir { .. }), "{wrong}");

    // One directory is damaged.
    assert!(sim.disk.flip_bit(&Path::new(B).join("catalogue"), 30, 3));
    let broker = start(&sim, &[A, B]).await;
    let [offline] = broker.log_dirs().offline() else {
        panic!("one is damaged")
    };
    assert!(offline.reason.contains("damaged"), "{}", offline.reason);
    let offline = (0..2)
        .filter(|index| partition(&broker, "t", *index).is_err())
        .count();
    assert_eq!(offline, 1);
    broker.stop().await;
}

trait Has {
    fn disk_has(&self, path: &str) -> bool;
}

impl Has for Sim {
    fn disk_has(&self, path: &str) -> bool {
        self.env().disk.exists(Path::new(path))
    }
}
