//! Tests of a whole node on a simulated machine. They share one program, because each program would
//! link the broker again.

mod conditions;
mod damage;
mod disk;
mod life;
mod log_dirs;
mod moves;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use records::{BatchBuilder, Codec, LeaderEpoch, Offset, Timestamp};
use walser_broker as broker;

use broker::config::{BrokerConfig, Settings, Source};
use broker::error::PartitionReadError;
use broker::groups::{CommitOffsets, CommitPartition, CommitTopic, GroupReply, GroupRequest};
use broker::read::{FetchResult, Isolation, read_for_consumer};
use broker::{Broker, CreateTopic, DiskWait, FirstBatch, Partition, TopicRef};

fn config(settings: &[(&str, &str)]) -> BrokerConfig {
    let mut all = Settings::new();
    for (key, value) in settings {
        all.set(key, value, Source::Default).expect("a setting");
    }
    BrokerConfig::from_settings(all).expect("settings that go together")
}

async fn create(broker: &Broker, name: &str, partitions: i32, configs: &[(&str, &str)]) {
    let configs: BTreeMap<String, String> = configs
        .iter()
        .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
        .collect();
    let topic = CreateTopic {
        name: name.to_owned(),
        partitions: Some(partitions),
        configs,
        ..CreateTopic::default()
    };
    let answers = broker
        .replicas()
        .create_topics(vec![topic], &walser_broker::SubmitMode::Apply)
        .await;
    assert!(matches!(answers.as_slice(), [Ok(_)]), "{answers:?}");
}

fn batch<V: AsRef<[u8]>>(broker: &Broker, values: &[V]) -> Vec<u8> {
    let mut batch = BatchBuilder::new(Codec::None);
    let now = Timestamp(broker.env().clock.wall_ms());
    for value in values {
        batch.push(now, None, Some(value.as_ref()), &[]);
    }
    batch.build().expect("a batch").to_vec()
}

/// Reads batches from an offset on, at least one.
fn fetch(
    partition: &Arc<Partition>,
    at: Offset,
    bytes_max: usize,
) -> Result<FetchResult, PartitionReadError> {
    read_for_consumer(
        &broker::read::RemoteLogCache::default(),
        partition,
        at,
        bytes_max,
        FirstBatch::AnySize,
        DiskWait::Allowed,
        Isolation::Uncommitted,
    )
}

/// Counts the records of a partition, and checks that none is damaged.
fn count(broker: &Broker, topic: &str, index: i32) -> i64 {
    let topic = broker
        .topic(TopicRef::Name(topic))
        .expect("the topic is there");
    let partition = topic
        .leader_partition(index)
        .expect("the partition is served");
    let mut at = partition.log().expect("it opens").log_start();
    let mut records = 0;
    loop {
        let fetched = fetch(&partition, at, 1 << 20).expect("readable");
        if fetched.slice.is_empty() {
            return records;
        }
        for batch in records::batches(&fetched.slice.load().expect("loadable")) {
            let batch = batch.expect("a whole batch");
            batch.check_crc().expect("undamaged");
            at = batch.header.next_offset();
            records += i64::from(batch.header.record_count);
        }
    }
}

/// A request that commits an offset of partition 0 for the group `readers`.
fn commit(topic: &str, offset: i64) -> GroupRequest {
    GroupRequest::CommitOffsets(CommitOffsets {
        group_id: "readers".into(),
        member_id: String::new(),
        instance_id: None,
        generation: -1,
        retention_ms: None,
        knows_member_epochs: true,
        transaction: None,
        topics: vec![CommitTopic {
            topic: topic.into(),
            topic_id: None,
            partitions: vec![CommitPartition {
                partition: 0,
                offset: Offset(offset),
                leader_epoch: LeaderEpoch(0),
                metadata: String::new(),
            }],
        }],
    })
}

/// Sends a request to a group, and retries until the group is loaded.
async fn ask(broker: &Broker, request: GroupRequest) -> GroupReply {
    for _ in 0..10_000 {
        let reply = broker.groups().request(request.clone()).await;
        if !format!("{reply:?}").contains("CoordinatorLoadInProgress") {
            return reply;
        }
        env::clock::sleep(Duration::from_millis(1)).await;
    }
    panic!("the groups were not loaded in time");
}
