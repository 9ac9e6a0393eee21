//! What only one node knows: the offsets of the partitions that it leads, the groups that it coordinates, and its
//! disks.

use std::sync::Arc;
use std::time::Duration;

use broker::groups::{
    FetchOffsets, GroupReply, GroupRequest, GroupState, GroupSubscriptions, ListFilter, ListedGroup,
};
use broker::{Broker, Drivers, Image, LogDir, Node, TopicId};
use env::clock::{Deadline, timeout};
use serde::{Deserialize, Serialize};

/// Asks a node for its report. The response is `None` if the process is ending.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetReport;
link::request!(GetReport, "monitor.report", Read, Background => Option<EncodedReport>);

/// A [`Report`] in postcard. A large one takes too long to decode on a thread that serves clients.
#[derive(Debug, Serialize, Deserialize)]
pub struct EncodedReport(bytes::Bytes);

impl EncodedReport {
    /// Decodes the report.
    #[must_use]
    pub fn decode(&self) -> Option<Report> {
        postcard::from_bytes(&self.0).ok()
    }
}

/// A coordinator that lacks replicas answers late. The report goes on without that group's offsets.
const GROUP_WAIT: Duration = Duration::from_millis(500);

/// How long a report waits for the offsets of all groups together.
const GROUPS_WAIT: Duration = Duration::from_secs(3);

/// The figures of one node.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Report {
    pub(crate) topics: Vec<(TopicId, Vec<(i32, Extent)>)>,
    pub(crate) groups: Vec<Group>,
    pub(crate) lacks_groups: bool,
    pub(crate) disks: Vec<Disk>,
}

/// The offsets and the size of a partition at its leader.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Extent {
    /// The log start offset.
    pub start: i64,
    /// The high watermark.
    pub end: i64,
    /// The size of the segments.
    pub bytes: u64,
    /// Whether some offsets may be no messages.
    pub has_bookkeeping: bool,
}

/// A group of any kind.
#[derive(Debug, Serialize, Deserialize)]
pub struct Group {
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
    pub topics: Vec<(Arc<str>, Vec<Position>)>,
    /// The sum of the known lags. The survey fills it in.
    pub lag: i64,
    /// What its members subscribe to. A report leaves it out.
    #[serde(skip)]
    pub interests: GroupSubscriptions,
}

/// The position of a group in a partition.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Position {
    /// The partition.
    pub partition: i32,
    /// The committed offset, or the start of a queue.
    pub offset: i64,
    /// The number of messages that are left, if the leader has answered.
    pub lag: Option<i64>,
}

/// A log directory.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Disk {
    /// Its path.
    pub path: String,
    /// The size of its file system.
    pub total_bytes: Option<u64>,
    /// The room that is left there.
    pub free_bytes: Option<u64>,
    /// The size of its segments.
    pub used_bytes: u64,
    /// Whether it refuses records for lack of room.
    pub is_full: bool,
    /// Why it has failed.
    pub error: Option<String>,
}

impl Extent {
    /// The lag of a consumer at `offset`. Deleted records do not count.
    #[must_use]
    pub fn lag(&self, offset: i64) -> i64 {
        self.end.saturating_sub(offset.max(self.start)).max(0)
    }
}

impl Report {
    /// Collects the figures of this node. `None` if the process is ending.
    #[env::boxed]
    pub async fn of(broker: &Arc<Broker>) -> Option<Report> {
        let walking = broker.clone();
        let mut report = env::blocking(move || partitions(&walking)).await.ok()?;
        (report.groups, report.lacks_groups) =
            groups(broker.member(), broker.drivers(), false).await;
        Some(report)
    }

    /// The response to [`GetReport`].
    pub async fn encoded(broker: Arc<Broker>) -> Option<EncodedReport> {
        let report = Report::of(&broker).await?;
        Some(EncodedReport(postcard::to_stdvec(&report).ok()?.into()))
    }
}

/// A report with this node's disks and the partitions that it leads, and without groups.
fn partitions(broker: &Broker) -> Report {
    let online = broker.log_dirs().online();
    let mut report =
        Report { disks: online.iter().map(|it| disk(&it.dir)).collect(), ..Report::default() };
    for topic in broker.topics() {
        let mut led = Vec::new();
        for replica in topic.partitions() {
            let bytes = replica.known_size_bytes();
            if let Some(at) = online.iter().position(|it| Arc::ptr_eq(it, replica.storage())) {
                report.disks[at].used_bytes += bytes;
            }
            if replica.is_leader() {
                let start = replica.log_start().0;
                let end = replica.high_watermark().0;
                led.push((
                    replica.id().index,
                    Extent {
                        start,
                        end: end.max(start),
                        bytes,
                        has_bookkeeping: broker::counting::has_bookkeeping(&replica),
                    },
                ));
            }
        }
        if !led.is_empty() {
            report.topics.push((topic.id, led));
        }
    }

    report.disks.extend(broker.log_dirs().offline().iter().map(|dir| Disk {
        path: dir.path.display().to_string(),
        error: Some(dir.reason.clone()),
        ..Disk::default()
    }));
    report
}

fn disk(dir: &LogDir) -> Disk {
    let space = dir.space().ok();
    Disk {
        path: dir.path().display().to_string(),
        total_bytes: space.as_ref().map(|it| it.total),
        free_bytes: space.map(|it| it.available),
        used_bytes: 0,
        is_full: dir.is_full(),
        error: dir.fenced().map(ToString::to_string),
    }
}

/// The groups that this node coordinates, and whether some groups or their offsets are missing. Only share groups have their lag filled
/// in; the survey computes the others. `has_interests` adds what the members subscribe to.
#[env::boxed]
pub async fn groups(node: &Node, drivers: &Drivers, has_interests: bool) -> (Vec<Group>, bool) {
    let image = node.image();
    let until = Deadline::after(GROUPS_WAIT);
    let filter = ListFilter { has_interests, ..ListFilter::default() };
    let (listed, failure) = drivers.groups.list_available(&filter, Some(GROUPS_WAIT / 2)).await;
    let mut lacks_some = failure.is_some();

    let mut groups = Vec::new();
    for group in listed {
        let wait = if until.has_passed() { Duration::ZERO } else { GROUP_WAIT };
        let topics = timeout(wait, positions(drivers, &image, &group)).await.flatten();
        lacks_some |= topics.is_none();
        groups.push(Group {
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
            interests: group.interests,
        });
        tokio::task::consume_budget().await;
    }
    (groups, lacks_some)
}

type Positions = Vec<(Arc<str>, Vec<Position>)>;

/// A group's committed offsets by topic, or the start offsets of its queues for a share group. `None` if its coordinator fails.
async fn positions(drivers: &Drivers, image: &Image, group: &ListedGroup) -> Option<Positions> {
    if group.group_type.eq_ignore_ascii_case("share") {
        return Box::pin(queue_positions(drivers, image, &group.group_id)).await;
    }

    let all = FetchOffsets {
        group_id: group.group_id.to_string(),
        topics: None,
        require_stable: false,
        member: None,
    };

    let GroupReply::FetchOffsets(Ok(topics)) =
        drivers.groups.request(GroupRequest::FetchOffsets(all)).await
    else {
        return None;
    };

    let topics = topics.iter().map(|topic| {
        let positions = topic.partitions.iter().filter_map(|it| {
            Some(Position {
                partition: it.partition,
                offset: it.offset.as_ref()?.offset.0,
                lag: None,
            })
        });
        (topic.topic.as_str().into(), positions.filter(|it| it.offset >= 0).collect())
    });
    Some(topics.collect())
}

/// The start offset and the lag of each queue of a share group, by topic.
async fn queue_positions(drivers: &Drivers, image: &Image, group: &str) -> Option<Positions> {
    let queues = drivers.queues.describe_queues(group, None).await.ok()?;
    let topics = queues.chunk_by(|a, b| a.0.id.topic == b.0.id.topic).filter_map(|queues| {
        let topic =
            image.topic_by_id(TopicId(uuid::Uuid::from_bytes(queues.first()?.0.id.topic)))?;
        let positions = queues.iter().filter_map(|(queue, lag)| {
            Some(Position { partition: queue.id.partition, offset: queue.start?.0, lag: *lag })
        });
        Some((topic.name.clone(), positions.collect()))
    });
    Some(topics.collect())
}
