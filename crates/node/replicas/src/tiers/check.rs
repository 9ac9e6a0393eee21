//! Looks for lost objects before a reader needs them, by comparing each manifest with a listing.
//!
//! It then requests the first lost object as a reader would, so that health reports the loss in the
//! same way.

use std::collections::HashSet;

use archive::{MissingPart, RemotePartition};
use bucket::BucketError;
use records::Offset;

use super::{TieringError, TieringJob, Tiers, manifest_prefix};

impl Tiers {
    /// Checks now and then that the bucket still has all objects of a partition, by comparing its
    /// manifest with a listing. Starts a download at the first gap, which finds and reports the
    /// loss as a consumer's read would.
    #[env::boxed]
    pub(super) async fn check_for_lost_objects(
        &self,
        job: &mut TieringJob,
        prefix: &RemotePartition,
    ) -> Result<(), TieringError> {
        let Some(remote_log) = job.partition.remote_log() else {
            return Ok(());
        };
        let Some(manifest_name) = &remote_log.manifest else {
            return Ok(());
        };
        let downloads = &self.replicas.downloads;
        let start_download = |offset: i64| {
            drop(downloads.get_or_download(manifest_name, Offset(offset)..Offset(offset)));
        };

        let env = &self.node().env;
        let now = env.clock.monotonic();
        let mut lost_offset = None;
        // Only inspects the known losses: returning true keeps each one.
        downloads.retain_read_failures(|loss_prefix, loss| {
            if manifest_prefix(&remote_log) == Some(loss_prefix)
                && matches!(loss.missing, MissingPart::Object | MissingPart::Entry)
            {
                lost_offset = Some(loss.offsets.start.0);
            }
            true
        });
        if let Some(offset) = lost_offset {
            // Download the known loss again, because somebody may have put the object back. Then
            // check again soon: the next one may be lost too.
            start_download(offset.max(remote_log.start));
            job.state.next_check = Some(now);
            return Ok(());
        }

        // The first check of each partition is at a random time, so that the checks are spread out,
        // also after a restart.
        let interval = self.node().config().remote.check_interval;
        let first_check =
            || now + interval / 1_000 * u32::try_from(env.random.next_u64() % 1_000).unwrap_or(0);
        if now < *job.state.next_check.get_or_insert_with(first_check) {
            return Ok(());
        }

        let Some(manifest) = self.load_manifest(job, prefix, Some(&remote_log)).await? else {
            return Ok(());
        };
        let listed_names: HashSet<String> = prefix.list_names().await?.into_iter().collect();
        let mut intact_end = remote_log.start;
        loop {
            // `i64::MIN` accepts an object with any timestamp.
            match prefix.find_entry(&manifest, intact_end, i64::MIN).await {
                Ok(Some(entry))
                    if entry.first <= intact_end && listed_names.contains(&entry.name) =>
                {
                    intact_end = entry.end;
                }
                // The next iteration tries again.
                Err(error @ BucketError::Failed(_)) => return Err(error.into()),
                _ => break,
            }
        }

        job.state.next_check = Some(now + interval);
        if intact_end < remote_log.end {
            start_download(intact_end);
        }
        Ok(())
    }
}
