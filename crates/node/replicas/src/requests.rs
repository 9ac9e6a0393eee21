//! What nodes request from each other about their replicas.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use log::IoThrottle;
use metadata::balance::{DiskReport, DiskUsage};
use metadata::{NodeId, TopicId};
use records::Offset;
use replication::Partition;
use serde::{Deserialize, Serialize};

use crate::limits::COLD_READ_BYTES;
use crate::node::AwaitMetadata;
use crate::replicas::Replicas;
use crate::schema_gate::ExpireSubject;
use crate::throttle::{StopSignal, Throttle, UNLIMITED_RATE};

use crate::tiers::state::MarkerState;
use crate::topic_table::TopicRef;

/// How long another node may take to check a whole replica.
pub(crate) const REPLICA_CHECK_TIMEOUT: Duration = Duration::from_secs(6 * 3_600);

/// Requests the disk usage of a node.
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

/// Requests whether the node's bucket has the cluster's marker object, and so is the cluster's.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CheckBucketMarker;
link::request!(CheckBucketMarker, "replicas.bucket_marker", Read, Background => MarkerState);

/// The disk usage and the repair counts of a node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct NodeUsage {
    /// Its disks, and the sizes of its replicas if they were requested.
    pub usage: DiskReport,
    /// How many repairs the node has made. See [`crate::replicas::RepairStats`].
    pub repaired: u64,
    /// How many of its replicas are damaged now. See [`crate::replicas::RepairStats`].
    pub damaged: u64,
}

/// Throttles the check of a replica, and ends it when the replica's log is closed.
struct CheckThrottle<'a> {
    log: &'a log::Log,
    throttle: Throttle<'a>,
}

impl IoThrottle for CheckThrottle<'_> {
    fn continue_after(&self, bytes: u64) -> bool {
        !self.log.is_closed() && self.throttle.continue_after(bytes)
    }
}

impl Replicas {
    /// Registers the handlers for what other nodes, and this one, request about replicas over the
    /// link between nodes.
    pub fn register_handlers(self: &Arc<Self>) {
        let link = self.node.link();
        link.serve(self, async |replicas: Arc<Self>, request, _| {
            replicas.handle_epoch_end_offsets(request).await
        });
        link.serve(
            self,
            async |replicas: Arc<Self>, ExpireSubject(subject), _| {
                replicas.schema_gate.expire(&subject);
            },
        );
        link.serve(
            self,
            async |replicas: Arc<Self>, AwaitMetadata(version), _| {
                _ = replicas
                    .node
                    .applied_version
                    .subscribe()
                    .wait_for(|applied| *applied >= version)
                    .await;
            },
        );
        link.serve(
            self,
            async |replicas: Arc<Self>, request: ReportUsage, _| {
                env::blocking(move || replicas.handle_report_usage(&request))
                    .await
                    .ok()
            },
        );
        link.serve(
            self,
            async |replicas: Arc<Self>, request: ReadBatches, _| {
                let replica = replicas.local_replica(request.topic, request.partition)?;
                let offsets = Offset(request.from)..Offset(request.end);
                env::blocking(move || read_verified_batches(&replica, offsets))
                    .await
                    .ok()?
            },
        );
        link.serve(
            self,
            async |replicas: Arc<Self>, request: CheckReplica, _| {
                let replica = replicas.local_replica(request.topic, request.partition)?;
                env::blocking(move || replicas.verify_replica(&replica))
                    .await
                    .ok()?
            },
        );
        link.serve(self, async |replicas: Arc<Self>, CheckBucketMarker, _| {
            replicas.marker_state_of(replicas.node.id)
        });
        link.serve(self, |replicas, request, _| {
            std::future::ready(replicas.handle_free_records(request))
        });
        link.serve(self, |replicas, request, _| {
            replicas.handle_append_dead_letters(request)
        });
        link.serve(self, |replicas, request, _| {
            std::future::ready(replicas.handle_dead_letter_end_offset(&request))
        });
    }

    /// Requests the disk usage of a node and, with `with_sizes`, the sizes of its replicas. `None`
    /// if it does not respond in time.
    pub async fn fetch_disk_usage(
        self: &Arc<Self>,
        node: NodeId,
        with_sizes: bool,
        timeout: Duration,
    ) -> Option<NodeUsage> {
        self.node
            .link()
            .call(node, &ReportUsage { with_sizes }, timeout)
            .await
            .ok()?
    }

    /// Has `node` read its whole replica of a partition. Returns true if it responds that it found
    /// no damage.
    pub async fn verify_replica_on(
        self: &Arc<Self>,
        node: NodeId,
        topic: TopicId,
        partition: i32,
    ) -> bool {
        let request = CheckReplica { topic, partition };
        matches!(
            self.node
                .link()
                .call(node, &request, REPLICA_CHECK_TIMEOUT)
                .await,
            Ok(Some(_))
        )
    }

    fn local_replica(&self, topic: TopicId, partition: i32) -> Option<Arc<Partition>> {
        self.topics.topic(TopicRef::Id(topic))?.replica(partition)
    }

    /// The size in bytes of each non-empty replica on this node, by topic and partition index.
    fn replica_sizes(&self) -> Vec<(TopicId, Vec<(i32, u64)>)> {
        let mut sizes_by_topic = Vec::new();
        for topic in self.topics.topics() {
            let sizes = topic
                .local_partitions()
                .into_iter()
                .map(|replica| (replica.id().index, replica.size_bytes().unwrap_or(0)));
            let sizes = Vec::from_iter(sizes.filter(|(_, bytes)| *bytes > 0));
            if !sizes.is_empty() {
                sizes_by_topic.push((topic.id, sizes));
            }
        }
        sizes_by_topic
    }

    /// Describes this node's storage: the total and free space of each working log directory, how
    /// many replicas were repaired or are damaged, and on request the size of each replica.
    fn handle_report_usage(&self, request: &ReportUsage) -> NodeUsage {
        let disks = self
            .log_dirs
            .dirs()
            .filter(|dir| dir.fatal_error().is_none())
            .filter_map(|dir| {
                let space = dir.space().ok()?;
                Some(DiskUsage {
                    id: dir.identity().directory_id,
                    total: space.total,
                    free: space.available,
                })
            });
        let disks = disks.collect();
        let sizes = if request.with_sizes {
            self.replica_sizes()
        } else {
            Vec::new()
        };
        NodeUsage {
            usage: DiskReport {
                disks,
                replica_sizes: sizes,
            },
            repaired: self.repair_stats.repaired.load(Ordering::Relaxed),
            damaged: self.damaged_count(),
        }
    }

    /// Reads a whole local replica, and returns its log end offset if it is intact. `None` if it
    /// cannot be read or is damaged; damage is reported for repair.
    fn verify_replica(&self, replica: &Arc<Partition>) -> Option<i64> {
        let log = replica.log().ok()?;
        let stop = StopSignal::default();
        // Known damage makes the scan pointless.
        if damaged_ranges(&log).next().is_none() {
            let throttle = Throttle::new(
                &stop,
                &self.node.env,
                &replica.storage().dir,
                UNLIMITED_RATE,
            );
            log.scrub(&CheckThrottle {
                log: &log,
                throttle,
            })
            .ok()?;
        }

        if damaged_ranges(&log).next().is_some() {
            replica.report_damage();
            return None;
        }
        Some(log.log_end().0)
    }
}

/// The damaged ranges of a log that reach above its log start offset, so that a reader could still
/// ask for them.
pub(crate) fn damaged_ranges(log: &log::Log) -> impl Iterator<Item = log::DamagedRange> {
    log.damaged_ranges()
        .into_iter()
        .filter(|damage| damage.end_offset > damage.start_offset.max(log.log_start()))
}

/// Reads the first batches of `offsets`, with checksums verified, for the repair of another
/// replica. `None` if they cannot be read.
fn read_verified_batches(
    replica: &Arc<Partition>,
    offsets: std::ops::Range<Offset>,
) -> Option<Bytes> {
    match replica
        .log()
        .ok()?
        .read(offsets.start, offsets.end, COLD_READ_BYTES)
    {
        Ok(slice) => slice.load().ok(),
        Err(error) => {
            if error.is_damage() {
                replica.report_damage();
            }
            None
        }
    }
}
