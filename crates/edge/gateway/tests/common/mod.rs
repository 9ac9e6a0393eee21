//! A node with a simulated machine.

use std::net::Ipv4Addr;
use std::sync::Arc;

use broker::config::{BrokerConfig, Settings};
use broker::{Broker, Endpoint, SecurityProtocol};
use env::sim::Sim;
use walser_gateway::{Agent, Gateway};

/// Starts a node, and returns an anonymous caller of it.
pub(crate) async fn start(sim: &Sim) -> Agent {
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

    // These tests ask no Kafka front end.
    let pipes = client::Pipes(Arc::new(|| {
        env::net::Stream::Simulated(tokio::io::duplex(1).0)
    }));
    let gateway = Gateway::start(broker, pipes);
    let caller = gateway.guard().anonymous(Ipv4Addr::LOCALHOST.into());
    Agent::new(gateway, caller, "test".into())
}
