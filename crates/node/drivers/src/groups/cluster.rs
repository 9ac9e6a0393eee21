//! Shows the topics and the settings of the cluster to managed groups.

use std::sync::Arc;
use std::time::Duration;

use coordinators::managed::{
    Assignor, AssignorTopicInfo, Cluster, GroupType, ManagedGroupConfig, Topics,
};
use metadata::{Image, Quorum, TopicId};
use records::LeaderEpoch;
use uuid::Uuid;

use config::{BrokerConfig, GroupSettingsTable, MigrationPolicy};

use crate::elections::{last_truncation_epoch, share_state_election_epoch};

/// The group coordinator's view of the cluster's metadata and settings.
#[derive(Debug)]
pub struct GroupCluster {
    pub(super) quorum: Quorum,
    settings: Arc<GroupSettingsTable>,
    assignors: Arc<[Assignor]>,
    migration: MigrationPolicy,
}

impl GroupCluster {
    pub(crate) fn new(
        quorum: Quorum,
        config: &BrokerConfig,
        settings: Arc<GroupSettingsTable>,
    ) -> GroupCluster {
        let names = config.group_consumer_assignors.iter();
        let assignors = names.filter_map(|name| Assignor::from_name(name)).collect();
        GroupCluster {
            quorum,
            settings,
            assignors,
            migration: config.group_consumer_migration,
        }
    }
}

impl Cluster for GroupCluster {
    fn acl_scope<'a>(&self, group_id: &'a str) -> Option<&'a str> {
        self.quorum
            .image()
            .policy()
            .acls()
            .longest_allowed_prefix(access::Resource::group(group_id))
    }

    fn topics(&self) -> Arc<dyn Topics> {
        Arc::new(ImageTopics(self.quorum.image()))
    }

    /// The settings that apply to a group of the given protocol: its timeouts, its size limit, its
    /// assignors, and whether it may convert from or to the classic protocol.
    fn group_config(&self, group_id: &str, kind: GroupType) -> ManagedGroupConfig {
        let settings = self.settings.for_group(group_id);
        let (member_settings, initial_delay) = match kind {
            GroupType::Consumer => (settings.consumer, Duration::ZERO),
            GroupType::Share => (settings.share, Duration::ZERO),
            GroupType::Streams => (settings.streams, settings.tasks.initial_rebalance_delay),
        };
        let to_usize = |value: u32| usize::try_from(value).unwrap_or(usize::MAX);
        ManagedGroupConfig {
            session_timeout: member_settings.session_timeout,
            heartbeat_interval: member_settings.heartbeat_interval,
            assignment_interval: member_settings.assignment_interval,
            initial_delay,
            size_max: to_usize(member_settings.size_max),
            assignors: self.assignors.clone(),
            allows_upgrade: self.migration.upgrade,
            allows_downgrade: self.migration.downgrade,
            standby_replicas: to_usize(settings.tasks.standby_replicas),
        }
    }
}

#[derive(Debug)]
struct ImageTopics(Arc<Image>);

impl Topics for ImageTopics {
    fn version(&self) -> u64 {
        self.0.version()
    }

    fn topic_info(&self, name: &str) -> Option<AssignorTopicInfo> {
        let topic = self.0.topic(name)?;
        let partitions = i32::try_from(topic.partitions.len()).ok()?;
        Some(AssignorTopicInfo {
            id: topic.id.0.into_bytes(),
            partitions,
        })
    }

    fn is_mirrored(&self, topic: &str) -> bool {
        self.0
            .topic(topic)
            .is_some_and(|topic| topic.mirror.is_some())
    }

    fn topic_name(&self, id: [u8; 16]) -> Option<Arc<str>> {
        Some(
            self.0
                .topic_by_id(TopicId(Uuid::from_bytes(id)))?
                .name
                .clone(),
        )
    }

    fn leader_epoch(&self, topic: &str, partition: i32) -> Option<LeaderEpoch> {
        Some(self.0.topic(topic)?.partition(partition)?.leader_epoch)
    }

    fn last_recovery_epoch(&self, topic: &str, partition: i32) -> LeaderEpoch {
        self.0.topic(topic).map_or(LeaderEpoch::ZERO, |topic| {
            last_truncation_epoch(&self.0, topic.id, partition)
        })
    }

    fn last_share_state_recovery_epoch(&self, group: &str) -> LeaderEpoch {
        share_state_election_epoch(&self.0, group)
    }

    /// Leaves out the broker's own topics, as clients do that match a pattern themselves.
    fn topic_names(&self) -> Box<dyn Iterator<Item = &str> + '_> {
        Box::new(
            self.0
                .topic_names()
                .filter(|name| !replicas::topics::is_internal(name)),
        )
    }
}
