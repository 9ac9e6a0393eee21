//! Share groups as queues: sessions, acquiring and acknowledging.

mod dead_letters;
mod member;
mod offsets;
mod state;

use std::time::Duration;

use wire::ErrorCode;
use wire::messages::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use wire::messages::share_fetch::{ForgottenTopic, ShareFetchRequest};

use self::member::{ACCEPT, Bench, REJECT, RELEASE, RENEW, ranges};
use crate::node::values;

#[tokio::test]
async fn members_get_different_records_and_released_ones_come_again() {
    let mut bench = Bench::new(&[]).await;
    let large = "x".repeat(100_000);
    bench.produce(&[&["a", "b", "c"], &[&large, "e"]]).await;
    let mut one = bench.member("one").await;
    let mut two = bench.member("two").await;
    two.version = 1;

    let first = one.fetch(2).await;
    assert_eq!(ranges(&first), [(0, 2, 1)], "the whole batch");
    assert_eq!(values(Some(&first.records)), ["a", "b", "c"]);
    assert_eq!(values(Some(&two.fetch(9).await.records)), [&large, "e"]);
    assert_eq!(
        two.settle(2, 3, &[ACCEPT]).await,
        ErrorCode::InvalidRecordState
    );
    assert_eq!(
        two.settle(3, 4, &[ACCEPT]).await,
        ErrorCode::None,
        "nothing was changed"
    );

    let (again, settled) =
        tokio::join!(two.acquire(9), one.settle(0, 2, &[ACCEPT, RELEASE, REJECT]));
    assert_eq!((again, settled), (vec![(1, 1, 2)], ErrorCode::None));
    assert_eq!(bench.summary().await, (1, 3));
}

#[tokio::test]
async fn the_record_limit_and_the_limit_on_locks_split_a_batch() {
    let mut bench = Bench::new(&[("share.partition.max.record.locks", "100")]).await;
    bench.produce(&[&["x"; 150]]).await;
    let mut member = bench.member("one").await;
    let strict = ShareFetchRequest {
        share_acquire_mode: 1,
        ..member.request(7)
    };
    assert_eq!(
        ranges(&member.send(&strict).await.responses[0].partitions[0]),
        [(0, 6, 1)]
    );
    assert_eq!(member.acquire(500).await, [(7, 99, 1)]);
    member.gets_nothing().await;
    member.settle(50, 59, &[ACCEPT]).await;
    assert_eq!(member.acquire(500).await, [(100, 109, 1)]);
}

#[tokio::test]
async fn a_fetch_keeps_to_its_byte_limits() {
    let mut bench = Bench::new(&[]).await;
    bench.produce(&[&["a"], &["b"]]).await;
    let mut member = bench.member("one").await;
    let nothing = ShareFetchRequest {
        max_bytes: 0,
        max_wait_ms: 200,
        ..member.request(9)
    };
    assert_eq!(
        ranges(&member.send(&nothing).await.responses[0].partitions[0]),
        []
    );

    let small = ShareFetchRequest {
        max_bytes: 1,
        ..member.request(9)
    };
    assert_eq!(
        ranges(&member.send(&small).await.responses[0].partitions[0]),
        [(0, 0, 1)]
    );
    let patient = ShareFetchRequest {
        min_bytes: 500,
        ..member.request(9)
    };
    let large = "x".repeat(500);
    let (answer, ()) = tokio::join!(member.send(&patient), async {
        bench.produce(&[&[&large]]).await;
    });
    assert_eq!(ranges(&answer.responses[0].partitions[0]), [(1, 2, 1)]);
}

#[tokio::test]
async fn a_lock_expires_unless_it_is_renewed() {
    let mut bench = Bench::new(&[("share.record.lock.duration.ms", "1000")]).await;
    bench.produce(&[&["a", "b"]]).await;
    let mut slow = bench.member("slow").await;
    let mut other = bench.member("other").await;
    slow.acquire(9).await;
    bench.node.sim.clock.advance(Duration::from_millis(600));
    assert_eq!(slow.settle(0, 0, &[RENEW]).await, ErrorCode::None);

    bench.node.sim.clock.advance(Duration::from_millis(600));
    assert_eq!(other.acquire(9).await, [(1, 1, 2)]);
    assert_eq!(
        slow.settle(1, 1, &[ACCEPT]).await,
        ErrorCode::InvalidRecordState
    );

    bench
        .configure(&[("share.renew.acknowledge.enable", "false")])
        .await;
    assert_eq!(
        slow.settle(0, 0, &[RENEW]).await,
        ErrorCode::InvalidRecordState
    );
    assert_eq!(slow.settle(0, 0, &[ACCEPT]).await, ErrorCode::None);
}

#[tokio::test]
async fn a_retry_waits_for_the_backoff_and_others_pass_it() {
    let mut bench = Bench::new(&[("share.retry.backoff.ms", "50")]).await;
    bench.produce(&[&["a"], &["b"]]).await;
    let mut member = bench.member("one").await;
    member.acquire(1).await;
    member.settle(0, 0, &[RELEASE]).await;
    assert_eq!(member.acquire(9).await, [(1, 1, 1)]);
    bench.node.sim.clock.advance(Duration::from_millis(50));
    assert_eq!(member.acquire(9).await, [(0, 0, 2)]);
}

#[tokio::test]
async fn the_end_of_a_session_or_its_connection_releases_records() {
    let mut bench = Bench::new(&[]).await;
    bench.produce(&[&["a", "b"]]).await;
    let mut one = bench.member("one").await;
    let mut two = bench.member("two").await;
    one.acquire(9).await;
    one.epoch = -1;
    assert_eq!(one.settle(0, 0, &[ACCEPT]).await, ErrorCode::None);
    assert_eq!(two.acquire(9).await, [(1, 1, 2)]);
    drop(two);
    assert_eq!(one.acquire(9).await, [(1, 1, 3)]);
}

#[tokio::test]
async fn sessions_and_acknowledgements_are_checked() {
    let mut bench = Bench::new(&[]).await;
    bench.produce(&[&["a", "b", "c"], &["d"]]).await;
    let mut member = bench.member("one").await;
    member.acquire(1).await;
    for (name, share_session_epoch, expected) in [
        ("one", 7, ErrorCode::InvalidShareSessionEpoch),
        ("two", 1, ErrorCode::ShareSessionNotFound),
        ("", 0, ErrorCode::InvalidRequest),
        ("two", 0, ErrorCode::None),
        ("three", 0, ErrorCode::ShareSessionLimitReached),
    ] {
        let member_id = Some(name.into());
        let request = ShareFetchRequest {
            member_id,
            share_session_epoch,
            max_wait_ms: 0,
            ..member.request(0)
        };
        assert_eq!(
            bench.client.call(2, &request).await.error_code,
            expected.number(),
            "{name}"
        );
    }

    let invalid: [(i64, i64, &[i8]); 6] = [
        (2, 1, &[1]),
        (-1, 0, &[1]),
        (0, i64::MAX, &[1]),
        (0, 2, &[1, 1]),
        (0, 0, &[]),
        (0, 0, &[9]),
    ];

    for (first, last, types) in invalid {
        assert_eq!(
            member.settle(first, last, types).await,
            ErrorCode::InvalidRequest
        );
    }

    let forgotten_topics_data = vec![ForgottenTopic {
        topic_id: bench.topic,
        partitions: vec![0],
    }];
    let forget = ShareFetchRequest {
        forgotten_topics_data,
        topics: Vec::new(),
        max_wait_ms: 0,
        ..member.request(9)
    };
    assert_eq!(member.send(&forget).await.responses, []);
    assert_eq!(
        member.settle(0, 2, &[ACCEPT]).await,
        ErrorCode::None,
        "it keeps its records"
    );
}

#[tokio::test]
async fn the_queue_follows_the_log_start() {
    let mut bench = Bench::new(&[]).await;
    bench.produce(&[&["a", "b"], &["c"], &["d", "e"]]).await;
    let mut member = bench.member("one").await;
    member.acquire(1).await;
    member.settle(0, 0, &[RELEASE]).await;
    delete_before(&mut bench, 4).await;
    assert_eq!(member.acquire(9).await, [(4, 4, 1)]);
    assert_eq!(member.settle(1, 1, &[ACCEPT]).await, ErrorCode::None);
    assert_eq!(bench.summary().await, (4, 0));
}

async fn delete_before(bench: &mut Bench, offset: i64) {
    let partitions = vec![DeleteRecordsPartition {
        partition_index: 0,
        offset,
    }];
    let topics = vec![DeleteRecordsTopic {
        name: "t".into(),
        partitions,
    }];
    let answer = bench
        .client
        .call(
            2,
            &DeleteRecordsRequest {
                topics,
                timeout_ms: 10_000,
            },
        )
        .await;
    assert_eq!(answer.topics[0].partitions[0].low_watermark, offset);
}

#[tokio::test]
async fn a_new_group_starts_where_its_setting_says() {
    for (reset, start) in [
        ("latest", 1),
        ("by_duration:PT1M", 1),
        ("by_duration:PT1H", 0),
    ] {
        let mut bench = Bench::new(&[("share.auto.offset.reset", reset)]).await;
        bench.produce(&[&["old"]]).await;
        bench.node.sim.clock.advance(Duration::from_secs(120));
        let mut member = bench.member("one").await;
        member
            .send(&ShareFetchRequest {
                max_wait_ms: 0,
                ..member.request(9)
            })
            .await;
        bench.reaches(start).await;
    }
}
