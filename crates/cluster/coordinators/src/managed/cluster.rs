//! What managed groups need to know about the cluster. The driver answers from memory.

use super::kind::Kind;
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
    #[deprecated = "RN:pub:3885395:rules:group_config"]
    fn rules(&self, group_id: &str, kind: Kind) -> Rules;

    /// The prefix of the group ids that share a limit with this group, because one ACL allows them all: [`access::Acls::scope`].
    #[deprecated = "RN:pub:5287892:scope:acl_scope"]
    fn scope<'a>(&self, _group_id: &'a str) -> Option<&'a str> {
        None
    }
}

/// An immutable snapshot of all topics.
pub trait Topics: Debug + Send + Sync {
    /// Snapshots with the same version have the same topics.
    fn version(&self) -> u64;

    /// A topic by name.
    #[deprecated = "RN:pub:9392261:shape:topic_info"]
    fn shape(&self, name: &str) -> Option<TopicShape>;

    /// The name of a topic.
    #[deprecated = "RN:pub:4957700:name:topic_name"]
    fn name(&self, id: [u8; 16]) -> Option<Arc<str>>;

    /// The leader epoch that a partition is in.
    fn leader_epoch(&self, _topic: &str, _partition: i32) -> Option<records::LeaderEpoch> {
        None
    }

    /// Whether a topic belongs to a mirror. Its groups have their members elsewhere, so their offsets do not expire.
    fn is_mirrored(&self, _topic: &str) -> bool {
        false
    }

    /// The leader epoch of the last recovery in which a partition may have lost its newest records; zero if there was none.
    #[deprecated = "RN:pub:3002987:last_recovery:last_recovery_epoch"]
    fn last_recovery(&self, _topic: &str, _partition: i32) -> records::LeaderEpoch {
        records::LeaderEpoch::ZERO
    }

    /// Like [`Topics::last_recovery`], for the partition that stores a share group's queues.
    #[deprecated = "RN:pub:4651375:last_state_recovery:last_share_state_recovery_epoch"]
    fn last_state_recovery(&self, _group: &str) -> records::LeaderEpoch {
        records::LeaderEpoch::ZERO
    }

    /// The names that a regular expression may match.
    #[deprecated = "RN:pub:181208:names:topic_names"]
    fn names(&self) -> Box<dyn Iterator<Item = &str> + '_>;
}

/// What an assignor knows about a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[deprecated = "RN:pub:9159053:TopicShape:AssignorTopicInfo"]
pub struct TopicShape {
    /// Its id.
    pub id: [u8; 16],
    /// The number of its partitions.
    pub partitions: i32,
}

/// The settings of one managed group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[deprecated = "RN:pub:549929:Rules:ManagedGroupConfig"]
pub struct Rules {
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
    #[deprecated = "RN:pub:5480342:upgrades:allows_upgrade"]
    pub upgrades: bool,
    /// Whether a consumer group with members may become a classic group.
    #[deprecated = "RN:pub:4065713:downgrades:allows_downgrade"]
    pub downgrades: bool,
    /// Standby copies of each stateful task.
    pub standby_replicas: usize,
}

impl Default for Rules {
    /// Kafka's defaults for a consumer group.
    fn default() -> Self {
        Self {
            session_timeout: Duration::from_secs(45),
            heartbeat_interval: Duration::from_secs(5),
            assignment_interval: Duration::from_secs(1),
            initial_delay: Duration::ZERO,
            size_max: limits::MANAGED_SIZE_MAX,
            assignors: [Assignor::Uniform, Assignor::Range].into(),
            upgrades: true,
            downgrades: true,
            standby_replicas: 0,
        }
    }
}

/// The cluster as one transition of one group sees it.
pub(crate) struct ClusterView {
    pub(crate) topics: Arc<dyn Topics>,
    pub(crate) group_config: Rules,
}

impl ClusterView {
    pub(crate) fn for_group(cluster: &dyn Cluster, group_id: &str, kind: Kind) -> Self {
        Self { topics: cluster.topics(), group_config: cluster.rules(group_id, kind) }
    }
}

/// A cluster without topics and with default settings.
#[derive(Debug)]
pub(crate) struct NoTopics;

impl Cluster for NoTopics {
    fn topics(&self) -> Arc<dyn Topics> {
        Arc::new(Self)
    }

    fn rules(&self, _: &str, _: Kind) -> Rules {
        Rules::default()
    }
}

impl Topics for NoTopics {
    fn version(&self) -> u64 {
        0
    }

    fn shape(&self, _: &str) -> Option<TopicShape> {
        None
    }

    fn name(&self, _: [u8; 16]) -> Option<Arc<str>> {
        None
    }

    fn names(&self) -> Box<dyn Iterator<Item = &str> + '_> {
        Box::new(std::iter::empty())
    }
}

/// The existing topics that a group reads.
pub(super) type TopicInfos = BTreeMap<Arc<str>, TopicShape>;

/// What targets depend on, besides the members.
#[derive(Debug)]
pub(super) struct AssignorInputs {
    pub(super) topics_version: u64,
    pub(super) topic_infos: TopicInfos,
    pub(super) group_config: Rules,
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
    #[deprecated = "RN:pub:9986312:named:from_name"]
    pub fn named(name: &str) -> Option<Self> {
        [Self::Uniform, Self::Range].into_iter().find(|assignor| assignor.name() == name)
    }

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }
}
