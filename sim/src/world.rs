//! All hosts with their network and their clients, and the loop that moves their time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use broker::config::{BrokerConfig, Settings};
use env::Clock;
use env::sim::{SimClock, SimDisk};

use crate::host::{Host, Process, TICK};
use crate::network::{CLIENTS, KAFKA_PORT, Network, address};
use crate::{dice, history};

/// What a healthy cluster has not done after this time, it never does.
const PATIENCE: Duration = Duration::from_secs(120);
const LOOK_EVERY: Duration = Duration::from_millis(100);

pub(crate) struct World {
    clock: Arc<SimClock>,
    /// By node id.
    pub hosts: BTreeMap<usize, Host>,
    /// It also runs the network.
    pub clients: Process,
    pub network: Network,
}

impl World {
    /// Starts so many nodes.
    pub(crate) fn new(size: usize) -> Result<World> {
        let clock = Arc::new(SimClock::default());
        let clients = Process::new(clock.clone(), SimDisk::new())?;
        let mut network = Network::new(clients.runtime.handle().clone());
        network.attach(CLIENTS, clients.net.clone())?;

        let shared = shared_settings(size);
        history::note(&shared.join(" "));
        let mut world = World { clock, hosts: BTreeMap::new(), clients, network };
        for node in 1..=size {
            world.hosts.insert(node, Host::new(&world.clock, config_of(node, &shared)?));
            world.start(node)?;
        }
        Ok(world)
    }

    pub(crate) fn now(&self) -> Duration {
        self.clock.monotonic()
    }

    pub(crate) fn host(&mut self, node: usize) -> &mut Host {
        self.hosts.get_mut(&node).expect("the node exists")
    }

    /// Starts a node that does not run.
    pub(crate) fn start(&mut self, node: usize) -> Result<()> {
        self.network.detach(node);
        self.run_for(TICK);

        let net = self.host(node).start()?;
        Ok(self.network.attach(node, net)?)
    }

    pub(crate) fn run_for(&mut self, time: Duration) {
        let end = self.now() + time;
        while self.now() < end {
            self.clock.advance(TICK);
            let now = self.now();

            // Nodes meet only through the network, so their order within a tick does not matter.
            for (node, host) in &mut self.hosts {
                if let Some(process) = host.process.as_mut().filter(|_| host.freezes == 0) {
                    history::switch_to(*node, now);
                    process.tick(now);
                }
            }
            history::switch_to(CLIENTS, now);
            self.clients.tick(now);
        }
    }

    pub(crate) fn run_until(
        &mut self,
        goal: &str,
        is_reached: impl Fn(&World) -> bool,
    ) -> Result<()> {
        let end = self.now() + PATIENCE;
        while !is_reached(self) {
            ensure!(self.now() < end, "waited in vain until {goal}");
            self.run_for(LOOK_EVERY);
        }
        history::note(goal);
        Ok(())
    }
}

/// The Kafka listeners of all nodes.
pub(crate) fn bootstrap(size: usize) -> String {
    Vec::from_iter((1..=size).map(|node| address(node, KAFKA_PORT).to_string())).join(",")
}

/// Short times make rare paths frequent.
fn shared_settings(size: usize) -> Vec<String> {
    vec![
        format!("cluster.join={}", bootstrap(size)),
        format!("log.roll.ms={}", dice::pick(&[500, 5_000, 3_600_000])),
        format!("replica.lag.time.max.ms={}", dice::pick(&[2_000, 10_000])),
        format!("mqtt.state.topic.num.partitions={}", dice::pick(&[1, 3])),
        format!("share.coordinator.state.topic.num.partitions={}", dice::pick(&[1, 3])),
        "offsets.topic.num.partitions=1".to_owned(),
        "log.dirs=/data".to_owned(),
        "protocols=mqtt,stomp".to_owned(),
        "http.listeners=".to_owned(),
        "rocketmq.listeners=".to_owned(),
    ]
}

fn config_of(node: usize, shared: &[String]) -> Result<BrokerConfig> {
    let own =
        [format!("node.id={node}"), format!("listeners=PLAINTEXT://{}", address(node, KAFKA_PORT))];
    let mut settings = Settings::new();
    for setting in own.iter().chain(shared) {
        settings.set_flag(setting)?;
    }
    BrokerConfig::from_settings(settings).map_err(|errors| anyhow!("{errors:?}"))
}
