//! Measures free disk space every second.
//!
//! [`LogDir`] rejects producers when only the reserve is left, and accepts them again when a
//! measurement finds enough space. While a disk is full, log maintenance runs more often, so that
//! expired and deleted segments leave the disk soon. When the disk becomes full, maintenance also
//! opens all compacted logs once, so that the cleaner considers them.
//!
//! This file's loop does two more things that have to happen within about a second. It retries
//! syncs that failed for lack of space or file descriptors ([`log::Syncer::retry_blocked_syncs`]),
//! and it proves the last entry of an idle journal ([`LogDir::write_proof_if_due`]).

use std::sync::Arc;
use std::time::Duration;

use log::LogDir;

use crate::observer::Observer;
use crate::replicas::Replicas;
use crate::upkeep::{ClosedLogs, MaintenanceRequests};

const MEASUREMENT_INTERVAL: Duration = Duration::from_secs(1);

/// On a full disk, log maintenance runs once per this many measurements.
const MEASUREMENTS_PER_MAINTENANCE: u32 = 10;

/// Measures the free space of all log directories every second. While one is full, requests
/// retention and compaction early, and lets the coordinators retry loading their partitions. Also
/// retries syncs that have failed for lack of space. Runs until the task is aborted.
pub async fn monitor_disk_space(
    replicas: Arc<Replicas>,
    maintenance: Arc<MaintenanceRequests>,
    observer: Arc<dyn Observer>,
) {
    let mut full_measurements: u32 = 0;
    loop {
        env::clock::sleep(MEASUREMENT_INTERVAL).await;
        let online_dirs = replicas.log_dirs.online();
        for storage in online_dirs {
            // This is one system call that does not read the disk, so it may run on a worker.
            storage.dir.measure_space();
            // The ballast file holds a few megabytes that are released when the disk fills up.
            if storage.dir.is_ballast_due() {
                let dir = storage.dir.clone();
                env::blocking(move || dir.maintain_ballast());
            }
            storage.syncer.retry_blocked_syncs();
            if !storage.dir.is_full() {
                prove_journal_if_due(&storage.dir);
            }
        }

        if online_dirs.iter().any(|storage| storage.dir.is_full()) {
            if full_measurements.is_multiple_of(MEASUREMENTS_PER_MAINTENANCE) {
                // Opening all compacted logs for the cleaner is done only when the disk has just
                // filled up.
                let closed_logs = if full_measurements == 0 {
                    ClosedLogs::OpenAll
                } else {
                    ClosedLogs::OpenIfDue
                };
                maintenance.request_for_all_topics(closed_logs);
            }
            full_measurements = full_measurements.wrapping_add(1);
            observer.retry_loads();
        } else if full_measurements > 0 {
            full_measurements = 0;
            observer.retry_loads();
        }
    }
}

/// Appends an entry to the idle journal of a log directory in the background, if that is due. That
/// entry proves that the one before it was written completely, so that later damage to it is not
/// mistaken for a torn write.
fn prove_journal_if_due(dir: &Arc<LogDir>) {
    if !dir.is_proof_missing() {
        return;
    }
    let dir = dir.clone();
    env::blocking(move || match dir.write_proof_if_due() {
        // Without disk space, the next call tries again. A fenced directory has already logged why.
        Err(error) if !error.is_full() && dir.fatal_error().is_none() => {
            tracing::warn!(
                dir = %dir.path().display(), %error, "cannot prove the last entry of the journal"
            );
        }
        _ => {}
    });
}
