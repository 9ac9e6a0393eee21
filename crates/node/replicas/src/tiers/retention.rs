//! Retention over both tiers. It moves the start in the metadata; segments and objects follow that later.
//!
//! It counts only committed objects, and only segments of which nothing is uploaded. So no byte counts twice.

use archive::Folder;
use log::LogConfig;
use metadata::{Remote, Tier};
use records::{Offset, Timestamp};

use super::{Job, Setback, Tiers, submit};

impl Tiers {
    pub(super) async fn retain_objects(&self, job: &Job, folder: &Folder) -> Result<(), Setback> {
        match job.partition.remote().filter(|it| it.manifest.is_some()) {
            Some(known) if self.node().may_apply_retention(&job.partition) => {
                self.drop_objects(job, folder, &known, &job.partition.config()).await
            }
            _ => Ok(()),
        }
    }

    /// This needs no bucket.
    pub(super) async fn retain_segments(&self, job: &Job) -> Result<(), Setback> {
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

    async fn drop_objects(
        &self,
        job: &Job,
        folder: &Folder,
        known: &Remote,
        config: &LogConfig,
    ) -> Result<(), Setback> {
        let now_ms = self.node().env.clock.wall_ms();
        let local_bytes = job.notes.backlog.bytes_beside(known);
        // `bytes` includes the object.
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

        let next = match start < known.end {
            true => Remote { start, bytes, oldest, ..known.clone() },
            false => known.trimmed(Offset(start)),
        };

        // Settings that keep more may have come meanwhile.
        if next != *known
            && *job.partition.config() == *config
            && self.node().may_apply_retention(&job.partition)
        {
            self.commit(job, Some(known), next).await?;
        }
        Ok(())
    }

    /// Drops expired segments that are not uploaded, as when uploads are off or fail. All that the bucket has is expired then too.
    async fn drop_segments(&self, job: &Job) -> Result<(), Setback> {
        // Upkeep opens a log in which something is due.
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
                submit(self.node(), Tier::Trim(job.led, end.0)).await.map_err(Setback::Passing)
            }
            None => Ok(()),
        }
    }

    /// Queues and delayed records need what lies at or after this offset.
    async fn limit(&self, job: &Job) -> Result<Offset, Setback> {
        let observer = self.observer.clone();
        self.with_log(job, move |partition, log| Ok(observer.retention_limit(partition, log)?))
            .await
    }
}
