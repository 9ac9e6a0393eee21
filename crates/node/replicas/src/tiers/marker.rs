//! Which nodes have found the cluster's marker in their bucket, and so how far a leader may free
//! the disks.
//!
//! A follower deletes what its leader has deleted, and a new replica begins where its leader's log
//! does. So the leader decides for all replicas: it frees uploaded segments only while they share
//! its bucket. Otherwise that bucket may be a directory on its own disk.
//!
//! Nothing is stored. After a start, the upload loop finds it out again.

use std::collections::BTreeSet;
use std::time::Duration;

use metadata::{Image, NodeId};
use records::Offset;
use replication::Partition;

use super::state::MarkerState;
use super::{TieringJob, Tiers};
use crate::replicas::Replicas;
use crate::requests::CheckBucketMarker;

/// How long an iteration waits for the response of another node. The previous response stays in
/// force after that.
const MARKER_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

impl Replicas {
    /// Whether `node`, which may be this one, is known to have found the cluster's marker object in
    /// its bucket.
    pub(crate) fn marker_state_of(&self, node: NodeId) -> MarkerState {
        if node == self.node.id && self.downloads.bucket().is_none() {
            return MarkerState::Missing;
        }
        self.bucket_markers
            .lock()
            .get(&node)
            .copied()
            .unwrap_or(MarkerState::Unknown)
    }

    /// The followers of this node's tiered partitions whose last response was that they have
    /// another bucket, or none. They hold back local retention, also after they have stopped.
    #[must_use]
    pub fn followers_without_bucket(&self) -> BTreeSet<NodeId> {
        let markers = self.bucket_markers.lock();
        let missing = markers
            .iter()
            .filter(|(_, marker)| **marker == MarkerState::Missing);
        missing
            .map(|(node, _)| *node)
            .filter(|node| *node != self.node.id)
            .collect()
    }

    /// The offset below which a tiered partition's local segments may be deleted. That is the end
    /// of the uploaded records if all replicas have the same bucket. `None` if the metadata has no
    /// range in the bucket for the partition. `local_start` is the start of its local log.
    pub(crate) fn deletable_end(
        &self,
        partition: &Partition,
        local_start: Offset,
    ) -> Option<Offset> {
        let remote = partition.remote_log()?;
        let uploaded_end = Offset(remote.end);
        if self.is_bucket_shared(partition) {
            return Some(uploaded_end);
        }

        // A replica may be unable to read the uploads, so delete only what retention over both
        // tiers, or `DeleteRecords`, has removed.
        Some(Offset(remote.start).max(local_start).min(uploaded_end))
    }

    /// Whether this node and the other replicas of a partition use the same bucket, as shown by the
    /// cluster's marker object in it. Only then may uploaded records leave the local disks.
    fn is_bucket_shared(&self, partition: &Partition) -> bool {
        let image = self.node.image();
        let replicas = replicas_of(&image, partition);
        let is_file_bucket = self
            .downloads
            .bucket()
            .is_some_and(|bucket| bucket.url().starts_with("file:"));
        let is_confirmed_by_peer = replicas
            .iter()
            .any(|node| *node != self.node.id && self.marker_state_of(*node) == MarkerState::Found);

        let allows_deletion = |node: &NodeId| match self.marker_state_of(*node) {
            MarkerState::Found => true,
            MarkerState::Missing => false,
            // The disks must not fill because a node is down. But only another node can show that a
            // directory is not on this one's disk.
            MarkerState::Unknown => {
                !image.is_alive(*node) && (is_confirmed_by_peer || !is_file_bucket)
            }
        };
        self.marker_state_of(self.node.id) == MarkerState::Found
            && replicas.iter().all(allows_deletion)
    }
}

impl Tiers {
    /// Records whether this node has found the cluster's marker object in its bucket.
    pub(super) fn record_local_marker(&self, marker: MarkerState) {
        self.replicas
            .bucket_markers
            .lock()
            .insert(self.node().id, marker);
    }

    /// Requests from the live followers of the jobs' partitions whether their bucket has the
    /// cluster's marker object, and records the responses. Forgets those of nodes that no longer
    /// have such a replica.
    #[env::boxed]
    pub(super) async fn refresh_follower_markers(&self, jobs: &[TieringJob]) {
        let local_id = self.node().id;
        let image = self.node().image();
        let mut nodes: BTreeSet<NodeId> = BTreeSet::new();
        for job in jobs {
            nodes.extend(replicas_of(&image, &job.partition).iter().copied());
        }
        self.replicas
            .bucket_markers
            .lock()
            .retain(|node, _| *node == local_id || nodes.contains(node));

        let mut calls = Vec::new();
        for node in nodes {
            if node != local_id && image.is_alive(node) {
                calls.push(self.refresh_marker_of(node));
            }
        }
        futures_util::future::join_all(calls).await;
    }

    async fn refresh_marker_of(&self, node: NodeId) {
        if let Ok(marker) = self
            .node()
            .link()
            .call(node, &CheckBucketMarker, MARKER_CHECK_TIMEOUT)
            .await
        {
            self.replicas.bucket_markers.lock().insert(node, marker);
        }
    }
}

/// The nodes that have a replica of a partition.
fn replicas_of<'a>(image: &'a Image, partition: &Partition) -> &'a [NodeId] {
    let id = partition.id();
    let assignment = image
        .topic_by_id(id.topic_id)
        .and_then(|topic| topic.partition(id.index));
    assignment
        .map(|partition_image| &*partition_image.replicas)
        .unwrap_or_default()
}
