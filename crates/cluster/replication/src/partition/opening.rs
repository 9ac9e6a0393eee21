//! Opens the log of a partition on first use, and answers what is known of a closed one.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use log::{DurableListener, Log, LogError};
use records::{LeaderEpoch, Offset};

use super::{NO_LOG, Partition, PartitionId, UNKNOWN_EPOCH, ends_of};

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

/// What is known of a closed log. Everything in it is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Tail {
    pub log_start: Offset,
    pub log_end: Offset,
    /// The epoch of the last record; [`LeaderEpoch::NONE`] if the log is empty.
    pub last_epoch: LeaderEpoch,
}

impl Partition {
    /// The log. Opens it if it is closed. After a permanent failure to open it, returns that error again.
    pub fn log(self: &Arc<Partition>) -> Result<Arc<Log>, LogError> {
        if let Some(log) = self.log_at_hand() {
            return Ok(log);
        }

        let mut opening = self.opening.lock();
        match &*opening {
            OpenState::Allowed | OpenState::Retriable => {}
            OpenState::Failed(error) => {
                self.request_other_leader();
                return Err((**error).clone());
            }
            OpenState::Deleted => return Err(LogError::Closed),
        }

        if let Some(log) = self.open_log() {
            return Ok(log);
        }

        let opened = self.open();
        if let Err(LogError::Closed) = opened {
            // The broker is stopping.
            return opened;
        }

        let failed_before = matches!(&*opening, OpenState::Retriable);
        let topic = &self.id.topic;
        let partition = self.id.index;
        *opening = match &opened {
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
                    lasting => {
                        self.request_other_leader();
                        self.report_damage();
                        OpenState::Failed(Box::new(lasting.clone()))
                    }
                }
            }
        };
        opened
    }

    /// The damage that keeps the log from opening until a restart. Never waits.
    #[must_use]
    pub fn open_failure(&self) -> Option<LogError> {
        match &*self.opening.try_lock()? {
            OpenState::Failed(error) => Some((**error).clone()),
            OpenState::Allowed | OpenState::Retriable | OpenState::Deleted => None,
        }
    }

    /// The log, if it is open. Counts as a use.
    #[must_use]
    pub fn log_at_hand(&self) -> Option<Arc<Log>> {
        let log = self.open_log()?;
        log.touch();
        Some(log)
    }

    /// The last stable offset of the closed log. A log's files do not say when its transactions ended.
    fn stable_when_closed(&self) -> Offset {
        let high_watermark = self.high_watermark();
        match &*self.log.load() {
            // The log is closed, but `rested` has not stored its offset yet.
            Some(closed) => closed.last_stable(high_watermark),
            None => Offset(self.was_stable_to.load(Ordering::Acquire)).min(high_watermark),
        }
    }

    /// Opens and recovers the log, and makes it this partition's current one. The caller holds `opening`.
    fn open(self: &Arc<Partition>) -> Result<Arc<Log>, LogError> {
        let PartitionId { topic_id, topic, index } = &self.id;
        let log = loop {
            let config = self.config.load_full();
            let log = self.storage.dir.open_log(topic, *index, topic_id.0, config)?;
            match self.take_over(&log) {
                // If the log directory failed, it takes no records. Durable records can still be read.
                Ok(()) | Err(LogError::Fenced { .. }) => break log,
                // Closed again to make room for other logs: try once more.
                Err(LogError::Closed) => {}
                Err(error) => return Err(error),
            }
        };

        let listener: Weak<dyn DurableListener> = Arc::downgrade(self) as Weak<_>;
        log.set_listener(listener);
        // Sets the high watermark before other threads can find the log.
        self.change(|replica| replica.opened(ends_of(&log)));
        self.keep_marks(&log);
        log.assume_stable(self.stable_when_closed());
        self.log.store(Some(log.clone()));

        // The settings and the role may have changed since they were read above.
        log.set_config(self.config.load_full());
        self.keep_marks(&log);
        let leading = *self.leading.read();
        if let Some(leading) = leading {
            // If this fails, the log directory has failed, and appends say so.
            let _ = self.begin_epoch(leading.epoch);
            self.change(|replica| replica.opened(ends_of(&log)));
        }

        self.known.store(true, Ordering::Release);
        if !log.damages().is_empty() {
            self.report_damage();
        }
        Ok(log)
    }

    /// Begins the epoch of a leader in a log that was just opened, and syncs what recovery found.
    fn take_over(&self, log: &Log) -> Result<(), LogError> {
        self.continue_after_bucket(log)?;
        let leading = *self.leading.read();
        if let Some(leading) = leading {
            log.begin_epoch(leading.epoch)?;
        }
        if log.durable_end() < log.log_end() {
            log.sync()?;
        }
        Ok(())
    }

    /// The log, if it is open. Does not count as a use, so the log may still be closed as idle.
    #[must_use]
    pub fn open_log(&self) -> Option<Arc<Log>> {
        self.log.load_full().filter(|log| !log.is_closed())
    }

    /// Log start and high watermark of a closed log. `None` if the log is open, was not recovered yet, or has
    /// records after its high watermark. So the second offset is also the log end.
    #[must_use]
    pub fn at_rest(&self) -> Option<(Offset, Offset)> {
        if self.log.load().is_some() {
            return None;
        }
        if !self.known.load(Ordering::Acquire) {
            if !self.is_unused() {
                return None;
            }
            self.known.store(true, Ordering::Release);
        }

        let high_watermark = self.high_watermark();
        // After a restart, the high watermark stays behind until the followers have fetched.
        let is_behind = self.replica_count() > 1
            && self
                .storage
                .dir
                .resting(self.id.topic_id.0, self.id.index)
                .is_some_and(|log| high_watermark < log.log_end);
        (!is_behind).then(|| (self.log_start(), high_watermark))
    }

    /// Whether some offsets may be markers of transactions. It opens no log, so it assumes markers in one that was never open.
    #[must_use]
    pub fn has_ended_transactions(&self) -> bool {
        match &*self.log.load() {
            Some(log) => log.has_ended_transactions(),
            None => self.had_ended_transactions.load(Ordering::Acquire),
        }
    }

    /// What is known of a closed log without opening it. `None` if the log is open, or has to be opened
    /// first.
    pub(super) fn tail(&self) -> Option<Tail> {
        if self.log.load().is_some() {
            return None;
        }

        let last_epoch = self.last_epoch.load(Ordering::Acquire);
        let resting = match last_epoch {
            NO_LOG => None,
            _ => self.storage.dir.resting(self.id.topic_id.0, self.id.index),
        };

        let Some(resting) = resting else {
            if last_epoch != NO_LOG {
                if !self.is_unused() {
                    return None;
                }
                // Spares the next caller a look at the disk. If the log was opened and closed meanwhile,
                // its epoch stays.
                let known = UNKNOWN_EPOCH;
                let relaxed = Ordering::Relaxed;
                let _ = self.last_epoch.compare_exchange(known, NO_LOG, relaxed, relaxed);
            }
            return Some(Tail {
                log_start: Offset::ZERO,
                log_end: Offset::ZERO,
                last_epoch: LeaderEpoch::NONE,
            });
        };

        let last_epoch = match last_epoch {
            // The last process may have reopened the log, and crashed before it listed that in the catalogue.
            UNKNOWN_EPOCH => return None,
            _ if resting.log_start == resting.log_end => LeaderEpoch::NONE,
            known => LeaderEpoch(known),
        };
        Some(Tail { log_start: resting.log_start, log_end: resting.log_end, last_epoch })
    }

    /// Whether the partition has never had a log in this directory.
    fn is_unused(&self) -> bool {
        let PartitionId { topic_id, topic, index } = &self.id;
        self.storage.dir.is_unused(topic, topic_id.0, *index)
    }

    /// The size of all segments.
    pub fn size_bytes(self: &Arc<Partition>) -> Result<u64, LogError> {
        let topic_id = self.id.topic_id.0;
        let index = self.id.index;
        if let Some(log) = self.open_log() {
            Ok(log.size_bytes())
        } else if let Some(resting) = self.storage.dir.resting(topic_id, index) {
            Ok(resting.bytes)
        } else if self.storage.dir.is_unrecovered(topic_id, index) {
            Ok(self.log()?.size_bytes())
        } else {
            Ok(0)
        }
    }
}
