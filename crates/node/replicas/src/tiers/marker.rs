//! Which nodes have found the cluster's marker in their bucket, and so how far a leader may free the disks.
//!
//! A follower deletes what its leader has deleted, and a new replica begins where its leader's log does. So the leader decides for all
//! replicas: it frees uploaded segments only while they share its bucket. Otherwise that bucket may be a directory on its own disk.
//!
//! Nothing is stored. After a start, the rounds find it out again.

use std::collections::BTreeSet;
use std::time::Duration;

use metadata::{Image, NodeId};
use records::Offset;
use replication::Partition;

use super::notes::Marker;
use super::{Job, Tiers};
use crate::replicas::Replicas;
use crate::requests::FindMarker;

/// How long a round waits for the answer of another node. The previous answer stays in force after that.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

impl Replicas {
    /// What `node`, which may be this one, is known to have found.
    pub(crate) fn marker_at(&self, node: NodeId) -> Marker {
        if node == self.node.id && self.downloads.bucket().is_none() {
            return Marker::Missing;
        }
        self.markers.lock().get(&node).copied().unwrap_or(Marker::Unknown)
    }

    /// The followers of this node's tiered partitions whose last answer was that they have another bucket, or none. They hold back
    /// local retention, also after they have stopped.
    #[must_use]
    pub fn followers_without_bucket(&self) -> BTreeSet<NodeId> {
        let markers = self.markers.lock();
        let missing = markers.iter().filter(|(_, marker)| **marker == Marker::Missing);
        missing.map(|(node, _)| *node).filter(|node| *node != self.node.id).collect()
    }

    /// The offset below which a partition's segments may be deleted, or `None` if the metadata has no range in the bucket for it.
    /// `local_start` is the start of its local log.
    pub(crate) fn deletable_end(
        &self,
        partition: &Partition,
        local_start: Offset,
    ) -> Option<Offset> {
        let remote = partition.remote()?;
        let uploaded_end = Offset(remote.end);
        if self.is_bucket_shared(partition) {
            return Some(uploaded_end);
        }

        // Only what retention over both tiers, or a trim, has removed.
        Some(Offset(remote.start).max(local_start).min(uploaded_end))
    }

    /// Whether this node and the other replicas of a partition have the cluster's bucket.
    fn is_bucket_shared(&self, partition: &Partition) -> bool {
        let image = self.node.image();
        let replicas = replicas_of(&image, partition);
        let is_directory = self.downloads.bucket().is_some_and(|it| it.url().starts_with("file:"));
        let has_witness = replicas
            .iter()
            .any(|node| *node != self.node.id && self.marker_at(*node) == Marker::Found);

        let agrees = |node: &NodeId| match self.marker_at(*node) {
            Marker::Found => true,
            Marker::Missing => false,
            // The disks must not fill because a node is down. But only another node can show that a directory is not on this one's disk.
            Marker::Unknown => !image.is_alive(*node) && (has_witness || !is_directory),
        };
        self.marker_at(self.node.id) == Marker::Found && replicas.iter().all(agrees)
    }
}

impl Tiers {
    /// Notes what this node has found in its own bucket.
    pub(super) fn note_marker(&self, marker: Marker) {
        self.replicas.markers.lock().insert(self.node().id, marker);
    }

    /// Asks the other replicas of the jobs' partitions what they have found. Forgets the answers of all other nodes.
    #[env::boxed]
    pub(super) async fn ask_for_markers(&self, jobs: &[Job]) {
        let own = self.node().id;
        let image = self.node().image();
        let mut nodes: BTreeSet<NodeId> = BTreeSet::new();
        for job in jobs {
            nodes.extend(replicas_of(&image, &job.partition).iter().copied());
        }
        self.replicas.markers.lock().retain(|node, _| *node == own || nodes.contains(node));

        let mut questions = Vec::new();
        for node in nodes {
            if node != own && image.is_alive(node) {
                questions.push(self.ask_for_marker(node));
            }
        }
        futures_util::future::join_all(questions).await;
    }

    async fn ask_for_marker(&self, node: NodeId) {
        if let Ok(marker) = self.node().link().call(node, &FindMarker, ANSWER_WITHIN).await {
            self.replicas.markers.lock().insert(node, marker);
        }
    }
}

/// The nodes that have a replica of a partition.
fn replicas_of<'a>(image: &'a Image, partition: &Partition) -> &'a [NodeId] {
    let id = partition.id();
    let known = image.topic_by_id(id.topic_id).and_then(|it| it.partition(id.index));
    known.map(|it| &*it.replicas).unwrap_or_default()
}
