//! A machine with a disk and a clock, and the broker process on it.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use anyhow::{Result, anyhow};
use broker::config::BrokerConfig;
use env::clock::sleep;
use env::sim::{CrashLoss, SimClock, SimDisk, SimNet, SimRandom};
use env::{Clock, Env, Net, Supervisor};
use parking_lot::Mutex;
use tokio::runtime::{Builder, Runtime};
use walser::serve::{Running, serve_on};

use crate::{dice, history};

/// The step of virtual time, which is the resolution of tokio's timer.
pub(crate) const TICK: Duration = Duration::from_millis(1);

/// A runtime whose time moves only in [`Process::tick`].
pub(crate) struct Process {
    pub runtime: Runtime,
    pub net: Arc<SimNet>,
    pub env: Env,
    /// The time up to which it has run.
    now: Duration,
}

impl Process {
    pub(crate) fn new(clock: Arc<dyn Clock>, disk: SimDisk) -> Result<Process> {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build()?;
        let net = Arc::new(SimNet::default());
        let now = clock.monotonic();

        let env = Env {
            clock,
            disk: Arc::new(disk),
            net: Net::Simulated(net.clone()),
            random: Arc::new(SimRandom::new(dice::number())),
            supervisor: Supervisor::default(),
        };
        Ok(Process { runtime, net, env, now })
    }

    /// Runs all that is due up to `now`. After a freeze, the missed time passes at once.
    pub(crate) fn tick(&mut self, now: Duration) {
        let missed = now.saturating_sub(self.now + TICK);
        self.now = now;
        self.runtime.block_on(async {
            if !missed.is_zero() {
                tokio::time::advance(missed).await;
            }
            sleep(TICK).await;
        });
    }
}

/// The time of the world, with an error in the wall clock.
#[derive(Debug)]
pub(crate) struct HostClock {
    world: Arc<SimClock>,
    pub error_ms: AtomicI64,
}

impl Clock for HostClock {
    fn wall_ms(&self) -> i64 {
        self.world.wall_ms() + self.error_ms.load(Ordering::Relaxed)
    }

    fn monotonic(&self) -> Duration {
        self.world.monotonic()
    }
}

pub(crate) struct Host {
    pub clock: Arc<HostClock>,
    pub disk: SimDisk,
    pub process: Option<Process>,
    pub freezes: u32,
    config: BrokerConfig,
    /// Set once the broker is ready.
    running: Arc<Mutex<Option<Arc<Running>>>>,
}

impl Host {
    pub(crate) fn new(world: &Arc<SimClock>, config: BrokerConfig) -> Host {
        let clock = Arc::new(HostClock { world: world.clone(), error_ms: AtomicI64::new(0) });
        Host {
            clock,
            disk: SimDisk::with_clock(world.clone()),
            process: None,
            freezes: 0,
            config,
            running: Arc::default(),
        }
    }

    pub(crate) fn running(&self) -> Option<Arc<Running>> {
        self.running.lock().clone()
    }

    /// Starts the broker, and returns its network. A broker that fails ends the run.
    pub(crate) fn start(&mut self) -> Result<Arc<SimNet>> {
        let process = Process::new(self.clock.clone(), self.disk.of_process())?;
        let starting =
            Box::pin(serve_on(process.env.clone(), self.config.clone(), std::future::pending()));

        let slot = self.running.clone();
        process.runtime.spawn(async move {
            let failure = match starting.await {
                Ok(None) => return,
                Ok(Some(running)) => {
                    history::note("the node is ready");
                    let running = slot.lock().insert(Arc::new(running)).clone();
                    running.failed().await
                }
                Err(failure) => failure,
            };
            history::end(Err(anyhow!("node {} has stopped: {failure}", history::running_host())));
        });
        Ok(self.process.insert(process).net.clone())
    }

    /// Ends the process. It is leaked, because a killed process runs no destructor.
    pub(crate) fn kill(&mut self, loss: CrashLoss) {
        history::digest(self.disk.changes());
        self.disk.crash(loss);
        std::mem::forget(self.process.take());
        self.running = Arc::default();
    }

    /// Replaces the disk of a host that does not run by an empty one.
    pub(crate) fn wipe(&mut self) {
        self.disk = SimDisk::with_clock(self.clock.world.clone());
    }
}
