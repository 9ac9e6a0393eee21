//! Chooses which log is compacted next, and remembers how far each log was compacted and which ones
//! have failed.
//!
//! As in Kafka, the log with the highest dirty ratio goes first. After a failure, a log is tried
//! again with growing pauses ([`failures`]), while the others continue.
//!
//! On disk: `cleaner-offset-checkpoint`, Kafka's file, replaced as a whole after each run. If it is
//! lost, or one of its offsets is too low, records are compacted once more than necessary, and
//! nothing else happens. An offset that is too high would bring deleted keys back: a run would remove
//! tombstones whose older records it has never seen. So the file counts only with a right checksum.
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

use self::failures::{CompactionFailure, Failures};
use self::quiet::QuietRuns;
use crate::checkpoint::{self, Key};
use crate::compact::plan::Cleanable;
use crate::compact::{Compacted, CompactionConfig, Trigger};
use crate::error::{CompactionError, LogError};
use crate::files;
use crate::log::Log;
use crate::log_dir::LogDir;
use crate::pace::Pace;

const CHECKPOINT: &str = "cleaner-offset-checkpoint";
/// Largest checkpoint that is read. It has room for a million partitions with long names.
const CHECKPOINT_MAX: u64 = 256 << 20;

/// A log that may be compacted.
#[derive(Clone, Debug)]
pub struct Candidate {
    /// The name of its topic.
    pub topic: Arc<str>,
    /// The partition number.
    pub partition: i32,
    /// The log.
    pub log: Arc<Log>,
    /// The high watermark. Records from this offset on are not compacted.
    pub limit: Offset,
    /// Whether the active segment is sealed as soon as most of the log is dirty, and not only when it is full. If the disk is short of
    /// space, this applies to all logs. Only a log with this flag is also compacted when it is *quiet*, which means that it has too few
    /// new records for a regular run.
    pub is_sealed_early: bool,
}

impl Candidate {
    /// Returns what can be compacted, after sealing the active segment if that is worth it.
    fn plan(&self) -> Result<Cleanable, LogError> {
        let plan = self.log.cleanable(self.limit)?;
        let may_seal = self.is_sealed_early || self.log.is_short_of_room();
        if may_seal && !plan.is_due(self.log.dirty_ratio_min()) && self.log.seal_if_dirty(&plan)? {
            return self.log.cleanable(self.limit);
        }
        Ok(plan)
    }

    /// Compacts the log. For a quiet log, first seals the active segment if that makes records cleanable.
    fn compact(
        &self,
        trigger: Trigger,
        config: &CompactionConfig,
        pace: &dyn Pace,
    ) -> Result<Option<Compacted>, CompactionError> {
        if trigger == Trigger::QuietLog {
            self.log.seal_if_cleanable(&self.log.cleanable(self.limit)?)?;
        }
        self.log.compact_for(trigger, self.limit, config, pace)
    }
}

/// The result of [`Cleaner::round`], which compacts at most one log.
#[derive(Clone, Debug)]
pub enum CleanerOutcome {
    /// No log is due for compaction.
    Nothing,
    /// A log was compacted.
    Done(Candidate, Compacted),
    /// The compaction of a log failed.
    Failed(Candidate, CompactionError),
}

#[derive(Debug, Default)]
struct State {
    ends: BTreeMap<Key, Offset>,
    running: BTreeSet<Key>,
    failures: Failures,
    quiet: BTreeMap<Key, QuietRuns>,
}

/// A log that is due for compaction, and why.
struct DueLog {
    key: Key,
    candidate: Candidate,
    trigger: Trigger,
    dirty_ratio: f64,
}

/// Compacts the logs of a log directory.
#[derive(Debug)]
pub struct Cleaner {
    env: Env,
    path: PathBuf,
    state: Mutex<State>,
    /// Held while the checkpoint is written.
    file: Mutex<()>,
}

impl Cleaner {
    /// Reads the checkpoint of a log directory.
    #[must_use]
    pub fn open(env: &Env, dir: &LogDir) -> Cleaner {
        let path = dir.path().join(CHECKPOINT);
        let bytes = match env.disk.read(&path, CHECKPOINT_MAX) {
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

        let ends = bytes.map_or_else(BTreeMap::new, |bytes| {
            let mut ends = checkpoint::decode(&bytes).unwrap_or_default();
            if checkpoint::take_checksum(&mut ends) != Some(true) {
                tracing::warn!(
                    file = %path.display(),
                    "the file is damaged, or an earlier release wrote it; all logs count as dirty"
                );
                ends.clear();
            }
            ends
        });
        let state = State { ends, ..State::default() };
        Cleaner { env: env.clone(), path, state: Mutex::new(state), file: Mutex::new(()) }
    }

    /// Compacts the log that needs it most, if any log is due.
    pub fn round(
        &self,
        candidates: Vec<Candidate>,
        config: &CompactionConfig,
        pace: &dyn Pace,
    ) -> CleanerOutcome {
        let Some(DueLog { key, candidate: chosen, trigger, .. }) = self.choose(candidates) else {
            return CleanerOutcome::Nothing;
        };
        let result = chosen.compact(trigger, config, pace);
        let is_skippable =
            result.as_ref().is_err_and(|error| is_quarantined(&chosen.log, error, pace));
        // A topic that was deleted meanwhile must leave nothing behind. A fenced log directory has
        // already been reported.
        let is_in_use = chosen.log.check_open().is_ok();
        let mut state = self.state.lock();
        state.running.remove(&key);
        if let Some(quiet) = state.quiet.get_mut(&key) {
            let reached_log_end =
                chosen.log.cleaned_end().unwrap_or_default().max(chosen.log.log_start())
                    >= chosen.log.log_end();
            quiet.note_run(
                trigger == Trigger::QuietLog && result.is_ok() && reached_log_end,
                self.env.clock.monotonic(),
            );
        }

        match result {
            Ok(done) => {
                state.failures.clear(&key);
                let cleaned_end = if is_in_use { chosen.log.cleaned_end() } else { None };
                if chosen.log.has_skipped_damage() {
                    // After its next opening, all of the log counts as dirty.
                    state.ends.remove(&key);
                } else {
                    state.ends.extend(cleaned_end.map(|end| (key, end)));
                }
                drop(state);
                self.save();
                done.map_or(CleanerOutcome::Nothing, |done| CleanerOutcome::Done(chosen, done))
            }
            Err(error) => {
                if is_in_use && is_lasting(&error) && !is_skippable {
                    state.failures.record(key, &chosen.log, &error, self.env.clock.monotonic());
                }
                CleanerOutcome::Failed(chosen, error)
            }
        }
    }

    /// The partitions whose last compaction has failed.
    #[must_use]
    pub fn failures(&self) -> Vec<CompactionFailure> {
        self.state.lock().failures.current()
    }

    /// Forgets all partitions of a deleted topic.
    pub fn forget(&self, topic: &str) {
        let mut state = self.state.lock();
        let before = state.ends.len();
        state.ends.retain(|(name, _), _| name != topic);
        let changed = state.ends.len() != before;
        drop(state);
        if changed {
            self.save();
        }
    }

    /// Forgets how far a partition was compacted. For a partition whose last records are replaced by others, which are not compacted
    /// yet.
    pub fn forget_partition(&self, topic: &str, partition: i32) {
        let known = self.state.lock().ends.remove(&(topic.to_owned(), partition));
        if known.is_some() {
            self.save();
        }
    }

    /// Chooses the log with the highest dirty ratio among those that are due, and marks it as running.
    fn choose(&self, candidates: Vec<Candidate>) -> Option<DueLog> {
        let mut best: Option<DueLog> = None;
        for candidate in candidates {
            let key = (candidate.topic.to_string(), candidate.partition);
            if !self.is_available(&key, &candidate.log) {
                continue;
            }

            let plan = match candidate.plan() {
                Ok(plan) => plan,
                Err(LogError::Closed | LogError::Fenced { .. } | LogError::Full { .. }) => continue,
                Err(error) => {
                    let now = self.env.clock.monotonic();
                    self.state.lock().failures.record(key, &candidate.log, &error.into(), now);
                    continue;
                }
            };

            let is_quiet = candidate.is_sealed_early && self.is_due_as_quiet(&key, &candidate.log);
            let trigger = if plan.is_due(candidate.log.dirty_ratio_min()) {
                Trigger::NewRecords
            } else if is_quiet {
                Trigger::QuietLog
            } else {
                // Whatever has failed before is not needed any more.
                self.state.lock().failures.clear(&key);
                continue;
            };
            let dirty_ratio = plan.dirty_ratio();
            if best.as_ref().is_none_or(|so_far| dirty_ratio > so_far.dirty_ratio) {
                best = Some(DueLog { key, candidate, trigger, dirty_ratio });
            }
        }
        // Another thread may have chosen it meanwhile.
        best.filter(|due| self.state.lock().running.insert(due.key.clone()))
    }

    fn is_due_as_quiet(&self, key: &Key, log: &Log) -> bool {
        let now = self.env.clock.monotonic();
        let mut state = self.state.lock();
        state.quiet.entry(key.clone()).or_insert_with(|| QuietRuns::new(now)).is_due(log, now)
    }

    /// Whether a log can be chosen. If the log was just opened, tells it how far it was compacted.
    fn is_available(&self, key: &Key, log: &Log) -> bool {
        let mut state = self.state.lock();
        let now = self.env.clock.monotonic();
        if state.running.contains(key) || state.failures.is_pausing(key, now) {
            return false;
        }

        // If the checkpoint has no entry for the log, its cleaned end stays unknown, because the file may have been lost.
        if log.cleaned_end().is_none()
            && let Some(end) = state.ends.get(key).filter(|end| **end <= log.log_end())
        {
            log.set_cleaned_end(*end);
        }
        true
    }

    /// Writes the checkpoint file. A failure is only logged, because it just causes repeated work after a restart.
    fn save(&self) {
        let _one_writer = self.file.lock();
        let state = self.state.lock();
        let text = checkpoint::encode_checked(&state.ends);
        drop(state);
        if let Err(error) = files::replace(&*self.env.disk, &self.path, text.as_bytes()) {
            tracing::warn!(
                %error,
                "cannot save how far logs were compacted; some are compacted again after a restart"
            );
        }
    }
}

/// Scrubs the segment whose damage stopped a compaction. Returns whether that quarantined a new range, so that the next run skips the
/// segment. Returns false for any other error.
fn is_quarantined(log: &Log, error: &CompactionError, pace: &dyn Pace) -> bool {
    match error {
        CompactionError::Storage(LogError::Damaged { path, .. }) => {
            log.scrub_file(path, pace).is_ok_and(|done| done.found > 0)
        }
        CompactionError::Storage(_) | CompactionError::Stopped | CompactionError::Changed => false,
    }
}

/// Whether another run might fail in the same way. A full disk is reported elsewhere.
fn is_lasting(error: &CompactionError) -> bool {
    match error {
        CompactionError::Stopped | CompactionError::Changed => false,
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
