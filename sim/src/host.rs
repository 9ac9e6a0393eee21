//! A machine with a disk and a clock, and the broker process on it.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Result, bail};
use broker::config::BrokerConfig;
use env::clock::sleep;
use env::disk::Disk;
use env::sim::{CrashLoss, SimClock, SimDisk, SimNet, SimRandom};
use env::{Clock, Env, Net, Supervisor};
use gateway::Gateway;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Notify;
use walser::serve::{StartError, serve_on};

use crate::mounts::{Mounts, SharedVolume};
use crate::plan::DATA_DIR;
use crate::{dice, history};

/// That of tokio's timer.
const RESOLUTION: Duration = Duration::from_millis(1);

/// A runtime whose time moves only in [`Process::tick`].
pub(crate) struct Process {
    pub runtime: Runtime,
    pub net: Arc<SimNet>,
    pub env: Env,
    /// The time up to which it has run.
    now: Duration,
}

impl Process {
    pub(crate) fn new(clock: Arc<dyn Clock>, disk: Arc<dyn Disk>) -> Result<Process> {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build()?;
        let net = Arc::new(SimNet::default());
        let now = clock.monotonic();

        let env = Env {
            clock,
            disk,
            net: Net::Simulated(net.clone()),
            random: Arc::new(SimRandom::new(dice::number())),
            supervisor: Supervisor::default(),
        };
        Ok(Process { runtime, net, env, now })
    }

    /// Runs all that is due up to `now`. The time since the last tick passes at once.
    pub(crate) fn tick(&mut self, now: Duration) {
        let missed = now.saturating_sub(self.now + RESOLUTION);
        self.now = now;
        self.runtime.block_on(async {
            if !missed.is_zero() {
                tokio::time::advance(missed).await;
            }
            sleep(RESOLUTION).await;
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
    pub is_frozen: bool,
    /// Its disk has been full or faulty, so its node may log errors, but no loss.
    pub has_bad_disk: bool,
    /// A crash of the simulated disk forgets its faults, but a full disk stays full.
    pub is_full: bool,
    snapshot: Option<SimDisk>,
    config: BrokerConfig,
    broker: Arc<BrokerState>,
}

/// What a broker's task shares with its host.
#[derive(Default)]
struct BrokerState {
    /// Set once it is ready.
    gateway: OnceLock<Arc<Gateway>>,
    stop: Notify,
    exit: OnceLock<Result<(), StartError>>,
}

/// How a process has ended during a tick.
pub(crate) enum End {
    Exit,
    /// The host was without power for a part of the tick, so nothing that it has sent may arrive.
    PowerLoss,
}

impl Host {
    pub(crate) fn new(world: &Arc<SimClock>, config: BrokerConfig) -> Host {
        Host {
            clock: Arc::new(HostClock { world: world.clone(), error_ms: AtomicI64::new(0) }),
            disk: SimDisk::with_clock(world.clone()),
            process: None,
            is_frozen: false,
            has_bad_disk: false,
            is_full: false,
            snapshot: None,
            config,
            broker: Arc::default(),
        }
    }

    pub(crate) fn gateway(&self) -> Option<&Arc<Gateway>> {
        self.broker.gateway.get()
    }

    /// Starts the broker, and returns its network.
    pub(crate) fn start(&mut self, shared: Arc<SharedVolume>) -> Result<Arc<SimNet>> {
        let mounts = Mounts { own: self.disk.of_process(), shared };
        let process = Process::new(self.clock.clone(), Arc::new(mounts))?;

        let broker = self.broker.clone();
        let serving = Box::pin(serve(process.env.clone(), self.config.clone(), broker.clone()));
        process.runtime.spawn(async move { _ = broker.exit.set(serving.await) });
        Ok(self.process.insert(process).net.clone())
    }

    /// Fails if the broker logs an error or gives up, without a fault that explains it.
    pub(crate) fn tick(&mut self, now: Duration) -> Result<Option<End>> {
        let Some(process) = self.process.as_mut().filter(|_| !self.is_frozen) else {
            return Ok(None);
        };
        process.tick(now);

        let error = history::take_error();
        if self.disk.stopped() && !error.as_deref().is_some_and(history::reports_loss) {
            history::note("the power fails");
            self.cut_power();
            return Ok(Some(End::PowerLoss));
        }
        if let Some(line) = error.filter(|line| !self.has_bad_disk || history::reports_loss(line)) {
            bail!("{line}");
        }

        match self.broker.exit.get() {
            None => return Ok(None),
            Some(Err(reason)) if self.disk.faults_delivered() == 0 => {
                bail!("it has stopped: {reason}")
            }
            Some(exit) => history::note(&format!("the node exits with {exit:?}")),
        }
        self.kill(CrashLoss::Nothing);
        Ok(Some(End::Exit))
    }

    pub(crate) fn ask_to_stop(&self) {
        self.broker.stop.notify_one();
    }

    /// Ends the process. It is leaked, because a killed process runs no destructor.
    pub(crate) fn kill(&mut self, loss: CrashLoss) {
        history::digest(self.disk.changes());
        self.disk.crash(loss);
        if self.is_full {
            self.disk.limit_space(0);
        }

        std::mem::forget(self.process.take());
        std::mem::forget(std::mem::take(&mut self.broker));
    }

    pub(crate) fn cut_power(&mut self) {
        self.kill(dice::pick(&[CrashLoss::Everything, CrashLoss::Random(dice::number())]));
        self.disk.forget_pages();
    }

    /// Replaces the disk of a host that does not run by an empty one.
    pub(crate) fn wipe(&mut self) {
        self.disk = SimDisk::with_clock(self.clock.world.clone());
    }

    /// All files of its data directory.
    pub(crate) fn files(&self) -> Result<Vec<PathBuf>> {
        let mut files = Vec::new();
        let mut folders = vec![PathBuf::from(DATA_DIR)];

        while let Some(folder) = folders.pop() {
            for entry in self.disk.read_dir(&folder)? {
                let list = if entry.is_dir { &mut folders } else { &mut files };
                list.push(folder.join(entry.name));
            }
        }
        Ok(files)
    }

    pub(crate) fn read(&self, path: &Path) -> Result<Vec<u8>> {
        Ok((&self.disk as &dyn Disk).read(path, u64::MAX)?)
    }

    pub(crate) fn take_snapshot(&mut self) {
        self.snapshot.insert(self.disk.duplicate()).crash(CrashLoss::Random(dice::number()));
    }

    /// Rolls back the disk of a host that does not run.
    pub(crate) fn restore(&mut self) {
        if let Some(snapshot) = self.snapshot.take() {
            self.disk = snapshot;
        }
    }
}

/// Does what `walser start` does.
async fn serve(env: Env, config: BrokerConfig, state: Arc<BrokerState>) -> Result<(), StartError> {
    let Some(running) = serve_on(env, config, state.stop.notified()).await? else { return Ok(()) };
    history::note("the node is ready");
    _ = state.gateway.set(running.gateway().clone());

    tokio::select! {
        failure = running.failed() => {
            std::mem::forget(running);
            Err(failure)
        }
        () = state.stop.notified() => running.stop().await,
    }
}
