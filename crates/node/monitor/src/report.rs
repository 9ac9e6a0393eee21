//! What only one node knows: the offsets of the partitions that it leads, the groups that it
//! coordinates, and its disks.

use std::sync::Arc;
use std::time::Duration;

use broker::groups::{
    FetchOffsets, GroupReply, GroupRequest, GroupState, GroupSubscriptions, ListFilter, ListedGroup,
};
use broker::{Broker, Drivers, Image, LogDir, Node, TopicId};
use env::clock::{Deadline, timeout};
use serde::{Deserialize, Serialize};

/// Requests a node's report. The response is `None` if the process is ending.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetReport;
link::request!(GetReport, "monitor.report", Read, Background => Option<EncodedReport>);

/// A [`NodeReport`] in postcard. A large one takes too long to decode on a thread that serves
/// clients.
#[derive(Debug, Serialize, Deserialize)]
pub struct EncodedReport(bytes::Bytes);

impl EncodedReport {
    /// Decodes the report.
    #[must_use]
    pub fn decode(&self) -> Option<NodeReport> {
        postcard::from_bytes(&self.0).ok()
    }
}

/// A coordinator that lacks replicas responds late. The report goes on without that group's
/// offsets.
const GROUP_OFFSETS_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a report waits for the offsets of all groups together.
const ALL_GROUPS_TIMEOUT: Duration = Duration::from_secs(3);

/// The statistics of one node.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct NodeReport {
    pub(crate) topics: Vec<(TopicId, Vec<(i32, PartitionOffsets)>)>,
    pub(crate) groups: Vec<GroupStats>,
    pub(crate) has_incomplete_groups: bool,
    pub(crate) disks: Vec<DiskStats>,
}

/// The offsets and the size of a partition at its leader.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct PartitionOffsets {
    /// The log start offset.
    pub start: i64,
    /// The high watermark.
    pub end: i64,
    /// The size of the segments.
    pub bytes: u64,
    /// Whether some offsets may be no messages, but transaction markers, or aborted or delayed
    /// records.
    pub may_have_non_message_offsets: bool,
}

/// A group of any kind.
#[derive(Debug, Serialize, Deserialize)]
pub struct GroupStats {
    /// Its id.
    pub name: Arc<str>,
    /// `classic`, `consumer`, `share` or `streams`.
    pub kind: String,
    /// Kafka's name of its state.
    pub state: String,
    /// The number of its members.
    pub members: usize,
    /// The node that coordinates it.
    pub coordinator: i32,
    /// Its positions in each topic.
    pub topics: Vec<(Arc<str>, Vec<GroupPosition>)>,
    /// The sum of the known lags. The survey fills it in.
    pub lag: i64,
    /// What its members subscribe to. A report leaves it out.
    #[serde(skip)]
    pub interests: GroupSubscriptions,
}

/// The position of a group in a partition.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct GroupPosition {
    /// The partition.
    pub partition: i32,
    /// The committed offset, or the start of a queue.
    pub offset: i64,
    /// The number of messages that are left, if the leader has responded.
    pub lag: Option<i64>,
}

/// A log directory.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct DiskStats {
    /// Its path.
    pub path: String,
    /// The size of its file system.
    pub total_bytes: Option<u64>,
    /// The free space there.
    pub free_bytes: Option<u64>,
    /// The size of its segments.
    pub used_bytes: u64,
    /// Whether it rejects records for lack of space.
    pub is_full: bool,
    /// Why it has failed.
    pub error: Option<String>,
}

impl PartitionOffsets {
    /// The lag of a consumer at `offset`. Deleted records do not count.
    #[must_use]
    pub fn lag(&self, offset: i64) -> i64 {
        self.end.saturating_sub(offset.max(self.start)).max(0)
    }
}

impl NodeReport {
    /// Collects the statistics of this node: its disks, the partitions that it leads and the groups
    /// that it coordinates. `None` if the process is ending.
    #[env::boxed]
    pub async fn collect(broker: &Arc<Broker>) -> Option<NodeReport> {
        let broker_handle = broker.clone();
        let mut report = env::blocking(move || collect_storage_report(&broker_handle))
            .await
            .ok()?;
        (report.groups, report.has_incomplete_groups) = collect_groups(
            broker.local_node(),
            broker.drivers(),
            GroupDetail::Positions,
        )
        .await;
        Some(report)
    }

    /// Handles [`GetReport`]: collects this node's report, and encodes it.
    pub async fn collect_encoded(broker: Arc<Broker>) -> Option<EncodedReport> {
        let report = NodeReport::collect(&broker).await?;
        Some(EncodedReport(postcard::to_vec(&report).ok()?.into()))
    }
}

/// Collects the space of this node's log directories, and the offsets and sizes of the partitions
/// that it leads. The report has no groups yet.
fn collect_storage_report(broker: &Broker) -> NodeReport {
    let online_dirs = broker.log_dirs().online();
    let mut report = NodeReport {
        disks: online_dirs
            .iter()
            .map(|storage| disk_stats(&storage.dir))
            .collect(),
        ..NodeReport::default()
    };
    for topic in broker.topics() {
        let mut leader_partitions = Vec::new();
        for replica in topic.local_partitions() {
            let bytes = replica.known_size_bytes();
            if let Some(dir_index) = online_dirs
                .iter()
                .position(|storage| Arc::ptr_eq(storage, replica.storage()))
            {
                report.disks[dir_index].used_bytes += bytes;
            }
            if replica.is_leader() {
                let start = replica.log_start().0;
                let end = replica.high_watermark().0;
                leader_partitions.push((
                    replica.id().index,
                    PartitionOffsets {
                        start,
                        end: end.max(start),
                        bytes,
                        may_have_non_message_offsets:
                            broker::counting::may_have_non_message_offsets(&replica),
                    },
                ));
            }
        }
        if !leader_partitions.is_empty() {
            report.topics.push((topic.id, leader_partitions));
        }
    }

    report
        .disks
        .extend(broker.log_dirs().offline().iter().map(|dir| DiskStats {
            path: dir.path.display().to_string(),
            error: Some(dir.reason.clone()),
            ..DiskStats::default()
        }));
    report
}

/// The space and the state of a log directory. `used_bytes` starts at 0, and the caller adds its
/// replicas.
fn disk_stats(dir: &LogDir) -> DiskStats {
    let space = dir.space().ok();
    DiskStats {
        path: dir.path().display().to_string(),
        total_bytes: space.as_ref().map(|space| space.total),
        free_bytes: space.map(|space| space.available),
        used_bytes: 0,
        is_full: dir.is_full(),
        error: dir.fatal_error().map(ToString::to_string),
    }
}

/// What [`collect_groups`] reports about each group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupDetail {
    /// Its state and positions.
    Positions,
    /// Also what its members subscribe to.
    WithSubscriptions,
}

/// Collects the groups that this node coordinates, with their positions. Also returns whether some
/// groups or their offsets are missing because a coordinator was too slow or has failed. Only share
/// groups have their lag filled in; that of the others needs the leaders' offsets.
#[env::boxed]
pub async fn collect_groups(
    node: &Node,
    drivers: &Drivers,
    detail: GroupDetail,
) -> (Vec<GroupStats>, bool) {
    let image = node.image();
    let deadline = Deadline::after(ALL_GROUPS_TIMEOUT);
    let includes_subscriptions = detail == GroupDetail::WithSubscriptions;
    let filter = ListFilter {
        includes_subscriptions,
        ..ListFilter::default()
    };
    let (listed_groups, list_error) = drivers
        .groups
        .list_available(&filter, Some(ALL_GROUPS_TIMEOUT / 2))
        .await;
    let mut is_incomplete = list_error.is_some();

    let mut groups = Vec::new();
    for group in listed_groups {
        // After the deadline, a group gets its offsets only if they are ready at once.
        let offsets_timeout = if deadline.has_passed() {
            Duration::ZERO
        } else {
            GROUP_OFFSETS_TIMEOUT
        };
        let topics = timeout(offsets_timeout, group_positions(drivers, &image, &group))
            .await
            .flatten();
        is_incomplete |= topics.is_none();
        groups.push(GroupStats {
            name: group.group_id,
            kind: group.group_type.to_ascii_lowercase(),
            // The consumers of RocketMQ 5 do not change the state of their share group.
            state: match group.state {
                GroupState::Empty if group.members > 0 => GroupState::Stable,
                state => state,
            }
            .as_str()
            .to_owned(),
            members: group.members,
            coordinator: node.id.0,
            topics: topics.unwrap_or_default(),
            lag: 0,
            interests: group.subscriptions,
        });
        // Yields now and then, so that many groups do not starve the other tasks.
        tokio::task::consume_budget().await;
    }
    (groups, is_incomplete)
}

type PositionsByTopic = Vec<(Arc<str>, Vec<GroupPosition>)>;

/// A group's committed offsets by topic, or for a share group the start offsets of its partitions.
/// `None` if its coordinator fails.
async fn group_positions(
    drivers: &Drivers,
    image: &Image,
    group: &ListedGroup,
) -> Option<PositionsByTopic> {
    if group.group_type.eq_ignore_ascii_case("share") {
        return Box::pin(share_group_positions(drivers, image, &group.group_id)).await;
    }

    let request = FetchOffsets {
        group_id: group.group_id.to_string(),
        topics: None,
        require_stable: false,
        member: None,
    };

    let GroupReply::FetchOffsets(Ok(topics)) = drivers
        .groups
        .request(GroupRequest::FetchOffsets(request))
        .await
    else {
        return None;
    };

    let topics = topics.iter().map(|topic| {
        let positions = topic.partitions.iter().filter_map(|partition| {
            Some(GroupPosition {
                partition: partition.partition,
                offset: partition.offset.as_ref()?.offset.0,
                lag: None,
            })
        });
        (
            topic.topic.as_str().into(),
            positions.filter(|position| position.offset >= 0).collect(),
        )
    });
    Some(topics.collect())
}

/// The start offset and the lag of a share group in each of its partitions, by topic. Leaves out
/// deleted topics, and partitions without a start offset. `None` if its coordinator fails.
async fn share_group_positions(
    drivers: &Drivers,
    image: &Image,
    group: &str,
) -> Option<PositionsByTopic> {
    let queues = drivers.queues.describe_queues(group, None).await.ok()?;
    let by_topic = queues.chunk_by(|(left, _), (right, _)| left.id.topic == right.id.topic);
    let topics = by_topic.filter_map(|queues| {
        let (first_queue, _) = queues.first()?;
        let topic = image.topic_by_id(TopicId(uuid::Uuid::from_bytes(first_queue.id.topic)))?;
        let positions = queues.iter().filter_map(|(queue, lag)| {
            Some(GroupPosition {
                partition: queue.id.partition,
                offset: queue.start?.0,
                lag: *lag,
            })
        });
        Some((topic.name.clone(), positions.collect()))
    });
    Some(topics.collect())
}
