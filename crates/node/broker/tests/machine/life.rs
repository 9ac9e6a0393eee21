//! The life of a node: topics, appends, groups, restarts and crashes.

use std::sync::Arc;
use std::time::Duration;

use broker::append::{AckError, Acks, append, wait_for_acks};
use broker::groups::{
    FetchOffsets, GroupError, GroupReply, GroupRequest, ListFilter, OFFSETS_TOPIC,
};
use broker::{
    AlterConfigRequest, Broker, ConfigResource, RequestedChange, RequestedEdit, TopicRef,
};
use env::Disk as _;
use env::sim::{CrashLoss, Sim};
use records::Offset;

use crate::{ask, batch, broker, commit, config, create, fetch};

async fn start(sim: &Sim) -> Arc<Broker> {
    Broker::start(sim.env(), config(&[("log.dirs", "/data")]), Vec::new())
        .await
        .expect("the node starts")
}

async fn write(broker: &Broker, topic: &str, index: i32, values: &[&str]) -> Offset {
    let topic = broker
        .topic(TopicRef::Name(topic))
        .expect("the topic is there");
    let partition = topic
        .leader_partition(index)
        .expect("the partition is there");
    let appended =
        append(&partition, &batch(broker, values), Acks::All, None).expect("the append is taken");
    wait_for_acks(&partition, appended.end_offset, appended.epoch)
        .await
        .expect("the append is acknowledged");
    appended.info.first_offset
}

fn read(broker: &Broker, topic: &str, index: i32) -> Vec<String> {
    let topic = broker
        .topic(TopicRef::Name(topic))
        .expect("the topic is there");
    let partition = topic
        .leader_partition(index)
        .expect("the partition is there");
    let mut values = Vec::new();
    let mut at = partition.log().expect("it opens").log_start();
    loop {
        let fetched = fetch(&partition, at, 1 << 20).expect("readable");
        if fetched.slice.is_empty() {
            return values;
        }

        let bytes = fetched.slice.load().expect("loadable");
        for batch in records::batches(&bytes) {
            let batch = batch.expect("a whole batch");
            at = batch.header.next_offset();
            let unpacked = batch.uncompressed_records(1 << 20).expect("unpacks");
            for record in batch.records(&unpacked) {
                let value = record.expect("a record").value.expect("a value");
                values.push(String::from_utf8_lossy(value).into_owned());
            }
        }
    }
}

async fn committed(broker: &Broker) -> Option<i64> {
    let fetch = FetchOffsets {
        group_id: "readers".into(),
        topics: None,
        require_stable: false,
        member: None,
    };
    match ask(broker, GroupRequest::FetchOffsets(fetch)).await {
        GroupReply::FetchOffsets(Ok(topics)) => topics
            .first()?
            .partitions
            .first()?
            .offset
            .as_ref()
            .map(|found| found.offset.0),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_and_topics_survive_a_clean_restart() {
    let sim = Sim::new(1);
    let broker = start(&sim).await;
    create(&broker, "orders", 2, &[]).await;
    assert_eq!(write(&broker, "orders", 0, &["a", "b"]).await, Offset(0));
    assert_eq!(write(&broker, "orders", 0, &["c"]).await, Offset(2));
    let id = broker.topic(TopicRef::Name("orders")).expect("there").id;
    broker.stop().await;

    let broker = start(&sim).await;
    assert_eq!(
        broker
            .topic(TopicRef::Id(id))
            .expect("the same id")
            .partition_count(),
        2
    );
    assert_eq!(read(&broker, "orders", 0), ["a", "b", "c"]);
    assert_eq!(write(&broker, "orders", 0, &["d"]).await, Offset(3));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_records_survive_a_power_loss() {
    for seed in 0..20 {
        let sim = Sim::new(seed);
        let broker = start(&sim).await;
        create(&broker, "orders", 1, &[]).await;
        create(&broker, OFFSETS_TOPIC, 1, &[("cleanup.policy", "compact")]).await;
        write(&broker, "orders", 0, &["a", "b"]).await;
        ask(&broker, commit("orders", 2)).await;
        let loss = if seed == 0 {
            CrashLoss::Everything
        } else {
            CrashLoss::Random(seed)
        };
        sim.disk.crash(loss);
        drop(broker);

        let broker = start(&sim).await;
        assert_eq!(read(&broker, "orders", 0), ["a", "b"], "seed {seed}");
        assert_eq!(committed(&broker).await, Some(2), "seed {seed}");
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_opens_see_every_acknowledged_record() {
    let sim = Sim::new(12);
    let mut broker = start(&sim).await;
    create(&broker, "orders", 200, &[]).await;
    for index in 0..200 {
        write(&broker, "orders", index, &["a"]).await;
    }

    for _ in 0..10 {
        sim.disk.crash(CrashLoss::Nothing);
        drop(broker);
        broker = start(&sim).await;
        let topic = broker
            .topic(TopicRef::Name("orders"))
            .expect("the topic is there");
        let ask = || {
            for index in 0..200 {
                let partition = topic
                    .leader_partition(index)
                    .expect("the partition is there");
                partition.log().expect("it opens");
                assert_eq!(partition.high_watermark(), Offset(1), "partition {index}");
            }
        };

        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(ask);
            }
        });
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn groups_are_loaded_from_a_compacted_log() {
    let sim = Sim::new(8);
    let broker = start(&sim).await;
    let settings = [("cleanup.policy", "compact"), ("segment.ms", "1")];
    create(&broker, OFFSETS_TOPIC, 1, &settings).await;
    for offset in 1..=20 {
        ask(&broker, commit("orders", offset)).await;
        sim.clock.advance(Duration::from_secs(1));
    }
    let topic = broker.topic(TopicRef::Name(OFFSETS_TOPIC)).expect("there");
    let partition = topic.leader_partition(0).expect("there");
    let log = partition.log().expect("it opens");
    // A cleaner thread of the broker may have compacted the log already.
    let config = log::CompactionConfig::default();
    let done = log.compact(partition.high_watermark(), &config, &log::Unthrottled);
    assert!(done.is_ok(), "{done:?}");
    assert_eq!(log.log_end(), Offset(20));
    assert!(
        log.size_bytes() < 700,
        "{} bytes are left of 20 commits",
        log.size_bytes()
    );
    sim.disk.crash(CrashLoss::Everything);
    drop((topic, partition, broker));

    let broker = start(&sim).await;
    assert_eq!(committed(&broker).await, Some(20));
    ask(&broker, commit("orders", 21)).await;
    assert_eq!(committed(&broker).await, Some(21));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_name_of_a_deleted_topic_can_be_used_again() {
    let sim = Sim::new(3);
    let broker = start(&sim).await;
    create(&broker, "orders", 1, &[]).await;
    write(&broker, "orders", 0, &["old"]).await;
    let id = broker.topic(TopicRef::Name("orders")).expect("there").id;
    let answers = broker
        .replicas()
        .delete_topics(vec![id], &walser_broker::SubmitMode::Apply)
        .await;
    assert!(matches!(answers.as_slice(), [Ok(_)]), "{answers:?}");
    assert!(broker.topic(TopicRef::Name("orders")).is_err());

    create(&broker, "orders", 1, &[]).await;
    assert!(
        read(&broker, "orders", 0).is_empty(),
        "the new topic begins empty"
    );
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partition_directory_left_over_from_a_deleted_topic_is_removed() {
    let sim = Sim::new(6);
    let broker = start(&sim).await;
    create(&broker, "orders", 1, &[]).await;
    write(&broker, "orders", 0, &["old"]).await;
    let dir = std::path::Path::new("/data/orders-0");
    let kept = std::path::Path::new("/kept");
    sim.disk
        .rename(dir, kept)
        .expect("the directory can be moved");
    let id = broker.topic(TopicRef::Name("orders")).expect("there").id;
    let _ = broker
        .replicas()
        .delete_topics(vec![id], &walser_broker::SubmitMode::Apply)
        .await;
    broker.stop().await;
    // A crash between deleting the topic and deleting its files would leave the same state.
    sim.disk
        .rename(kept, dir)
        .expect("the directory can be moved back");

    let broker = start(&sim).await;
    create(&broker, "orders", 1, &[]).await;
    assert!(
        read(&broker, "orders", 0).is_empty(),
        "the new topic begins empty"
    );
    assert_eq!(write(&broker, "orders", 0, &["new"]).await, Offset(0));
    let names = sim
        .disk
        .read_dir(std::path::Path::new("/data"))
        .expect("listed");
    assert!(
        !names.iter().any(|entry| entry.name.ends_with("-stray")),
        "the old files stay"
    );
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_relaxed_topic_is_acknowledged_at_once() {
    let sim = Sim::new(4);
    let broker = start(&sim).await;
    create(&broker, "clicks", 1, &[("durability", "relaxed")]).await;
    let topic = broker.topic(TopicRef::Name("clicks")).expect("there");
    let partition = topic.leader_partition(0).expect("there");
    let appended =
        append(&partition, &batch(&broker, &["a"]), Acks::All, None).expect("the append is taken");
    assert_eq!(
        partition.high_watermark(),
        appended.end_offset,
        "waited for a sync"
    );
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn producer_ids_are_never_reused() {
    let sim = Sim::new(5);
    let broker = start(&sim).await;
    let first = broker.local_node().next_producer_id().await.expect("an id");
    let second = broker.local_node().next_producer_id().await.expect("an id");
    assert_ne!(first, second);

    sim.disk.crash(CrashLoss::Everything);
    drop(broker);
    let broker = start(&sim).await;
    let third = broker.local_node().next_producer_id().await.expect("an id");
    assert!(
        third > second,
        "{third} after {second}: an id was reused after a crash"
    );
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn groups_recover_after_their_log_refused_a_record() {
    let sim = Sim::new(7);
    let broker = start(&sim).await;
    create(&broker, OFFSETS_TOPIC, 1, &[("max.message.bytes", "100")]).await;
    let refused = ask(&broker, commit("orders", 1)).await;
    assert!(
        format!("{refused:?}").contains("CoordinatorNotAvailable"),
        "{refused:?}"
    );

    let larger = AlterConfigRequest {
        resource: ConfigResource::Topic(OFFSETS_TOPIC.to_owned()),
        change: RequestedChange::Incremental(vec![(
            "max.message.bytes".to_owned(),
            RequestedEdit::Set("1000000".to_owned()),
        )]),
    };
    let answers = broker
        .settings()
        .alter(vec![larger], &walser_broker::SubmitMode::Apply)
        .await;
    assert!(matches!(answers.as_slice(), [Ok(())]), "{answers:?}");
    ask(&broker, commit("orders", 2)).await;
    assert_eq!(
        committed(&broker).await,
        Some(2),
        "the group was not loaded again"
    );
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shard_that_is_loading_does_not_hide_the_groups_of_another() {
    let sim = Sim::new(7);
    let broker = start(&sim).await;
    let groups = broker.groups();
    create(&broker, OFFSETS_TOPIC, 2, &[("max.message.bytes", "200")]).await;
    let is_elsewhere = |name: &String| groups.partition_of(name) != groups.partition_of("readers");
    let other = (0..)
        .map(|n| n.to_string())
        .find(is_elsewhere)
        .expect("one of the other shard");
    let commit_of_other = |topic: &str| {
        let GroupRequest::CommitOffsets(offsets) = commit(topic, 1) else {
            unreachable!()
        };
        GroupRequest::CommitOffsets(broker::groups::CommitOffsets {
            group_id: other.clone(),
            ..offsets
        })
    };
    ask(&broker, commit("orders", 1)).await;
    ask(&broker, commit_of_other("orders")).await;

    // The log refuses a large record, so its shard is loaded again.
    sim.disk.drop_page_cache();
    sim.disk.stall_reads(true);
    groups.request(commit_of_other(&"x".repeat(200))).await;
    let filter = ListFilter::default();
    let (listed, failure) = groups.list_available(&filter, None).await;
    let for_kafka = groups.list(&filter).await;
    sim.disk.stall_reads(false);

    assert_eq!(
        Vec::from_iter(listed.iter().map(|it| &*it.group_id)),
        ["readers"]
    );
    assert_eq!(failure, Some(GroupError::CoordinatorLoadInProgress));
    assert_eq!(for_kafka.err(), failure);
    broker.stop().await;
}

/// The log of an unused partition is closed. Waiting for new records does not open it, writing
/// does. The write also wakes those who wait.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_closed_log_is_opened_by_the_next_write() {
    let sim = Sim::new(8);
    let broker = start(&sim).await;
    create(&broker, "orders", 3, &[]).await;
    let opened = || broker.log_dir().open_logs().len();
    assert_eq!(opened(), 0, "the log of an unused partition is open");
    write(&broker, "orders", 1, &["a", "b"]).await;
    assert_eq!(opened(), 1);
    broker.log_dir().close_idle_logs();
    broker.log_dir().close_idle_logs();
    assert_eq!(opened(), 0);

    let topic = broker
        .topic(TopicRef::Name("orders"))
        .expect("the topic is there");
    let partition = topic.leader_partition(1).expect("the partition is there");
    let end = partition.high_watermark();
    assert_eq!(
        (end, partition.size_bytes().expect("known") > 0),
        (Offset(2), true)
    );
    let nothing = fetch(&partition, end, 1 << 20).expect("the end is known");
    assert!(nothing.slice.is_empty());
    assert_eq!(opened(), 0, "a read at the end opened the log");

    let waiting = [(partition.clone(), end)];
    let more = broker::read::wait_for_records(&waiting);
    let (_, ()) = tokio::join!(write(&broker, "orders", 1, &["c"]), more);
    assert_eq!(read(&broker, "orders", 1), ["a", "b", "c"]);
    broker.stop().await;

    let broker = start(&sim).await;
    assert_eq!(
        broker.log_dir().open_logs().len(),
        0,
        "the start opened closed logs"
    );
    assert_eq!(read(&broker, "orders", 1), ["a", "b", "c"]);
    assert_eq!(read(&broker, "orders", 0), Vec::<String>::new());
    broker.stop().await;
}

/// The cleaner considers only open logs. It considered a closed one before it was closed, but under
/// the old settings.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_closed_log_is_opened_for_the_cleaner_when_its_topic_becomes_compacted() {
    let sim = Sim::new(8);
    let broker = start(&sim).await;
    create(&broker, "orders", 2, &[]).await;
    write(&broker, "orders", 1, &["a", "b"]).await;
    broker.log_dir().close_idle_logs();
    broker.log_dir().close_idle_logs();
    assert_eq!(broker.log_dir().open_logs().len(), 0);

    let edit = RequestedEdit::Set("compact".to_owned());
    let compacted = AlterConfigRequest {
        resource: ConfigResource::Topic("orders".to_owned()),
        change: RequestedChange::Incremental(vec![("cleanup.policy".to_owned(), edit)]),
    };
    let answers = broker
        .settings()
        .alter(vec![compacted], &walser_broker::SubmitMode::Apply)
        .await;
    assert!(matches!(answers.as_slice(), [Ok(())]), "{answers:?}");
    while broker.log_dir().open_logs().is_empty() {
        env::clock::sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(
        broker.log_dir().open_logs().len(),
        1,
        "the log of an unused partition was opened too"
    );
    broker.stop().await;
}

async fn set(broker: &Broker, topic: &str, key: &str, value: &str) {
    let edit = RequestedEdit::Set(value.to_owned());
    let request = AlterConfigRequest {
        resource: ConfigResource::Topic(topic.to_owned()),
        change: RequestedChange::Incremental(vec![(key.to_owned(), edit)]),
    };
    let answers = broker
        .settings()
        .alter(vec![request], &walser_broker::SubmitMode::Apply)
        .await;
    assert!(matches!(answers.as_slice(), [Ok(())]), "{answers:?}");
}

/// Only durable records are compacted, so the change of settings must cause a sync.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_relaxed_topic_is_synced_when_it_becomes_compacted() {
    let sim = Sim::new(8);
    let broker = start(&sim).await;
    create(&broker, "orders", 1, &[("durability", "relaxed")]).await;
    write(&broker, "orders", 0, &["a", "b"]).await;

    let topic = broker
        .topic(TopicRef::Name("orders"))
        .expect("the topic is there");
    let log = topic
        .leader_partition(0)
        .expect("the partition is there")
        .log()
        .expect("it opens");
    assert_eq!(log.durable_end(), Offset(0));

    set(&broker, "orders", "cleanup.policy", "compact").await;
    while log.durable_end() < Offset(2) {
        env::clock::sleep(Duration::from_millis(1)).await;
    }
    broker.stop().await;
}

/// With thousands of topics, a change to one of them must not cause work for all.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changed_settings_apply_retention_to_that_topic_only() {
    let sim = Sim::new(8);
    let broker = start(&sim).await;
    let topics = ["first", "second", "third", "untouched"];
    for name in topics {
        create(&broker, name, 1, &[("retention.ms", "60000")]).await;
        write(&broker, name, 0, &["old"]).await;
    }

    sim.clock.advance(Duration::from_secs(3600));
    let log_start = |name| {
        let topic = broker
            .topic(TopicRef::Name(name))
            .expect("the topic is there");
        topic
            .leader_partition(0)
            .expect("the partition is there")
            .log_start()
    };

    // Rounds run one after the other. When the third has deleted something, the first two are
    // complete.
    for name in ["first", "second", "third"] {
        set(&broker, name, "retention.ms", "50000").await;
        while log_start(name) == Offset(0) {
            env::clock::sleep(Duration::from_millis(1)).await;
        }
    }

    assert_eq!(log_start("untouched"), Offset(0));
    broker.stop().await;
}

#[tokio::test]
async fn a_relaxed_topic_acknowledges_no_more_unsynced_records_than_flush_messages_allows() {
    let sim = Sim::new(21);
    let broker = start(&sim).await;
    create(
        &broker,
        "t",
        1,
        &[("durability", "relaxed"), ("flush.messages", "3")],
    )
    .await;
    write(&broker, "t", 0, &["on disk"]).await;
    let topic = broker
        .topic(TopicRef::Name("t"))
        .expect("the topic is there");
    let partition = topic.leader_partition(0).expect("the partition is there");
    partition.log().expect("it opens").sync().expect("synced");

    sim.disk.stall_syncs(true);
    let take =
        |value| append(&partition, &batch(&broker, &[value]), Acks::All, None).expect("taken");
    for value in ["one", "two"] {
        let appended = take(value);
        assert!(
            partition.high_watermark() >= appended.end_offset,
            "{value} waited for a sync"
        );
    }
    let third = take("three");
    let fourth = take("four");
    assert!(
        partition.high_watermark() < third.end_offset,
        "acknowledged three unsynced records"
    );
    sim.disk.stall_syncs(false);
    wait_for_acks(&partition, fourth.end_offset, fourth.epoch)
        .await
        .expect("acknowledged after the sync");
    assert!(partition.log().expect("it opens").durable_end() >= third.end_offset);
    broker.stop().await;
}

#[tokio::test]
async fn a_relaxed_topic_is_synced_when_flush_ms_has_passed() {
    let sim = Sim::new(22);
    let broker = start(&sim).await;
    create(&broker, "t", 1, &[("durability", "relaxed")]).await;
    write(&broker, "t", 0, &["early"]).await;
    let topic = broker
        .topic(TopicRef::Name("t"))
        .expect("the topic is there");
    let partition = topic.leader_partition(0).expect("the partition is there");
    assert!(
        partition.log().expect("it opens").durable_end()
            < partition.log().expect("it opens").log_end(),
        "synced although flush.ms is not set"
    );

    let edit = RequestedEdit::Set("1000".to_owned());
    let request = AlterConfigRequest {
        resource: ConfigResource::Topic("t".to_owned()),
        change: RequestedChange::Incremental(vec![("flush.ms".to_owned(), edit)]),
    };
    let answers = broker
        .settings()
        .alter(vec![request], &walser_broker::SubmitMode::Apply)
        .await;
    assert!(matches!(answers.as_slice(), [Ok(())]), "{answers:?}");
    for _ in 0..100_000 {
        if partition.log().expect("it opens").durable_end()
            == partition.log().expect("it opens").log_end()
        {
            broker.stop().await;
            return;
        }
        sim.clock.advance(Duration::from_millis(100));
        env::clock::sleep(Duration::from_millis(1)).await;
    }
    panic!("never synced");
}

#[tokio::test]
async fn deleting_a_partition_wakes_waiting_producers() {
    let sim = Sim::new(23);
    let broker = start(&sim).await;
    create(&broker, "t", 1, &[]).await;
    let topic = broker
        .topic(TopicRef::Name("t"))
        .expect("the topic is there");
    let partition = topic.leader_partition(0).expect("the partition is there");
    sim.disk.stall_syncs(true);

    let appended = append(&partition, &batch(&broker, &["x"]), Acks::All, None).expect("taken");
    let waiting = tokio::spawn({
        let partition = partition.clone();
        async move { wait_for_acks(&partition, appended.end_offset, appended.epoch).await }
    });
    while partition.waiters().is_empty() {
        env::clock::sleep(Duration::from_millis(1)).await;
    }

    partition.stop_replica();
    // The wait ends at once, unless the producer is not woken.
    let told = env::clock::timeout(Duration::from_secs(20), waiting).await;
    let later = wait_for_acks(&partition, appended.end_offset, appended.epoch);
    let later = env::clock::timeout(Duration::from_secs(20), later).await;
    sim.disk.stall_syncs(false);

    let told = told.expect("told").expect("no panic");
    assert_eq!(told, Err(AckError::Deleted));
    assert_eq!(later, Some(Err(AckError::Deleted)));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_coordinator_is_ready_as_soon_as_clients_can_find_it() {
    const PARTITIONS: i32 = 50;
    for seed in 0..20 {
        let sim = Sim::new(seed);
        let broker = start(&sim).await;
        let asked = broker.clone();

        // Sends a request as soon as the broker can name the partition of a group.
        let asking = env::blocking(move || {
            let groups = asked.groups();
            while groups.partition_of("any").is_none() {
                std::hint::spin_loop();
            }

            let last = |name: &String| groups.partition_of(name) == Some(PARTITIONS - 1);
            let group_id = (0..)
                .map(|n| n.to_string())
                .find(last)
                .expect("one of the last partition");
            let fetch = GroupRequest::FetchOffsets(FetchOffsets {
                group_id,
                topics: None,
                require_stable: false,
                member: None,
            });
            format!(
                "{:?}",
                tokio::runtime::Handle::current().block_on(groups.request(fetch))
            )
        });

        create(&broker, OFFSETS_TOPIC, PARTITIONS, &[]).await;
        let answer = asking.await.expect("it was asked");
        assert!(!answer.contains("NotCoordinator"), "seed {seed}: {answer}");
        broker.stop().await;
    }
}
