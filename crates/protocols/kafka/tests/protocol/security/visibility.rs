//! Requests of which only a part is allowed, lists, and sessions that outlive a permission.

use wire::messages::metadata::MetadataRequestTopic;
use wire::messages::offset_commit::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use wire::messages::offset_fetch::OffsetFetchRequestGroup;
use wire::messages::*;
use wire::{ErrorCode, Value};

use crate::node::{Client, Node, batch, fetch_request, produce_request, values};

const DENIED: i16 = ErrorCode::TopicAuthorizationFailed.number();

/// Topics and groups `open` and `secret`, and clients of `admin` and `app`.
async fn start() -> (Node, Client, Client) {
    let node = Node::secured(&[]).await;
    node.set_rules(&[
        "read topic open",
        "write topic open",
        "read group open",
        "describe topic new",
    ])
    .await;

    let mut admin = node.connect_as("admin").await;
    let app = node.connect_as("app").await;
    for name in ["open", "secret"] {
        admin.create(name, 1).await;
        admin.produce(name, 0, &[name]).await;
    }

    for group in ["open", "secret"] {
        admin.find_group(group).await;
        let partitions = vec![OffsetCommitRequestPartition::default()];
        let topics = ["open", "secret"].map(|it| OffsetCommitRequestTopic {
            name: it.into(),
            partitions: partitions.clone(),
            ..Default::default()
        });
        let commit = OffsetCommitRequest {
            group_id: group.into(),
            topics: topics.into(),
            ..Default::default()
        };
        assert_eq!(admin.call(8, &commit).await.first_error(), None);
    }
    (node, admin, app)
}

#[tokio::test]
async fn lists_leave_out_what_the_user_may_not_see() {
    let (_node, _, mut app) = start().await;
    let groups = vec![OffsetFetchRequestGroup {
        group_id: "open".into(),
        topics: None,
        ..Default::default()
    }];
    let page = DescribeTopicPartitionsRequest {
        response_partition_limit: 1,
        ..Default::default()
    };

    for list in [
        format!(
            "{:?}",
            app.call(
                12,
                &MetadataRequest {
                    topics: None,
                    ..Default::default()
                }
            )
            .await
        ),
        format!("{:?}", app.call(0, &page).await),
        format!("{:?}", app.call(4, &ListGroupsRequest::default()).await),
        format!(
            "{:?}",
            app.call(
                7,
                &OffsetFetchRequest {
                    group_id: "open".into(),
                    topics: None,
                    ..Default::default()
                }
            )
            .await
        ),
        format!(
            "{:?}",
            app.call(
                9,
                &OffsetFetchRequest {
                    groups,
                    ..Default::default()
                }
            )
            .await
        ),
    ] {
        assert!(
            list.contains("open") && !list.contains("secret") && !list.contains("__"),
            "{list}"
        );
    }

    let read_write_describe = 1 << 3 | 1 << 4 | 1 << 8;
    assert_eq!(
        app.call(0, &page).await.topics[0].topic_authorized_operations,
        read_write_describe
    );
}

#[tokio::test]
async fn metadata_neither_tells_nor_creates_without_the_right() {
    let (node, _, mut app) = start().await;
    for (version, name) in [0, 12]
        .into_iter()
        .flat_map(|it| [(it, "secret"), (it, "absent"), (it, "new")])
    {
        let topics = Some(vec![MetadataRequestTopic {
            name: Some(name.into()),
            ..Default::default()
        }]);
        let response = app
            .call(
                version,
                &MetadataRequest {
                    topics,
                    allow_auto_topic_creation: true,
                    ..Default::default()
                },
            )
            .await;

        let found: Vec<_> = response
            .topics
            .iter()
            .map(|it| (it.error_code, it.topic_id.is_nil()))
            .collect();
        assert_eq!(
            (found, response.brokers.len()),
            (vec![(DENIED, true)], 1),
            "{name} in {version}"
        );
    }
    assert!(node.broker.image().topic("new").is_none());
}

#[tokio::test]
async fn only_the_allowed_part_of_a_produce_is_written() {
    let (node, mut admin, mut app) = start().await;
    let mut request = produce_request("secret", 0, batch(&["forged"]));
    app.send(
        9,
        &ProduceRequest {
            acks: 0,
            ..request.clone()
        },
    )
    .await;
    request
        .topic_data
        .extend(produce_request("open", 0, batch(&["more"])).topic_data);

    let response = app.call(9, &request).await;
    let found: Vec<_> = response
        .responses
        .iter()
        .map(|it| (it.name.as_str(), it.first_error()))
        .collect();
    assert_eq!(found, [("open", None), ("secret", Some(DENIED))]);
    assert_eq!(
        (
            admin.produce("open", 0, &["a"]).await,
            admin.produce("secret", 0, &["a"]).await
        ),
        (2, 1)
    );

    let log = node.audit_log();
    assert!(
        log.contains(r#""what":"write","subject":"topic secret","result":"no rule allows it""#),
        "{log}"
    );
    assert!(
        log.contains(r#""what":"CreateTopics","subject":"topic secret","result":"done""#),
        "{log}"
    );
}

#[tokio::test]
async fn a_fetch_session_serves_only_its_owner_and_only_while_it_may_read() {
    let (node, mut admin, mut app) = start().await;
    let open = |topic| FetchRequest {
        session_epoch: 0,
        ..fetch_request(topic, 0, 0)
    };
    let go_on = |session_id| FetchRequest {
        session_id,
        session_epoch: 1,
        ..Default::default()
    };
    let foreign = admin.call(12, &open("secret")).await.session_id;
    assert_eq!(
        app.call(12, &go_on(foreign)).await.error_code,
        ErrorCode::FetchSessionIdNotFound.number()
    );

    let first = app.call(12, &open("open")).await;
    assert_eq!(
        values(first.responses[0].partitions[0].records.as_ref()),
        ["open"]
    );
    node.set_rules(&[]).await;
    let second = app.call(12, &go_on(first.session_id)).await;
    let partition = &second.responses[0].partitions[0];
    assert_eq!(
        (partition.error_code, partition.high_watermark),
        (DENIED, -1)
    );
    assert!(values(partition.records.as_ref()).is_empty());
}
