//! Waiting consumers cost no work, still get what arrives, and lose their messages when they die.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use env::clock::sleep;
use gateway::transactions::Transactor;
use listeners::ConnectionWriter;
use records::{BatchBuilder, Codec, Timestamp};
use tokio::task::JoinHandle;

use super::*;
use crate::driver::rpc::{AttachRequest, ConsumerUpdate, FetchWait, SubscriptionOptions};
use crate::driver::tests::{Bench, run};
use crate::session::receiver::{FlowControl, Receiver, ReceiverEvent};

/// The node from which the requests of a scripted consumer seem to come.
const OTHER_NODE: NodeId = NodeId(77);
const CONSUMER_ID: u64 = 1;

impl Bench {
    /// Moves the node's clock and the runtime's timers ahead together.
    async fn pass_seconds(&self, seconds: u32) {
        for _ in 0..seconds {
            self.sim.clock.advance(Duration::from_secs(1));
            tokio::time::pause();
            tokio::time::advance(Duration::from_secs(1)).await;
            tokio::time::resume();
            sleep(Duration::from_millis(1)).await;
        }
    }

    /// Advances the clock while [`OTHER_NODE`] sends its heartbeats.
    async fn pass_with_heartbeats(&self, seconds: u32) {
        let link = self.connection.queue_manager().node().link();
        for _ in 0..seconds / 10 {
            self.pass_seconds(10).await;
            let own_id = self.connection.queue_manager().node().id;
            let heartbeat = link.send(own_id, &NodeHeartbeat, self.other_nodes_validity());
            heartbeat.await.unwrap();
        }
    }

    fn other_nodes_validity(&self) -> gateway::link::Validity {
        let link = self.connection.queue_manager().node().link();
        gateway::link::Validity {
            sender: OTHER_NODE,
            ..link.validity(Duration::MAX)
        }
    }

    async fn append(&self, partition: i32) {
        let agent = self.connection.agent();
        let gateway = agent.gateway();
        let topic = gateway.topic_by_id(self.queue.topic).unwrap();
        let flow = agent.new_write_flow();
        let transactor = Transactor::new(gateway.internal_client().router.clone());
        let partitions = vec![(topic.name.clone(), partition)];
        let open = transactor.begin(&flow, partitions, Duration::from_secs(50));
        let open = open.await.unwrap();

        let mut batch = BatchBuilder::new(Codec::None);
        batch.push(
            Timestamp(gateway.env().clock.wall_ms()),
            None,
            Some(b"job"),
            &[],
        );
        let appending = open.append((&topic, partition), (batch.build().unwrap(), false), 0);
        appending.await.unwrap();
        open.commit().await.unwrap();
        open.close().await;
    }

    async fn subscribe(&self) -> Receiver {
        let mut receiver = Receiver::new(self.connection.clone(), ConnectionWriter::default());
        let options = SubscriptionOptions::default();
        receiver
            .subscribe("jobs", options, FlowControl::Prefetch(10))
            .await
            .unwrap();
        receiver
    }

    /// Sends a request of the scripted consumer to the dispatcher.
    fn send(&self, request: QueueRequest) -> JoinHandle<QueueResponse> {
        let request = DispatcherRequest((self.queue.topic, self.queue.id, 0), request);
        let queue_manager = self.connection.queue_manager().clone();
        let handling =
            queue_manager.handle_dispatcher_request(request, self.other_nodes_validity());
        tokio::spawn(async move { handling.await.unwrap() })
    }

    fn fetch(&self, received_count: u64) -> JoinHandle<QueueResponse> {
        self.send(QueueRequest::Fetch {
            consumer_id: CONSUMER_ID,
            received_count,
            wait: FetchWait::Unlimited,
        })
    }

    /// Attaches the scripted consumer. It waits for a long time, and then gets a message.
    async fn deliver_after_long_wait(&self) {
        let owner = self.connection.owner();
        let attach = AttachRequest {
            consumer_id: CONSUMER_ID,
            node: (owner.node, owner.epoch),
            options: Box::default(),
            identity: Box::default(),
            was_active: false,
            claims: Vec::new(),
            origin: Default::default(),
            stream: Default::default(),
        };
        self.send(QueueRequest::Attach(Box::new(attach)))
            .await
            .unwrap();
        let update = Arc::new(ConsumerUpdate {
            sequence: 1,
            send_limit: 10,
            ..ConsumerUpdate::default()
        });
        self.send(QueueRequest::Update {
            consumer_id: CONSUMER_ID,
            update,
        })
        .await
        .unwrap();

        let fetch = self.fetch(0);
        self.pass_with_heartbeats(60).await;
        self.append(0).await;
        let response = fetch.await.unwrap();
        assert!(
            matches!(&response, QueueResponse::Fetched { messages, .. } if messages.len() == 1),
            "{response:?}"
        );
    }

    /// The messages that consumers hold. The request makes a resting dispatcher tick.
    async fn held_count(&self) -> i64 {
        let count = || self.connection.count_messages(&self.queue);
        count().await.unwrap();
        count().await.unwrap().unacknowledged
    }
}

async fn next_event(receiver: &mut Receiver) -> ReceiverEvent {
    poll_fn(|context| receiver.poll(context)).await
}

#[test]
fn idle_consumers_leave_their_dispatcher_asleep_and_still_get_a_message() {
    run(async |bench| {
        let mut receiver = bench.subscribe().await;
        let passes = || {
            bench
                .connection
                .queue_manager()
                .dispatcher_passes
                .load(Relaxed)
        };
        bench.pass_seconds(20).await;

        let passes_before = passes();
        bench.pass_seconds(120).await;
        assert!(
            passes() - passes_before <= 5,
            "{passes_before} to {}",
            passes()
        );

        bench.append(0).await;
        assert!(matches!(
            next_event(&mut receiver).await,
            ReceiverEvent::Delivery(_)
        ));
        bench.pass_seconds(120).await;
        assert_eq!(bench.held_count().await, 1);
    });
}

#[test]
fn an_idle_consumer_learns_of_a_new_partition_and_of_the_end_of_its_queue() {
    run(async |bench| {
        let mut receiver = bench.subscribe().await;
        bench.pass_seconds(20).await;

        let agent = bench.connection.agent();
        let topic = agent.gateway().topic_by_id(bench.queue.topic).unwrap();
        agent.add_partitions(&topic, 2).await.unwrap();
        bench.append(1).await;
        assert!(matches!(
            next_event(&mut receiver).await,
            ReceiverEvent::Delivery(_)
        ));

        bench
            .connection
            .queue_manager()
            .delete_queue(&bench.queue)
            .await
            .unwrap();
        assert!(matches!(
            next_event(&mut receiver).await,
            ReceiverEvent::Ended(..)
        ));
    });
}

#[test]
fn a_waiting_consumer_keeps_its_message_until_its_node_falls_silent() {
    run(async |bench| {
        bench.deliver_after_long_wait().await;
        // The time before the delivery does not count as silence.
        bench.pass_with_heartbeats(10).await;
        let fetch = bench.fetch(1);
        bench.pass_with_heartbeats(90).await;
        assert_eq!(bench.held_count().await, 1);

        // The dispatcher would rest for longer than this.
        bench.pass_seconds(45).await;
        assert!(fetch.is_finished());
        assert!(matches!(
            fetch.await.unwrap(),
            QueueResponse::UnknownConsumer
        ));
        assert_eq!(bench.held_count().await, 0);
    });
}

#[test]
fn a_consumer_that_stops_fetching_loses_its_message_although_its_node_lives() {
    run(async |bench| {
        bench.deliver_after_long_wait().await;
        let fetch = bench.fetch(1);
        bench.pass_with_heartbeats(20).await;

        fetch.abort();
        bench.pass_with_heartbeats(110).await;
        assert_eq!(bench.held_count().await, 0);
    });
}
