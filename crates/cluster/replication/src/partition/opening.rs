//! Opens the log of a partition on first use, and returns what is known of a closed one.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use log::{DurableListener, Log, LogError};
use records::{LeaderEpoch, Offset};

use super::{NO_LOG, Partition, PartitionId, UNKNOWN_EPOCH, log_ends_of};

/// Whether the log can be opened.
#[derive(Debug, Default)]
pub(super) enum OpenState {
    #[default]
    Allowed,
    /// The last attempt failed and was logged. The next one may succeed.
    Retriable,
    /// The last attempt failed. The next one has to wait for a restart.
    Failed(Box<LogError>),
    /// The partition is deleted.
    Deleted,
}

/// The offsets and the last epoch of a log. If it is closed, all its records are durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LogBounds {
    pub log_start: Offset,
    pub log_end: Offset,
    /// The epoch of the last record; [`LeaderEpoch::NONE`] if the log is empty.
    pub last_epoch: LeaderEpoch,
}

impl Partition {
    /// The log. Opens it if it is closed. After a permanent failure to open it, returns that error
    /// again.
    pub fn log(self: &Arc<Partition>) -> Result<Arc<Log>, LogError> {
        if let Some(log) = self.touch_log_if_open() {
            return Ok(log);
        }

        let mut open_state = self.open_state.lock();
        match &*open_state {
            OpenState::Allowed | OpenState::Retriable => {}
            OpenState::Failed(error) => {
                self.request_other_leader();
                return Err((**error).clone());
            }
            OpenState::Deleted => return Err(LogError::Closed),
        }

        // Another caller may have opened it while this one waited for the lock.
        if let Some(log) = self.log_if_open() {
            return Ok(log);
        }

        let result = self.open_and_recover();
        if let Err(LogError::Closed) = result {
            // The broker is stopping.
            return result;
        }

        let failed_before = matches!(&*open_state, OpenState::Retriable);
        let topic = &self.id.topic;
        let partition = self.id.index;
        *open_state = match &result {
            Ok(_) => {
                if failed_before {
                    tracing::info!(%topic, partition, "the partition is online again");
                }
                OpenState::Allowed
            }
            Err(error) => {
                // Clients retry, and each retry fails here: log the first failure only.
                if !failed_before {
                    tracing::error!(
                        %topic, partition, %error,
                        "the partition is offline: its log cannot be opened"
                    );
                }
                match error {
                    LogError::Io { .. } | LogError::Full { .. } => OpenState::Retriable,
                    permanent_error => {
                        self.request_other_leader();
                        self.report_damage();
                        OpenState::Failed(Box::new(permanent_error.clone()))
                    }
                }
            }
        };
        result
    }

    /// The damage that keeps the log from opening until a restart. Never waits.
    #[must_use]
    pub fn open_failure(&self) -> Option<LogError> {
        match &*self.open_state.try_lock()? {
            OpenState::Failed(error) => Some((**error).clone()),
            OpenState::Allowed | OpenState::Retriable | OpenState::Deleted => None,
        }
    }

    /// The log, if it is open. Counts as a use, which keeps it from being closed as idle.
    #[must_use]
    pub fn touch_log_if_open(&self) -> Option<Arc<Log>> {
        let log = self.log_if_open()?;
        log.touch();
        Some(log)
    }

    /// The last stable offset of the closed log. A log's files do not say when its transactions
    /// ended.
    fn last_stable_of_closed_log(&self) -> Offset {
        let high_watermark = self.high_watermark();
        match &*self.log.load() {
            // The log is closed, but its listener has not cached the offset yet.
            Some(closed_log) => closed_log.last_stable_offset(high_watermark),
            None => Offset(self.closed_last_stable.load(Ordering::Acquire)).min(high_watermark),
        }
    }

    /// Opens and recovers the log, and makes it this partition's current one. The caller holds
    /// `open_state`.
    fn open_and_recover(self: &Arc<Partition>) -> Result<Arc<Log>, LogError> {
        let PartitionId {
            topic_id,
            topic,
            index,
        } = &self.id;
        let log = loop {
            let config = self.config.load_full();
            let log = self
                .storage
                .dir
                .open_log(topic, *index, topic_id.0, config)?;
            match self.prepare_opened_log(&log) {
                // If the log directory failed, it takes no records. Durable records can still be
                // read.
                Ok(()) | Err(LogError::Fenced { .. }) => break log,
                // Closed again to free file handles for other logs: try once more.
                Err(LogError::Closed) => {}
                Err(error) => return Err(error),
            }
        };

        let listener: Weak<dyn DurableListener> = Arc::downgrade(self) as Weak<_>;
        log.set_listener(listener);
        // Sets the high watermark before other threads can find the log.
        self.apply_event(|replica| replica.on_log_opened(log_ends_of(&log)));
        self.update_tombstone_retention(&log);
        log.assume_stable(self.last_stable_of_closed_log());
        self.log.store(Some(log.clone()));

        // The settings and the role may have changed since they were read above.
        log.set_config(self.config.load_full());
        self.update_tombstone_retention(&log);
        let leader_info = *self.leader_info.read();
        if let Some(leader_info) = leader_info {
            // If this fails, the log directory has failed, and appends say so.
            let _ = self.begin_epoch(leader_info.epoch);
            self.apply_event(|replica| replica.on_log_opened(log_ends_of(&log)));
        }

        self.are_offsets_known.store(true, Ordering::Release);
        if !log.damaged_ranges().is_empty() {
            self.report_damage();
        }
        Ok(log)
    }

    /// Prepares a log that was just opened. On a leader, makes it continue after the records in
    /// tiered storage, and begins the leader epoch. Then syncs what recovery found.
    fn prepare_opened_log(&self, log: &Log) -> Result<(), LogError> {
        self.run_pending_remote_check(log)?;
        let leader_info = *self.leader_info.read();
        if let Some(leader_info) = leader_info {
            log.begin_epoch(leader_info.epoch)?;
        }
        if log.durable_end() < log.log_end() {
            log.sync()?;
        }
        Ok(())
    }

    /// The log, if it is open. Does not count as a use, so the log may still be closed as idle.
    #[must_use]
    pub fn log_if_open(&self) -> Option<Arc<Log>> {
        self.log.load_full().filter(|log| !log.is_closed())
    }

    /// The log start offset and the high watermark of a closed log, without opening it. `None` if
    /// the log is open, was not recovered yet, or has records after its high watermark. So the
    /// second offset is also the log end.
    #[must_use]
    pub fn closed_log_offsets(&self) -> Option<(Offset, Offset)> {
        if self.log.load().is_some() {
            return None;
        }
        if !self.are_offsets_known.load(Ordering::Acquire) {
            // The offsets from before a restart may be out of date, unless the partition was never
            // written to.
            if !self.was_never_written() {
                return None;
            }
            self.are_offsets_known.store(true, Ordering::Release);
        }

        let high_watermark = self.high_watermark();
        // After a restart, the high watermark stays behind until the followers have fetched.
        let is_behind = self.replica_count() > 1
            && self
                .storage
                .dir
                .closed_log_state(self.id.topic_id.0, self.id.index)
                .is_some_and(|log| high_watermark < log.log_end);
        (!is_behind).then(|| (self.log_start(), high_watermark))
    }

    /// Whether the log may contain transaction markers. It opens no log, so it assumes markers in
    /// one that was never open.
    #[must_use]
    pub fn may_have_transaction_markers(&self) -> bool {
        match &*self.log.load() {
            Some(log) => log.has_ended_transactions(),
            None => self.had_ended_transactions.load(Ordering::Acquire),
        }
    }

    /// The offsets and the last epoch of a closed log, without opening it. A partition that was
    /// never written to counts as an empty log. `None` if the log is open, or has to be opened
    /// first.
    pub(super) fn closed_log_bounds(&self) -> Option<LogBounds> {
        if self.log.load().is_some() {
            return None;
        }

        let last_epoch = self.closed_last_epoch.load(Ordering::Acquire);
        let closed_log = match last_epoch {
            NO_LOG => None,
            _ => self
                .storage
                .dir
                .closed_log_state(self.id.topic_id.0, self.id.index),
        };

        let Some(closed_log) = closed_log else {
            if last_epoch != NO_LOG {
                if !self.was_never_written() {
                    return None;
                }
                // Spares the next caller a look at the disk. If the log was opened and closed
                // meanwhile, its epoch stays.
                let _ = self.closed_last_epoch.compare_exchange(
                    UNKNOWN_EPOCH,
                    NO_LOG,
                    Ordering::Relaxed,
                    Ordering::Relaxed,
                );
            }
            return Some(LogBounds {
                log_start: Offset::ZERO,
                log_end: Offset::ZERO,
                last_epoch: LeaderEpoch::NONE,
            });
        };

        let last_epoch = match last_epoch {
            // The last process may have reopened the log, and crashed before it recorded that in
            // the log directory's list of closed logs.
            UNKNOWN_EPOCH => return None,
            _ if closed_log.log_start == closed_log.log_end => LeaderEpoch::NONE,
            epoch => LeaderEpoch(epoch),
        };
        Some(LogBounds {
            log_start: closed_log.log_start,
            log_end: closed_log.log_end,
            last_epoch,
        })
    }

    /// Whether the partition has never had a log in this directory.
    fn was_never_written(&self) -> bool {
        let PartitionId {
            topic_id,
            topic,
            index,
        } = &self.id;
        self.storage.dir.is_unused(topic, topic_id.0, *index)
    }

    /// The size of all local segments. Opens the log only if it needs recovery.
    pub fn size_bytes(self: &Arc<Partition>) -> Result<u64, LogError> {
        let topic_id = self.id.topic_id.0;
        let index = self.id.index;
        if let Some(log) = self.log_if_open() {
            Ok(log.size_bytes())
        } else if let Some(closed_log) = self.storage.dir.closed_log_state(topic_id, index) {
            Ok(closed_log.size_bytes)
        } else if self.storage.dir.needs_recovery(topic_id, index) {
            Ok(self.log()?.size_bytes())
        } else {
            Ok(0)
        }
    }
}
