//! Which messages keep the guarantee of an at-least-once dead-letter policy that has ended.

use fields::{TableBuilder, Value};

use super::*;
use crate::topology::{Name, Policy, PolicyScope, QueueDeclaration, TopologyRequest};

fn change(cluster: &mut Cluster, request: TopologyRequest) {
    let outcome = cluster.run(&Operation::ChangeTopology {
        request,
        directories: None,
        author: None,
    });
    assert_eq!(outcome, Outcome::TopologyChanged(Ok(())));
}

/// Declares the quorum queue `jobs`, and returns the id of its topic.
fn declare_jobs(cluster: &mut Cluster) -> TopicId {
    let declared = QueueDeclaration {
        name: Name::new("/", "jobs"),
        is_durable: true,
        is_auto_delete: false,
        owner: None,
        arguments: TableBuilder::default()
            .put("x-queue-type", Value::text("quorum"))
            .table()
            .normalized(),
    };
    let topic = Box::new(spread("jobs", 1, 1));
    change(
        cluster,
        TopologyRequest::DeclareQueue {
            declaration: declared,
            id: 1,
            topic,
            may_adopt: false,
        },
    );
    cluster.topic("jobs").id
}

/// Sets an at-least-once policy and deletes it. Returns the request of a leader whose messages end
/// at `end`.
fn end_policy(cluster: &mut Cluster, topic: TopicId, end: i64) -> TopologyRequest {
    let name = Name::new("/", "letters");
    let definition = TableBuilder::default()
        .put("dead-letter-exchange", Value::text("dead"))
        .put("dead-letter-strategy", Value::text("at-least-once"))
        .table()
        .normalized();
    let pattern = "jobs".to_owned().into();
    let policy = Policy {
        name: name.clone(),
        pattern,
        scope: PolicyScope::All,
        priority: 0,
        definition,
    };
    change(cluster, TopologyRequest::SetPolicy(policy));
    change(cluster, TopologyRequest::DeletePolicy(name));

    let provisional = cluster
        .image
        .topology()
        .provisional_dead_letters_end(topic, 0)
        .unwrap();
    TopologyRequest::RetainDeadLetters {
        topic,
        partition: 0,
        provisional,
        end,
    }
}

#[test]
fn a_delayed_request_does_not_end_the_guarantee_of_a_later_policy() {
    let mut cluster = Cluster::new(1);
    cluster.run(&Operation::Upgrade(Level::NEWEST));
    let topic = declare_jobs(&mut cluster);
    let delayed = end_policy(&mut cluster, topic, 5);
    let current = end_policy(&mut cluster, topic, 9);

    for request in [delayed.clone(), current, delayed] {
        change(&mut cluster, request);
    }
    assert_eq!(
        cluster.image.topology().retained_dead_letters_end(topic, 0),
        9
    );
}
