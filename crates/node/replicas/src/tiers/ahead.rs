//! Pauses the cluster's deletions if the bucket has uploads that the metadata does not know, as
//! after a clone or a rollback.
//!
//! Deletion goes by offsets, so it would also take the records of the other history. Uploads and
//! objections go on, because an original that returns after its clone has uploaded finds the same
//! evidence.
//!
//! A leader looks before its first upload, which could hide the evidence. The controller looks
//! again before it deletes.

use std::sync::Arc;

use archive::RemotePartition;
use bucket::BucketError;
use metadata::{Operation, Outcome, PartitionImage, TierOperation};

use super::{PartitionPrefix, TieringError, TieringJob, Tiers, submit_tier_change};

impl Tiers {
    /// Whether the cluster checks the bucket for uploads of a clone. An operator who sets no grace
    /// period for deletions has ruled out clones.
    fn checks_for_unknown_uploads(&self) -> bool {
        self.node().config().remote.delete_grace_ms > 0
    }

    /// Has a partition's new leader check the bucket for uploads that the metadata does not know,
    /// which pause deletions. Does nothing once that has succeeded.
    pub(super) async fn check_unknown_uploads_once(
        &self,
        job: &mut TieringJob,
        partition_prefix: PartitionPrefix<'_>,
    ) -> Result<(), TieringError> {
        if !job.state.has_checked_unknown_uploads && self.checks_for_unknown_uploads() {
            self.pause_on_unknown_uploads(partition_prefix, Some(&*job))
                .await?;
            job.state.has_checked_unknown_uploads = true;
        }
        Ok(())
    }

    /// Pauses the cluster's deletions in the bucket if another cluster, such as a clone, has
    /// uploaded under this partition's prefix. The evidence is a manifest (list of objects) that is
    /// at least two revisions ahead of the metadata, or that ends after the leader's log. Uploads
    /// from before the last pause do not count.
    ///
    /// `job` is present on the leader, which alone can compare the manifest with its log.
    #[env::boxed]
    pub(super) async fn pause_on_unknown_uploads(
        &self,
        partition_prefix: PartitionPrefix<'_>,
        job: Option<&TieringJob>,
    ) -> Result<(), TieringError> {
        let node = self.node();
        let Some(partition_image) = self
            .partition_image(partition_prefix)
            .filter(|_| self.checks_for_unknown_uploads())
        else {
            return Ok(());
        };
        let Some(manifest_name) = partition_prefix
            .prefix
            .latest_manifest_after(committed_revision(&partition_image))
            .await?
        else {
            return Ok(());
        };

        // The next revision may be that of an upload in progress, or of a leader which has died
        // before its commit.
        let manifest_revision = RemotePartition::revision_of(&manifest_name).unwrap_or(0);
        let is_far_ahead =
            |partition: &PartitionImage| manifest_revision > committed_revision(partition) + 1;
        if job.is_none() && !is_far_ahead(&partition_image) {
            return Ok(());
        }

        let manifest = match partition_prefix.prefix.get_manifest(&manifest_name).await {
            // A damaged manifest is no evidence.
            Err(BucketError::Damaged(_)) => Arc::default(),
            // A newer manifest has replaced it since the listing.
            Err(error @ BucketError::Missing(_)) => {
                return Err(TieringError::Transient(error.to_string()));
            }
            result => result?,
        };
        let uploaded_ms = manifest
            .entries()
            .map(|entry| entry.uploaded_ms)
            .max()
            .unwrap_or(0);
        if uploaded_ms <= node.config().remote.unknown_uploads_found_ms {
            return Ok(());
        }

        // A dead leader has uploaded only records below the high watermark, and its successor has
        // all of those.
        let manifest_end = manifest.entries().map(|entry| entry.end).max().unwrap_or(0);
        let mut epoch_lacking_records = None;
        if let Some(job) = job
            && self.with_log(job, |_, log| Ok(log.log_end())).await?.0 < manifest_end
        {
            epoch_lacking_records = Some(job.leader_partition.leader_epoch);
        }
        let is_ahead = |partition: &PartitionImage| {
            let is_leader = partition.leader == Some(node.id);
            is_far_ahead(partition)
                || (is_leader && epoch_lacking_records == Some(partition.leader_epoch.0))
        };
        if !is_ahead(&partition_image) {
            return Ok(());
        }

        // This node's metadata may be behind its own cluster. Registering the prefix again changes
        // nothing, but returns once the metadata is current.
        submit_tier_change(
            node,
            TierOperation::ClaimPrefix(partition_prefix.cluster_prefix),
        )
        .await
        .map_err(TieringError::Transient)?;
        if self
            .partition_image(partition_prefix)
            .is_some_and(|current| is_ahead(&current))
        {
            self.pause_deletions(uploaded_ms).await?;
            tracing::warn!(manifest = %manifest_name, "the bucket has uploads that this cluster does not know, so it deletes no objects. If no other cluster needs them, run 'walser cluster adopt'");
        }
        Ok(())
    }

    /// The partition in this node's newest metadata. `None` if its topic was deleted, or has begun
    /// another generation of objects in the bucket.
    fn partition_image(&self, partition_prefix: PartitionPrefix<'_>) -> Option<PartitionImage> {
        let image = self.node().image();
        let topic = image.topic_by_id(partition_prefix.generation.topic)?;
        topic
            .partition(partition_prefix.partition)
            .filter(|_| topic.tier_generation == partition_prefix.generation.number)
            .cloned()
    }

    /// Sets `remote.storage.delete.paused` for the cluster, after an unknown upload from the time
    /// `uploaded_ms` was found. The pause covers all uploads until now, in every partition, so that
    /// one command of the operator ends it.
    async fn pause_deletions(&self, uploaded_ms: i64) -> Result<(), TieringError> {
        let node = self.node();
        let found_ms = node.env.clock.wall_ms().max(uploaded_ms);
        match node.submit(Operation::pause_deletions(found_ms)).await {
            Ok(Outcome::ConfigsAltered(results)) if results.iter().all(Result::is_ok) => Ok(()),
            Ok(other) => Err(TieringError::Transient(format!(
                "the metadata quorum has answered {other:?}"
            ))),
            Err(error) => Err(TieringError::Transient(error.to_string())),
        }
    }
}

/// The revision of a partition's committed manifest, or 0 before its first upload.
fn committed_revision(partition: &PartitionImage) -> u64 {
    partition
        .remote
        .as_ref()
        .map_or(0, |remote_log| remote_log.revision)
}
