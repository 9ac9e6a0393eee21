//! A queue outlasts its `x-expires` while at-least-once dead letters wait in it.

use std::sync::Arc;
use std::time::Duration;

use broker::NodeId;
use broker::access::Action;
use broker::topology::{Queue, TopologyRequest};
use env::clock::sleep;
use env::sim::{CrashLoss, Sim};
use futures_util::FutureExt;
use gateway::transactions::Transactor;
use metadata::Operation;
use records::{BatchBuilder, Codec, Timestamp};
use serde_json::json;
use walser_amqp::session::connection::{NewQueue, VhostConnection};
use walser_amqp::session::receiver::FlowControl;
use walser_amqp::{Outcome, SubscriptionOptions};

use crate::{Bench, PAUSE, live, recover, recover_after};

#[test]
fn a_queue_expires_only_after_its_at_least_once_dead_letter_is_stored() {
    expire_with_letter_in(0);
    expire_with_letter_in(1);
}

#[test]
fn a_queue_stays_for_the_dead_letters_of_a_policy_that_was_deleted() {
    let sim = Sim::new(1);
    live(&sim, async |mut bench| {
        let connection = bench.connection.clone();
        let queue = declare_jobs(&connection, Some(1)).await;
        append(&connection, &queue, 1, "dead").await;
        connection
            .agent()
            .delete_policy("/", "letters")
            .await
            .unwrap();

        sim.clock.advance(Duration::from_millis(100));
        while connection
            .count_messages(&queue)
            .await
            .unwrap()
            .unacknowledged
            == 0
        {
            sleep(PAUSE).await;
        }

        sim.clock.advance(Duration::from_millis(300));
        sleep(200 * PAUSE).await;
        assert!(
            connection.has_queue("jobs"),
            "the queue has expired with its dead letter"
        );

        dead_letter_jobs(&connection).await;
        sim.clock.advance(Duration::from_secs(6));
        assert_dead_letter_arrives(&mut bench).await;
    });
}

#[test]
fn a_queue_keeps_a_message_that_was_rejected_before_its_policy_was_deleted() {
    keep_rejected_message(async |bench, tag| {
        reject(bench, tag).await;
        bench
            .connection
            .agent()
            .delete_policy("/", "letters")
            .await
            .unwrap();
    });
}

#[test]
fn a_queue_keeps_a_message_that_is_rejected_after_its_policy_was_deleted() {
    keep_rejected_message(async |bench, tag| {
        bench
            .connection
            .agent()
            .delete_policy("/", "letters")
            .await
            .unwrap();
        reject(bench, tag).await;
    });
}

#[test]
fn a_queue_keeps_a_rejected_message_if_its_policy_ends_in_two_steps() {
    keep_rejected_message(async |bench, tag| {
        reject(bench, tag).await;
        end_guarantee(bench).await;
        bench
            .connection
            .agent()
            .delete_policy("/", "letters")
            .await
            .unwrap();
    });
}

#[test]
fn a_dead_letter_without_a_guarantee_returns_to_a_queue_that_keeps_others() {
    let sim = Sim::new(1);
    live(&sim, async |mut bench| {
        let connection = bench.connection.clone();
        declare_full(&connection).await;
        let queue = declare_jobs(&connection, None).await;
        append_and_reject(&mut bench, &queue, "dead").await;
        end_guarantee(&bench).await;
        append_and_reject(&mut bench, &queue, "full").await;

        connection
            .agent()
            .delete_policy("/", "letters")
            .await
            .unwrap();
        sleep(Duration::from_secs(1)).await;
        let depth = connection.count_messages(&queue).await.unwrap();
        assert_eq!((depth.ready, depth.unacknowledged), (1, 1));
    });
}

#[test]
fn a_purge_drops_the_dead_letters_of_a_strategy_without_an_exchange() {
    let sim = Sim::new(1);
    live(&sim, async |mut bench| {
        let connection = bench.connection.clone();
        let queue = declare_jobs(&connection, None).await;
        append_and_reject(&mut bench, &queue, "dead").await;
        set_policy(
            &connection,
            json!({ "dead-letter-strategy": "at-least-once" }),
        )
        .await;
        sleep(Duration::from_secs(1)).await;
        assert_eq!(
            connection
                .count_messages(&queue)
                .await
                .unwrap()
                .unacknowledged,
            1
        );

        connection.purge_queue("jobs").await.unwrap();
        assert_eq!(
            connection
                .count_messages(&queue)
                .await
                .unwrap()
                .unacknowledged,
            0
        );
    });
}

/// Replaces the policy of `jobs` by one without a strategy, and waits until the guarantee covers
/// only the messages that exist.
async fn end_guarantee(bench: &Bench) {
    set_policy(&bench.connection, json!({ "dead-letter-exchange": "" })).await;

    let topic = bench.partition("jobs").id().topic_id;
    while bench
        .broker
        .image()
        .topology()
        .provisional_dead_letters_end(topic, 0)
        .is_some()
    {
        sleep(PAUSE).await;
    }
}

/// Appends a message with this key to `jobs`, takes it and rejects it.
async fn append_and_reject(bench: &mut Bench, queue: &Arc<Queue>, key: &str) {
    let tag = append_and_take(bench, queue, key).await;
    reject(bench, tag).await;
}

/// Appends a message with this key to `jobs`, and returns the tag of its delivery.
async fn append_and_take(bench: &mut Bench, queue: &Arc<Queue>, key: &str) -> u64 {
    append(&bench.connection, queue, 0, key).await;
    while bench.connection.count_messages(queue).await.unwrap().ready == 0 {
        sleep(PAUSE).await;
    }

    let (delivery, _) = bench.receiver.get("jobs", false).await.unwrap().unwrap();
    delivery.tag
}

async fn reject(bench: &mut Bench, tag: u64) {
    bench.receiver.settle(tag..=tag, Outcome::Reject, None);
    bench.receiver.flush().await.unwrap();
}

/// `events` rejects the delivery with a tag, and deletes the at-least-once policy of its queue. The
/// queue has to outlast its `x-expires`.
fn keep_rejected_message(events: impl AsyncFnOnce(&mut Bench, u64)) {
    let sim = Sim::new(1);
    live(&sim, async |mut bench| {
        let connection = bench.connection.clone();
        let queue = declare_jobs(&connection, None).await;
        let tag = append_and_take(&mut bench, &queue, "dead").await;

        events(&mut bench, tag).await;
        let depth = connection.count_messages(&queue).await.unwrap();
        assert_eq!((depth.ready, depth.unacknowledged), (0, 1));

        sim.clock.advance(Duration::from_millis(300));
        sleep(200 * PAUSE).await;
        assert!(
            connection.has_queue("jobs"),
            "the queue has expired with its dead letter"
        );

        dead_letter_jobs(&connection).await;
        sim.clock.advance(Duration::from_secs(6));
        assert_dead_letter_arrives(&mut bench).await;
    });
}

#[test]
fn a_queue_expires_only_after_a_new_leader_has_found_its_dead_letters() {
    let sim = Sim::new(1);
    live(&sim, async |mut bench| {
        let connection = bench.connection.clone();
        let queue = declare_jobs(&connection, Some(1)).await;
        append(&connection, &queue, 1, "dead").await;

        // Only in a cluster does a new leader wait for the claims of consumers, which takes 500 ms.
        let other = Operation::RegisterBroker {
            node: NodeId(2),
            previous_epoch: None,
            incarnation: queue.topic.0,
            endpoints: Vec::new(),
            rack: None,
            directories: Vec::new(),
            replaced_directories: Vec::new(),
            fenced: true,
        };
        bench.broker.local_node().submit(other).await.unwrap();
        recover(&bench.broker, "jobs", 1).await;

        sim.clock.advance(Duration::from_millis(300));
        sleep(200 * PAUSE).await;
        assert!(
            connection.has_queue("jobs"),
            "the queue has expired with its dead letter"
        );

        sim.clock.advance(Duration::from_secs(1));
        assert_dead_letter_arrives(&mut bench).await;
    });
}

#[test]
fn a_rejected_message_that_a_restart_has_made_ready_keeps_its_queue() {
    let sim = Sim::new(1);
    live(&sim, async |mut bench| {
        let queue = declare_jobs(&bench.connection, None).await;
        append_and_reject(&mut bench, &queue, "dead").await;
    });

    sim.disk.crash(CrashLoss::Everything);
    live(&sim, async |bench| {
        assert_stays_until_purged(&sim, &bench).await;
    });
}

#[test]
fn a_message_of_a_deleted_policy_keeps_its_queue_after_a_restart() {
    let sim = Sim::new(1);
    live(&sim, async |bench| {
        let queue = declare_jobs(&bench.connection, None).await;
        append(&bench.connection, &queue, 1, "dead").await;
        bench
            .connection
            .agent()
            .delete_policy("/", "letters")
            .await
            .unwrap();
    });

    sim.disk.crash(CrashLoss::Everything);
    live(&sim, async |bench| {
        assert_stays_until_purged(&sim, &bench).await;
    });
}

#[test]
fn a_dead_letter_that_has_returned_keeps_its_queue_once_the_policy_is_back() {
    let sim = Sim::new(1);
    live(&sim, async |mut bench| {
        let connection = bench.connection.clone();
        let policy = json!({ "dead-letter-exchange": "", "dead-letter-strategy": "at-least-once", "expires": 200 });
        set_policy(&connection, policy.clone()).await;
        let queue = declare_quorum_queue(&connection, fields::TableBuilder::default()).await;
        append_and_reject(&mut bench, &queue, "dead").await;

        connection
            .agent()
            .delete_policy("/", "letters")
            .await
            .unwrap();
        while connection.count_messages(&queue).await.unwrap().ready == 0 {
            sleep(PAUSE).await;
        }

        set_policy(&connection, policy).await;
        assert_stays_until_purged(&sim, &bench).await;
    });
}

#[test]
fn a_queue_expires_with_messages_that_were_never_dead_letters() {
    let sim = Sim::new(1);
    live(&sim, async |bench| {
        let queue = declare_jobs(&bench.connection, None).await;
        append(&bench.connection, &queue, 0, "dead").await;

        until_expired(&sim, &bench).await;
    });
}

#[test]
fn a_dead_letter_that_arises_during_the_last_attempt_keeps_its_queue() {
    let sim = Sim::new(1);
    live(&sim, async |mut bench| {
        let connection = bench.connection.clone();
        let full = declare_full(&connection).await;
        let jobs = declare_jobs(&connection, Some(1)).await;

        let outage = async {
            append(&connection, &jobs, 0, "orders").await;
            sim.clock.advance(Duration::from_millis(300));
            sleep(Duration::from_secs(1)).await;

            // The first attempt runs out of time, and the last one begins.
            sim.clock.advance(Duration::from_secs(31));
            sleep(Duration::from_secs(2)).await;
            append(&connection, &jobs, 0, "full").await;
            sim.clock.advance(Duration::from_millis(100));
            sleep(Duration::from_secs(1)).await;
        };
        recover_after(&bench.broker, "orders", 0, outage).await;
        while bench.receiver.get("orders", false).await.unwrap().is_none() {
            sleep(PAUSE).await;
        }
        sleep(Duration::from_secs(1)).await;

        // On a busy machine, the last attempt can begin so late that it stores the second dead
        // letter too.
        let is_kept = connection.has_queue("jobs");
        let is_stored = connection.count_messages(&full).await.unwrap().ready == 2;
        assert!(
            is_kept || is_stored,
            "the queue has expired with its dead letter"
        );

        for _ in 0..2 {
            while bench.receiver.get("full", false).await.unwrap().is_none() {
                sleep(PAUSE).await;
            }
        }
        until_expired(&sim, &bench).await;
    });
}

#[test]
fn a_policy_that_returns_during_the_deletion_protects_all_partitions() {
    let sim = Sim::new(1);
    live(&sim, async |mut bench| {
        let connection = bench.connection.clone();
        let jobs = declare_jobs(&connection, Some(1)).await;
        let topic = connection
            .agent()
            .gateway()
            .topic_by_id(jobs.topic)
            .unwrap();
        connection.agent().add_partitions(&topic, 3).await.unwrap();

        // The deletion begins without a policy, and waits only for partition 1.
        append(&connection, &jobs, 1, "orders-later").await;
        connection
            .agent()
            .delete_policy("/", "letters")
            .await
            .unwrap();
        sim.clock.advance(Duration::from_millis(400));
        sleep(200 * PAUSE).await;

        dead_letter_jobs(&connection).await;
        append(&connection, &jobs, 2, "dead").await;
        let later = NewQueue {
            name: "orders-later",
            is_durable: true,
            ..NewQueue::default()
        };
        connection.declare_queue(later).await.unwrap();
        sim.clock.advance(Duration::from_secs(6));
        while bench
            .receiver
            .get("orders-later", false)
            .await
            .unwrap()
            .is_none()
        {
            sleep(PAUSE).await;
        }

        sleep(Duration::from_secs(11)).await;
        assert!(
            connection.has_queue("jobs"),
            "partition 2 has lost its dead letter"
        );
        assert_dead_letter_arrives(&mut bench).await;
    });
}

/// The queue `jobs` has to outlast its expiry with one ready message, and to expire after a purge.
async fn assert_stays_until_purged(sim: &Sim, bench: &Bench) {
    for _ in 0..10 {
        sim.clock.advance(Duration::from_millis(300));
        sleep(40 * PAUSE).await;
    }
    assert!(
        bench.connection.has_queue("jobs"),
        "the queue has expired with its dead letter"
    );

    assert_eq!(bench.connection.purge_queue("jobs").await.unwrap(), 1);
    until_expired(sim, bench).await;
}

async fn until_expired(sim: &Sim, bench: &Bench) {
    while bench.connection.has_queue("jobs") {
        sim.clock.advance(Duration::from_millis(300));
        sleep(PAUSE).await;
    }
}

/// Declares the queue `jobs` with two partitions. It dead-letters each message to the queue that
/// its key names, and expires after 200 ms.
async fn declare_jobs(connection: &VhostConnection, ttl_ms: Option<i64>) -> Arc<Queue> {
    dead_letter_jobs(connection).await;

    let mut arguments = fields::TableBuilder::default();
    arguments.put("x-expires", fields::Value::long(200));
    if let Some(ms) = ttl_ms {
        arguments.put("x-message-ttl", fields::Value::long(ms));
    }
    let queue = declare_quorum_queue(connection, arguments).await;

    let topic = connection
        .agent()
        .gateway()
        .topic_by_id(queue.topic)
        .unwrap();
    connection.agent().add_partitions(&topic, 2).await.unwrap();
    queue
}

/// Declares the quorum queue `jobs` with these further arguments.
async fn declare_quorum_queue(
    connection: &VhostConnection,
    mut arguments: fields::TableBuilder,
) -> Arc<Queue> {
    arguments.put("x-queue-type", fields::Value::text("quorum"));
    let jobs = NewQueue {
        name: "jobs",
        is_durable: true,
        arguments: arguments.table(),
        ..NewQueue::default()
    };
    connection.declare_queue(jobs).await.unwrap().0
}

/// Sets the policy `letters`, which dead-letters the messages of `jobs` at least once.
async fn dead_letter_jobs(connection: &VhostConnection) {
    let definition = json!({ "dead-letter-exchange": "", "dead-letter-strategy": "at-least-once" });
    set_policy(connection, definition).await;
}

/// Sets the policy `letters` for `jobs`.
async fn set_policy(connection: &VhostConnection, definition: serde_json::Value) {
    let policy = json!({ "name": "letters", "pattern": "^jobs$", "definition": definition });
    connection
        .agent()
        .set_policy(&serde_json::from_value(policy).unwrap())
        .await
        .unwrap();
}

/// Declares the queue `full`, and gives it the one message that it has room for.
async fn declare_full(connection: &VhostConnection) -> Arc<Queue> {
    let mut arguments = fields::TableBuilder::default();
    arguments
        .put("x-max-length", fields::Value::long(1))
        .put("x-overflow", fields::Value::text("reject-publish"));
    let new = NewQueue {
        name: "full",
        is_durable: true,
        arguments: arguments.table(),
        ..NewQueue::default()
    };
    let (full, _) = connection.declare_queue(new).await.unwrap();

    append(connection, &full, 0, "full").await;
    while connection.count_messages(&full).await.unwrap().ready < 1 {
        sleep(PAUSE).await;
    }
    full
}

/// Declares the queue `dead`, waits until `jobs` has expired, and takes its dead letter.
async fn assert_dead_letter_arrives(bench: &mut Bench) {
    let dead = NewQueue {
        name: "dead",
        is_durable: true,
        ..NewQueue::default()
    };
    bench.connection.declare_queue(dead).await.unwrap();
    while bench.connection.has_queue("jobs") {
        sleep(PAUSE).await;
    }
    assert!(bench.receiver.get("dead", false).await.unwrap().is_some());
}

/// Appends a record with this key to one partition of a queue.
async fn append(connection: &VhostConnection, queue: &Queue, partition: i32, key: &str) {
    append_with_age(connection, queue, partition, key, 0).await;
}

/// Like [`append`], with a timestamp that is `age_ms` in the past.
async fn append_with_age(
    connection: &VhostConnection,
    queue: &Queue,
    partition: i32,
    key: &str,
    age_ms: i64,
) {
    let agent = connection.agent().clone();
    let gateway = agent.gateway();
    let topic = gateway.topic_by_id(queue.topic).unwrap();
    let flow = agent.new_write_flow();
    let transactor = Transactor::new(gateway.internal_client().router.clone());
    let places = vec![(topic.name.clone(), partition)];
    let open = transactor
        .begin(&flow, places, Duration::from_secs(50))
        .await
        .unwrap();

    let mut batch = BatchBuilder::new(Codec::None);
    let timestamp = Timestamp(gateway.env().clock.wall_ms() - age_ms);
    batch.push(timestamp, Some(key.as_bytes()), Some(b"job"), &[]);
    open.append((&topic, partition), (batch.build().unwrap(), false), 0)
        .await
        .unwrap();
    open.commit().await.unwrap();
    open.close().await;
}

/// A queue with two partitions reaches its `x-expires` while an unroutable dead letter waits in
/// `partition`.
fn expire_with_letter_in(partition: i32) {
    let sim = Sim::new(1);
    live(&sim, async |mut bench| {
        let connection = bench.connection.clone();
        let queue = declare_jobs(&connection, Some(1)).await;
        append(&connection, &queue, partition, "dead").await;

        sim.clock.advance(Duration::from_millis(100));
        while connection
            .count_messages(&queue)
            .await
            .unwrap()
            .unacknowledged
            == 0
        {
            sleep(PAUSE).await;
        }

        sim.clock.advance(Duration::from_millis(300));
        sleep(200 * PAUSE).await;
        assert!(
            connection.has_queue("jobs"),
            "partition {partition} has lost its dead letter"
        );

        assert_dead_letter_arrives(&mut bench).await;
    });
}

#[test]
fn an_expired_queue_that_stays_respects_the_limit_of_its_dead_letter_queue() {
    let sim = Sim::new(1);
    live(&sim, async |mut bench| {
        let connection = bench.connection.clone();
        let full = declare_full(&connection).await;
        let jobs = declare_jobs(&connection, Some(1)).await;
        append(&connection, &jobs, 1, "dead").await;
        append(&connection, &jobs, 1, "full").await;
        sim.clock.advance(Duration::from_millis(100));
        while connection
            .count_messages(&jobs)
            .await
            .unwrap()
            .unacknowledged
            < 2
        {
            sleep(PAUSE).await;
        }

        // The dead letter that waits when the queue expires exceeds the limit.
        sim.clock.advance(Duration::from_millis(300));
        while connection.count_messages(&full).await.unwrap().ready < 2 {
            sleep(PAUSE).await;
        }

        // A later one waits for room, also beyond the dispatcher's tick of five seconds.
        append(&connection, &jobs, 1, "full").await;
        sim.clock.advance(Duration::from_millis(100));
        sleep(Duration::from_secs(7)).await;
        assert_eq!(connection.count_messages(&full).await.unwrap().ready, 2);

        for _ in 0..3 {
            while bench.receiver.get("full", false).await.unwrap().is_none() {
                sleep(PAUSE).await;
            }
        }
        assert_dead_letter_arrives(&mut bench).await;
    });
}

#[test]
fn a_partition_that_keeps_the_queue_lets_no_other_exceed_the_limit_of_a_dead_letter_queue() {
    const TTL_MS: i64 = 600_000;

    let sim = Sim::new(1);
    live(&sim, async |bench| {
        let connection = bench.connection.clone();
        let full = declare_full(&connection).await;
        let jobs = declare_jobs(&connection, Some(TTL_MS)).await;

        // The new leader of partition 1 keeps the queue for a ready message.
        append(&connection, &jobs, 1, "dead").await;
        recover(&bench.broker, "jobs", 1).await;
        sim.clock.advance(Duration::from_millis(300));
        sleep(Duration::from_secs(1)).await;

        // A dead letter of partition 0 waits for room, also beyond the dispatcher's tick of five
        // seconds.
        append_with_age(&connection, &jobs, 0, "full", TTL_MS).await;
        sleep(Duration::from_secs(7)).await;
        assert_eq!(connection.count_messages(&full).await.unwrap().ready, 1);
        assert_eq!(
            connection
                .count_messages(&jobs)
                .await
                .unwrap()
                .unacknowledged,
            1
        );
    });
}

#[test]
fn a_declaration_revives_an_auto_delete_queue_that_a_dead_letter_has_kept() {
    let sim = Sim::new(1);
    live(&sim, async |mut bench| {
        let connection = bench.connection.clone();
        let mut arguments = fields::TableBuilder::default();
        arguments
            .put("x-dead-letter-exchange", fields::Value::text(""))
            .put(
                "x-dead-letter-strategy",
                fields::Value::text("at-least-once"),
            );
        let jobs = || NewQueue {
            name: "jobs",
            is_durable: true,
            is_auto_delete: true,
            arguments: arguments.table(),
            ..NewQueue::default()
        };
        let (queue, _) = connection.declare_queue(jobs()).await.unwrap();
        append_and_reject(&mut bench, &queue, "dead").await;
        sleep(Duration::from_secs(1)).await;
        consume_and_leave(&mut bench).await;
        sleep(Duration::from_secs(1)).await;

        let (_, is_new) = connection.declare_queue(jobs()).await.unwrap();
        assert!(!is_new, "the dead letter keeps the queue");
        append(&connection, &queue, 0, "new").await;

        let dead = NewQueue {
            name: "dead",
            is_durable: true,
            ..NewQueue::default()
        };
        connection.declare_queue(dead).await.unwrap();
        sim.clock.advance(Duration::from_secs(6));
        while bench.receiver.get("dead", false).await.unwrap().is_none() {
            sleep(PAUSE).await;
        }
        sleep(Duration::from_secs(1)).await;
        assert!(
            connection.has_queue("jobs"),
            "the queue has gone with a confirmed message"
        );

        // The next leader reads this from the metadata.
        let image = bench.broker.image();
        assert!(!image.topology().queue_of(queue.topic).unwrap().was_consumed);

        consume_and_leave(&mut bench).await;
        until_expired(&sim, &bench).await;
    });
}

#[test]
fn only_the_current_leader_deletes_an_unused_queue() {
    live(&Sim::new(1), async |bench| {
        let queue = bench
            .connection
            .authorized_queue("orders", Action::Describe)
            .unwrap();
        let epoch = || {
            bench
                .broker
                .image()
                .topic("orders")
                .unwrap()
                .partition(0)
                .unwrap()
                .leader_epoch
                .0
        };
        let delete = async |epoch| {
            let request = TopologyRequest::DeleteUnusedQueue(queue.topic, queue.id, vec![epoch]);
            let operation = Operation::ChangeTopology {
                request,
                directories: None,
                author: None,
            };
            bench.broker.local_node().submit(operation).await.unwrap();
        };

        let earlier = epoch();
        recover(&bench.broker, "orders", 0).await;
        delete(earlier).await;
        assert!(
            bench.connection.has_queue("orders"),
            "an earlier leader has deleted the queue"
        );

        delete(epoch()).await;
        assert!(!bench.connection.has_queue("orders"));
    });
}

#[test]
fn a_purge_for_which_no_client_waits_drops_nothing() {
    live(&Sim::new(1), async |bench| {
        let connection = &bench.connection;
        let queue = connection
            .authorized_queue("orders", Action::Describe)
            .unwrap();
        append(connection, &queue, 0, "kept").await;
        while connection.count_messages(&queue).await.unwrap().ready == 0 {
            sleep(PAUSE).await;
        }

        // The first poll hands the request to the dispatcher.
        assert!(connection.purge_queue("orders").now_or_never().is_none());
        sleep(20 * PAUSE).await;
        assert_eq!(connection.count_messages(&queue).await.unwrap().ready, 1);
    });
}

/// Gives `jobs` a consumer that takes nothing, and cancels it.
async fn consume_and_leave(bench: &mut Bench) {
    let options = SubscriptionOptions::default();
    let id = bench
        .receiver
        .subscribe("jobs", options, FlowControl::Credit(0))
        .await
        .unwrap();
    bench.receiver.cancel(id).await.unwrap();
}
