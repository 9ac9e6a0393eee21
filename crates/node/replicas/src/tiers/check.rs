//! Looks for lost objects before a reader needs them, by comparing each manifest with a listing.
//!
//! It then requests the first lost object as a reader would, so that health reports the loss in the same way.

use std::collections::HashSet;

use archive::{Folder, MissingPart};
use bucket::BucketError;
use records::Offset;

use super::{Job, RoundError, Tiers, folder_name};

impl Tiers {
    /// Checks now and then that the bucket still has all objects of a partition. Starts a download at the first gap, which finds and
    /// reports the loss.
    #[env::boxed]
    pub(super) async fn check(&self, job: &mut Job, folder: &Folder) -> Result<(), RoundError> {
        let Some(known) = job.partition.remote() else { return Ok(()) };
        let Some(name) = &known.manifest else { return Ok(()) };
        let downloads = &self.replicas.downloads;
        let probe = |offset: i64| drop(downloads.object(name, Offset(offset)..Offset(offset)));

        let env = &self.node().env;
        let now = env.clock.monotonic();
        let mut lost = None;
        downloads.review_losses(|folder, loss| {
            if folder_name(&known) == Some(folder)
                && matches!(loss.lack, MissingPart::Object | MissingPart::Entry)
            {
                lost = Some(loss.offsets.start.0);
            }
            true
        });
        if let Some(offset) = lost {
            // Probe the known loss again, because somebody may have put the object back. Then check again soon: the next one may be
            // lost too.
            probe(offset.max(known.start));
            job.notes.next_check = Some(now);
            return Ok(());
        }

        // The first check of each partition is at a random time, so that the checks are spread out, also after a restart.
        let interval = self.node().config().remote.check_interval;
        let first_check =
            || now + interval / 1_000 * u32::try_from(env.random.next_u64() % 1_000).unwrap_or(0);
        if now < *job.notes.next_check.get_or_insert_with(first_check) {
            return Ok(());
        }

        let Some(manifest) = self.manifest(job, folder, Some(&known)).await? else { return Ok(()) };
        let present: HashSet<String> = folder.names().await?.into_iter().collect();
        let mut intact_end = known.start;
        loop {
            match folder.find(&manifest, intact_end, i64::MIN).await {
                Ok(Some(entry)) if entry.first <= intact_end && present.contains(&entry.name) => {
                    intact_end = entry.end;
                }
                // The next round tries again.
                Err(failed @ BucketError::Failed(_)) => return Err(failed.into()),
                _ => break,
            }
        }

        job.notes.next_check = Some(now + interval);
        if intact_end < known.end {
            probe(intact_end);
        }
        Ok(())
    }
}
