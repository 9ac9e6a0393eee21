//! Deletes the objects that the metadata has given up: those below a partition's start, older manifests, and all of a deleted topic.
//!
//! It goes by names and by committed state alone. That state never goes back, so a deposed leader deletes nothing wrong.

use std::time::Duration;

use archive::Folder;
use bucket::Bucket;
use metadata::Tier;
use uuid::Uuid;

use super::notes::{Discarding, Sweeping};
use super::{Job, Setback, Tiers, folder_of, submit};

/// A discarded folder has to stay empty for so long, because a leader's last uploads can land late.
const LATE_WRITES: Duration = Duration::from_secs(600);
/// The most objects of one discarded folder in a round.
const DISCARDED_AT_ONCE: usize = 10_000;

impl Tiers {
    pub(super) async fn sweep(&self, job: &mut Job, folder: &Folder) -> Result<(), Setback> {
        let (now, sweeping) = (self.node().env.clock.monotonic(), &mut job.notes.sweeping);
        // The partition may still have its part in the generation before.
        let image = self.node().image();
        let topic = image.topic_by_id(job.led.topic).filter(|it| it.generation == job.generation);
        let marks = topic
            .and_then(|it| it.partition(job.led.partition)?.remote.as_ref())
            .map(|it| (it.start, it.revision));
        sweeping.next =
            sweeping.next.or(marks.filter(|it| *it != sweeping.done).map(|it| (it, now)));
        let delay = Duration::from_millis(job.partition.config().file_delete_delay_ms);
        if let Some(((start, revision), _)) =
            sweeping.next.filter(|(_, seen)| now.saturating_sub(*seen) >= delay)
        {
            if start > sweeping.done.0 {
                folder.delete_below(start).await?;
            }
            if revision > sweeping.done.1 {
                folder.delete_before(revision).await?;
            }
            *sweeping = Sweeping { done: (start, revision), next: None };
        }
        Ok(())
    }

    /// The controller's node empties the folders of deleted topics.
    pub(super) async fn discard(
        &self,
        bucket: &Bucket,
        cluster: Uuid,
        empty_since: &mut Discarding,
    ) -> Result<(), Setback> {
        let (node, image) = (self.node(), self.node().image());
        let is_controller =
            !image.discarded().is_empty() && node.quorum_status().leader == Some(node.id);
        empty_since.retain(|it, _| is_controller && image.discarded().contains(it));
        for &generation in image.discarded().iter().filter(|_| is_controller) {
            let now = node.env.clock.monotonic();
            let waited = empty_since.get(&generation).map(|since| now.saturating_sub(*since));
            if waited.is_some_and(|it| it < LATE_WRITES) {
                continue;
            }
            let names = bucket.list(&folder_of(cluster, generation), DISCARDED_AT_ONCE).await?;
            bucket.delete(&names).await?;
            match (names.is_empty(), waited) {
                (true, Some(_)) => {
                    submit(node, Tier::Forget(generation)).await.map_err(Setback::Passing)?;
                }
                (true, None) => drop(empty_since.insert(generation, now)),
                (false, _) => drop(empty_since.remove(&generation)),
            }
        }
        Ok(())
    }
}
