//! The deletion of a user, on a node with a simulated machine.

#![expect(clippy::unwrap_used, reason = "a test says what broke by panicking")]

mod common;

use broker::access::{AuthMethod, Login, PolicyChange, RETRY_PREFIX};
use broker::{CreateTopic, SubmitMode};
use env::sim::Sim;
use walser_gateway::Kind;

use crate::common::start;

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
