//! Showing, setting and deleting the offsets of a share group.

use wire::ErrorCode;
use wire::messages::alter_share_group_offsets::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsRequestPartition,
    AlterShareGroupOffsetsRequestTopic,
};
use wire::messages::delete_groups::DeleteGroupsRequest;
use wire::messages::delete_share_group_offsets::{
    DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsRequestTopic,
};
use wire::messages::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup,
};
use wire::messages::share_fetch::ShareFetchRequest;
use wire::messages::share_group_heartbeat::ShareGroupHeartbeatRequest;

use super::member::{ACCEPT, Bench};
use crate::node::Client;

async fn alter(client: &mut Client, start_offset: i64) -> i16 {
    alter_group(client, "g", start_offset).await
}

async fn alter_group(client: &mut Client, group: &'static str, start_offset: i64) -> i16 {
    let partitions = vec![AlterShareGroupOffsetsRequestPartition {
        partition_index: 0,
        start_offset,
    }];
    let topics = vec![AlterShareGroupOffsetsRequestTopic {
        topic_name: "t".into(),
        partitions,
    }];
    client
        .call(
            0,
            &AlterShareGroupOffsetsRequest {
                group_id: group.into(),
                topics,
            },
        )
        .await
        .error_code
}

async fn delete_offsets(client: &mut Client) -> i16 {
    let topics = vec![DeleteShareGroupOffsetsRequestTopic {
        topic_name: "t".into(),
    }];
    client
        .call(
            0,
            &DeleteShareGroupOffsetsRequest {
                group_id: "g".into(),
                topics,
            },
        )
        .await
        .error_code
}

async fn delete_group(client: &mut Client) -> i16 {
    client
        .call(
            2,
            &DeleteGroupsRequest {
                groups_names: vec!["g".into()],
            },
        )
        .await
        .results[0]
        .error_code
}

/// The start and the lag of each partition.
async fn describe(client: &mut Client) -> Vec<(i64, i64)> {
    let groups = vec![DescribeShareGroupOffsetsRequestGroup {
        group_id: "g".into(),
        topics: None,
    }];
    let group = client
        .call(1, &DescribeShareGroupOffsetsRequest { groups })
        .await
        .groups
        .remove(0);
    assert_eq!(group.error_code, 0);
    group
        .topics
        .iter()
        .flat_map(|it| &it.partitions)
        .map(|it| (it.start_offset, it.lag))
        .collect()
}

#[tokio::test]
async fn only_a_group_without_members_is_reset_or_deleted() {
    let mut bench = Bench::new(&[]).await;
    bench.produce(&[&["a", "b", "c", "d"]]).await;
    let client = &mut bench.node.connect().await;
    client.find_group("g").await;
    assert_eq!(alter(client, 1).await, 0);
    let mut member = bench.member("one").await;
    assert_eq!(member.acquire(9).await, [(1, 3, 1)]);
    member.settle(2, 2, &[ACCEPT]).await;

    let join = ShareGroupHeartbeatRequest {
        group_id: "g".into(),
        member_id: "one".into(),
        subscribed_topic_names: Some(vec!["t".into()]),
        ..Default::default()
    };
    assert_eq!(client.call(1, &join).await.error_code, 0);
    let refused = [
        alter(client, 0).await,
        delete_offsets(client).await,
        delete_group(client).await,
    ];
    assert_eq!(refused, [ErrorCode::NonEmptyGroup.number(); 3]);
    assert_eq!(describe(client).await, [(1, 2)]);

    client
        .call(
            1,
            &ShareGroupHeartbeatRequest {
                member_epoch: -1,
                ..join
            },
        )
        .await;
    assert_eq!(
        (delete_offsets(client).await, bench.summary().await.0),
        (0, -1)
    );
    assert_eq!(describe(client).await, []);
    assert_eq!((alter(client, 3).await, bench.summary().await.0), (0, 3));
    assert_eq!(
        (delete_group(client).await, bench.summary().await.0),
        (0, -1)
    );
}

#[tokio::test]
async fn an_open_queue_forgets_its_place_when_it_is_reset() {
    let mut bench = Bench::new(&[]).await;
    bench.produce(&[&["a"], &["b"], &["c"]]).await;
    let client = &mut bench.node.connect().await;
    client.find_group("g").await;
    let mut member = bench.member("one").await;
    assert_eq!(member.acquire(1).await, [(0, 0, 1)]);
    assert_eq!(alter(client, 2).await, 0);
    assert_eq!(member.acquire(9).await, [(2, 2, 1)]);
    assert_eq!(delete_group(client).await, 0);
    bench
        .configure(&[("share.auto.offset.reset", "earliest")])
        .await;
    assert_eq!(member.acquire(1).await, [(0, 0, 1)]);
}

#[tokio::test]
async fn deleted_records_are_no_lag() {
    let mut bench = Bench::new(&[]).await;
    bench.produce(&[&["a", "b", "c", "d"]]).await;
    let client = &mut bench.node.connect().await;
    client.find_group("g").await;
    assert_eq!(alter(client, 1).await, 0);
    super::delete_before(&mut bench, 3).await;
    assert_eq!(describe(client).await, [(1, 1)]);
}

#[tokio::test]
async fn deleted_records_that_were_held_or_done_are_no_lag() {
    let mut bench = Bench::new(&[]).await;
    bench.produce(&[&["a", "b", "c", "d", "e", "f"]]).await;
    let mut member = bench.member("one").await;
    member.acquire(9).await;
    for done in [1, 4] {
        member.settle(done, done, &[super::ACCEPT]).await;
    }

    super::delete_before(&mut bench, 3).await;
    let client = &mut bench.node.connect().await;
    client.find_group("g").await;

    // Joining makes the group known to tools.
    let join = ShareGroupHeartbeatRequest {
        group_id: "g".into(),
        member_id: "one".into(),
        subscribed_topic_names: Some(vec!["t".into()]),
        ..Default::default()
    };
    assert_eq!(client.call(1, &join).await.error_code, 0);
    assert_eq!(describe(client).await, [(0, 2)]);
}

#[tokio::test]
async fn no_group_id_names_the_keyed_queue_of_another_group() {
    const KEYED: &str = "g\u{1f}key";
    let bench = Bench::new(&[]).await;
    let client = &mut bench.node.connect().await;
    client.find_group(KEYED).await;

    let fetch = ShareFetchRequest {
        group_id: Some(KEYED.into()),
        ..bench.member("one").await.request(1)
    };
    let join = ShareGroupHeartbeatRequest {
        group_id: KEYED.into(),
        member_id: "one".into(),
        subscribed_topic_names: Some(vec!["t".into()]),
        ..Default::default()
    };

    let codes = [
        alter_group(client, KEYED, 0).await,
        client.call(1, &fetch).await.error_code,
        client.call(1, &join).await.error_code,
    ];
    assert_eq!(codes, [ErrorCode::InvalidGroupId.number(); 3]);
}
