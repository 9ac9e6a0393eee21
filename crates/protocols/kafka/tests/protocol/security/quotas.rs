//! Throttle times. The node's clock stands still, so they are exact.

use std::time::Duration;

use broker::access::{PolicyChange, QuotaEntity, QuotaKind, Rate};
use env::clock::timeout;
use wire::messages::create_topics::CreatableTopic;
use wire::messages::{ApiVersionsRequest, CreateTopicsRequest};
use wire::{ErrorCode, Value};

use crate::node::{Node, batch, fetch_request, produce_request, values};

async fn limit(node: &Node, whom: (&str, Option<&str>), kind: QuotaKind, rate: f64) {
    let entity = QuotaEntity::from_parts([whom]).expect("an entity");
    node.change(vec![PolicyChange::SetQuota {
        entity,
        kind,
        rate: Some(Rate::new(rate)),
    }])
    .await;
}

#[tokio::test]
async fn a_producer_over_its_quota_is_told_and_held_back() {
    let node = Node::secured(&[]).await;
    node.set_rules(&["all topic t"]).await;
    let mut admin = node.connect_as("admin").await;
    let mut app = node.connect_as("app").await;
    app.create("t", 1).await;
    let records = batch(&["value"]);
    limit(
        &node,
        ("user", Some("app")),
        QuotaKind::Produce,
        records.len() as f64 / 8.0,
    )
    .await;
    let request = produce_request("t", 0, records);
    let response = app.call(9, &request).await;
    assert_eq!(
        (response.first_error(), response.throttle_time_ms),
        (None, 7000)
    );
    assert_eq!(admin.call(9, &request).await.throttle_time_ms, 0);

    tokio::time::pause();
    app.send(0, &ApiVersionsRequest::default()).await;
    assert_eq!(timeout(Duration::from_secs(6), app.frame()).await, None);
    assert!(app.frame().await.is_some());
}

#[tokio::test]
async fn a_fetch_gets_about_a_second_of_its_quota_without_a_login_too() {
    let node = Node::start().await;
    let mut client = node.connect().await;
    client.create("t", 1).await;
    for _ in 0..3 {
        client.produce("t", 0, &[&"x".repeat(5000)]).await;
    }
    limit(&node, ("client-id", None), QuotaKind::Fetch, 1000.0).await;
    let response = client.call(12, &fetch_request("t", 0, 0)).await;
    assert_eq!(
        values(response.responses[0].partitions[0].records.as_ref()).len(),
        1
    );
    assert!(
        (4000..4200).contains(&response.throttle_time_ms),
        "{}",
        response.throttle_time_ms
    );
}

#[tokio::test]
async fn new_topics_wait_until_earlier_ones_are_paid_off() {
    let node = Node::start().await;
    limit(&node, ("user", None), QuotaKind::Mutations, 1.0).await;
    node.connect().await.create("first", 4).await;
    let topic = CreatableTopic {
        name: "second".into(),
        num_partitions: 1,
        replication_factor: 1,
        ..Default::default()
    };

    let request = CreateTopicsRequest {
        topics: vec![topic],
        ..Default::default()
    };
    let response = node.connect().await.call(7, &request).await;
    assert_eq!(
        (response.first_error(), response.throttle_time_ms),
        (Some(ErrorCode::ThrottlingQuotaExceeded.number()), 3000)
    );

    node.sim.clock.advance(Duration::from_secs(3));
    assert_eq!(
        node.connect().await.call(7, &request).await.first_error(),
        None
    );
}

#[tokio::test]
async fn an_address_that_connects_too_often_is_turned_away() {
    let node = Node::start().await;
    limit(&node, ("ip", None), QuotaKind::Connections, 0.5).await;
    node.connect()
        .await
        .call(0, &ApiVersionsRequest::default())
        .await;
    node.connect()
        .await
        .expect_closed("the second connection")
        .await;
    node.sim.clock.advance(Duration::from_secs(2));
    node.connect()
        .await
        .call(0, &ApiVersionsRequest::default())
        .await;
}

#[tokio::test]
async fn passwords_from_other_front_ends_count_as_connections() {
    let node = Node::secured(&[]).await;
    limit(&node, ("ip", None), QuotaKind::Connections, 0.5).await;
    let entrance =
        broker::security::ConnectionInfo::new(broker::config::FrontEnd::Http, [10, 0, 0, 1].into());
    let log_in = || node.broker.guard().log_in("app", super::PASSWORD, entrance);
    assert_eq!(
        (log_in().await.is_ok(), log_in().await.is_ok()),
        (true, false)
    );
}
