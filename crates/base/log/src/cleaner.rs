//! Chooses which log is compacted next, and remembers how far each log was compacted and which ones
//! have failed.
//!
//! As in Kafka, the log with the highest dirty ratio goes first. After a failure, a log is tried
//! again with growing pauses ([`failures`]), while the others continue.
//!
//! On disk: `cleaner-offset-checkpoint`, Kafka's file, replaced as a whole after each run. If it is
//! lost, or one of its offsets is too low, records are compacted once more than necessary, and
//! nothing else happens. An offset that is too high would bring deleted keys back: a run would
//! remove tombstones whose older records it has never seen. So the file counts only with a right
//! checksum.
//!
//! This module has no threads and no settings of the broker, and does not know which
//! logs there are.

pub(crate) mod failures;
mod quiet;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use env::Env;
use parking_lot::Mutex;
use records::Offset;

use self::failures::{CompactionFailure, CompactionFailures};
use self::quiet::QuietLogSchedule;
use crate::checkpoint::{self, TopicPartition};
use crate::compact::plan::CleanableRange;
use crate::compact::{CompactionConfig, CompactionStats, CompactionTrigger};
use crate::error::{CompactionError, LogError};
use crate::files;
use crate::log::Log;
use crate::log_dir::LogDir;
use crate::throttle::IoThrottle;

const CHECKPOINT_FILE: &str = "cleaner-offset-checkpoint";
/// Largest checkpoint that is read. That is enough for a million partitions with long names.
const CHECKPOINT_BYTES_MAX: u64 = 256 << 20;

/// A log that may be compacted.
#[derive(Clone, Debug)]
pub struct CleanerCandidate {
    /// The name of its topic.
    pub topic: Arc<str>,
    /// The partition number.
    pub partition: i32,
    /// The log.
    pub log: Arc<Log>,
    /// The high watermark. Records from this offset on are not compacted.
    pub high_watermark: Offset,
    /// Whether the active segment is rolled as soon as most of the log is dirty, and not only when
    /// it is full. If the disk is short of space, this applies to all logs. Only a log with this
    /// flag is also compacted when it is *quiet*, which means that it has too few new records for a
    /// regular run.
    pub rolls_early: bool,
}

impl CleanerCandidate {
    /// Returns the part of the log that can be compacted. Only sealed segments can, so this first
    /// rolls the active segment if early rolls are allowed and that makes the log due for
    /// compaction.
    fn roll_and_find_cleanable(&self) -> Result<CleanableRange, LogError> {
        let cleanable = self.log.cleanable_range(self.high_watermark)?;
        let may_roll = self.rolls_early || self.log.is_low_on_disk_space();
        if may_roll && !cleanable.is_due(self.log.dirty_ratio_min()) {
            let has_rolled = self.log.roll_if_dirty(&cleanable)?;
            if has_rolled {
                return self.log.cleanable_range(self.high_watermark);
            }
        }
        Ok(cleanable)
    }

    /// Compacts the log up to its high watermark. Returns `None` if there is nothing to do. A quiet
    /// log, which gets too few records to become due, first has its active segment rolled, because
    /// only sealed segments are compacted.
    fn compact(
        &self,
        trigger: CompactionTrigger,
        config: &CompactionConfig,
        throttle: &dyn IoThrottle,
    ) -> Result<Option<CompactionStats>, CompactionError> {
        if trigger == CompactionTrigger::QuietLog {
            self.log
                .roll_if_cleanable(&self.log.cleanable_range(self.high_watermark)?)?;
        }
        self.log
            .compact_with_trigger(trigger, self.high_watermark, config, throttle)
    }
}

/// The result of [`Cleaner::compact_next`], which compacts at most one log.
#[derive(Clone, Debug)]
pub enum CleanerOutcome {
    /// No log is due for compaction.
    NothingDue,
    /// A log was compacted.
    Done(CleanerCandidate, CompactionStats),
    /// The compaction of a log failed.
    Failed(CleanerCandidate, CompactionError),
}

#[derive(Debug, Default)]
struct CleanerState {
    /// The offset up to which each log was compacted.
    cleaned_ends: BTreeMap<TopicPartition, Offset>,
    in_progress: BTreeSet<TopicPartition>,
    failures: CompactionFailures,
    quiet_schedules: BTreeMap<TopicPartition, QuietLogSchedule>,
}

/// A log that is due for compaction, and why.
struct DueLog {
    key: TopicPartition,
    candidate: CleanerCandidate,
    trigger: CompactionTrigger,
    dirty_ratio: f64,
}

/// Compacts the logs of a log directory.
#[derive(Debug)]
pub struct Cleaner {
    env: Env,
    checkpoint_path: PathBuf,
    state: Mutex<CleanerState>,
    /// Held while the checkpoint is written.
    checkpoint_lock: Mutex<()>,
}

impl Cleaner {
    /// Creates the cleaner of a log directory, and reads from its checkpoint file how far each log
    /// was compacted. If the file is missing or invalid, all logs count as dirty, which only costs
    /// repeated work.
    #[must_use]
    pub fn open(env: &Env, dir: &LogDir) -> Cleaner {
        let path = dir.path().join(CHECKPOINT_FILE);
        let bytes = match env.disk.read(&path, CHECKPOINT_BYTES_MAX) {
            Ok(bytes) => Some(bytes),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
            Err(error) => {
                tracing::warn!(
                    file = %path.display(), %error,
                    "cannot read how far logs were compacted; all of them count as dirty"
                );
                None
            }
        };

        let cleaned_ends = bytes.map_or_else(BTreeMap::new, |bytes| {
            let mut cleaned_ends = checkpoint::decode(&bytes).unwrap_or_default();
            // An offset that is too high would bring deleted keys back, so a file without a right
            // checksum is ignored.
            if checkpoint::take_checksum(&mut cleaned_ends) != Some(true) {
                tracing::warn!(
                    file = %path.display(),
                    "the file is damaged, or an earlier release wrote it; all logs count as dirty"
                );
                cleaned_ends.clear();
            }
            cleaned_ends
        });
        let state = CleanerState {
            cleaned_ends,
            ..CleanerState::default()
        };
        Cleaner {
            env: env.clone(),
            checkpoint_path: path,
            state: Mutex::new(state),
            checkpoint_lock: Mutex::new(()),
        }
    }

    /// Compacts the due log with the highest dirty ratio, and saves how far it got. After a failure
    /// that may persist, the log is skipped for a growing backoff.
    pub fn compact_next(
        &self,
        candidates: Vec<CleanerCandidate>,
        config: &CompactionConfig,
        throttle: &dyn IoThrottle,
    ) -> CleanerOutcome {
        let Some(DueLog {
            key,
            candidate,
            trigger,
            ..
        }) = self.choose_dirtiest_log(candidates)
        else {
            return CleanerOutcome::NothingDue;
        };
        let result = candidate.compact(trigger, config, throttle);
        let is_damage_quarantined = result
            .as_ref()
            .is_err_and(|error| quarantine_damage(&candidate.log, error, throttle));
        // A topic that was deleted meanwhile must leave nothing behind. A fenced log directory has
        // already been reported.
        let is_log_open = candidate.log.ensure_writable().is_ok();
        let mut state = self.state.lock();
        state.in_progress.remove(&key);
        if let Some(quiet_schedule) = state.quiet_schedules.get_mut(&key) {
            let reached_log_end = candidate
                .log
                .cleaned_end()
                .unwrap_or_default()
                .max(candidate.log.log_start())
                >= candidate.log.log_end();
            let now = self.env.clock.monotonic();
            if trigger == CompactionTrigger::QuietLog && result.is_ok() && reached_log_end {
                quiet_schedule.record_quiet_run(now);
            } else {
                quiet_schedule.record_run(now);
            }
        }

        match result {
            Ok(stats) => {
                state.failures.clear(&key);
                let cleaned_end = if is_log_open {
                    candidate.log.cleaned_end()
                } else {
                    None
                };
                if candidate.log.has_skipped_damage() {
                    // After its next opening, all of the log counts as dirty.
                    state.cleaned_ends.remove(&key);
                } else {
                    state.cleaned_ends.extend(cleaned_end.map(|end| (key, end)));
                }
                drop(state);
                self.save_checkpoint();
                stats.map_or(CleanerOutcome::NothingDue, |stats| {
                    CleanerOutcome::Done(candidate, stats)
                })
            }
            Err(error) => {
                if is_log_open && is_persistent_failure(&error) && !is_damage_quarantined {
                    state
                        .failures
                        .record(key, &candidate.log, &error, self.env.clock.monotonic());
                }
                CleanerOutcome::Failed(candidate, error)
            }
        }
    }

    /// The partitions whose last compaction has failed.
    #[must_use]
    pub fn failures(&self) -> Vec<CompactionFailure> {
        self.state.lock().failures.current()
    }

    /// Removes all partitions of a deleted topic from the cleaner's checkpoint.
    pub fn forget_topic(&self, topic: &str) {
        let mut state = self.state.lock();
        let count_before = state.cleaned_ends.len();
        state.cleaned_ends.retain(|(name, _), _| name != topic);
        let has_changed = state.cleaned_ends.len() != count_before;
        drop(state);
        if has_changed {
            self.save_checkpoint();
        }
    }

    /// Forgets how far a partition was compacted. For a partition whose last records are replaced
    /// by others, which are not compacted yet.
    pub fn forget_partition(&self, topic: &str, partition: i32) {
        let cleaned_end = self
            .state
            .lock()
            .cleaned_ends
            .remove(&(topic.to_owned(), partition));
        if cleaned_end.is_some() {
            self.save_checkpoint();
        }
    }

    /// Chooses the log with the highest dirty ratio among those that are due for compaction, and
    /// marks it as in progress. An internal log that gets too few records to become due (a quiet
    /// log) is due on a schedule instead.
    fn choose_dirtiest_log(&self, candidates: Vec<CleanerCandidate>) -> Option<DueLog> {
        let mut dirtiest: Option<DueLog> = None;
        for candidate in candidates {
            let key = (candidate.topic.to_string(), candidate.partition);
            if !self.prepare_if_eligible(&key, &candidate.log) {
                continue;
            }

            let cleanable = match candidate.roll_and_find_cleanable() {
                Ok(cleanable) => cleanable,
                // Not a failure of this log's compaction: the log is gone, or the problem of its
                // disk is reported elsewhere.
                Err(LogError::Closed | LogError::Fenced { .. } | LogError::Full { .. }) => continue,
                Err(error) => {
                    let now = self.env.clock.monotonic();
                    self.state
                        .lock()
                        .failures
                        .record(key, &candidate.log, &error.into(), now);
                    continue;
                }
            };

            let is_quiet_run_due =
                candidate.rolls_early && self.is_quiet_run_due(&key, &candidate.log);
            let trigger = if cleanable.is_due(candidate.log.dirty_ratio_min()) {
                CompactionTrigger::NewRecords
            } else if is_quiet_run_due {
                CompactionTrigger::QuietLog
            } else {
                // The log needs no compaction now, so an earlier failure no longer matters.
                self.state.lock().failures.clear(&key);
                continue;
            };
            let dirty_ratio = cleanable.dirty_ratio();
            if dirtiest
                .as_ref()
                .is_none_or(|other| dirty_ratio > other.dirty_ratio)
            {
                dirtiest = Some(DueLog {
                    key,
                    candidate,
                    trigger,
                    dirty_ratio,
                });
            }
        }
        // Another thread may have chosen it meanwhile.
        let due_log = dirtiest?;
        let is_claimed = self.state.lock().in_progress.insert(due_log.key.clone());
        is_claimed.then_some(due_log)
    }

    /// Whether a log that gets too few new records for a regular compaction is due for a scheduled
    /// one, which lets its tombstones expire.
    fn is_quiet_run_due(&self, key: &TopicPartition, log: &Log) -> bool {
        let now = self.env.clock.monotonic();
        let mut state = self.state.lock();
        state
            .quiet_schedules
            .entry(key.clone())
            .or_insert_with(|| QuietLogSchedule::new(now))
            .is_due(log, now)
    }

    /// Whether a log may be compacted now: no other thread compacts it, and it is not backing off
    /// after a failure. If the log was just opened, also gives it its cleaned offset from the
    /// cleaner's checkpoint.
    fn prepare_if_eligible(&self, key: &TopicPartition, log: &Log) -> bool {
        let mut state = self.state.lock();
        let now = self.env.clock.monotonic();
        if state.in_progress.contains(key) || state.failures.is_backing_off(key, now) {
            return false;
        }

        // If the checkpoint has no entry for the log, its cleaned end stays unknown, because the
        // file may have been lost.
        if log.cleaned_end().is_none()
            && let Some(cleaned_end) = state
                .cleaned_ends
                .get(key)
                .filter(|cleaned_end| **cleaned_end <= log.log_end())
        {
            log.set_cleaned_end(*cleaned_end);
        }
        true
    }

    /// Writes how far each log was compacted to the cleaner's checkpoint file. A failure is only
    /// logged, because it just causes repeated work after a restart.
    fn save_checkpoint(&self) {
        let _checkpoint_guard = self.checkpoint_lock.lock();
        let state = self.state.lock();
        let text = checkpoint::encode_with_checksum(&state.cleaned_ends);
        drop(state);
        if let Err(error) = files::replace(&*self.env.disk, &self.checkpoint_path, text.as_bytes())
        {
            tracing::warn!(
                %error,
                "cannot save how far logs were compacted; some are compacted again after a restart"
            );
        }
    }
}

/// If damaged records stopped a compaction, verifies their whole segment and quarantines what is
/// damaged. Returns whether that quarantined a new range, so that the next run skips the segment.
/// Returns false for any other error.
fn quarantine_damage(log: &Log, error: &CompactionError, throttle: &dyn IoThrottle) -> bool {
    match error {
        CompactionError::Storage(LogError::Damaged { path, .. }) => log
            .scrub_file(path, throttle)
            .is_ok_and(|report| report.new_damaged_ranges > 0),
        CompactionError::Storage(_)
        | CompactionError::Stopped
        | CompactionError::SegmentsChanged => false,
    }
}

/// Whether a compaction error may recur, so that the log should back off and be reported. A stop, a
/// concurrent change and a closed log are no failures. A full disk and a failed (fenced) log
/// directory are reported elsewhere.
fn is_persistent_failure(error: &CompactionError) -> bool {
    match error {
        CompactionError::Stopped | CompactionError::SegmentsChanged => false,
        CompactionError::Storage(
            LogError::Closed | LogError::Fenced { .. } | LogError::Full { .. },
        ) => false,
        CompactionError::Storage(LogError::Io { source, .. }) => !matches!(
            source.kind(),
            std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded
        ),
        CompactionError::Storage(_) => true,
    }
}

#[cfg(test)]
mod tests;
