//! Shared by the unit tests of the driver: a node on a simulated machine.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use broker::config::{BrokerConfig, Settings};
use broker::topology::Queue;
use broker::{Broker, Endpoint, SecurityProtocol};
use env::clock::timeout;
use env::sim::Sim;
use gateway::{Agent, Gateway};

use crate::AmqpAgent;
use crate::session::connection::{NewQueue, VhostConnection};

/// A node with the queue `jobs`.
pub(super) struct Bench {
    pub sim: Sim,
    pub connection: VhostConnection,
    pub queue: Arc<Queue>,
}

pub(super) fn run(test: impl AsyncFnOnce(Bench)) {
    run_with_log_dirs("/data", test);
}

pub(super) fn run_with_log_dirs(log_dirs: &str, test: impl AsyncFnOnce(Bench)) {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let testing = async { test(Bench::start(log_dirs).await).await };
    let limited = async { timeout(Duration::from_secs(1_000), Box::pin(testing)).await };
    builder
        .enable_all()
        .build()
        .unwrap()
        .block_on(limited)
        .unwrap();
}

impl Bench {
    async fn start(log_dirs: &str) -> Bench {
        let sim = Sim::new(1);
        let mut settings = Settings::new();
        settings.set_flag(&format!("log.dirs={log_dirs}")).unwrap();
        for flag in [
            "transaction.state.log.num.partitions=1",
            "share.coordinator.state.topic.num.partitions=1",
        ] {
            settings.set_flag(flag).unwrap();
        }
        let config = BrokerConfig::from_settings(settings).unwrap();
        let endpoint = Endpoint {
            name: "PLAINTEXT".to_owned(),
            host: "127.0.0.1".to_owned(),
            port: 1,
            security: SecurityProtocol::Plaintext,
        };
        let starting = Broker::prepare_start(sim.env(), config, vec![endpoint]).await;
        let broker = starting.unwrap().finish().await.unwrap();

        // Nothing here asks a Kafka front end.
        let pipes = client::Pipes(Arc::new(|| {
            env::net::Stream::Simulated(tokio::io::duplex(1).0)
        }));
        let gateway = Gateway::start(broker, pipes);
        crate::attach(&gateway);
        let caller = gateway.guard().anonymous(Ipv4Addr::LOCALHOST.into());
        let agent = AmqpAgent::new(Agent::new(gateway, caller, "test".into()));
        let connection = agent.connect("/").unwrap();

        let jobs = NewQueue {
            name: "jobs",
            is_durable: true,
            ..NewQueue::default()
        };
        let (queue, _) = connection.declare_queue(jobs).await.unwrap();
        Bench {
            sim,
            connection,
            queue,
        }
    }
}
