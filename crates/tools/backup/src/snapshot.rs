//! Takes a consistent snapshot of the end offsets of all partitions.
//!
//! Every node holds its acknowledgements before any resumes. So the ends are a state that a power
//! cut could leave. If they include a record, they include all that was acknowledged or consumed
//! before that record was written.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use broker::pauses::PausedPartition;
use env::clock::timeout;
use futures_util::future::join_all;
use gateway::BackupRequest;
use gateway::admin::AdminRequest;
use metadata::{Image, NodeId, TopicId};

use crate::error::BackupError;
use crate::index::PartitionKey;
use crate::source::{ClusterClient, Trimming, is_transient};

/// How long a node may take to respond to `Resume` with its list of partitions. Producers are no
/// longer paused during this wait.
const RESUME_TIMEOUT: Duration = Duration::from_secs(5);

/// The offsets of all partitions at one point in time.
pub(crate) struct OffsetSnapshot {
    pub(crate) time_ms: i64,
    /// The metadata just after the snapshot. It covers everything that the records refer to.
    pub(crate) image: Arc<Image>,
    /// A partition is missing if its leader has changed, or has not responded in time.
    pub(crate) offsets: BTreeMap<PartitionKey, Range<i64>>,
    /// The durable topics that had records, and are missing from `image`.
    pub(crate) deleted_topics: BTreeSet<String>,
}

impl OffsetSnapshot {
    /// Takes a consistent snapshot of the offsets of all partitions, by pausing the
    /// acknowledgements of all nodes at once. The pause lasts about one round trip to the nodes,
    /// and at most `max_pause`.
    pub(crate) async fn take(
        client: &ClusterClient<'_>,
        max_pause: Duration,
    ) -> Result<OffsetSnapshot, BackupError> {
        let image_before = client.fetch_image().await?;
        // Only the nodes that respond now are paused, so that they do not wait for a node that
        // hangs, or for a new connection.
        let nodes = client.set_trimming(Trimming::Suspended).await;
        let time_ms = client.now_ms();
        let reports = pause_and_collect_offsets(client, nodes, max_pause).await?;

        let image = client.fetch_image().await?;
        let mut snapshot = OffsetSnapshot {
            time_ms,
            image,
            offsets: BTreeMap::new(),
            deleted_topics: BTreeSet::new(),
        };
        snapshot.record_new_partitions(&image_before, &reports);
        snapshot.record_reported_offsets(&image_before, &reports);
        Ok(snapshot)
    }

    /// Adds the partitions that were created since `image_before` to the snapshot, as empty.
    /// `reports` has the offsets that each node reported while it was paused.
    ///
    /// This applies only to a partition whose first leader has reported. If that report omits the
    /// partition, the leader did not know it yet, so it had no records. Reported offsets overwrite
    /// these entries later.
    fn record_new_partitions(&mut self, image_before: &Image, reports: &OffsetReports) {
        for topic in self.image.topics() {
            let count_before = image_before
                .topic_by_id(topic.id)
                .map_or(0, |topic| topic.partitions.len());
            for (partition_index, partition) in (0..).zip(&topic.partitions).skip(count_before) {
                if partition.leader_epoch.0 == 0
                    && partition
                        .leader
                        .is_some_and(|leader| reports.contains_key(&leader))
                {
                    self.offsets.insert((topic.id.0, partition_index), 0..0);
                }
            }
        }
    }

    /// Adds the offsets that the leaders reported during the pause to the snapshot. Leaves out a
    /// partition whose leader epoch has changed since, or whose end offset is unknown.
    ///
    /// A durable topic that had records and is now deleted goes into `deleted_topics`.
    /// `image_before` is the metadata from before the pause.
    fn record_reported_offsets(&mut self, image_before: &Image, reports: &OffsetReports) {
        let mut uncertain_keys = Vec::new();
        for &PausedPartition {
            leader_partition,
            start,
            end,
        } in reports.values().flatten()
        {
            let key = (leader_partition.topic.0, leader_partition.partition);
            let partition = self
                .image
                .topic_by_id(leader_partition.topic)
                .and_then(|topic| topic.partition(leader_partition.partition));
            match (partition, end) {
                (Some(partition), Some(end))
                    if partition.leader_epoch.0 == leader_partition.leader_epoch =>
                {
                    self.offsets.insert(key, start..end);
                }
                (Some(_), _) => uncertain_keys.push(key),
                // The topic was deleted, but it was empty or transient, so the backup loses
                // nothing.
                (None, _)
                    if end == Some(start) || !is_durable(image_before, leader_partition.topic) => {}
                (None, _) => {
                    let name = image_before
                        .topic_by_id(leader_partition.topic)
                        .map(|topic| topic.name.to_string());
                    self.deleted_topics
                        .insert(name.unwrap_or_else(|| leader_partition.topic.0.to_string()));
                }
            }
        }
        // Another report, or the default for new partitions, may have given these partitions an
        // entry.
        for key in uncertain_keys {
            self.offsets.remove(&key);
        }
    }
}

/// Whether a topic has to outlast a restart. A transient queue may lose its messages at any time.
pub(crate) fn is_durable(image: &Image, topic: TopicId) -> bool {
    let queue = image
        .topology()
        .queue_of(topic)
        .filter(|queue| queue.owns_topic);
    queue.is_none_or(|queue| queue.declaration.is_durable && queue.declaration.owner.is_none())
}

type OffsetReports = BTreeMap<NodeId, Vec<PausedPartition>>;

/// Pauses the produce acknowledgements on all `nodes`, and then resumes them. Returns the partition
/// offsets of the nodes that confirmed both steps, and so were all paused at the same time.
async fn pause_and_collect_offsets(
    client: &ClusterClient<'_>,
    nodes: Vec<NodeId>,
    max_pause: Duration,
) -> Result<OffsetReports, BackupError> {
    let token = client.cluster.env().random.next_u64();
    let request = BackupRequest::Pause {
        token,
        time_max: max_pause,
    }
    .encode();
    // A node resumes by itself after `max_pause`. Waiting only half of that leaves time to send
    // `Resume`.
    let pause_calls = Vec::from_iter(nodes.iter().map(|node| {
        timeout(
            max_pause / 2,
            client.call_node::<()>(*node, request.clone()),
        )
    }));
    let pause_responses = join_all(pause_calls).await;

    let request = BackupRequest::Resume(token).encode();
    let resume_calls = Vec::from_iter(
        nodes
            .iter()
            .map(|node| timeout(RESUME_TIMEOUT, client.call_node(*node, request.clone()))),
    );
    let resume_responses = join_all(resume_calls).await;

    let mut reports = OffsetReports::new();
    for (node, responses) in nodes
        .into_iter()
        .zip(pause_responses.into_iter().zip(resume_responses))
    {
        match responses {
            (Some(Ok(())), Some(Ok(report))) => drop(reports.insert(node, report)),
            (Some(Err(error)), _) if !is_transient(&error) => return Err(error),
            // The partitions of this node are missing from the snapshot, and the caller can retry.
            _ => {}
        }
    }
    Ok(reports)
}
