//! Consumer, share and streams groups: the fields on the wire, and what the broker adds to the
//! state machine. The rules themselves are tested in `coordinators`.

use std::time::Duration;

use wire::ErrorCode;
use wire::messages::consumer_group_describe::ConsumerGroupDescribeRequest;
use wire::messages::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use wire::messages::delete_groups::DeleteGroupsRequest;
use wire::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use wire::messages::list_groups::ListGroupsRequest;
use wire::messages::offset_fetch::{OffsetFetchRequest, OffsetFetchRequestGroup};
use wire::messages::share_group_describe::ShareGroupDescribeRequest;
use wire::messages::share_group_heartbeat::ShareGroupHeartbeatRequest;
use wire::messages::streams_group_describe::StreamsGroupDescribeRequest;
use wire::messages::streams_group_heartbeat::{
    Endpoint, KeyValue, StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse, Subtopology,
    TopicInfo, Topology,
};

use crate::node::{Client, Node};

/// A node with the topic `t` of two partitions.
async fn start() -> (Node, Client, uuid::Uuid) {
    let node = Node::with(&[
        "group.streams.initial.rebalance.delay.ms=0",
        "group.streams.assignment.interval.ms=0",
    ])
    .await;
    let mut client = node.connect().await;
    let topic = client.create("t", 2).await;
    client.find_group("g").await;
    (node, client, topic)
}

fn consumer_join() -> ConsumerGroupHeartbeatRequest {
    ConsumerGroupHeartbeatRequest {
        group_id: "g".into(),
        rebalance_timeout_ms: 60_000,
        subscribed_topic_names: Some(Vec::new()),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    }
}

#[tokio::test]
async fn a_pattern_matches_the_topics_of_users() {
    let (_node, mut client, topic) = start().await;
    let join = |regex: &str| ConsumerGroupHeartbeatRequest {
        member_id: "m".into(),
        subscribed_topic_regex: Some(regex.into()),
        ..consumer_join()
    };
    let refused = client.call(1, &join("(")).await;
    assert_eq!(
        refused.error_code,
        ErrorCode::InvalidRegularExpression.number()
    );
    let joined = client.call(1, &join(".*")).await;
    let assigned = joined.assignment.expect("an assignment").topic_partitions;
    assert_eq!(
        (
            assigned.len(),
            assigned[0].topic_id,
            &*assigned[0].partitions
        ),
        (1, topic, &[0, 1][..])
    );

    let describe = ConsumerGroupDescribeRequest {
        group_ids: vec!["g".into(), "none".into()],
        ..Default::default()
    };
    let groups = client.call(1, &describe).await.groups;
    assert_eq!(
        (&*groups[0].group_state, &*groups[0].assignor_name),
        ("Stable", "uniform")
    );
    assert_eq!(
        groups[0].members[0].target_assignment.topic_partitions[0].topic_name,
        "t"
    );
    assert_eq!(groups[1].error_code, ErrorCode::GroupIdNotFound.number());

    for (behind, error) in [(0, ErrorCode::None), (1, ErrorCode::StaleMemberEpoch)] {
        let group = OffsetFetchRequestGroup {
            group_id: "g".into(),
            member_id: Some("m".into()),
            member_epoch: joined.member_epoch - behind,
            topics: None,
        };
        let fetch = OffsetFetchRequest {
            groups: vec![group],
            ..Default::default()
        };
        assert_eq!(
            client.call(9, &fetch).await.groups[0].error_code,
            error.number()
        );
    }
}

#[tokio::test]
async fn version_0_gets_a_member_id_and_the_settings_of_its_group() {
    let (_node, mut client, _) = start().await;
    let setting = AlterableConfig {
        name: "consumer.heartbeat.interval.ms".into(),
        value: Some("7000".into()),
        ..Default::default()
    };
    let group = AlterConfigsResource {
        resource_type: 32,
        resource_name: "g".into(),
        configs: vec![setting],
    };
    let alter = IncrementalAlterConfigsRequest {
        resources: vec![group],
        validate_only: false,
    };
    assert_eq!(client.call(1, &alter).await.responses[0].error_code, 0);
    assert_eq!(
        client.call(1, &consumer_join()).await.error_code,
        ErrorCode::InvalidRequest.number()
    );

    let joined = client.call(0, &consumer_join()).await;
    assert!(joined.member_id.is_some_and(|id| !id.is_empty()));
    assert_eq!(joined.heartbeat_interval_ms, 7_000);
}

#[tokio::test]
async fn a_share_group_is_listed_described_and_deleted() {
    let (_node, mut client, topic) = start().await;
    let join = ShareGroupHeartbeatRequest {
        group_id: "g".into(),
        member_id: "m".into(),
        subscribed_topic_names: Some(vec!["t".into()]),
        ..Default::default()
    };
    let assigned = client
        .call(1, &join)
        .await
        .assignment
        .expect("an assignment");
    assert_eq!(assigned.topic_partitions[0].topic_id, topic);
    let list = ListGroupsRequest {
        types_filter: vec!["Share".into()],
        ..Default::default()
    };
    assert_eq!(client.call(5, &list).await.groups[0].protocol_type, "share");
    let describe = ShareGroupDescribeRequest {
        group_ids: vec!["g".into()],
        ..Default::default()
    };
    let group = client.call(1, &describe).await.groups.remove(0);
    assert_eq!(
        group.members[0].assignment.topic_partitions[0].partitions,
        [0, 1]
    );

    let delete = DeleteGroupsRequest {
        groups_names: vec!["g".into()],
    };
    let refused = client.call(3, &delete).await.results.remove(0);
    assert_eq!(
        refused.error_message.as_deref(),
        Some("the group still has members")
    );
    client
        .call(
            1,
            &ShareGroupHeartbeatRequest {
                member_epoch: -1,
                ..join
            },
        )
        .await;
    assert_eq!(client.call(3, &delete).await.results[0].error_code, 0);
    assert_eq!(client.call(5, &list).await.groups, []);
}

fn streams_join(changelog: &str, policy: &str) -> StreamsGroupHeartbeatRequest {
    let topic_configs = vec![KeyValue {
        key: "cleanup.policy".into(),
        value: policy.into(),
    }];
    let changelog = TopicInfo {
        name: changelog.into(),
        topic_configs,
        ..Default::default()
    };
    let counting = Subtopology {
        subtopology_id: "0".into(),
        source_topics: vec!["t".into()],
        state_changelog_topics: vec![changelog],
        ..Default::default()
    };

    StreamsGroupHeartbeatRequest {
        group_id: "g".into(),
        member_id: "m".into(),
        rebalance_timeout_ms: 60_000,
        topology: Some(Topology {
            epoch: 0,
            subtopologies: vec![counting],
        }),
        active_tasks: Some(Vec::new()),
        standby_tasks: Some(Vec::new()),
        warmup_tasks: Some(Vec::new()),
        process_id: Some("p".into()),
        user_endpoint: Some(Endpoint {
            host: "app".into(),
            port: 80,
        }),
        ..Default::default()
    }
}

async fn join_until_ready(client: &mut Client) -> StreamsGroupHeartbeatResponse {
    for _ in 0..12_000 {
        let joined = client.call(1, &streams_join("counts", "compact")).await;
        assert_eq!(joined.error_message, None);
        if joined.status == Some(Vec::new()) {
            return joined;
        }
        env::clock::sleep(Duration::from_millis(5)).await;
    }
    panic!("the internal topics are not created");
}

#[tokio::test]
async fn a_streams_group_gets_its_internal_topics_and_then_its_tasks() {
    let (node, mut client, _) = start().await;
    let ready = join_until_ready(&mut client).await;
    assert_eq!(ready.active_tasks.expect("tasks")[0].partitions, [0, 1]);
    let endpoints = ready.partitions_by_user_endpoint.expect("endpoints");
    assert_eq!(endpoints[0].active_partitions[0].topic, "t");
    let image = node.broker.image();
    let settings = image.config(&broker::ConfigResource::Topic("counts".into()));
    assert_eq!(settings.expect("settings")["cleanup.policy"], "compact");

    let describe = StreamsGroupDescribeRequest {
        group_ids: vec!["g".into()],
        include_topology_description: true,
        ..Default::default()
    };
    let group = client.call(1, &describe).await.groups.remove(0);
    assert_eq!(
        (&*group.group_state, group.topology_description_status),
        ("Stable", 1)
    );
    let parts = group
        .topology
        .and_then(|topology| topology.subtopologies)
        .expect("a topology");
    assert_eq!(parts[0].state_changelog_topics[0].partitions, 2);
}

#[tokio::test]
async fn a_streams_member_learns_why_a_topic_is_not_created() {
    let (_node, mut client, _) = start().await;
    let refused = client
        .call(0, &streams_join("__consumer_offsets", "compact"))
        .await;
    assert_eq!(
        refused.error_code,
        ErrorCode::StreamsInvalidTopology.number()
    );
    let status = client
        .call(0, &streams_join("counts", "shred"))
        .await
        .status
        .expect("a status");
    assert!(
        status[0].status_detail.contains("cleanup.policy"),
        "{status:?}"
    );
}
