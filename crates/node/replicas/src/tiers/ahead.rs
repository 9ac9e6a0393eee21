//! Pauses the cluster's deletions if the bucket has uploads that the metadata does not know, as after a clone or a rollback.
//!
//! Deletion goes by offsets, so it would also take the records of the other history. Uploads and objections go on, because an original
//! that returns after its clone has uploaded finds the same evidence.
//!
//! A leader looks before its first upload, which could hide the evidence. The controller looks again before it deletes.

use std::sync::Arc;

use archive::Folder;
use bucket::BucketError;
use metadata::{Operation, Outcome, PartitionImage, Tier};

use super::{Job, Place, RoundError, Tiers, submit};

impl Tiers {
    /// Whether the cluster looks for unknown uploads. An operator who sets no grace period has ruled out clones.
    fn looks_ahead(&self) -> bool {
        self.node().config().remote.delete_grace_ms > 0
    }

    /// Runs [`Tiers::pause_if_ahead`] for a new leader, until it has succeeded once.
    pub(super) async fn compare_once(
        &self,
        job: &mut Job,
        place: Place<'_>,
    ) -> Result<(), RoundError> {
        if !job.notes.has_compared && self.looks_ahead() {
            self.pause_if_ahead(place, Some(&*job)).await?;
            job.notes.has_compared = true;
        }
        Ok(())
    }

    /// Pauses deletions if the partition's newest manifest cannot be this cluster's, and is newer than the last pause. `job` is
    /// present on the leader, which can also compare the manifest with its log.
    #[env::boxed]
    pub(super) async fn pause_if_ahead(
        &self,
        place: Place<'_>,
        job: Option<&Job>,
    ) -> Result<(), RoundError> {
        let node = self.node();
        let Some(known) = self.committed(place).filter(|_| self.looks_ahead()) else {
            return Ok(());
        };
        let Some(name) = place.folder.manifest_after(revision(&known)).await? else {
            return Ok(());
        };

        // The next revision may be that of an upload in progress, or of a leader which has died before its commit.
        let found = Folder::revision_of(&name).unwrap_or(0);
        let is_far_ahead = |partition: &PartitionImage| found > revision(partition) + 1;
        if job.is_none() && !is_far_ahead(&known) {
            return Ok(());
        }

        let manifest = match place.folder.manifest(&name).await {
            Err(BucketError::Damaged(_)) => Arc::default(),
            // A newer manifest has replaced it since the listing.
            Err(error @ BucketError::Missing(_)) => {
                return Err(RoundError::Transient(error.to_string()));
            }
            outcome => outcome?,
        };
        let uploaded_ms = manifest.entries().map(|it| it.uploaded_ms).max().unwrap_or(0);
        if uploaded_ms <= node.config().remote.ahead_found_ms {
            return Ok(());
        }

        // A dead leader has uploaded only records below the high watermark, and its successor has all of those.
        let end = manifest.entries().map(|it| it.end).max().unwrap_or(0);
        let mut lacking_epoch = None;
        if let Some(job) = job
            && self.with_log(job, |_, log| Ok(log.log_end())).await?.0 < end
        {
            lacking_epoch = Some(job.led.leader_epoch);
        }
        let is_ahead = |partition: &PartitionImage| {
            let is_leader = partition.leader == Some(node.id);
            is_far_ahead(partition)
                || (is_leader && lacking_epoch == Some(partition.leader_epoch.0))
        };
        if !is_ahead(&known) {
            return Ok(());
        }

        // This node may be behind its own cluster. A repeated claim changes nothing, and returns once the image is current.
        submit(node, Tier::Claim(place.cluster)).await.map_err(RoundError::Transient)?;
        if self.committed(place).is_some_and(|it| is_ahead(&it)) {
            self.pause_deletions(uploaded_ms).await?;
            tracing::warn!(manifest = %name, "the bucket has uploads that this cluster does not know, so it deletes no objects. If no other cluster needs them, run 'walser cluster adopt'");
        }
        Ok(())
    }

    /// The partition in this node's newest image. `None` if its topic was deleted, or has begun another generation.
    fn committed(&self, place: Place<'_>) -> Option<PartitionImage> {
        let image = self.node().image();
        let topic = image.topic_by_id(place.generation.topic)?;
        topic
            .partition(place.partition)
            .filter(|_| topic.generation == place.generation.number)
            .cloned()
    }

    /// Commits the pause. It covers all uploads until now, in every partition, so that one command of the operator ends it.
    async fn pause_deletions(&self, uploaded_ms: i64) -> Result<(), RoundError> {
        let node = self.node();
        let found_ms = node.env.clock.wall_ms().max(uploaded_ms);
        match node.submit(Operation::pause_deletions(found_ms)).await {
            Ok(Outcome::ConfigsAltered(results)) if results.iter().all(Result::is_ok) => Ok(()),
            Ok(other) => {
                Err(RoundError::Transient(format!("the metadata quorum has answered {other:?}")))
            }
            Err(error) => Err(RoundError::Transient(error.to_string())),
        }
    }
}

/// The revision of a partition's committed manifest, or 0 before its first upload.
fn revision(partition: &PartitionImage) -> u64 {
    partition.remote.as_ref().map_or(0, |it| it.revision)
}
