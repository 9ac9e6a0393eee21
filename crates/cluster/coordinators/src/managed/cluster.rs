//! What managed groups need to know about the cluster. The driver answers from memory.

use super::kind::GroupType;
use crate::limits;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

/// The source of topics and settings.
pub trait Cluster: Debug + Send + Sync {
    /// The topics as they are now.
    fn topics(&self) -> Arc<dyn Topics>;

    /// The settings of a group.
    fn group_config(&self, group_id: &str, kind: GroupType) -> ManagedGroupConfig;

    /// The prefix of the group ids that share a limit with this group, because one ACL allows them
    /// all: [`access::Acls::longest_allowed_prefix`].
    fn acl_scope<'a>(&self, _group_id: &'a str) -> Option<&'a str> {
        None
    }
}

/// An immutable snapshot of all topics.
pub trait Topics: Debug + Send + Sync {
    /// Snapshots with the same version have the same topics.
    fn version(&self) -> u64;

    /// A topic by name.
    fn topic_info(&self, name: &str) -> Option<AssignorTopicInfo>;

    /// The name of a topic.
    fn topic_name(&self, id: [u8; 16]) -> Option<Arc<str>>;

    /// The leader epoch that a partition is in.
    fn leader_epoch(&self, _topic: &str, _partition: i32) -> Option<records::LeaderEpoch> {
        None
    }

    /// Whether a topic belongs to a mirror. Its groups have their members elsewhere, so their
    /// offsets do not expire.
    fn is_mirrored(&self, _topic: &str) -> bool {
        false
    }

    /// The leader epoch of the last recovery in which a partition may have lost its newest records;
    /// zero if there was none.
    fn last_recovery_epoch(&self, _topic: &str, _partition: i32) -> records::LeaderEpoch {
        records::LeaderEpoch::ZERO
    }

    /// Like [`Topics::last_recovery_epoch`], for the partition that stores a share group's queues.
    fn last_share_state_recovery_epoch(&self, _group: &str) -> records::LeaderEpoch {
        records::LeaderEpoch::ZERO
    }

    /// The names that a regular expression may match.
    fn topic_names(&self) -> Box<dyn Iterator<Item = &str> + '_>;
}

/// What an assignor knows about a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AssignorTopicInfo {
    /// Its id.
    pub id: [u8; 16],
    /// The number of its partitions.
    pub partitions: i32,
}

/// The settings of one managed group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManagedGroupConfig {
    /// A member is removed after this time without a heartbeat.
    pub session_timeout: Duration,
    /// The time between the heartbeats of a member that waits for nothing.
    pub heartbeat_interval: Duration,
    /// The shortest time between two runs of the assignor.
    pub assignment_interval: Duration,
    /// How long the first assignment of an empty group waits for more members.
    pub initial_delay: Duration,
    /// The largest number of members.
    pub size_max: usize,
    /// The assignors that consumers may ask for. The first is the default.
    pub assignors: Arc<[Assignor]>,
    /// Whether a classic group with members may become a consumer group.
    pub allows_upgrade: bool,
    /// Whether a consumer group with members may become a classic group.
    pub allows_downgrade: bool,
    /// Standby copies of each stateful task.
    pub standby_replicas: usize,
}

impl Default for ManagedGroupConfig {
    /// Kafka's defaults for a consumer group.
    fn default() -> Self {
        Self {
            session_timeout: Duration::from_secs(45),
            heartbeat_interval: Duration::from_secs(5),
            assignment_interval: Duration::from_secs(1),
            initial_delay: Duration::ZERO,
            size_max: limits::MANAGED_SIZE_MAX,
            assignors: [Assignor::Uniform, Assignor::Range].into(),
            allows_upgrade: true,
            allows_downgrade: true,
            standby_replicas: 0,
        }
    }
}

/// The cluster as one transition of one group sees it.
pub(crate) struct ClusterView {
    pub(crate) topics: Arc<dyn Topics>,
    pub(crate) group_config: ManagedGroupConfig,
}

impl ClusterView {
    pub(crate) fn for_group(cluster: &dyn Cluster, group_id: &str, kind: GroupType) -> Self {
        Self {
            topics: cluster.topics(),
            group_config: cluster.group_config(group_id, kind),
        }
    }
}

/// A cluster without topics and with default settings.
#[derive(Debug)]
pub(crate) struct NoTopics;

impl Cluster for NoTopics {
    fn topics(&self) -> Arc<dyn Topics> {
        Arc::new(Self)
    }

    fn group_config(&self, _: &str, _: GroupType) -> ManagedGroupConfig {
        ManagedGroupConfig::default()
    }
}

impl Topics for NoTopics {
    fn version(&self) -> u64 {
        0
    }

    fn topic_info(&self, _: &str) -> Option<AssignorTopicInfo> {
        None
    }

    fn topic_name(&self, _: [u8; 16]) -> Option<Arc<str>> {
        None
    }

    fn topic_names(&self) -> Box<dyn Iterator<Item = &str> + '_> {
        Box::new(std::iter::empty())
    }
}

/// The existing topics that a group reads.
pub(super) type TopicInfos = BTreeMap<Arc<str>, AssignorTopicInfo>;

/// What targets depend on, besides the members.
#[derive(Debug)]
pub(super) struct AssignorInputs {
    pub(super) topics_version: u64,
    pub(super) topic_infos: TopicInfos,
    pub(super) group_config: ManagedGroupConfig,
}

/// An assignor of consumer groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Assignor {
    /// Gives all members about the same number of partitions, and moves few.
    Uniform,
    /// Gives a member the same partition numbers of all topics of equal size.
    Range,
}

impl Assignor {
    /// The assignor with this name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Uniform, Self::Range]
            .into_iter()
            .find(|assignor| assignor.name() == name)
    }

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }
}
