//! The stored state of queues.

use broker::TopicRef;
use broker::queues::SHARE_STATE_TOPIC;
use wire::ErrorCode;
use wire::messages::initialize_share_group_state::{self as initialize, InitializeStateData};
use wire::messages::write_share_group_state::{self as write, StateBatch, WriteStateData};

use super::member::{ACCEPT, Bench, RELEASE, eventually};

async fn reset(bench: &mut Bench, start_offset: i64) {
    let partitions = vec![initialize::PartitionData {
        partition: 0,
        state_epoch: -1,
        start_offset,
    }];
    let topics = vec![InitializeStateData {
        topic_id: bench.topic,
        partitions,
    }];
    let request = initialize::InitializeShareGroupStateRequest {
        group_id: "g".into(),
        topics,
    };
    assert_eq!(
        bench.client.call(0, &request).await.results[0].partitions[0].error_code,
        0
    );
}

#[tokio::test]
async fn acknowledgements_and_delivery_counts_survive_a_power_loss() {
    let mut bench = Bench::new(&[]).await;
    bench.produce(&[&["a", "b", "c"], &["d", "e"]]).await;
    let mut member = bench.member("one").await;
    member.acquire(9).await;
    assert_eq!(
        member.settle(1, 3, &[ACCEPT, RELEASE, ACCEPT]).await,
        ErrorCode::None
    );
    let bench = bench.crash().await;
    assert_eq!(
        bench.member("two").await.acquire(9).await,
        [(0, 0, 1), (2, 2, 2), (4, 4, 1)]
    );
}

#[tokio::test]
async fn a_reset_reaches_a_queue_that_is_still_open() {
    let mut bench = Bench::new(&[]).await;
    bench.produce(&[&["a", "b"]]).await;
    let mut one = bench.member("one").await;
    let mut two = bench.member("two").await;
    one.acquire(9).await;
    one.settle(0, 1, &[ACCEPT]).await;
    reset(&mut bench, 1).await;
    assert_eq!(two.acquire(9).await, [(1, 1, 1)]);

    // A start beyond the log would hide the next records.
    reset(&mut bench, 50).await;
    assert_eq!(
        two.settle(1, 1, &[ACCEPT]).await,
        ErrorCode::NotLeaderOrFollower
    );
    two.gets_nothing().await;
    bench.reaches(2).await;
}

#[tokio::test]
async fn the_state_topic_is_pruned_and_keeps_the_state() {
    let mut bench = Bench::new(&[]).await;
    bench.produce(&[&["a"]]).await;
    let mut member = bench.member("one").await;
    member.acquire(9).await;

    // Ranges below the start fill the topic, and cost little else.
    let batch = |at| StateBatch {
        first_offset: at,
        last_offset: at,
        delivery_state: 2,
        delivery_count: 1,
        ..StateBatch::default()
    };

    let partitions = vec![write::PartitionData {
        state_epoch: -1,
        start_offset: 16_000,
        state_batches: (0..16_000).map(batch).collect(),
        ..Default::default()
    }];

    let topics = vec![WriteStateData {
        topic_id: bench.topic,
        partitions,
    }];
    let request = write::WriteShareGroupStateRequest {
        group_id: "g".into(),
        topics,
    };
    for _ in 0..27 {
        assert_eq!(
            bench.client.call(1, &request).await.results[0].partitions[0].error_code,
            0
        );
    }

    let topic = bench
        .node
        .broker
        .topic(TopicRef::Name(SHARE_STATE_TOPIC))
        .expect("the topic");
    eventually("pruned", async || {
        topic.local_partitions()[0].log_start().0 > 20
    })
    .await;
    bench.crash().await.reaches(16_000).await;
}
