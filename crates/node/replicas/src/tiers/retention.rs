//! Retention over both tiers. It moves the log start offset in the metadata; the segments and
//! objects below it are deleted later.
//!
//! It counts only committed objects, and only segments of which nothing is uploaded. So no byte
//! counts twice.

use archive::RemotePartition;
use log::LogConfig;
use metadata::{RemoteLogRange, TierOperation};
use records::{Offset, Timestamp};

use super::{TieringError, TieringJob, Tiers, submit_tier_change};

impl Tiers {
    /// Applies retention to a partition's objects in tiered storage. Does nothing if it has none,
    /// or while this node may not apply retention.
    pub(super) async fn apply_remote_retention(
        &self,
        job: &TieringJob,
        prefix: &RemotePartition,
    ) -> Result<(), TieringError> {
        match job
            .partition
            .remote_log()
            .filter(|remote_log| remote_log.manifest.is_some())
        {
            Some(remote_log) if self.node().may_apply_retention(&job.partition) => {
                self.expire_objects(job, prefix, &remote_log, &job.partition.config())
                    .await
            }
            _ => Ok(()),
        }
    }

    /// Applies retention to a tiered partition's segments that are not uploaded, and deletes the
    /// local segments below the partition's log start. Works while the bucket is unavailable.
    pub(super) async fn apply_local_retention(&self, job: &TieringJob) -> Result<(), TieringError> {
        let partition = &job.partition;
        if self.node().may_apply_retention(partition) {
            self.expire_local_segments(job).await?;
        }

        let start = partition.log_start().min(partition.high_watermark());
        if partition.local_start() < start {
            self.with_log(job, move |_, log| Ok(log.advance_log_start(start)?))
                .await?;
            partition.announce_log_start();
        }
        Ok(())
    }

    /// Moves a partition's log start offset in the metadata past the objects in tiered storage that
    /// have expired by age or size. The objects are deleted later. `remote_log` is what the
    /// metadata says about them now.
    async fn expire_objects(
        &self,
        job: &TieringJob,
        prefix: &RemotePartition,
        remote_log: &RemoteLogRange,
        config: &LogConfig,
    ) -> Result<(), TieringError> {
        let now_ms = self.node().env.clock.wall_ms();
        let local_bytes = job.state.backlog.local_only_bytes(remote_log);
        // Whether an object with this time and size has expired. `bytes` is the size of it and of
        // all later objects.
        let has_expired = |(newest_ms, size): (i64, u64), bytes: u64| {
            let age = u64::try_from(now_ms.saturating_sub(newest_ms)).unwrap_or(0);
            let exceeds_size = config
                .retention_bytes
                .is_some_and(|max| bytes.saturating_sub(size) + local_bytes >= max);
            config.cleanup.delete
                && (exceeds_size || config.retention_ms.is_some_and(|max| age > max))
        };
        // The metadata has the age and size of the oldest object, so the manifest is read only if
        // that may have expired.
        if remote_log
            .oldest
            .is_some_and(|oldest| !has_expired(oldest, remote_log.bytes))
        {
            return Ok(());
        }

        let Some(manifest) = self.load_manifest(job, prefix, Some(remote_log)).await? else {
            return Ok(());
        };
        let limit = self.retention_limit(job).await?;
        let mut start = remote_log.start;
        let mut bytes = prefix.size_from(&manifest, start).await?;
        let oldest = loop {
            // `i64::MIN` accepts an object with any timestamp.
            match prefix.find_entry(&manifest, start, i64::MIN).await? {
                Some(object)
                    if object.end <= limit.0
                        && has_expired((object.retention_timestamp_ms(), object.bytes), bytes) =>
                {
                    start = object.end;
                    bytes = bytes.saturating_sub(object.bytes);
                }
                other => break other.map(|object| (object.retention_timestamp_ms(), object.bytes)),
            }
        };

        let new_remote_log = if start < remote_log.end {
            RemoteLogRange {
                start,
                bytes,
                oldest,
                ..remote_log.clone()
            }
        } else {
            remote_log.trimmed(Offset(start))
        };

        // Do not commit if the settings have changed meanwhile, because the new ones may retain
        // more.
        if new_remote_log != *remote_log
            && *job.partition.config() == *config
            && self.node().may_apply_retention(&job.partition)
        {
            self.commit_remote_state(job, Some(remote_log), new_remote_log)
                .await?;
        }
        Ok(())
    }

    /// Moves a tiered partition's log start offset past expired local segments that are not
    /// uploaded, as when uploads are off or fail. All that the bucket has is expired then too.
    async fn expire_local_segments(&self, job: &TieringJob) -> Result<(), TieringError> {
        // A closed log is skipped: periodic maintenance opens it when something in it is due.
        if job.partition.log_if_open().is_none() {
            return Ok(());
        }

        let limit = self.retention_limit(job).await?;
        let find_new_start = self.with_log(job, move |partition, log| {
            let remote = partition.remote_log().map_or_else(
                || RemoteLogRange::empty(0, Offset::ZERO),
                |remote_log| (*remote_log).clone(),
            );
            let end = log.total_retention_end(limit, Timestamp(remote.max_timestamp))?;
            Ok(Some(end).filter(|end| *end > log.log_start() && end.0 > remote.end))
        });

        match find_new_start
            .await?
            .filter(|end| *end > job.partition.log_start())
        {
            Some(end) => submit_tier_change(
                self.node(),
                TierOperation::Trim(job.leader_partition, end.0),
            )
            .await
            .map_err(TieringError::Transient),
            None => Ok(()),
        }
    }

    /// The offset from which queues and delayed records still need the log, so that retention must
    /// not delete it.
    async fn retention_limit(&self, job: &TieringJob) -> Result<Offset, TieringError> {
        let observer = self.observer.clone();
        self.with_log(job, move |partition, log| {
            Ok(observer.retention_limit(partition, log)?)
        })
        .await
    }
}
