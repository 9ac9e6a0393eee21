//! The deletion of a user, on a node with a simulated machine.

#![expect(clippy::unwrap_used, reason = "a test says what broke by panicking")]

use std::net::Ipv4Addr;
use std::sync::Arc;

use broker::access::{AuthMethod, Login, PolicyChange, RETRY_PREFIX};
use broker::config::{BrokerConfig, Settings};
use broker::{Broker, CreateTopic, Endpoint, SecurityProtocol, SubmitMode};
use env::sim::Sim;
use walser_gateway::{Agent, Gateway, Kind};

async fn start(sim: &Sim) -> Agent {
    let mut settings = Settings::new();
    settings.set_flag("log.dirs=/data").unwrap();
    let config = BrokerConfig::from_settings(settings).unwrap();
    let name = "PLAINTEXT".to_owned();
    let host = "127.0.0.1".to_owned();
    let endpoint = Endpoint {
        name,
        host,
        port: 1,
        security: SecurityProtocol::Plaintext,
    };
    let starting = Broker::prepare_start(sim.env(), config, vec![endpoint])
        .await
        .unwrap();
    let broker = starting.finish().await.unwrap();

    // A change of users asks no Kafka front end.
    let pipes = client::Pipes(Arc::new(|| {
        env::net::Stream::Simulated(tokio::io::duplex(1).0)
    }));
    let gateway = Gateway::start(broker, pipes);
    let caller = gateway.guard().anonymous(Ipv4Addr::LOCALHOST.into());
    Agent::new(gateway, caller, "test".into())
}

#[tokio::test]
async fn a_deletion_removes_a_credential_that_the_node_has_not_seen_yet() {
    let sim = Sim::new(7);
    let agent = start(&sim).await;
    let mut credentials = PolicyChange::set_password("ops", "secret", b"salt");
    let late = credentials.split_off(1);
    agent.change_policy(credentials).await.unwrap();

    let (set, deleted) = tokio::join!(biased; agent.change_policy(late), agent.delete_user("ops"));
    set.unwrap();
    deleted.unwrap();
    assert!(agent.gateway().guard().policy().users().is_empty());

    let again = agent.delete_user("ops").await.unwrap_err();
    assert_eq!(again.message, "There is no user 'ops'.");
}

#[tokio::test]
async fn a_deleted_user_cannot_delete_the_retry_topic_of_a_group() {
    let sim = Sim::new(7);
    let agent = start(&sim).await;
    let gateway = agent.gateway();
    let node = gateway.internal_client();

    // This also waits for the group's coordinator.
    let unknown = agent.delete_group("readers").await.unwrap_err();
    assert!(unknown.is(Kind::NotFound), "{unknown}");

    let retry_topic = format!("{RETRY_PREFIX}readers");
    let creation = CreateTopic {
        name: retry_topic.clone(),
        ..CreateTopic::default()
    };
    let mut created = node
        .replicas
        .create_topics(vec![creation], &SubmitMode::Apply)
        .await;
    created.remove(0).unwrap();

    let credentials = PolicyChange::set_password("ops", "secret", b"salt");
    agent.change_policy(credentials).await.unwrap();
    let login = Login::new(&gateway.guard().policy(), "ops", AuthMethod::Jaas).unwrap();
    agent.delete_user("ops").await.unwrap();

    let mode = SubmitMode::ApplyAs(login);
    let late = node.drivers.delete_group("readers".to_owned(), &mode).await;
    assert!(late.is_err());
    assert!(gateway.topic(&retry_topic).is_ok());

    agent.delete_group("readers").await.unwrap();
    assert!(gateway.topic(&retry_topic).is_err());
}
