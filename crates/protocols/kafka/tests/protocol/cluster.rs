//! What clients see of several nodes.

use std::time::Duration;

use env::sim::Sim;
use wire::ErrorCode;
use wire::messages::metadata::MetadataRequest;

use crate::node::{FETCH_BY_NAME, Node, fetch_request, values};

/// Two nodes. Only the first one votes.
async fn two() -> (Node, Node) {
    let first = Node::start().await;
    let machine = Sim {
        net: first.sim.net.clone(),
        ..Sim::new(8)
    };
    let second = Node::on(machine, &[&format!("cluster.join={}", first.address)]).await;
    (first, second)
}

#[tokio::test]
async fn metadata_names_a_broker_while_all_of_them_stop() {
    let (first, second) = two().await;
    let mut client = first.connect().await;
    let request = MetadataRequest::default();

    second.broker.membership().hand_over_leadership().await;
    assert_eq!(
        client.call(12, &request).await.brokers.len(),
        1,
        "one of the two is alive"
    );
    first.broker.membership().hand_over_leadership().await;
    assert!(first.broker.image().brokers().all(|broker| broker.fenced));
    assert_eq!(
        client.call(12, &request).await.brokers.len(),
        2,
        "librdkafka needs an address"
    );
}

#[tokio::test]
async fn a_node_that_is_cut_off_serves_its_records_and_does_not_judge_later_offsets() {
    let (first, second) = two().await;
    // So the second node gets the partition.
    first.broker.membership().hand_over_leadership().await;
    let mut client = second.connect().await;
    client.create("t", 1).await;
    client.produce("t", 0, &["kept"]).await;

    first.server.stop().await;
    first.broker.stop().await;
    second.sim.clock.advance(Duration::from_secs(10));
    assert!(second.broker.local_node().is_cut_off_from_quorum());
    let read = client.call(FETCH_BY_NAME, &fetch_request("t", 0, 0)).await;
    assert_eq!(
        values(read.responses[0].partitions[0].records.as_ref()),
        ["kept"]
    );
    let beyond = client.call(FETCH_BY_NAME, &fetch_request("t", 0, 5)).await;
    let code = beyond.responses[0].partitions[0].error_code;
    assert_eq!(
        code,
        ErrorCode::NotLeaderOrFollower.number(),
        "a newer leader may have offset 5"
    );
}
