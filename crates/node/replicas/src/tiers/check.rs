//! Looks for lost objects before a reader needs them, by comparing each manifest with a listing.
//!
//! It then asks for the first lost object as a reader would, so health reports both in one way.

use std::collections::HashSet;

use archive::{Folder, Lack};
use bucket::BucketError;
use records::Offset;

use super::{Job, RoundError, Tiers, folder_name};

impl Tiers {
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
                && matches!(loss.lack, Lack::Object | Lack::Entry)
            {
                lost = Some(loss.offsets.start.0);
            }
            true
        });
        if let Some(offset) = lost {
            // Somebody may have put the object back. The next one may be lost too.
            probe(offset.max(known.start));
            job.notes.next_check = Some(now);
            return Ok(());
        }

        // Partitions take turns, also after a restart.
        let interval = self.node().config().remote.check_interval;
        let first_turn =
            || now + interval / 1_000 * u32::try_from(env.random.next_u64() % 1_000).unwrap_or(0);
        if now < *job.notes.next_check.get_or_insert_with(first_turn) {
            return Ok(());
        }

        let Some(manifest) = self.manifest(job, folder, Some(&known)).await? else { return Ok(()) };
        let present: HashSet<String> = folder.names().await?.into_iter().collect();
        let mut whole_to = known.start;
        loop {
            match folder.find(&manifest, whole_to, i64::MIN).await {
                Ok(Some(entry)) if entry.first <= whole_to && present.contains(&entry.name) => {
                    whole_to = entry.end;
                }
                // The next round tries again.
                Err(failed @ BucketError::Failed(_)) => return Err(failed.into()),
                _ => break,
            }
        }

        job.notes.next_check = Some(now + interval);
        if whole_to < known.end {
            probe(whole_to);
        }
        Ok(())
    }
}
