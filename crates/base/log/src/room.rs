//! Free space on the disk of a log directory, and the reserve that producers may not use.
//!
//! Deletions, committed offsets and metadata changes have to write something before they free
//! anything. So records of clients are refused while less than the reserve is free
//! ([`FreeSpace::admit`]). The broker's own records, such as committed offsets, may use a part of the
//! reserve ([`FreeSpace::admit_own`]), and so may records copied from a leader. The rest is for what
//! frees space: compaction writes a new segment before it removes the old one.
//!
//! The caller measures the free space regularly ([`FreeSpace::measure`]). In between, everything that is
//! appended is counted, so that a burst cannot use up the reserve. The count is too high rather
//! than too low, because it includes the journal and preallocated blocks. So the free space is
//! measured again before an append is refused.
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
const BY_SIZE: u64 = u64::MAX;

/// Tracks the free space of a log directory's disk, and decides which appends may still use it.
#[derive(Debug)]
pub(crate) struct FreeSpace {
    env: Env,
    path: PathBuf,
    reserve: AtomicU64,
    /// Bytes appended since the log directory was opened, and the limit for records of clients.
    taken: AtomicU64,
    limit: AtomicU64,
    /// The limit for the broker's own records.
    own_limit: AtomicU64,
    full: AtomicBool,
    measuring: Mutex<()>,
    ballast: Ballast,
}

impl FreeSpace {
    /// Starts to track the free space of the directory `path`, and measures it once.
    pub fn new(env: &Env, path: PathBuf) -> FreeSpace {
        let room = FreeSpace {
            env: env.clone(),
            ballast: Ballast::of(&*env.disk, &path),
            path,
            reserve: AtomicU64::new(BY_SIZE),
            taken: AtomicU64::new(0),
            limit: AtomicU64::new(0),
            own_limit: AtomicU64::new(0),
            full: AtomicBool::new(false),
            measuring: Mutex::new(()),
        };
        room.measure();
        room
    }

    /// Sets the reserve. `None` means the default for the size of the disk. With 0, nothing is
    /// refused until the disk is completely full.
    pub fn set_reserve(&self, bytes: Option<u64>) {
        let bytes = bytes.map_or(BY_SIZE, |bytes| bytes.min(BY_SIZE - 1));
        if self.reserve.swap(bytes, Ordering::AcqRel) != bytes {
            self.measure();
        }
    }

    /// Whether records of clients are refused.
    pub fn is_full(&self) -> bool {
        self.full.load(Ordering::Acquire)
    }

    /// Counts bytes that are written however little space is free.
    pub fn take(&self, bytes: u64) {
        self.taken.fetch_add(bytes, Ordering::AcqRel);
    }

    /// Counts bytes that a client wants to append. Returns an error if they would use the reserve.
    pub fn admit(&self, bytes: u64) -> Result<(), LogError> {
        if self.is_full() {
            return Err(self.refusal());
        }
        let end = self.taken.fetch_add(bytes, Ordering::AcqRel).saturating_add(bytes);
        if end <= self.limit.load(Ordering::Acquire) || self.measure_for(bytes) {
            return Ok(());
        }
        Err(self.refusal())
    }

    /// Whether [`FreeSpace::admit_own`] would accept `bytes` now. Measures the free space again before it says no.
    pub fn has_own_room(&self, bytes: u64) -> bool {
        let fits = || {
            self.taken.load(Ordering::Acquire).saturating_add(bytes)
                <= self.own_limit.load(Ordering::Acquire)
        };
        fits() || {
            self.measure();
            fits()
        }
    }

    /// Counts bytes that the broker itself wants to append, or that a follower copies. Returns an
    /// error if they would use the space that is kept for whatever frees space.
    pub fn admit_own(&self, bytes: u64) -> Result<(), LogError> {
        let is_within = |end| end <= self.own_limit.load(Ordering::Acquire);
        let end = self.taken.fetch_add(bytes, Ordering::AcqRel).saturating_add(bytes);
        if is_within(end) {
            return Ok(());
        }

        // The count is probably too high, so the free space is measured again.
        self.taken.fetch_sub(bytes, Ordering::AcqRel);
        self.measure();
        if is_within(self.taken.fetch_add(bytes, Ordering::AcqRel).saturating_add(bytes)) {
            return Ok(());
        }
        Err(LogError::Full { path: self.path.clone(), doing: "accept more records in" })
    }

    /// Measures the free space. If there is enough, records of clients are accepted again.
    pub fn measure(&self) {
        self.measure_for(0);
    }

    /// Whether [`FreeSpace::keep_ballast`] has something to do.
    pub fn is_ballast_due(&self) -> bool {
        self.ballast_due().is_some()
    }

    /// Removes the [`ballast`] when the disk is full, and creates it when there is room again.
    pub fn keep_ballast(&self) {
        match self.ballast_due() {
            Some(BallastAction::GiveUp) => self.ballast.give_up(&*self.env.disk),
            Some(BallastAction::Make { size }) => self.ballast.make(&*self.env.disk, size),
            None => {}
        }
    }

    /// Removes the ballast if the disk is full.
    pub fn give_up_ballast(&self) {
        if self.ballast_due() == Some(BallastAction::GiveUp) {
            self.ballast.give_up(&*self.env.disk);
        }
    }

    /// Whether the disk has almost no space left.
    pub fn is_used_up(&self) -> bool {
        let space = self.env.disk.space(&self.path);
        space.is_ok_and(ballast::is_used_up)
    }

    fn ballast_due(&self) -> Option<BallastAction> {
        let space = self.env.disk.space(&self.path).ok()?;
        self.ballast.due(space, self.reserve_on(space.total))
    }

    /// Notes that the disk itself had no room for a write.
    pub fn note_exhausted(&self, error: &LogError) {
        if !self.full.swap(true, Ordering::AcqRel) {
            tracing::error!(
                dir = %self.path.display(), %error,
                "the disk is full: producers are refused until there is room again; delete topics or \
                 records, shorten retention, or make the disk larger"
            );
        }
    }

    /// Measures the free space, and sets the limits for clients and for the broker's own records. The disk counts as full if `bytes`
    /// more would use the reserve. Returns whether records of clients are accepted.
    fn measure_for(&self, bytes: u64) -> bool {
        let _one_at_a_time = self.measuring.lock();
        let taken = self.taken.load(Ordering::Acquire);
        let space = match self.env.disk.space(&self.path) {
            Ok(space) => space,
            Err(error) => {
                // Without a measurement, nothing is refused here. The disk itself still refuses
                // writes when it is full.
                tracing::debug!(dir = %self.path.display(), %error, "cannot measure the free space");
                self.limit.store(u64::MAX, Ordering::Release);
                self.own_limit.store(u64::MAX, Ordering::Release);
                return true;
            }
        };

        let reserve = self.reserve_on(space.total);
        // Slightly more than the reserve, so that producers are not refused and accepted in quick
        // succession.
        let enough = reserve.saturating_add((reserve / 8).max(space.total / 1024));
        if self.is_full() {
            if space.available >= enough {
                self.full.store(false, Ordering::Release);
                tracing::info!(
                    dir = %self.path.display(), available = space.available,
                    "the disk has room again: records of producers are accepted"
                );
            }
        } else if reserve > 0 && space.available < reserve.saturating_add(bytes) {
            self.full.store(true, Ordering::Release);
            tracing::error!(
                dir = %self.path.display(), available = space.available, reserve,
                "the disk is nearly full: producers are refused until there is room again, \
                 everything else continues; delete topics or records, shorten retention, or make \
                 the disk larger"
            );
        }

        let left_above = |kept| match reserve {
            0 => u64::MAX,
            _ => taken.saturating_add(space.available.saturating_sub(kept)),
        };
        self.limit.store(left_above(reserve), Ordering::Release);
        self.own_limit.store(left_above(freeing_reserve(reserve, space.total)), Ordering::Release);
        !self.is_full()
    }

    /// The reserve on a disk of this size.
    pub fn reserve_on(&self, total: u64) -> u64 {
        match self.reserve.load(Ordering::Acquire) {
            BY_SIZE => default_reserve(total),
            set => set,
        }
    }

    fn refusal(&self) -> LogError {
        LogError::Full { path: self.path.clone(), doing: "accept records of producers in" }
    }
}

/// The part of the reserve that the broker's own records must leave free.
fn freeing_reserve(reserve: u64, total: u64) -> u64 {
    (reserve / FREEING_DIVISOR).min(total / FREEING_DISK_DIVISOR_MIN).min(FREEING_MAX)
}

fn default_reserve(total: u64) -> u64 {
    (total / RESERVE_DIVISOR).clamp(RESERVE_MIN, RESERVE_MAX).min(total / RESERVE_DIVISOR_MIN)
}

#[cfg(test)]
mod tests;
