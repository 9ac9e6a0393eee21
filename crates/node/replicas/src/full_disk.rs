//! Measures free disk space every second.
//!
//! [`LogDir`] refuses producers when only the reserve is left, and accepts them again when a
//! measurement finds enough space. While a disk is full, upkeep runs more often, so that expired and
//! deleted segments leave the disk soon. When the disk becomes full, upkeep also opens all compacted
//! logs once, so that the cleaner considers them.
//!
//! This file's loop does two more things that have to happen within about a second. It retries syncs
//! that failed for lack of space or file descriptors ([`log::Syncer::retry_starved`]), and it proves
//! the last entry of an idle journal ([`LogDir::prove`]).

use std::sync::Arc;
use std::time::Duration;

use log::LogDir;

use crate::observer::Observer;
use crate::replicas::Replicas;
use crate::upkeep::UpkeepRequests;

const MEASURED_EVERY: Duration = Duration::from_secs(1);

/// On a full disk, upkeep runs once per this many measurements.
const UPKEEP_EVERY: u32 = 10;

/// Measures the free space of all log directories every second, and requests upkeep while one is full. Runs until the task is aborted.
pub async fn watch(
    replicas: Arc<Replicas>,
    upkeep: Arc<UpkeepRequests>,
    observer: Arc<dyn Observer>,
) {
    let mut full_for: u32 = 0;
    loop {
        env::clock::sleep(MEASURED_EVERY).await;
        let online = replicas.log_dirs.online();
        for storage in online {
            // This is one system call that does not read the disk, so it may run on a worker.
            storage.dir.measure_space();
            if storage.dir.is_ballast_due() {
                let dir = storage.dir.clone();
                env::blocking(move || dir.keep_ballast());
            }
            storage.syncer.retry_starved();
            if !storage.dir.is_full() {
                prove(&storage.dir);
            }
        }

        if online.iter().any(|storage| storage.dir.is_full()) {
            if full_for.is_multiple_of(UPKEEP_EVERY) {
                upkeep.ask_for_all(full_for == 0);
            }
            full_for = full_for.wrapping_add(1);
            observer.retry_loads();
        } else if full_for > 0 {
            full_for = 0;
            observer.retry_loads();
        }
    }
}

/// Proves the last entry of the journal in the background, if that is due.
fn prove(dir: &Arc<LogDir>) {
    if !dir.is_proof_missing() {
        return;
    }
    let dir = dir.clone();
    env::blocking(move || match dir.prove() {
        // Without disk space, the next round tries again. A fenced directory has already logged why.
        Err(error) if !error.is_full() && dir.fenced().is_none() => {
            tracing::warn!(
                dir = %dir.path().display(), %error, "cannot prove the last entry of the journal"
            );
        }
        _ => {}
    });
}
