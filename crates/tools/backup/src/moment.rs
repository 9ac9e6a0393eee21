//! Finds the ends that all partitions have at one moment.
//!
//! Every node holds its acknowledgements before any resumes. So the ends are a state that a power cut could leave. If they include
//! a record, they include all that was acknowledged or consumed before that record was written.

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
use crate::index::Key;
use crate::source::{Source, is_transient};

/// How long a node may take to answer `Resume` with its list of partitions. Producers are no longer paused during this wait.
const RESUMED_WITHIN: Duration = Duration::from_secs(5);

/// The offsets of all partitions at one point in time.
pub(crate) struct Moment {
    pub(crate) time_ms: i64,
    /// The metadata just after the moment. It covers everything that the records refer to.
    pub(crate) image: Arc<Image>,
    /// A partition is missing if its leader has changed, or has not answered in time.
    pub(crate) offsets: BTreeMap<Key, Range<i64>>,
    /// The durable topics that had records, and are missing from `image`.
    pub(crate) vanished: BTreeSet<String>,
}

impl Moment {
    /// Pauses the acknowledgements of all nodes, and collects the offsets of their partitions. The pause lasts about one round trip to
    /// the nodes, and at most `time_max`.
    pub(crate) async fn take(
        source: &Source<'_>,
        time_max: Duration,
    ) -> Result<Moment, BackupError> {
        let before = source.image().await?;
        // Only the nodes that answer now are paused, so that they do not wait for a node that hangs, or for a new connection.
        let nodes = source.hold_trims(true).await;
        let time_ms = source.now_ms();
        let reports = pause(source, nodes, time_max).await?;

        let image = source.image().await?;
        let mut moment =
            Moment { time_ms, image, offsets: BTreeMap::new(), vanished: BTreeSet::new() };
        moment.note_new_partitions(&before, &reports);
        moment.note_reports(&before, &reports);
        Ok(moment)
    }

    /// Enters the partitions that were created since `before` as empty, if their first leader has sent a report. A partition that is
    /// missing from that report had no records, because its leader had not heard of it yet.
    fn note_new_partitions(&mut self, before: &Image, reports: &Reports) {
        for topic in self.image.topics() {
            let count_before = before.topic_by_id(topic.id).map_or(0, |it| it.partitions.len());
            for (number, partition) in (0..).zip(&topic.partitions).skip(count_before) {
                if partition.leader_epoch.0 == 0
                    && partition.leader.is_some_and(|it| reports.contains_key(&it))
                {
                    self.offsets.insert((topic.id.0, number), 0..0);
                }
            }
        }
    }

    /// Enters the offsets that the leaders have reported, except for partitions whose leader epoch has changed or whose end is unknown.
    /// Adds durable topics that were deleted with records to `vanished`.
    fn note_reports(&mut self, before: &Image, reports: &Reports) {
        let mut unsure = Vec::new();
        for &PausedPartition { led, start, end } in reports.values().flatten() {
            let key = (led.topic.0, led.partition);
            let partition =
                self.image.topic_by_id(led.topic).and_then(|it| it.partition(led.partition));
            match (partition, end) {
                (Some(partition), Some(end)) if partition.leader_epoch.0 == led.leader_epoch => {
                    self.offsets.insert(key, start..end);
                }
                (Some(_), _) => unsure.push(key),
                (None, _) if end == Some(start) || !is_durable(before, led.topic) => {}
                (None, _) => {
                    let name = before.topic_by_id(led.topic).map(|it| it.name.to_string());
                    self.vanished.insert(name.unwrap_or_else(|| led.topic.0.to_string()));
                }
            }
        }
        for key in unsure {
            self.offsets.remove(&key);
        }
    }
}

/// Whether a topic has to outlast a restart. A transient queue may lose its messages at any time.
pub(crate) fn is_durable(image: &Image, topic: TopicId) -> bool {
    let queue = image.topology().queue_of(topic).filter(|it| it.owns_topic);
    queue.is_none_or(|it| it.declared.is_durable && it.declared.owner.is_none())
}

type Reports = BTreeMap<NodeId, Vec<PausedPartition>>;

/// Pauses all `nodes`, and then resumes them. Returns the reports of those that have confirmed both steps, and so were all paused at
/// the same time.
async fn pause(
    source: &Source<'_>,
    nodes: Vec<NodeId>,
    time_max: Duration,
) -> Result<Reports, BackupError> {
    let token = source.cluster.env().random.next_u64();
    let request = BackupRequest::Pause { token, time_max }.encode();
    let pausing = Vec::from_iter(
        nodes
            .iter()
            .map(|node| timeout(time_max / 2, source.at_node::<()>(*node, request.clone()))),
    );
    let paused = join_all(pausing).await;

    let request = BackupRequest::Resume(token).encode();
    let resuming = Vec::from_iter(
        nodes.iter().map(|node| timeout(RESUMED_WITHIN, source.at_node(*node, request.clone()))),
    );
    let resumed = join_all(resuming).await;

    let mut reports = Reports::new();
    for (node, answers) in nodes.into_iter().zip(paused.into_iter().zip(resumed)) {
        match answers {
            (Some(Ok(())), Some(Ok(report))) => drop(reports.insert(node, report)),
            (Some(Err(error)), _) if !is_transient(&error) => return Err(error),
            _ => {}
        }
    }
    Ok(reports)
}
