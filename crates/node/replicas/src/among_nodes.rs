//! What nodes ask each other about their replicas, in postcard inside an Envelope request.
//!
//! The answers contain records, so only a node may ask. Release 4ae1dc5 knows none of these requests.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use log::Pace;
use metadata::balance::{DiskUse, Usage};
use metadata::{NodeId, TopicId};
use records::Offset;
use replication::Partition;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::limits::COLD_READ_BYTES;
use crate::pace::{Stop, Throttle};
use crate::replicas::Replicas;
use crate::topic_table::TopicRef;

/// A request begins with these bytes, and no other message does.
pub const PREFIX: &[u8] = b"\xff\xffnode1";

/// How long another node may take to check a whole replica.
pub(crate) const CHECKED_WITHIN: Duration = Duration::from_secs(6 * 3_600);

/// A request, with the type of its answer.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// A [`NodeUsage`].
    NodeUsage { with_sizes: bool },
    /// The first intact batches of a range of offsets, as `Option<Vec<u8>>`.
    Batches { topic: TopicId, partition: i32, from: i64, end: i64 },
    /// Checks a whole replica. Its log end if nothing is damaged, as `Option<i64>`.
    Check { topic: TopicId, partition: i32 },
    /// Whether the node's bucket is the cluster's, as a [`crate::tiers::notes::Marker`].
    Marker,
}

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
    /// Sends a request to a node, which may be this one. `None` if it does not answer `within` that time.
    pub(crate) async fn ask<T: DeserializeOwned>(
        self: &Arc<Self>,
        node: NodeId,
        request: Request,
        within: Duration,
    ) -> Option<T> {
        let message = postcard::to_extend(&(node, request), PREFIX.to_vec()).ok()?;
        let answer = if node == self.node.id {
            self.answer_node(&message).await?.into()
        } else {
            env::clock::timeout(within, self.node.quorum.ask(node, message, within)).await?.ok()?
        };
        postcard::from_bytes(&answer).ok()
    }

    /// Asks a node for its disk usage and, with `with_sizes`, the sizes of its replicas. `None` if it does not answer in time.
    pub async fn usage_of(
        self: &Arc<Self>,
        node: NodeId,
        with_sizes: bool,
        within: Duration,
    ) -> Option<NodeUsage> {
        self.ask(node, Request::NodeUsage { with_sizes }, within).await
    }

    /// Has `node` read its whole replica of a partition. Returns true if it answers that it found no damage.
    pub async fn is_intact(self: &Arc<Self>, node: NodeId, topic: TopicId, partition: i32) -> bool {
        let checked =
            self.ask::<Option<i64>>(node, Request::Check { topic, partition }, CHECKED_WITHIN);
        checked.await.flatten().is_some()
    }

    /// Answers a message that begins with [`PREFIX`]. `None` if it is malformed, or meant for another node.
    pub async fn answer_node(self: &Arc<Self>, message: &[u8]) -> Option<Vec<u8>> {
        let (node, request): (NodeId, Request) =
            postcard::from_bytes(message.strip_prefix(PREFIX)?).ok()?;
        if node != self.node.id {
            return None;
        }

        let replicas = self.clone();
        let answer = move || match request {
            Request::NodeUsage { with_sizes } => postcard::to_stdvec(&replicas.usage(with_sizes)),
            Request::Batches { topic, partition, from, end } => postcard::to_stdvec(
                &replicas
                    .replica(topic, partition)
                    .and_then(|it| batches(&it, Offset(from)..Offset(end))),
            ),
            Request::Check { topic, partition } => postcard::to_stdvec(
                &replicas.replica(topic, partition).and_then(|it| replicas.check(&it)),
            ),
            Request::Marker => postcard::to_stdvec(&replicas.marker_at(node)),
        };
        env::blocking(answer).await.ok()?.ok()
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
fn batches(replica: &Arc<Partition>, offsets: std::ops::Range<Offset>) -> Option<Vec<u8>> {
    match replica.log().ok()?.read(offsets.start, offsets.end, COLD_READ_BYTES, true) {
        Ok(slice) => Some(slice.load().ok()?.into()),
        Err(error) => {
            if error.is_damage() {
                replica.report_damage();
            }
            None
        }
    }
}
