//! All hosts with their network and their clients, and the loop that moves their time.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use env::Clock;
use env::disk::Disk;
use env::sim::{CrashLoss, SimClock, SimDisk};

use crate::host::{Host, Process, ProcessEnd};
use crate::mounts::{Mounts, SharedVolume};
use crate::network::{CLIENT_HOST, Network};
use crate::plan::{MIRROR_NAME, Plan, SHARED_DIR, Site, Workload};
use crate::{epochs, history};

/// What a healthy cluster has not done after this time, it never does.
const GOAL_TIMEOUT: Duration = Duration::from_secs(120);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct World {
    pub plan: &'static Plan,
    clock: Arc<SimClock>,
    /// By node id.
    pub hosts: BTreeMap<usize, Host>,
    /// The process of all clients. It also runs the network.
    pub clients: Process,
    pub network: Network,
    pub shared_volume: Arc<SharedVolume>,
}

impl World {
    /// Creates a simulation without nodes: the clock, the network, the clients' process, and a
    /// volume that all hosts share.
    pub(crate) fn new(plan: &'static Plan) -> Result<World> {
        let clock = Arc::new(SimClock::default());
        let shared_volume = Arc::new(SharedVolume::default());
        let clients = Process::new(
            clock.clone(),
            Arc::new(Mounts {
                local: SimDisk::new(),
                shared: shared_volume.clone(),
            }),
        )?;
        let mut network = Network::new(clients.runtime.handle().clone());
        network.attach(CLIENT_HOST, clients.net.clone())?;

        // The mirror cluster reads the address of its source from this file.
        let disk: &dyn Disk = &shared_volume.disk;
        let source_properties = format!("bootstrap.servers={}", plan.bootstrap_servers(Site::Main));
        disk.create_dir_all(Path::new(SHARED_DIR))?;
        disk.replace(
            Path::new(&format!("{SHARED_DIR}/{MIRROR_NAME}.properties")),
            source_properties.as_bytes(),
        )?;

        Ok(World {
            plan,
            clock,
            hosts: BTreeMap::new(),
            clients,
            network,
            shared_volume,
        })
    }

    pub(crate) fn now(&self) -> Duration {
        self.clock.monotonic()
    }

    pub(crate) fn host(&mut self, node: usize) -> &mut Host {
        self.hosts.get_mut(&node).expect("the node exists")
    }

    /// Starts a node on a new host.
    pub(crate) fn add_node(&mut self, node: usize) -> Result<()> {
        self.hosts
            .insert(node, Host::new(&self.clock, self.plan.broker_config(node)?));
        self.start_node(node)
    }

    /// Starts a node that does not run.
    pub(crate) fn start_node(&mut self, node: usize) -> Result<()> {
        self.network.detach(node);
        // A tick has to pass between `detach` and `attach`.
        self.run_for(self.plan.tick)?;

        let shared_volume = self.shared_volume.clone();
        let net = self.host(node).start(shared_volume)?;
        Ok(self.network.attach(node, net)?)
    }

    /// Requests a clean shutdown of each node, and runs the simulation until all have stopped.
    pub(crate) fn stop_all(&mut self) -> Result<()> {
        self.hosts.values().for_each(Host::request_shutdown);
        self.run_until("all nodes have stopped", |world| {
            match world.hosts.iter().find(|(_, host)| host.process.is_some()) {
                Some((node, _)) => anyhow::bail!("node {node} still runs"),
                None => Ok(()),
            }
        })
    }

    /// Ends a process. Its kernel closes its connections.
    pub(crate) fn kill_node(&mut self, node: usize) {
        self.host(node).kill(CrashLoss::Nothing);
        self.network.detach(node);
    }

    /// Advances virtual time by `duration`, tick by tick. Each tick runs all nodes, and then the
    /// clients and the network.
    pub(crate) fn run_for(&mut self, duration: Duration) -> Result<()> {
        let end = self.now() + duration;
        while self.now() < end {
            self.clock.advance(self.plan.tick);
            let now = self.now();

            // Nodes meet only through the network, so their order within a tick does not matter.
            for (node, host) in &mut self.hosts {
                history::set_running_host(*node, now);
                match host.tick(now).with_context(|| format!("node {node}"))? {
                    Some(ProcessEnd::Exit) => self.network.detach(*node),
                    Some(ProcessEnd::PowerLoss) => self.network.mute(*node),
                    None => {}
                }
            }
            // Only this workload needs the nodes' epochs.
            if self.plan.workloads.contains(&Workload::Purges) {
                epochs::observe(&self.hosts, self.plan.size);
            }
            history::set_running_host(CLIENT_HOST, now);
            self.clients.tick(now);
        }
        Ok(())
    }

    /// Runs the simulation until `check` succeeds. Fails with its last error if that takes longer
    /// than `GOAL_TIMEOUT` of virtual time. `goal` describes the condition for the log.
    pub(crate) fn run_until(
        &mut self,
        goal: &str,
        check: impl Fn(&World) -> Result<()>,
    ) -> Result<()> {
        let deadline = self.now() + GOAL_TIMEOUT;
        loop {
            self.run_for(CHECK_INTERVAL)?;
            match check(self) {
                Ok(()) => break,
                Err(error) if self.now() >= deadline => {
                    self.log_unavailable_partitions();
                    return Err(error.context(format!("waited in vain until {goal}")));
                }
                Err(_) => {}
            }
        }

        history::log(goal);
        Ok(())
    }

    /// Logs each partition that has no leader or fewer than two in-sync replicas, as each node sees
    /// it.
    fn log_unavailable_partitions(&self) {
        for (node, host) in &self.hosts {
            let Some(image) = host.gateway().map(|gateway| gateway.image()) else {
                continue;
            };
            for topic in image.topics() {
                for partition in topic
                    .partitions
                    .iter()
                    .filter(|partition| partition.leader.is_none() || partition.isr.len() < 2)
                {
                    history::log(&format!(
                        "node {node} sees in {}: {partition:?}",
                        topic.name
                    ));
                }
            }
        }
    }
}
