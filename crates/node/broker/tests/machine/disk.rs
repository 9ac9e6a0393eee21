//! A node whose disk fails or fills up: what it refuses, what still works, and how it recovers.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use broker::append::{Acks, append, wait_for_acks};
use broker::groups::GroupReply;
use broker::{
    AppendError, AppendedBatches, Broker, LogError, Partition, PartitionAppendError, StartError,
    TopicRef,
};
use env::sim::{CrashLoss, Sim};
use records::Offset;

use crate::{ask, batch, broker, config, count, create};

const RESERVE: u64 = 2 << 20;
const SEGMENTS: &[(&str, &str)] = &[("segment.bytes", "1048576")];

async fn start(sim: &Sim) -> Arc<Broker> {
    try_start(sim).await.expect("the node starts")
}

async fn try_start(sim: &Sim) -> Result<Arc<Broker>, StartError> {
    let reserve = RESERVE.to_string();
    let config = config(&[("log.dirs", "/data"), ("log.dir.reserve.bytes", &reserve)]);
    Broker::start(sim.env(), config, Vec::new()).await
}

fn partition(broker: &Broker, topic: &str) -> Arc<Partition> {
    let topic = broker
        .topic(TopicRef::Name(topic))
        .expect("the topic is there");
    topic.leader_partition(0).expect("the partition is there")
}

fn try_append(
    broker: &Broker,
    topic: &str,
    value: &[u8],
) -> Result<AppendedBatches, PartitionAppendError> {
    append(
        &partition(broker, topic),
        &batch(broker, &[value]),
        Acks::All,
        None,
    )
}

async fn write(broker: &Broker, topic: &str, value: &[u8]) -> Result<Offset, PartitionAppendError> {
    let appended = try_append(broker, topic, value)?;
    let partition = partition(broker, topic);
    wait_for_acks(&partition, appended.end_offset, appended.epoch)
        .await
        .expect("taken, so acknowledged");
    Ok(appended.info.first_offset)
}

async fn commit(broker: &Broker, offset: i64) {
    match ask(broker, crate::commit("kept", offset)).await {
        GroupReply::CommitOffsets(topics) => {
            let text = format!("{topics:?}");
            assert!(!text.contains("error: Some"), "{text}");
        }
        other => panic!("{other:?}"),
    }
}

fn is_full(refusal: &PartitionAppendError) -> bool {
    matches!(
        refusal,
        PartitionAppendError::Log(AppendError::Storage(LogError::Full { .. }))
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_refuses_only_producers_until_there_is_room() {
    let sim = Sim::new(31);
    let broker = start(&sim).await;
    create(&broker, "kept", 1, SEGMENTS).await;
    create(&broker, "big", 1, SEGMENTS).await;
    create(&broker, "__consumer_offsets", 1, SEGMENTS).await;
    write(&broker, "kept", b"one").await.expect("there is room");
    commit(&broker, 1).await;
    sim.disk.limit_space(8 << 20);
    // The broker must notice the new limit before the first write.
    broker.log_dir().measure_space();

    let value = vec![7; 60_000];
    let mut taken = 0;
    let refusal = loop {
        match write(&broker, "big", &value).await {
            Ok(_) => taken += 1,
            Err(refusal) => break refusal,
        }
        assert!(taken < 1000, "never refused");
    };
    assert!(is_full(&refusal), "{refusal}");
    assert!(
        taken > 10,
        "refused after {taken} records of 60 KB, with 6 MB free"
    );
    let left = broker.log_dir().space().expect("measured").available;
    assert!(left >= RESERVE / 2, "{left} bytes of the reserve are left");

    // Everything else still works.
    assert_eq!(count(&broker, "big", 0), taken);
    commit(&broker, 2).await;
    create(&broker, "later", 1, SEGMENTS).await;
    partition(&broker, "kept")
        .log()
        .expect("it opens")
        .advance_log_start(Offset(1))
        .expect("records are deleted");
    broker.log_dir().checkpoint().expect("a checkpoint");
    assert!(
        write(&broker, "kept", b"two")
            .await
            .is_err_and(|refusal| is_full(&refusal))
    );

    // A restart changes nothing.
    broker.stop().await;
    let broker = start(&sim).await;
    assert_eq!(count(&broker, "big", 0), taken);
    assert!(
        write(&broker, "kept", &value)
            .await
            .is_err_and(|refusal| is_full(&refusal))
    );

    // Once there is room, producers are accepted again without a restart.
    let id = broker.topic(TopicRef::Name("big")).expect("there").id;
    let answers = broker
        .replicas()
        .delete_topics(vec![id], &walser_broker::SubmitMode::Apply)
        .await;
    assert!(matches!(answers.as_slice(), [Ok(_)]), "{answers:?}");
    let mut waits = 0;
    while let Err(refusal) = write(&broker, "kept", b"two").await {
        assert!(is_full(&refusal), "{refusal}");
        waits += 1;
        assert!(waits < 6000, "still refused although there is room");
        env::clock::sleep(Duration::from_millis(10)).await;
    }
    commit(&broker, 3).await;
    assert_eq!(count(&broker, "kept", 0), 1);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_failed_write_or_sync_only_reads_work_until_a_restart() {
    for fault in ["write", "sync"] {
        let sim = Sim::new(32);
        let broker = start(&sim).await;
        create(&broker, "kept", 1, SEGMENTS).await;
        create(&broker, "other", 1, SEGMENTS).await;
        write(&broker, "kept", b"durable").await.expect("taken");
        write(&broker, "other", b"durable").await.expect("taken");
        match fault {
            "write" => sim.disk.fail_write(1),
            _ => sim.disk.fail_sync(1),
        }
        match try_append(&broker, "kept", b"lost") {
            Ok(appended) => {
                let kept = partition(&broker, "kept");
                let failed = wait_for_acks(&kept, appended.end_offset, appended.epoch).await;
                assert!(failed.is_err(), "{fault}: acknowledged what was not synced");
            }
            Err(refusal) => assert!(!is_full(&refusal), "{fault}: {refusal}"),
        }
        // The whole log directory is fenced, and every refusal gives the reason.
        for topic in ["kept", "other"] {
            let refusal = try_append(&broker, topic, b"more").expect_err("fenced");
            let text = refusal.to_string();
            assert!(
                text.contains("fenced") && text.contains("simulated I/O error"),
                "{text}"
            );
            assert_eq!(
                count(&broker, topic, 0),
                1,
                "{fault}: durable records cannot be read"
            );
        }
        broker.stop().await;
        sim.disk.crash(CrashLoss::Everything);

        let broker = start(&sim).await;
        for topic in ["kept", "other"] {
            assert_eq!(count(&broker, topic, 0), 1, "{fault}: {topic}");
            write(&broker, topic, b"again")
                .await
                .expect("a restart lifts the fence");
        }
        broker.stop().await;
    }
}

/// Without the proof, damage to the last journal entry would look like a write torn by a power
/// loss.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_journal_entry_is_proven_when_writes_stop() {
    let sim = Sim::new(34);
    let broker = start(&sim).await;
    create(&broker, "kept", 1, SEGMENTS).await;
    write(&broker, "kept", b"one").await.expect("there is room");

    // Each journal entry starts at a page boundary.
    let entries = || {
        let path = Path::new("/data/journal/0000.journal");
        let bytes = sim.env().disk.read(path, 1 << 30).expect("the journal");
        bytes
            .chunks(4096)
            .filter(|page| page.starts_with(b"WJ\0\x01"))
            .count()
    };

    for _ in 0..60_000 {
        if entries() == 2 {
            assert!(!broker.log_dir().is_proof_missing());
            broker.stop().await;
            return;
        }
        env::clock::sleep(Duration::from_millis(1)).await;
    }
    panic!(
        "{} entries in the journal, but none proves the write",
        entries()
    );
}

/// Tasks left behind could write to files that another process uses by then.
#[tokio::test]
async fn a_failed_start_stops_the_quorum() {
    // The runtime has one thread, so no task has run since the start failed.
    let metrics = tokio::runtime::Handle::current().metrics();
    let mut failed = 0;
    for nth in 1..200 {
        let sim = Sim::new(1);
        sim.disk.fail_sync(nth);
        match try_start(&sim).await {
            Ok(broker) => {
                broker.stop().await;
                assert!(failed > 0, "no start failed");
                return;
            }
            Err(error) => {
                failed += usize::from(sim.env().disk.exists(Path::new("/data/journal")));
                assert_eq!(metrics.num_alive_tasks(), 0, "at sync {nth}: {error}");
            }
        }
    }
    panic!("no start succeeded");
}
