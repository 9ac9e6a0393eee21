//! Free space on the disk of a log directory, and the reserve that producers may not use.
//!
//! Deletions, committed offsets and metadata changes have to write something before they free
//! anything. So records of clients are rejected while less than the reserve is free
//! ([`FreeSpace::admit_client`]). The broker's own records, such as committed offsets, may use a
//! part of the reserve ([`FreeSpace::admit_internal`]), and so may records copied from a leader.
//! The rest is for what frees space: compaction writes a new segment before it removes the old one.
//!
//! The caller measures the free space regularly ([`FreeSpace::measure`]). In between, everything
//! that is appended is counted, so that a burst cannot use up the reserve. The count is too high
//! rather than too low, because it includes the journal and preallocated blocks. So the free space
//! is measured again before an append is rejected.
//!
//! Invariant: while nothing else fills the disk, everything admitted since the last measurement
//! fits above the reserve. A measurement may miss appends that are in progress. The reserve is
//! large enough for them.
//!
//! Nothing here outlives the process. Appends that are admitted take no lock.

mod ballast;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use env::Env;
use parking_lot::Mutex;

use self::ballast::{Ballast, BallastAction};
use crate::error::LogError;

/// The default reserve is the size of the disk divided by this,
const RESERVE_DIVISOR: u64 = 20;
/// but at least this much,
const RESERVE_MIN: u64 = 1 << 30;
/// at most this much,
const RESERVE_MAX: u64 = 5 << 30;
/// and never more than the size of the disk divided by this.
const RESERVE_DIVISOR_MIN: u64 = 10;

/// The broker's own records leave the reserve divided by this to whatever frees space,
const FREEING_DIVISOR: u64 = 2;
/// but never more than the size of the disk divided by this,
const FREEING_DISK_DIVISOR_MIN: u64 = 20;
/// and never more than this, which is a few segments of `__consumer_offsets`.
const FREEING_MAX: u64 = 512 << 20;

/// Stands for the default reserve.
const DEFAULT_RESERVE: u64 = u64::MAX;

/// Tracks the free space of a log directory's disk, and decides which appends may still use it.
#[derive(Debug)]
pub(crate) struct FreeSpace {
    env: Env,
    path: PathBuf,
    configured_reserve: AtomicU64,
    /// Bytes appended since the log directory was opened, and the limit for records of clients.
    bytes_counted: AtomicU64,
    client_limit: AtomicU64,
    /// The limit for the broker's own records.
    internal_limit: AtomicU64,
    is_full: AtomicBool,
    measure_lock: Mutex<()>,
    ballast: Ballast,
}

impl FreeSpace {
    /// Starts to track the free space of the directory `path`, and measures it once.
    pub fn new(env: &Env, path: PathBuf) -> FreeSpace {
        let free_space = FreeSpace {
            env: env.clone(),
            ballast: Ballast::new(&*env.disk, &path),
            path,
            configured_reserve: AtomicU64::new(DEFAULT_RESERVE),
            bytes_counted: AtomicU64::new(0),
            client_limit: AtomicU64::new(0),
            internal_limit: AtomicU64::new(0),
            is_full: AtomicBool::new(false),
            measure_lock: Mutex::new(()),
        };
        free_space.measure();
        free_space
    }

    /// Sets the reserve, the free space that producers may not use. `None` means the default for
    /// the size of the disk. With 0, nothing is rejected until the disk is completely full.
    pub fn set_reserve(&self, bytes: Option<u64>) {
        let bytes = bytes.map_or(DEFAULT_RESERVE, |bytes| bytes.min(DEFAULT_RESERVE - 1));
        let previous = self.configured_reserve.swap(bytes, Ordering::AcqRel);
        if previous != bytes {
            self.measure();
        }
    }

    /// Whether records of clients are rejected.
    pub fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Acquire)
    }

    /// Counts bytes that are written however little space is free.
    pub fn count_written(&self, bytes: u64) {
        self.bytes_counted.fetch_add(bytes, Ordering::AcqRel);
    }

    /// Counts bytes that a client wants to append. Fails if they would use the reserve, the free
    /// space that is kept for the broker itself. The running count is too high rather than too low,
    /// so the disk is measured again before a rejection.
    pub fn admit_client(&self, bytes: u64) -> Result<(), LogError> {
        if self.is_full() {
            return Err(self.disk_full_error());
        }
        let total = self
            .bytes_counted
            .fetch_add(bytes, Ordering::AcqRel)
            .saturating_add(bytes);
        if total <= self.client_limit.load(Ordering::Acquire) || self.measure_for(bytes) {
            return Ok(());
        }
        Err(self.disk_full_error())
    }

    /// Whether the disk has space for `bytes` of the broker's own records, which may use a part of
    /// the reserve. Measures the free space again before it says no.
    pub fn has_internal_space(&self, bytes: u64) -> bool {
        let fits = || {
            self.bytes_counted
                .load(Ordering::Acquire)
                .saturating_add(bytes)
                <= self.internal_limit.load(Ordering::Acquire)
        };
        if fits() {
            return true;
        }
        self.measure();
        fits()
    }

    /// Counts bytes that the broker itself wants to append, or that a follower copies. These may
    /// use a part of the disk's reserve. Fails if they would use the rest, which is kept for work
    /// that frees space, such as compaction.
    pub fn admit_internal(&self, bytes: u64) -> Result<(), LogError> {
        let is_within_limit = |total| total <= self.internal_limit.load(Ordering::Acquire);
        let total = self
            .bytes_counted
            .fetch_add(bytes, Ordering::AcqRel)
            .saturating_add(bytes);
        if is_within_limit(total) {
            return Ok(());
        }

        // The count is probably too high, so the free space is measured again.
        self.bytes_counted.fetch_sub(bytes, Ordering::AcqRel);
        self.measure();
        let total = self
            .bytes_counted
            .fetch_add(bytes, Ordering::AcqRel)
            .saturating_add(bytes);
        if is_within_limit(total) {
            return Ok(());
        }
        Err(LogError::Full {
            path: self.path.clone(),
            doing: "accept more records in",
        })
    }

    /// Measures the free space. If there is enough, records of clients are accepted again.
    pub fn measure(&self) {
        self.measure_for(0);
    }

    /// Whether [`FreeSpace::maintain_ballast`] has something to do.
    pub fn is_ballast_due(&self) -> bool {
        self.ballast_action().is_some()
    }

    /// Removes the [`ballast`], a placeholder file of a few megabytes, when the disk is full, so
    /// that deletions can still be recorded. Creates it when there is space again.
    pub fn maintain_ballast(&self) {
        match self.ballast_action() {
            Some(BallastAction::Release) => self.ballast.release(&*self.env.disk),
            Some(BallastAction::Create { size }) => self.ballast.create(&*self.env.disk, size),
            None => {}
        }
    }

    /// Removes the ballast if the disk is full.
    pub fn release_ballast_if_full(&self) {
        if self.ballast_action() == Some(BallastAction::Release) {
            self.ballast.release(&*self.env.disk);
        }
    }

    /// Whether the disk has almost no space left.
    pub fn is_exhausted(&self) -> bool {
        let space = self.env.disk.space(&self.path);
        space.is_ok_and(ballast::is_exhausted)
    }

    fn ballast_action(&self) -> Option<BallastAction> {
        let space = self.env.disk.space(&self.path).ok()?;
        self.ballast
            .next_action(space, self.reserve_for_disk(space.total))
    }

    /// Records that a write failed because the disk itself is full, so that producers are rejected
    /// until a measurement finds space again. Logs only the first such failure.
    pub fn record_disk_full(&self, error: &LogError) {
        let was_full = self.is_full.swap(true, Ordering::AcqRel);
        if !was_full {
            tracing::error!(
                dir = %self.path.display(), %error,
                "the disk is full: producers are refused until there is room again; delete topics or \
                 records, shorten retention, or make the disk larger"
            );
        }
    }

    /// Measures the free space, and sets the limits for clients and for the broker's own records.
    /// The disk counts as full if `bytes` more would use the reserve, the free space that clients
    /// may not use. Returns whether records of clients are accepted.
    fn measure_for(&self, bytes: u64) -> bool {
        let _guard = self.measure_lock.lock();
        let bytes_counted = self.bytes_counted.load(Ordering::Acquire);
        let space = match self.env.disk.space(&self.path) {
            Ok(space) => space,
            Err(error) => {
                // Without a measurement, nothing is rejected here. The disk itself still fails
                // writes when it is full.
                tracing::debug!(dir = %self.path.display(), %error, "cannot measure the free space");
                self.client_limit.store(u64::MAX, Ordering::Release);
                self.internal_limit.store(u64::MAX, Ordering::Release);
                return true;
            }
        };

        let reserve = self.reserve_for_disk(space.total);
        // Slightly more than the reserve, so that producers are not rejected and accepted in quick
        // succession.
        let resume_threshold = reserve.saturating_add((reserve / 8).max(space.total / 1024));
        if self.is_full() {
            if space.available >= resume_threshold {
                self.is_full.store(false, Ordering::Release);
                tracing::info!(
                    dir = %self.path.display(), available = space.available,
                    "the disk has room again: records of producers are accepted"
                );
            }
        } else if reserve > 0 && space.available < reserve.saturating_add(bytes) {
            self.is_full.store(true, Ordering::Release);
            tracing::error!(
                dir = %self.path.display(), available = space.available, reserve,
                "the disk is nearly full: producers are refused until there is room again, \
                 everything else continues; delete topics or records, shorten retention, or make \
                 the disk larger"
            );
        }

        let limit_leaving = |kept_free| match reserve {
            0 => u64::MAX,
            _ => bytes_counted.saturating_add(space.available.saturating_sub(kept_free)),
        };
        self.client_limit
            .store(limit_leaving(reserve), Ordering::Release);
        self.internal_limit.store(
            limit_leaving(freeing_reserve(reserve, space.total)),
            Ordering::Release,
        );
        !self.is_full()
    }

    /// The reserve on a disk of this size.
    pub fn reserve_for_disk(&self, disk_bytes: u64) -> u64 {
        match self.configured_reserve.load(Ordering::Acquire) {
            DEFAULT_RESERVE => default_reserve(disk_bytes),
            configured => configured,
        }
    }

    fn disk_full_error(&self) -> LogError {
        LogError::Full {
            path: self.path.clone(),
            doing: "accept records of producers in",
        }
    }
}

/// The part of the reserve that the broker's own records must leave free.
fn freeing_reserve(reserve: u64, total: u64) -> u64 {
    (reserve / FREEING_DIVISOR)
        .min(total / FREEING_DISK_DIVISOR_MIN)
        .min(FREEING_MAX)
}

fn default_reserve(total: u64) -> u64 {
    (total / RESERVE_DIVISOR)
        .clamp(RESERVE_MIN, RESERVE_MAX)
        .min(total / RESERVE_DIVISOR_MIN)
}

#[cfg(test)]
mod tests;
