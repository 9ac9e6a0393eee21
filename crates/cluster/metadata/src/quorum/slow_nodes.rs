//! What the rest of the node tells the quorum about latencies, and asks it.

use std::sync::Arc;

use super::Quorum;
use crate::ids::NodeId;
use crate::latencies::Latencies;

impl Quorum {
    /// Whether the other nodes go on without this one, because one of its disks hangs. Its image
    /// may not say so.
    #[must_use]
    pub fn is_cut_off_by_hung_disk(&self) -> bool {
        let node = &self.inner.node;
        node.contact.is_lost() && node.is_hung(node.id)
    }

    /// Whether a node says that one of its disks hangs.
    #[must_use]
    pub fn reports_hung_disk(&self, node: NodeId) -> bool {
        self.inner.node.reports_hung_disk(node)
    }

    /// Returns when this node is not alone.
    #[env::boxed]
    pub async fn until_in_cluster(&self) {
        self.inner.node.until_in_cluster().await;
    }

    /// Adds a disk to the latencies of this node.
    pub fn monitor_disk(&self, disk: Arc<env::latency::DiskLatency>) {
        self.inner.node.latencies.disks.lock().push(disk);
    }

    /// Sets the latencies from which a node counts as slow.
    pub fn set_latency_limits(&self, limits: Latencies) {
        *self.inner.node.latencies.limits.lock() = limits;
    }

    /// Adds the reads that may wait for a disk to the latencies of this node.
    pub fn monitor_reads(&self, reads: Arc<env::latency::RunningOperations>) {
        self.inner.node.latencies.reads.get_or_init(|| reads);
    }

    /// The other end of a slow link, if that link makes this node count as slow.
    #[must_use]
    pub fn slow_link(&self) -> Option<NodeId> {
        let node = &self.inner.node;
        node.slow_link(node.contact.now()).map(|(peer, _)| peer)
    }

    /// The recent latencies of a node. An observer knows only those of the voters and its own.
    #[must_use]
    pub fn latencies_of(&self, node: NodeId) -> Option<Latencies> {
        self.inner.node.latencies_of(node)
    }
}
