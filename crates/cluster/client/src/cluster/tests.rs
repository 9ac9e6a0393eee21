//! The metadata cache and leader look-up against a scripted node.

use wire::ApiKey;

use super::*;
use crate::testing::{FakeBroker, InjectedFault};

async fn cluster(broker: &FakeBroker) -> Cluster {
    let options = ClientOptions {
        request_timeout: Duration::from_millis(400),
        backoff_min: Duration::from_millis(1),
        ..ClientOptions::default()
    };
    Cluster::connect(&broker.env, &broker.address, options)
        .await
        .unwrap()
}

#[tokio::test]
async fn starts_from_whichever_server_answers() {
    let broker = FakeBroker::start().await;
    let bootstrap = format!("127.0.0.9:1, {} ,", broker.address);
    let cluster = Cluster::connect(&broker.env, &bootstrap, ClientOptions::default())
        .await
        .unwrap();
    let info = cluster.info();
    assert_eq!(info.cluster_id.as_deref(), Some("fake"));
    assert_eq!(info.controller, Some(0));
    assert_eq!(info.brokers[0].address(), broker.address);
    assert_eq!(
        broker.count(ApiKey::ApiVersions),
        1,
        "one connection is enough"
    );
}

#[tokio::test]
async fn a_topic_is_remembered_until_forgotten() {
    let broker = FakeBroker::start().await;
    broker.create_topic("t", 3);
    let cluster = cluster(&broker).await;
    let asked = broker.count(ApiKey::Metadata);
    for _ in 0..3 {
        assert_eq!(cluster.topic("t").await.unwrap().partitions.len(), 3);
    }

    assert_eq!(broker.count(ApiKey::Metadata), asked + 1);
    cluster.invalidate_topic("t");
    cluster.topic("t").await.unwrap();
    assert_eq!(broker.count(ApiKey::Metadata), asked + 2);
    assert_eq!(cluster.topics().await.unwrap().len(), 1);
}

#[tokio::test]
async fn an_unknown_topic_fails_at_once_and_is_not_created() {
    let broker = FakeBroker::start().await;
    broker.state.lock().auto_create = true;
    let cluster = cluster(&broker).await;
    let error = cluster.topic("typo").await.unwrap_err();
    assert!(
        matches!(&error, ClientError::UnknownTopic { topic } if topic == "typo"),
        "{error}"
    );
    assert!(broker.state.lock().topics.is_empty());
    assert_eq!(
        cluster
            .topic_or_create("typo")
            .await
            .unwrap()
            .partitions
            .len(),
        1
    );
}

#[tokio::test]
async fn a_cluster_that_creates_no_topics_is_not_asked_for_long() {
    let broker = FakeBroker::start().await;
    let options = ClientOptions {
        topic_creation_timeout: Duration::from_millis(50),
        request_timeout: Duration::from_secs(60),
        ..ClientOptions::default()
    };
    let cluster = Cluster::connect(&broker.env, &broker.address, options)
        .await
        .unwrap();
    let created = cluster.topic_or_create("typo");
    let error = env::clock::timeout(Duration::from_secs(20), created)
        .await
        .unwrap()
        .unwrap_err();
    assert!(matches!(error, ClientError::UnknownTopic { .. }), "{error}");
}

#[tokio::test]
async fn a_partition_that_does_not_exist_is_named() {
    let broker = FakeBroker::start().await;
    broker.create_topic("t", 2);
    let error = cluster(&broker).await.leader("t", 2).await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "topic 't' has 2 partitions, there is no partition 2"
    );
}

#[tokio::test]
async fn a_coordinator_is_looked_up_once_and_again_when_it_moved() {
    let broker = FakeBroker::start().await;
    let cluster = cluster(&broker).await;
    broker.fail_next(
        ApiKey::FindCoordinator,
        InjectedFault::Reject(ErrorCode::CoordinatorNotAvailable),
    );
    for _ in 0..2 {
        cluster
            .connect_to_coordinator(CoordinatorKind::Group, "g")
            .await
            .unwrap();
    }
    assert_eq!(
        broker.count(ApiKey::FindCoordinator),
        2,
        "refused, then found, then remembered"
    );
    cluster.invalidate_coordinator(CoordinatorKind::Group, "g");
    cluster
        .connect_to_coordinator(CoordinatorKind::Group, "g")
        .await
        .unwrap();
    assert_eq!(broker.count(ApiKey::FindCoordinator), 3);
}

#[tokio::test]
async fn trying_again_ends_with_the_deadline() {
    let broker = FakeBroker::start().await;
    let cluster = cluster(&broker).await;
    for _ in 0..1000 {
        let fault = InjectedFault::Reject(ErrorCode::CoordinatorNotAvailable);
        broker.fail_next(ApiKey::FindCoordinator, fault);
    }
    let error = cluster
        .connect_to_coordinator(CoordinatorKind::Group, "g")
        .await
        .unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::CoordinatorNotAvailable));
    assert!(
        broker.count(ApiKey::FindCoordinator) > 3,
        "tried a few times"
    );
}

#[tokio::test]
async fn a_broken_connection_is_made_anew() {
    let broker = FakeBroker::start().await;
    broker.create_topic("t", 1);
    let cluster = cluster(&broker).await;
    broker.fail_next(ApiKey::Metadata, InjectedFault::LoseResponse);
    cluster.topic("t").await.unwrap();
    assert_eq!(broker.count(ApiKey::ApiVersions), 2, "a second connection");
}

#[tokio::test]
async fn a_lost_connection_makes_the_client_look_for_new_leaders() {
    let broker = FakeBroker::start().await;
    broker.create_topic("t", 1);
    let cluster = cluster(&broker).await;
    cluster.topic("t").await.unwrap();

    broker.fail_next(ApiKey::InitProducerId, InjectedFault::LoseResponse);
    cluster.init_producer_id().await.unwrap_err();
    cluster.connect_to_node(0).await.unwrap();
    assert_eq!(cluster.cached_topic("t"), None);
}

#[test]
fn only_metadata_that_stays_stale_makes_the_client_ask_another_node() {
    let mut rotation = BrokerRotation::default();
    let firsts = [0, 2, 60, 65, 70, 71, 76, 81].map(|seconds| {
        rotation.record_stale_metadata(Duration::from_secs(seconds));
        rotation
            .order_addresses(vec!["a".to_owned(), "b".to_owned()])
            .remove(0)
    });
    assert_eq!(firsts, ["a", "a", "a", "a", "b", "b", "b", "a"]);
}
