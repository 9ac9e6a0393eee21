//! What nodes request from each other about their replicas.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use log::Pace;
use metadata::balance::{DiskUse, Usage};
use metadata::{NodeId, TopicId};
use records::Offset;
use replication::Partition;
use serde::{Deserialize, Serialize};

use crate::limits::COLD_READ_BYTES;
use crate::node::AwaitMetadata;
use crate::pace::{Stop, Throttle};
use crate::replicas::Replicas;
use crate::schema_gate::ExpireSubject;

use crate::tiers::notes::Marker;
use crate::topic_table::TopicRef;

/// How long another node may take to check a whole replica.
pub(crate) const CHECKED_WITHIN: Duration = Duration::from_secs(6 * 3_600);

/// Asks a node for its disk usage.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ReportUsage {
    with_sizes: bool,
}
link::request!(ReportUsage, "replicas.usage", Read, Background => Option<NodeUsage>);

/// Reads the first intact batches of a range of offsets.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReadBatches {
    pub(crate) topic: TopicId,
    pub(crate) partition: i32,
    pub(crate) from: i64,
    pub(crate) end: i64,
}
link::request!(ReadBatches, "replicas.batches", Read, Background => Option<Bytes>);

/// Checks a whole replica. The response is its log end if nothing is damaged.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CheckReplica {
    pub(crate) topic: TopicId,
    pub(crate) partition: i32,
}
link::request!(CheckReplica, "replicas.check", Read, Background => Option<i64>);

/// Asks whether the node's bucket is the cluster's.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FindMarker;
link::request!(FindMarker, "replicas.bucket_marker", Read, Background => Marker);

/// The disk usage and the repair counts of a node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct NodeUsage {
    /// Its disks, and the sizes of its replicas if they were asked for.
    pub usage: Usage,
    /// How many repairs the node has made. See [`crate::replicas::RepairCounts`].
    pub repaired: u64,
    /// How many of its replicas are damaged now. See [`crate::replicas::RepairCounts`].
    pub damaged: u64,
}

/// Throttles the check of a replica, and ends it when the replica's log is closed.
struct WhileOpen<'a> {
    log: &'a log::Log,
    throttle: Throttle<'a>,
}

impl Pace for WhileOpen<'_> {
    fn spent(&self, bytes: u64) -> bool {
        !self.log.is_closed() && self.throttle.spent(bytes)
    }
}

impl Replicas {
    /// Begins to serve the requests of all nodes, including this one.
    pub fn serve(self: &Arc<Self>) {
        let link = self.node.link();
        link.serve(self, async |replicas: Arc<Self>, request, _| {
            replicas.ends_of_epochs(request).await
        });
        link.serve(self, async |replicas: Arc<Self>, ExpireSubject(subject), _| {
            replicas.schema_gate.expire(&subject);
        });
        link.serve(self, async |replicas: Arc<Self>, AwaitMetadata(version), _| {
            _ = replicas.node.applied.subscribe().wait_for(|applied| *applied >= version).await;
        });
        link.serve(self, async |replicas: Arc<Self>, ReportUsage { with_sizes }, _| {
            env::blocking(move || replicas.usage(with_sizes)).await.ok()
        });
        link.serve(self, async |replicas: Arc<Self>, request: ReadBatches, _| {
            let replica = replicas.replica(request.topic, request.partition)?;
            let offsets = Offset(request.from)..Offset(request.end);
            env::blocking(move || batches(&replica, offsets)).await.ok()?
        });
        link.serve(self, async |replicas: Arc<Self>, request: CheckReplica, _| {
            let replica = replicas.replica(request.topic, request.partition)?;
            env::blocking(move || replicas.check(&replica)).await.ok()?
        });
        link.serve(self, async |replicas: Arc<Self>, FindMarker, _| {
            replicas.marker_at(replicas.node.id)
        });
        link.serve(self, |replicas, request, _| {
            std::future::ready(replicas.queue_freeing(request))
        });
        link.serve(self, |replicas, letters, _| replicas.append_letters(letters));
        link.serve(self, |replicas, request, _| {
            std::future::ready(replicas.find_letters_end(&request))
        });
    }

    /// Asks a node for its disk usage and, with `with_sizes`, the sizes of its replicas. `None` if it does not answer in time.
    pub async fn usage_of(
        self: &Arc<Self>,
        node: NodeId,
        with_sizes: bool,
        within: Duration,
    ) -> Option<NodeUsage> {
        self.node.link().call(node, &ReportUsage { with_sizes }, within).await.ok()?
    }

    /// Has `node` read its whole replica of a partition. Returns true if it answers that it found no damage.
    pub async fn is_intact(self: &Arc<Self>, node: NodeId, topic: TopicId, partition: i32) -> bool {
        let request = CheckReplica { topic, partition };
        matches!(self.node.link().call(node, &request, CHECKED_WITHIN).await, Ok(Some(_)))
    }

    fn replica(&self, topic: TopicId, partition: i32) -> Option<Arc<Partition>> {
        self.topics.topic(TopicRef::Id(topic))?.replica(partition)
    }

    /// This node's working disks and its repair counts. With `with_sizes`, also the size of each non-empty replica.
    fn usage(&self, with_sizes: bool) -> NodeUsage {
        let disks = self.log_dirs.dirs().filter(|dir| dir.fenced().is_none()).filter_map(|dir| {
            let space = dir.space().ok()?;
            Some(DiskUse {
                id: dir.identity().directory_id,
                total: space.total,
                free: space.available,
            })
        });
        let sizes = self.topics.topics().into_iter().filter(|_| with_sizes).filter_map(|topic| {
            let sizes = topic
                .partitions()
                .into_iter()
                .map(|it| (it.id().index, it.size_bytes().unwrap_or(0)));
            Some((topic.id, Vec::from_iter(sizes.filter(|(_, bytes)| *bytes > 0))))
                .filter(|(_, sizes)| !sizes.is_empty())
        });
        NodeUsage {
            usage: Usage { disks: disks.collect(), sizes: sizes.collect() },
            repaired: self.mended.repaired.load(Ordering::Relaxed),
            damaged: self.damaged_count(),
        }
    }

    /// Reads a whole replica, and returns its log end offset if it is intact. Damage is reported for repair.
    fn check(&self, replica: &Arc<Partition>) -> Option<i64> {
        let log = replica.log().ok()?;
        let stop = Stop::default();
        if unreadable(&log).next().is_none() {
            let throttle = Throttle::new(&stop, &self.node.env, &replica.storage().dir, f64::MAX);
            log.scrub(&WhileOpen { log: &log, throttle }).ok()?;
        }

        if unreadable(&log).next().is_some() {
            replica.report_damage();
            return None;
        }
        Some(log.log_end().0)
    }
}

/// The damaged ranges of a log that reach above its log start offset, so that a reader could still ask for them.
pub(crate) fn unreadable(log: &log::Log) -> impl Iterator<Item = log::Damage> {
    log.damages().into_iter().filter(|damage| damage.end > damage.first.max(log.log_start()))
}

/// Reads the first batches of `offsets`, with checksums verified, for the repair of another replica. `None` if they cannot be read.
fn batches(replica: &Arc<Partition>, offsets: std::ops::Range<Offset>) -> Option<Bytes> {
    match replica.log().ok()?.read(offsets.start, offsets.end, COLD_READ_BYTES, true) {
        Ok(slice) => slice.load().ok(),
        Err(error) => {
            if error.is_damage() {
                replica.report_damage();
            }
            None
        }
    }
}
