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
use crate::{history, random};

/// The resolution of tokio's timer.
const TIMER_RESOLUTION: Duration = Duration::from_millis(1);

/// A runtime whose time moves only in [`Process::tick`].
pub(crate) struct Process {
    pub runtime: Runtime,
    pub net: Arc<SimNet>,
    pub env: Env,
    /// The time up to which it has run.
    now: Duration,
}

impl Process {
    /// Creates a simulated process, with a paused single-threaded runtime, a network of its own and
    /// seeded random numbers.
    pub(crate) fn new(clock: Arc<dyn Clock>, disk: Arc<dyn Disk>) -> Result<Process> {
        let runtime = Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()?;
        let net = Arc::new(SimNet::default());
        let now = clock.monotonic();

        let env = Env {
            clock,
            disk,
            net: Net::Simulated(net.clone()),
            random: Arc::new(SimRandom::new(random::next_u64())),
            supervisor: Supervisor::default(),
        };
        Ok(Process {
            runtime,
            net,
            env,
            now,
        })
    }

    /// Runs all tasks and timers that are due up to the virtual time `now`. The time since the last
    /// tick passes in one jump.
    pub(crate) fn tick(&mut self, now: Duration) {
        let skipped_time = now.saturating_sub(self.now + TIMER_RESOLUTION);
        self.now = now;
        self.runtime.block_on(async {
            if !skipped_time.is_zero() {
                tokio::time::advance(skipped_time).await;
            }
            // A paused runtime ends this sleep only when all its tasks are idle.
            sleep(TIMER_RESOLUTION).await;
        });
    }
}

/// The simulation's clock, with a skew in the wall clock.
#[derive(Debug)]
pub(crate) struct HostClock {
    global: Arc<SimClock>,
    pub skew_ms: AtomicI64,
}

impl Clock for HostClock {
    fn wall_ms(&self) -> i64 {
        self.global.wall_ms() + self.skew_ms.load(Ordering::Relaxed)
    }

    fn monotonic(&self) -> Duration {
        self.global.monotonic()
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
pub(crate) enum ProcessEnd {
    Exit,
    /// The host was without power for a part of the tick, so nothing that it has sent may arrive.
    PowerLoss,
}

impl Host {
    pub(crate) fn new(global_clock: &Arc<SimClock>, config: BrokerConfig) -> Host {
        Host {
            clock: Arc::new(HostClock {
                global: global_clock.clone(),
                skew_ms: AtomicI64::new(0),
            }),
            disk: SimDisk::with_clock(global_clock.clone()),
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
    pub(crate) fn start(&mut self, shared_volume: Arc<SharedVolume>) -> Result<Arc<SimNet>> {
        let mounts = Mounts {
            local: self.disk.for_new_process(),
            shared: shared_volume,
        };
        let process = Process::new(self.clock.clone(), Arc::new(mounts))?;

        let broker = self.broker.clone();
        let serving = Box::pin(serve(
            process.env.clone(),
            self.config.clone(),
            broker.clone(),
        ));
        process
            .runtime
            .spawn(async move { _ = broker.exit.set(serving.await) });
        Ok(self.process.insert(process).net.clone())
    }

    /// Runs the host's broker up to the virtual time `now`. Returns how its process has ended, or
    /// `None` if it has not ended in this tick. Fails if the broker logs an error or exits with
    /// one, and no injected fault explains that.
    pub(crate) fn tick(&mut self, now: Duration) -> Result<Option<ProcessEnd>> {
        let Some(process) = self.process.as_mut().filter(|_| !self.is_frozen) else {
            return Ok(None);
        };
        process.tick(now);

        let error = history::take_error();
        // A planned power cut has stopped the disk in the middle of an operation, which explains
        // all errors but lost data.
        if self.disk.stopped() && !error.as_deref().is_some_and(history::is_data_loss) {
            history::log("the power fails");
            self.cut_power();
            return Ok(Some(ProcessEnd::PowerLoss));
        }
        if let Some(line) = error.filter(|line| !self.has_bad_disk || history::is_data_loss(line)) {
            bail!("{line}");
        }

        match self.broker.exit.get() {
            None => return Ok(None),
            Some(Err(reason)) if self.disk.faults_delivered() == 0 => {
                bail!("it has stopped: {reason}")
            }
            Some(exit) => history::log(&format!("the node exits with {exit:?}")),
        }
        self.kill(CrashLoss::Nothing);
        Ok(Some(ProcessEnd::Exit))
    }

    pub(crate) fn request_shutdown(&self) {
        self.broker.stop.notify_one();
    }

    /// Crashes the process, and drops the unsynced writes that `loss` names. The process is leaked,
    /// because a killed process runs no destructor.
    pub(crate) fn kill(&mut self, loss: CrashLoss) {
        history::add_to_hash(self.disk.change_count());
        self.disk.crash(loss);
        // A crash of the simulated disk forgets its faults, but a full disk has to stay full.
        if self.is_full {
            self.disk.limit_space(0);
        }

        std::mem::forget(self.process.take());
        std::mem::forget(std::mem::take(&mut self.broker));
    }

    pub(crate) fn cut_power(&mut self) {
        self.kill(random::pick(&[
            CrashLoss::Everything,
            CrashLoss::Random(random::next_u64()),
        ]));
        self.disk.drop_page_cache();
    }

    /// Replaces the disk of a host that does not run by an empty one.
    pub(crate) fn wipe(&mut self) {
        self.disk = SimDisk::with_clock(self.clock.global.clone());
    }

    /// Lists all files under the broker's data directory.
    pub(crate) fn data_files(&self) -> Result<Vec<PathBuf>> {
        let mut files = Vec::new();
        let mut directories = vec![PathBuf::from(DATA_DIR)];

        while let Some(directory) = directories.pop() {
            for entry in self.disk.read_dir(&directory)? {
                let list = if entry.is_dir {
                    &mut directories
                } else {
                    &mut files
                };
                list.push(directory.join(entry.name));
            }
        }
        Ok(files)
    }

    pub(crate) fn read_file(&self, path: &Path) -> Result<Vec<u8>> {
        Ok((&self.disk as &dyn Disk).read(path, u64::MAX)?)
    }

    pub(crate) fn take_snapshot(&mut self) {
        self.snapshot
            .insert(self.disk.duplicate())
            .crash(CrashLoss::Random(random::next_u64()));
    }

    /// Rolls back the disk of a host that does not run.
    pub(crate) fn restore_snapshot(&mut self) {
        if let Some(snapshot) = self.snapshot.take() {
            self.disk = snapshot;
        }
    }
}

/// Runs a broker as `walser start` does, until it fails or its host requests a shutdown.
async fn serve(env: Env, config: BrokerConfig, state: Arc<BrokerState>) -> Result<(), StartError> {
    let Some(running) = serve_on(env, config, state.stop.notified()).await? else {
        return Ok(());
    };
    history::log("the node is ready");
    _ = state.gateway.set(running.gateway().clone());

    tokio::select! {
        failure = running.wait_for_failure() => {
            // Like the end of a process, this runs no destructors.
            std::mem::forget(running);
            Err(failure)
        }
        () = state.stop.notified() => running.stop().await,
    }
}
