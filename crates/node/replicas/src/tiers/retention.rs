//! Retention over both tiers. It moves the log start offset in the metadata; the segments and objects below it are deleted later.
//!
//! It counts only committed objects, and only segments of which nothing is uploaded. So no byte counts twice.

use archive::Folder;
use log::LogConfig;
use metadata::{Remote, Tier};
use records::{Offset, Timestamp};

use super::{Job, RoundError, Tiers, submit};

impl Tiers {
    /// Applies retention to a partition's objects in the bucket, if this node may decide that now.
    pub(super) async fn retain_objects(
        &self,
        job: &Job,
        folder: &Folder,
    ) -> Result<(), RoundError> {
        match job.partition.remote().filter(|it| it.manifest.is_some()) {
            Some(known) if self.node().may_apply_retention(&job.partition) => {
                self.drop_objects(job, folder, &known, &job.partition.config()).await
            }
            _ => Ok(()),
        }
    }

    /// Applies retention to the segments that are not uploaded, and moves the local log start up to the partition's. Needs no bucket.
    pub(super) async fn retain_segments(&self, job: &Job) -> Result<(), RoundError> {
        let partition = &job.partition;
        if self.node().may_apply_retention(partition) {
            self.drop_segments(job).await?;
        }

        let start = partition.log_start().min(partition.high_watermark());
        if partition.local_start() < start {
            self.with_log(job, move |_, log| Ok(log.advance_log_start(start)?)).await?;
            partition.announce_log_start();
        }
        Ok(())
    }

    /// Moves the log start offset in the metadata past the objects that have expired by age or size.
    async fn drop_objects(
        &self,
        job: &Job,
        folder: &Folder,
        known: &Remote,
        config: &LogConfig,
    ) -> Result<(), RoundError> {
        let now_ms = self.node().env.clock.wall_ms();
        let local_bytes = job.notes.backlog.bytes_beside(known);
        // Whether an object with this time and size has expired. `bytes` is the size of it and of all later objects.
        let is_due = |(newest_ms, size): (i64, u64), bytes: u64| {
            let age = u64::try_from(now_ms.saturating_sub(newest_ms)).unwrap_or(0);
            let is_large = config
                .retention_bytes
                .is_some_and(|most| bytes.saturating_sub(size) + local_bytes >= most);
            config.cleanup.delete
                && (is_large || config.retention_ms.is_some_and(|most| age > most))
        };
        if known.oldest.is_some_and(|oldest| !is_due(oldest, known.bytes)) {
            return Ok(());
        }

        let Some(manifest) = self.manifest(job, folder, Some(known)).await? else { return Ok(()) };
        let limit = self.limit(job).await?;
        let mut start = known.start;
        let mut bytes = folder.size_from(&manifest, start).await?;
        let oldest = loop {
            match folder.find(&manifest, start, i64::MIN).await? {
                Some(it) if it.end <= limit.0 && is_due((it.newest_ms(), it.bytes), bytes) => {
                    start = it.end;
                    bytes = bytes.saturating_sub(it.bytes);
                }
                other => break other.map(|it| (it.newest_ms(), it.bytes)),
            }
        };

        let next = if start < known.end {
            Remote { start, bytes, oldest, ..known.clone() }
        } else {
            known.trimmed(Offset(start))
        };

        // Do not commit if the settings have changed meanwhile, because the new ones may retain more.
        if next != *known
            && *job.partition.config() == *config
            && self.node().may_apply_retention(&job.partition)
        {
            self.commit(job, Some(known), next).await?;
        }
        Ok(())
    }

    /// Drops expired segments that are not uploaded, as when uploads are off or fail. All that the bucket has is expired then too.
    async fn drop_segments(&self, job: &Job) -> Result<(), RoundError> {
        // A closed log is skipped: upkeep opens it when something in it is due.
        if job.partition.open_log().is_none() {
            return Ok(());
        }

        let limit = self.limit(job).await?;
        let end = self.with_log(job, move |partition, log| {
            let remote = partition
                .remote()
                .map_or_else(|| Remote::empty(0, Offset::ZERO), |it| (*it).clone());
            let end = log.expired_in_all_tiers(limit, Timestamp(remote.max_timestamp))?;
            Ok(Some(end).filter(|it| *it > log.log_start() && it.0 > remote.end))
        });

        match end.await?.filter(|end| *end > job.partition.log_start()) {
            Some(end) => {
                submit(self.node(), Tier::Trim(job.led, end.0)).await.map_err(RoundError::Transient)
            }
            None => Ok(()),
        }
    }

    /// The offset from which queues and delayed records still need the log, so that retention must not delete it.
    async fn limit(&self, job: &Job) -> Result<Offset, RoundError> {
        let observer = self.observer.clone();
        self.with_log(job, move |partition, log| Ok(observer.retention_limit(partition, log)?))
            .await
    }
}
