//! All hosts with their network and their clients, and the loop that moves their time.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use env::Clock;
use env::disk::Disk;
use env::sim::{CrashLoss, SimClock, SimDisk};

use crate::host::{End, Host, Process};
use crate::mounts::{Mounts, SharedVolume};
use crate::network::{CLIENTS, Network};
use crate::plan::{Plan, SHARED_DIR, SOURCE, Site};
use crate::{history, replicas};

/// What a healthy cluster has not done after this time, it never does.
const PATIENCE: Duration = Duration::from_secs(120);
const LOOK_EVERY: Duration = Duration::from_millis(100);

pub(crate) struct World {
    pub plan: &'static Plan,
    clock: Arc<SimClock>,
    /// By node id.
    pub hosts: BTreeMap<usize, Host>,
    /// It also runs the network.
    pub clients: Process,
    pub network: Network,
    pub shared: Arc<SharedVolume>,
}

impl World {
    pub(crate) fn new(plan: &'static Plan) -> Result<World> {
        let clock = Arc::new(SimClock::default());
        let shared = Arc::new(SharedVolume::default());
        let clients = Process::new(
            clock.clone(),
            Arc::new(Mounts { own: SimDisk::new(), shared: shared.clone() }),
        )?;
        let mut network = Network::new(clients.runtime.handle().clone());
        network.attach(CLIENTS, clients.net.clone())?;

        let disk: &dyn Disk = &shared.disk;
        let source = format!("bootstrap.servers={}", plan.bootstrap(Site::Main));
        disk.create_dir_all(Path::new(SHARED_DIR))?;
        disk.replace(Path::new(&format!("{SHARED_DIR}/{SOURCE}.properties")), source.as_bytes())?;

        Ok(World { plan, clock, hosts: BTreeMap::new(), clients, network, shared })
    }

    pub(crate) fn now(&self) -> Duration {
        self.clock.monotonic()
    }

    pub(crate) fn host(&mut self, node: usize) -> &mut Host {
        self.hosts.get_mut(&node).expect("the node exists")
    }

    /// Starts a node on a new host.
    pub(crate) fn add(&mut self, node: usize) -> Result<()> {
        self.hosts.insert(node, Host::new(&self.clock, self.plan.config_of(node)?));
        self.start(node)
    }

    /// Starts a node that does not run.
    pub(crate) fn start(&mut self, node: usize) -> Result<()> {
        self.network.detach(node);
        self.run_for(self.plan.tick)?;

        let shared = self.shared.clone();
        let net = self.host(node).start(shared)?;
        Ok(self.network.attach(node, net)?)
    }

    /// Demands that each node stops in order.
    pub(crate) fn stop_all(&mut self) -> Result<()> {
        self.hosts.values().for_each(Host::ask_to_stop);
        self.run_until("all nodes have stopped", |world| {
            match world.hosts.iter().find(|(_, host)| host.process.is_some()) {
                Some((node, _)) => anyhow::bail!("node {node} still runs"),
                None => Ok(()),
            }
        })
    }

    /// Ends a process. Its kernel closes its connections.
    pub(crate) fn kill(&mut self, node: usize) {
        self.host(node).kill(CrashLoss::Nothing);
        self.network.detach(node);
    }

    pub(crate) fn run_for(&mut self, time: Duration) -> Result<()> {
        let end = self.now() + time;
        while self.now() < end {
            self.clock.advance(self.plan.tick);
            let now = self.now();

            // Nodes meet only through the network, so their order within a tick does not matter.
            for (node, host) in &mut self.hosts {
                history::switch_to(*node, now);
                match host.tick(now).with_context(|| format!("node {node}"))? {
                    Some(End::Exit) => self.network.detach(*node),
                    Some(End::PowerLoss) => self.network.mute(*node),
                    None => {}
                }
            }
            if self.plan.workloads.contains(&crate::workloads::Workload::Purges) {
                crate::epochs::observe(self);
            }
            history::switch_to(CLIENTS, now);
            self.clients.tick(now);
        }
        Ok(())
    }

    /// `check` says what is still missing.
    pub(crate) fn run_until(
        &mut self,
        goal: &str,
        check: impl Fn(&World) -> Result<()>,
    ) -> Result<()> {
        let end = self.now() + PATIENCE;
        loop {
            self.run_for(LOOK_EVERY)?;
            match check(self) {
                Ok(()) => break,
                Err(missing) if self.now() >= end => {
                    replicas::note_unhealthy(self);
                    return Err(missing.context(format!("waited in vain until {goal}")));
                }
                Err(_) => {}
            }
        }

        history::note(goal);
        Ok(())
    }
}
