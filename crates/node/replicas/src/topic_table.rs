//! The topics that this broker serves, by name and by id, for every request.
//!
//! The table joins the metadata image with the partitions of this node. Only [`crate::apply`]
//! changes it, in the order of the metadata. The lock is held for a map look-up and never across
//! I/O.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use metadata::TopicId;
use parking_lot::RwLock;
use replication::Partition;

use crate::error::PartitionError;
use config::TopicConfig;

/// How a request names a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TopicRef<'a> {
    /// By its name.
    Name(&'a str),
    /// By its id.
    Id(TopicId),
}

/// All topics of the cluster, with the partitions that this broker has.
#[derive(Debug, Default)]
pub struct TopicTable {
    maps: RwLock<TopicMaps>,
    /// See [`TopicTable::may_demand_schemas`].
    may_demand_schemas: AtomicBool,
}

#[derive(Debug, Default)]
struct TopicMaps {
    by_name: HashMap<Arc<str>, Arc<Topic>>,
    by_id: HashMap<TopicId, Arc<Topic>>,
}

/// One topic.
#[derive(Debug)]
pub struct Topic {
    /// Its id.
    pub id: TopicId,
    /// Its name.
    pub name: Arc<str>,
    /// Whether it belongs to the broker and not to a user.
    pub internal: bool,
    config: ArcSwap<TopicConfig>,
    /// Whether the settings of its logs have changed since the last log maintenance, so that closed
    /// logs have to be looked at.
    needs_maintenance: AtomicBool,
    partitions: ArcSwap<Vec<ReplicaLocation>>,
}

/// Where this broker has a partition.
#[derive(Clone, Debug)]
pub(crate) enum ReplicaLocation {
    /// It has a replica, as leader or follower.
    Local(Arc<Partition>),
    /// It has a replica in a log directory that could not be opened.
    Offline,
    /// Only other brokers have replicas.
    Elsewhere,
}

impl ReplicaLocation {
    pub(crate) fn partition(&self) -> Option<&Arc<Partition>> {
        match self {
            ReplicaLocation::Local(partition) => Some(partition),
            ReplicaLocation::Offline | ReplicaLocation::Elsewhere => None,
        }
    }
}

impl TopicTable {
    /// The topic, if there is one.
    #[must_use]
    pub fn topic(&self, topic: TopicRef<'_>) -> Option<Arc<Topic>> {
        let maps = self.maps.read();
        match topic {
            TopicRef::Name(name) => maps.by_name.get(name).cloned(),
            TopicRef::Id(id) => maps.by_id.get(&id).cloned(),
        }
    }

    /// Every topic, in no order.
    #[must_use]
    pub fn topics(&self) -> Vec<Arc<Topic>> {
        self.maps.read().by_id.values().cloned().collect()
    }

    /// Whether any topic has required a check of schemas or MQTT keys since the start. Until then,
    /// a producer pays nothing for that check.
    #[must_use]
    pub fn may_demand_schemas(&self) -> bool {
        self.may_demand_schemas.load(Ordering::Acquire)
    }

    /// Switches the producers' schema check on if `config` needs it. To be called before a topic
    /// gets these settings.
    pub(crate) fn enable_schema_check_for_topic(&self, config: &TopicConfig) {
        self.may_demand_schemas.fetch_or(
            config.requires_key_schema || config.requires_value_schema,
            Ordering::AcqRel,
        );
    }

    /// Switches the producers' schema check on if the broker's MQTT rules need it. To be called
    /// before the broker gets these settings.
    pub(crate) fn enable_schema_check_for_broker(&self, config: &config::BrokerConfig) {
        self.may_demand_schemas.fetch_or(
            crate::mqtt_key_check::is_check_needed(config),
            Ordering::AcqRel,
        );
    }

    pub(crate) fn insert(&self, topic: Arc<Topic>) {
        self.enable_schema_check_for_topic(&topic.config());
        let mut maps = self.maps.write();
        maps.by_id.insert(topic.id, topic.clone());
        maps.by_name.insert(topic.name.clone(), topic);
    }

    /// Removes the topic with this id from the table, and returns it.
    pub(crate) fn remove(&self, id: TopicId) -> Option<Arc<Topic>> {
        let mut maps = self.maps.write();
        let topic = maps.by_id.remove(&id)?;
        // A new topic may have taken the name meanwhile.
        if maps
            .by_name
            .get(&topic.name)
            .is_some_and(|topic_with_name| topic_with_name.id == id)
        {
            maps.by_name.remove(&topic.name);
        }
        Some(topic)
    }
}

impl Topic {
    /// Creates the broker's view of a topic. `partitions` says for each partition index whether
    /// this broker has a replica.
    pub(crate) fn new(
        id: TopicId,
        name: Arc<str>,
        internal: bool,
        config: TopicConfig,
        partitions: Vec<ReplicaLocation>,
    ) -> Topic {
        let config = ArcSwap::from_pointee(config);
        let partitions = ArcSwap::from_pointee(partitions);
        Topic {
            id,
            name,
            internal,
            config,
            needs_maintenance: AtomicBool::new(false),
            partitions,
        }
    }

    /// The partition with this index, if this broker leads it. Otherwise the error says why it
    /// cannot serve the partition.
    pub fn leader_partition(&self, index: i32) -> Result<Arc<Partition>, PartitionError> {
        let partitions = self.partitions.load();
        match usize::try_from(index)
            .ok()
            .and_then(|index| partitions.get(index))
        {
            Some(ReplicaLocation::Local(partition)) if partition.is_leader() => {
                Ok(partition.clone())
            }
            Some(ReplicaLocation::Local(_) | ReplicaLocation::Elsewhere) => {
                Err(PartitionError::NotLeader)
            }
            Some(ReplicaLocation::Offline) => Err(PartitionError::Offline),
            None => Err(PartitionError::UnknownPartition),
        }
    }

    /// This broker's replica of a partition, as leader or follower.
    #[must_use]
    pub fn replica(&self, index: i32) -> Option<Arc<Partition>> {
        let partitions = self.partitions.load();
        partitions
            .get(usize::try_from(index).ok()?)?
            .partition()
            .cloned()
    }

    /// Every partition of which this broker has a replica, by index.
    #[must_use]
    pub fn local_partitions(&self) -> Vec<Arc<Partition>> {
        self.partitions
            .load()
            .iter()
            .filter_map(ReplicaLocation::partition)
            .cloned()
            .collect()
    }

    /// Where each partition is.
    pub(crate) fn locations(&self) -> Vec<ReplicaLocation> {
        self.partitions.load().as_ref().clone()
    }

    /// How many partitions the topic has.
    #[must_use]
    pub fn partition_count(&self) -> usize {
        self.partitions.load().len()
    }

    /// The topic's settings as they are now.
    #[must_use]
    pub fn config(&self) -> Arc<TopicConfig> {
        self.config.load_full()
    }

    /// Applies new settings to the topic and its local partitions, and marks it for log maintenance
    /// if the log settings have changed. `replication_factor` gives the number of replicas of a
    /// partition.
    pub(crate) fn set_config(
        &self,
        config: TopicConfig,
        replication_factor: impl Fn(i32) -> usize,
    ) {
        let has_log_config_changed = self.config().log != config.log;
        let log_config = Arc::new(config.log.clone());
        for partition in self.local_partitions() {
            partition.set_config(log_config.clone());
            partition.set_min_in_sync(config.min_in_sync(replication_factor(partition.id().index)));
            partition.set_sync_replicas(config.sync_replicas);
            partition.set_unclean_election_allowed(config.unclean_leader_election_enable);
            partition.set_delays_delivery(config.delivery_delay);
        }

        self.config.store(Arc::new(config));
        if has_log_config_changed {
            // Set after the new settings are stored, so that log maintenance sees them.
            self.needs_maintenance.store(true, Ordering::Release);
        }
    }

    /// Whether log maintenance has to apply changed settings to its logs.
    pub(crate) fn needs_maintenance(&self) -> bool {
        self.needs_maintenance.load(Ordering::Acquire)
    }

    /// Returns whether log maintenance has to apply changed settings to its logs, and resets that.
    pub(crate) fn take_needs_maintenance(&self) -> bool {
        self.needs_maintenance.swap(false, Ordering::AcqRel)
    }

    pub(crate) fn set_locations(&self, partitions: Vec<ReplicaLocation>) {
        self.partitions.store(Arc::new(partitions));
    }
}
