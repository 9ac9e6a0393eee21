//! Commits of routed messages and the limit of a receiver, on a node with a simulated machine.

#![expect(clippy::unwrap_used, reason = "a test says what broke by panicking")]

mod bindings;
mod conditions;
mod expiry;
mod permissions;

use gateway::transactions::Transactor;
use gateway::{Agent, Error, Gateway, Kind};
use records::{BatchBuilder, Codec, Timestamp};
use std::net::Ipv4Addr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use walser_amqp::message::Message;
use walser_amqp::session::commit::TransactionCommit;
use walser_amqp::session::connection::{NewQueue, VhostConnection};
use walser_amqp::session::publisher::Publisher;
use walser_amqp::session::receiver::{Receiver, Settlement};
use walser_amqp::{AmqpAgent, Outcome};

use broker::config::{BrokerConfig, Settings};
use broker::transactions::{
    GATEWAY_PREFIX, InitRequest, ListRequest, TransactionError, TransactionReply,
    TransactionRequest,
};
use broker::{Broker, Endpoint, Partition, SecurityProtocol, TopicRef};
use env::clock::{sleep, timeout};
use env::sim::{CrashLoss, Sim};
use futures_util::FutureExt;
use listeners::{ConnectionWriter, TransactionMemory};
use metadata::{ForcedLeader, Operation, PartitionAtEpoch};

const QUEUES: [&str; 3] = ["debits", "credits", "orders"];
const TRANSFER: [&str; 2] = ["debits", "credits"];
const PAUSE: Duration = Duration::from_millis(5);

struct Bench {
    broker: Arc<Broker>,
    connection: VhostConnection,
    receiver: Receiver,
}

/// Runs one process of a machine. Its tasks end with it.
fn live<T>(sim: &Sim, life: impl AsyncFnOnce(Bench) -> T) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let living = async { life(Bench::start(sim).await).await };
    runtime.block_on(async {
        timeout(Duration::from_secs(60), Box::pin(living))
            .await
            .unwrap()
    })
}

fn message(queue: &str) -> Message<'_> {
    Message {
        key: queue,
        properties: vec![0, 0].into(),
        body: b"100",
        ..Message::default()
    }
}

impl Bench {
    async fn start(sim: &Sim) -> Bench {
        let mut settings = Settings::new();
        for flag in [
            "log.dirs=/data",
            "transaction.state.log.num.partitions=1",
            "share.coordinator.state.topic.num.partitions=1",
        ] {
            settings.set_flag(flag).unwrap();
        }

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

        // A commit asks no Kafka front end.
        let pipes = client::Pipes(Arc::new(|| {
            env::net::Stream::Simulated(tokio::io::duplex(1).0)
        }));
        let gateway = Gateway::start(broker.clone(), pipes);
        walser_amqp::attach(&gateway);
        let caller = gateway.guard().anonymous(Ipv4Addr::LOCALHOST.into());
        let connection = AmqpAgent::new(Agent::new(gateway, caller, "test".into()))
            .connect("/")
            .unwrap();
        for name in QUEUES {
            let queue = NewQueue {
                name,
                is_durable: true,
                ..NewQueue::default()
            };
            connection.declare_queue(queue).await.unwrap();
        }
        Bench {
            broker,
            receiver: Receiver::new(connection.clone(), ConnectionWriter::default()),
            connection,
        }
    }

    async fn commit(&mut self, messages: &[Message<'_>], acks: &[u64]) -> Result<(), Error> {
        let agent = self.connection.agent();
        let memory = TransactionMemory::new(
            agent.gateway().budget(),
            agent.caller(),
            "amqp",
            &ConnectionWriter::default(),
        );
        let mut commit = TransactionCommit::new(&Publisher::new(self.connection.clone()), memory);
        for message in messages {
            assert!(commit.add(message).await?);
        }

        let accept = |tag: &u64| Settlement {
            tags: *tag..=*tag,
            outcome: Outcome::Accept,
            only_subscription: None,
        };
        Box::pin(commit.finish(&mut self.receiver, &Vec::from_iter(acks.iter().map(accept))))
            .await
            .map(drop)
    }

    fn partition(&self, queue: &str) -> Arc<Partition> {
        self.broker
            .topic(TopicRef::Name(queue))
            .unwrap()
            .leader_partition(0)
            .unwrap()
    }

    /// Takes the messages of each queue, once no transaction is open there, and counts them.
    async fn counts(&mut self) -> [usize; 3] {
        let mut counts = [0; 3];
        for (queue, count) in QUEUES.iter().zip(&mut counts) {
            let partition = self.partition(queue);
            let log = partition.log().unwrap();
            while partition.last_stable_offset() < log.log_end() {
                sleep(PAUSE).await;
            }
            while self.receiver.get(queue, false).await.unwrap().is_some() {
                *count += 1;
            }
        }
        counts
    }
}

#[test]
fn a_power_cut_at_any_step_leaves_a_commit_whole_or_absent() {
    let mut seen = Vec::new();
    for step in 1.. {
        let sim = Sim::new(step);
        let is_answered = live(&sim, async |mut bench| {
            bench.commit(&QUEUES.map(message), &[]).await.unwrap();
            let order = bench
                .receiver
                .get("orders", false)
                .await
                .unwrap()
                .unwrap()
                .0
                .tag;
            sim.disk.stop_at(step);
            let transfer = TRANSFER.map(message);
            let acks = [order];

            let mut committing = pin!(bench.commit(&transfer, &acks));
            loop {
                match timeout(PAUSE, &mut committing).await {
                    Some(outcome) => break outcome.is_ok(),
                    None if sim.disk.stopped() => break false,
                    None => {}
                }
            }
        });

        let is_last = !sim.disk.stopped();
        sim.disk.crash(CrashLoss::Everything);
        sim.clock.advance(Duration::from_secs(5));
        let counts = live(&sim, async |mut bench| bench.counts().await);
        assert!(
            !is_answered || counts == [2, 2, 0],
            "step {step}: {counts:?}"
        );

        seen.push(counts);
        if is_last {
            break;
        }
    }

    seen.sort_unstable();
    seen.dedup();
    // The last of these is the order that comes again although its transfer is stored.
    assert_eq!(seen, [[1, 1, 1], [2, 2, 0], [2, 2, 1]]);
}

/// Takes the leader from a partition, and elects it again as `walser topic recover` does.
async fn recover(broker: &Broker, name: &str, index: i32) {
    recover_after(broker, name, index, async {}).await;
}

/// Like [`recover`], and runs `outage` while the partition has no leader.
async fn recover_after(broker: &Broker, name: &str, index: i32, outage: impl Future<Output = ()>) {
    let node = broker.node_id();
    let broker_epoch = broker.image().broker(node).unwrap().epoch;
    let topic = broker.image().topic(name).unwrap().id;
    let partition = || {
        broker
            .image()
            .topic(name)
            .unwrap()
            .partition(index)
            .unwrap()
            .clone()
    };
    let led = || PartitionAtEpoch {
        topic,
        partition: index,
        leader_epoch: partition().leader_epoch.0,
    };

    let dispute = Operation::DeposeLeaders {
        node,
        broker_epoch,
        partitions: vec![led()],
    };
    broker.local_node().submit(dispute).await.unwrap();
    outage.await;

    let choice = ForcedLeader {
        partition: led(),
        leader: Some(node),
        last_epoch: 0,
        log_end: 0,
        contains_log_of: None,
    };
    broker
        .local_node()
        .submit(Operation::ForceLeaders(vec![choice]))
        .await
        .unwrap();

    assert!(
        partition().election_state.unclean_epoch().0 > 0,
        "the election was not unclean"
    );
}

#[test]
fn a_commit_that_a_recovery_overtakes_is_not_confirmed() {
    overtake_commit("debits");
    overtake_commit("__transaction_state");
}

#[test]
fn a_message_that_a_recovery_overtakes_is_not_confirmed() {
    live(&Sim::new(1), async |bench| {
        // The limit makes the second queue count its messages first, so its append ends later.
        let mut arguments = fields::TableBuilder::default();
        arguments
            .put("x-max-length", fields::Value::long(9))
            .put("x-overflow", fields::Value::text("reject-publish"));
        let limited = NewQueue {
            name: "limited",
            is_durable: true,
            arguments: arguments.table(),
            ..NewQueue::default()
        };
        bench.connection.declare_queue(limited).await.unwrap();

        let mut publisher = Publisher::new(bench.connection.clone());
        for queue in ["debits", "limited"] {
            assert!(publisher.publish(&message(queue)).unwrap());
        }
        let mut storing = pin!(std::future::poll_fn(|context| publisher.poll(context)));
        for _ in 0..2 {
            assert!(
                (&mut storing).now_or_never().is_none(),
                "the round has ended too early"
            );
            while bench.partition("debits").high_watermark().0 == 0 {
                sleep(PAUSE).await;
            }
            sleep(20 * PAUSE).await;
        }
        recover(&bench.broker, "debits", 0).await;

        assert_eq!(storing.await.rejected, [1]);
    });
}

fn overtake_commit(recovered: &str) {
    live(&Sim::new(1), async |mut bench| {
        let broker = bench.broker.clone();
        let debits = bench.partition("debits");
        let transfer = TRANSFER.map(message);

        // The commit stands still from its marker on, as it does while a marker waits for a leader.
        let mut committing = Box::pin(bench.commit(&transfer, &[]));
        while debits.last_stable_offset().0 < 2 {
            assert!(
                (&mut committing).now_or_never().is_none(),
                "the commit has ended too early"
            );
            tokio::task::yield_now().await;
        }
        recover(&broker, recovered, 0).await;

        let error = committing.await.expect_err(recovered);
        // The coordinator itself notices its recovery if it has not answered yet.
        let has_cause = error.message.contains("recovery") || error.message.contains("fenced");
        assert!(error.is(Kind::TimedOut) && has_cause, "{error:?}");
        bench
            .commit(&transfer, &[])
            .await
            .expect("an earlier recovery does not count");
    });
}

#[test]
fn a_refusal_of_a_leader_aborts_what_the_others_have() {
    live(&Sim::new(1), async |mut bench| {
        // A commit writes to its queues in the order of their random ids.
        let mut queues = TRANSFER;
        queues.sort_by_key(|name| {
            bench
                .connection
                .authorized_queue(name, broker::access::Action::Describe)
                .unwrap()
                .id
        });
        let [first, second] = queues;
        let too_late = Message {
            due_ms: Some(i64::MAX),
            ..message(second)
        };
        for _ in 0..3 {
            let refused = bench.commit(&[message(first), too_late.clone()], &[]).await;
            assert_eq!(refused.unwrap_err().kind, Kind::Invalid);
        }
        bench.commit(&TRANSFER.map(message), &[]).await.unwrap();
        assert_eq!(bench.counts().await, [1, 1, 0]);
        // Each transaction has left a record and a marker, and all had one producer.
        let log = bench.partition(first).log().unwrap();
        assert_eq!((log.log_end().0, log.active_producers().len()), (8, 1));
    });
}

#[test]
fn clients_reach_no_transactional_id_of_a_gateway() {
    live(&Sim::new(1), async |mut bench| {
        bench.commit(&TRANSFER.map(message), &[]).await.unwrap();
        let producer = bench.partition("debits").log().unwrap().active_producers()[0].producer_id;
        let transactional_id = format!("{GATEWAY_PREFIX}{:x}", producer.0);
        let init = InitRequest {
            transactional_id,
            timeout_ms: 1_000,
            current_producer: None,
            unused_producer_id: None,
        };
        let transactions = bench.broker.transactions();
        let reply = transactions
            .handle_client_request(TransactionRequest::Init(init))
            .await;
        assert_eq!(
            reply,
            TransactionReply::Init(Err(TransactionError::InvalidRequest))
        );
        let all = ListRequest {
            duration_ms: -1,
            ..ListRequest::default()
        };
        assert_eq!(transactions.list(&all).await.unwrap().transactions, []);
    });
}

#[test]
fn an_open_transaction_counts_against_a_limit_only_with_its_bodies() {
    live(&Sim::new(1), async |mut bench| {
        let mut arguments = fields::TableBuilder::default();
        // Room for the open message, and for two of three bytes.
        arguments.put("x-max-length-bytes", fields::Value::long(10));
        arguments.put("x-overflow", fields::Value::text("reject-publish"));
        let limited = NewQueue {
            name: "limited",
            is_durable: true,
            arguments: arguments.table(),
            ..NewQueue::default()
        };
        bench.connection.declare_queue(limited).await.unwrap();

        let agent = bench.connection.agent().clone();
        let gateway = agent.gateway();
        let flow = agent.new_write_flow();
        let transactor = Transactor::new(gateway.internal_client().router.clone());
        let topic = gateway.topic("limited").unwrap();
        let places = vec![(topic.name.clone(), 0)];
        let open = transactor
            .begin(&flow, places, Duration::from_secs(100))
            .await
            .unwrap();
        let mut batch = BatchBuilder::new(Codec::None);
        batch.push(
            Timestamp(gateway.env().clock.wall_ms()),
            None,
            Some(b"open"),
            &[],
        );
        open.append((&topic, 0), (batch.build().unwrap(), false), 0)
            .await
            .unwrap();

        let mut fitted = Vec::new();
        for _ in 0..3 {
            fitted.push(bench.commit(&[message("limited")], &[]).await.is_ok());
        }
        assert_eq!(fitted, [true, true, false]);
    });
}

#[test]
fn a_queue_is_not_empty_while_a_message_waits_behind_an_open_transaction() {
    live(&Sim::new(1), async |mut bench| {
        let agent = bench.connection.agent().clone();
        let gateway = agent.gateway();
        let flow = agent.new_write_flow();
        let transactor = Transactor::new(gateway.internal_client().router.clone());
        let topic = gateway.topic("debits").unwrap();
        let places = vec![(topic.name.clone(), 0)];
        let open = transactor
            .begin(&flow, places, Duration::from_secs(100))
            .await
            .unwrap();
        let mut batch = BatchBuilder::new(Codec::None);
        batch.push(
            Timestamp(gateway.env().clock.wall_ms()),
            None,
            Some(b"open"),
            &[],
        );
        open.append((&topic, 0), (batch.build().unwrap(), false), 0)
            .await
            .unwrap();
        bench.commit(&[message("debits")], &[]).await.unwrap();

        let refusal = bench
            .connection
            .delete_queue("debits", false, true)
            .await
            .unwrap_err();
        assert_eq!(refusal.kind, Kind::Conflict);
        assert_eq!(
            bench
                .connection
                .purge_queue("debits")
                .await
                .unwrap_err()
                .kind,
            Kind::Conflict
        );
        let aborting = async {
            sleep(20 * PAUSE).await;
            open.abort().await;
        };
        assert_eq!(
            tokio::join!(bench.connection.purge_queue("debits"), aborting)
                .0
                .unwrap(),
            1
        );
    });
}

#[test]
fn a_channel_refuses_the_consumer_after_its_limit() {
    live(&Sim::new(1), async |mut bench| {
        for _ in 0..10_000 {
            bench.receiver.subscribe_to_replies().unwrap();
        }

        let refusal = bench.receiver.subscribe_to_replies().unwrap_err();
        assert!(
            refusal.message.contains("at most 10000 consumers"),
            "{refusal:?}"
        );
    });
}
