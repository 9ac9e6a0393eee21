//! Times a small write, sync and read on each disk of a cluster's node. That also shows a bad disk
//! that has no load, and the recovery of one. A node that is alone makes no probes.
//!
//! The file's content means nothing. A failed probe counts like any other, because the log reports
//! full and failed disks.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use activity::Connections;
use config::BrokerConfig;
use env::clock::sleep;
use env::disk::{OpenMode, PAGE_BYTES};
use env::latency::DiskLatency;
use env::{Env, JoinSet};
use metadata::Quorum;
use replicas::{Node, Replicas};

const PROBE_INTERVAL: Duration = Duration::from_millis(400);
/// How often a node checks whether its hung disk has cut it off.
const HUNG_DISK_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Starts a task that measures the latency of each log directory and of the metadata directory, and
/// the task that disconnects clients when a disk hangs.
pub(crate) fn spawn(tasks: &mut JoinSet<()>, replicas: &Replicas, connections: Arc<Connections>) {
    let node = &replicas.node;
    node.quorum
        .monitor_reads(replicas.cold_reads.running.clone());

    let mut disks = BTreeMap::from_iter(
        replicas
            .log_dirs
            .dirs()
            .map(|dir| (dir.path().to_owned(), dir.latency().clone())),
    );
    disks
        .entry(node.config_at_start.metadata_log_dir.clone())
        .or_default();

    for (dir, latency) in disks {
        let probe = DiskProbe {
            env: node.env.clone(),
            path: dir.join(log::PROBE),
            mode: OpenMode::Direct,
            latency,
        };
        // The probe of a failed directory ends: nothing waits for it, however slowly it responds.
        let log_dir = replicas
            .log_dirs
            .dirs()
            .find(|log_dir| log_dir.path() == dir)
            .cloned();
        let has_failed = move || {
            log_dir
                .as_ref()
                .is_some_and(|log_dir| log_dir.fatal_error().is_some())
        };
        tasks.spawn(probe.run_periodically(node.quorum.clone(), has_failed));
    }
    tasks.spawn(disconnect_clients_when_hung(node.clone(), connections));
}

/// Measures the latency of a starting node's disks until the returned tasks are dropped.
///
/// A hung disk matters already: the node may lead the metadata quorum, and the metadata still lists
/// it as a leader from before its restart.
pub(crate) fn spawn_while_starting(
    env: &Env,
    quorum: &Quorum,
    config: &BrokerConfig,
) -> JoinSet<()> {
    quorum.set_latency_limits(config.slow_nodes.limits);

    let mut tasks = JoinSet::supervised(&env.supervisor);
    for dir in BTreeSet::from_iter(config.log_dirs.iter().chain([&config.metadata_log_dir])) {
        let probe = DiskProbe {
            env: env.clone(),
            path: dir.join(log::PROBE),
            // This mode creates no file. Nobody has checked yet that the directory belongs to this
            // node.
            mode: OpenMode::Write,
            latency: Arc::default(),
        };
        let should_stop = || false;
        tasks.spawn(probe.run_periodically(quorum.clone(), should_stop));
    }
    tasks
}

/// Measures the latency of one disk with a small file.
#[derive(Clone)]
struct DiskProbe {
    env: Env,
    path: PathBuf,
    mode: OpenMode,
    latency: Arc<DiskLatency>,
}

impl DiskProbe {
    /// Times a small write and read on the disk at intervals, until `should_stop` returns true. The
    /// metadata quorum uses these latencies to detect slow and hung nodes.
    ///
    /// Probing begins only once the cluster has other nodes, which could take over.
    async fn run_periodically(self, quorum: Quorum, should_stop: impl Fn() -> bool) {
        quorum.monitor_disk(self.latency.clone());
        quorum.until_in_cluster().await;

        while !should_stop() {
            sleep(PROBE_INTERVAL).await;
            let probe = self.clone();
            let start_time = self.env.clock.monotonic();
            self.latency.probes.begin(start_time);
            _ = env::blocking(move || {
                // Only the time counts. The log reports full and failed disks.
                _ = probe.write_and_read_page();
                let now = probe.env.clock.monotonic();
                probe
                    .latency
                    .probes
                    .end(now.saturating_sub(start_time), now);
            })
            .await;
        }
    }

    /// Writes and syncs one page, and reads it back past the page cache.
    fn write_and_read_page(&self) -> io::Result<()> {
        // Direct I/O needs a buffer that is aligned to a page.
        let mut memory = [0; 2 * PAGE_BYTES];
        let start = memory.as_ptr().align_offset(PAGE_BYTES);
        let page = &mut memory[start..][..PAGE_BYTES];

        let file = self.env.disk.open(&self.path, self.mode)?;
        file.write_all_at(&[IoSlice::new(page)], 0)?;
        file.sync_data()?;
        self.env
            .disk
            .open(&self.path, OpenMode::Read)?
            .read_exact_uncached(page, 0)
    }
}

/// Closes all connections whenever a hung disk cuts this node off from the quorum. Requests that
/// wait for the disk get no response, so their clients would otherwise look for another node only
/// after a timeout.
async fn disconnect_clients_when_hung(node: Arc<Node>, connections: Arc<Connections>) {
    node.quorum.until_in_cluster().await;
    loop {
        while !node.quorum.is_cut_off_by_hung_disk() {
            sleep(HUNG_DISK_CHECK_INTERVAL).await;
        }

        for connection in connections.all() {
            _ = connections.close(connection.id);
        }
        tracing::warn!("a disk of this node hangs, so it has sent its clients to the other nodes");

        while node.is_cut_off_from_quorum() {
            sleep(HUNG_DISK_CHECK_INTERVAL).await;
        }
    }
}
