//! A queue's leader checks a condition and acts on it in one step.

use std::future::poll_fn;

use fields::{TableBuilder, Value};
use futures_util::future::join_all;

use super::*;

/// Publishes one message that has to reach a queue. Returns whether it is confirmed as routed.
async fn publish(connection: &VhostConnection, queue: &str) -> bool {
    let mut publisher = Publisher::new(connection.clone());
    let is_routed = publisher.publish_mandatory(&message(queue)).unwrap();
    is_routed
        && poll_fn(|context| publisher.poll(context))
            .await
            .rejected
            .is_empty()
}

#[test]
fn a_deletion_if_empty_takes_no_confirmed_message() {
    live(&Sim::new(1), async |bench| {
        let mut outcomes = std::collections::BTreeSet::new();
        for delay in 0..60 {
            let name = &format!("q{delay}");
            let queue = NewQueue {
                name,
                is_durable: true,
                ..NewQueue::default()
            };
            bench.connection.declare_queue(queue).await.unwrap();

            let publishing = async {
                for _ in 0..delay * delay {
                    tokio::task::yield_now().await;
                }
                publish(&bench.connection, name).await
            };
            let (deleted, is_confirmed) =
                tokio::join!(bench.connection.delete_queue(name, false, true), publishing);
            assert_ne!(
                deleted.is_ok(),
                is_confirmed,
                "after {delay} steps: {deleted:?}"
            );
            outcomes.insert(is_confirmed);
        }
        assert_eq!(outcomes.len(), 2, "the two never raced");
    });
}

#[test]
fn a_seal_whose_caller_has_left_ends_with_its_leader_epoch() {
    live(&Sim::new(1), async |bench| {
        let partition = bench.partition("orders");
        let epoch = partition.leader_epoch();
        tokio::select! {
            biased;
            () = async { while !partition.are_appends_blocked() { tokio::task::yield_now().await } } => {}
            deleted = bench.connection.delete_queue("orders", false, true) => panic!("{deleted:?}"),
        }

        assert!(publish(&bench.connection, "orders").await);
        assert!(
            partition.leader_epoch() > epoch,
            "the deletion could still arrive"
        );
    });
}

#[test]
fn concurrent_publishers_fill_a_queue_exactly_to_its_limit() {
    live(&Sim::new(1), async |mut bench| {
        let mut arguments = TableBuilder::default();
        arguments.put("x-max-length", Value::long(3));
        arguments.put("x-overflow", Value::text("reject-publish"));
        let queue = NewQueue {
            name: "limited",
            is_durable: true,
            arguments: arguments.table(),
            ..NewQueue::default()
        };
        bench.connection.declare_queue(queue).await.unwrap();

        let connection = bench.connection.clone();
        let publishing = join_all((0..12).map(|_| publish(&connection, "limited")));
        let messages = [message("limited"), message("orders")];
        let (confirmed, committed) = tokio::join!(publishing, bench.commit(&messages, &[]));
        let stored = confirmed
            .into_iter()
            .chain([committed.is_ok()])
            .filter(|is_stored| *is_stored);
        assert_eq!(stored.count(), 3);

        bench.receiver.get("limited", true).await.unwrap().unwrap();
        assert!(
            publish(&connection, "limited").await,
            "a reservation has stayed"
        );
    });
}

#[test]
fn a_commit_fails_if_the_queue_of_a_mandatory_message_is_deleted() {
    live(&Sim::new(1), async |mut bench| {
        let agent = bench.connection.agent();
        let memory = TransactionMemory::new(
            agent.gateway().budget(),
            agent.caller(),
            "amqp",
            &ConnectionWriter::default(),
        );
        let mut commit = TransactionCommit::new(&Publisher::new(bench.connection.clone()), memory);
        assert!(commit.add_mandatory(&message("orders")).await.unwrap());
        bench
            .connection
            .delete_queue("orders", false, true)
            .await
            .unwrap();

        let refusal = Box::pin(commit.finish(&mut bench.receiver, &[]))
            .await
            .map(drop)
            .unwrap_err();
        assert!(refusal.message.contains("rolled back"), "{refusal:?}");
    });
}
