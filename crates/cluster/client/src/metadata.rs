//! Cluster metadata: brokers, topics and the leaders of partitions.
//!
//! Plain values, made from a Metadata response. Sentinel values of the protocol become `Option`.

use std::fmt;
use std::sync::Arc;

use records::LeaderEpoch;
use uuid::Uuid;
use wire::ErrorCode;
use wire::messages::metadata::{
    MetadataResponse, MetadataResponsePartition, MetadataResponseTopic,
};

/// A partition, identified by topic and number.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct TopicPartition {
    /// Name of the topic.
    pub topic: Arc<str>,
    /// Number of the partition.
    pub partition: i32,
}

impl TopicPartition {
    /// Partition `partition` of `topic`.
    #[must_use]
    pub fn new(topic: impl Into<Arc<str>>, partition: i32) -> Self {
        TopicPartition {
            topic: topic.into(),
            partition,
        }
    }
}

impl fmt::Display for TopicPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.partition)
    }
}

/// A broker and its address.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Broker {
    /// Node id.
    pub id: i32,
    /// Host name or IP address.
    pub host: String,
    /// Port.
    pub port: i32,
    /// Rack, if the broker has one.
    pub rack: Option<String>,
}

impl Broker {
    /// `host:port`, with an IPv6 address in brackets.
    #[must_use]
    pub fn address(&self) -> String {
        if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }
}

/// The brokers of a cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ClusterInfo {
    /// Cluster id.
    pub cluster_id: Option<String>,
    /// Node id of the broker that takes administrative requests.
    pub controller: Option<i32>,
    /// Live brokers, sorted by id.
    pub brokers: Vec<Broker>,
}

/// A topic and its partitions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Topic {
    /// Name of the topic.
    pub name: Arc<str>,
    /// Topic id, if the cluster has topic ids.
    pub id: Option<Uuid>,
    /// Whether the topic holds the cluster's own state.
    pub is_internal: bool,
    /// Partitions, sorted by number.
    pub partitions: Vec<Partition>,
}

/// A partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Partition {
    /// Number of the partition.
    pub id: i32,
    /// Node id of the leader, if there is one.
    pub leader: Option<i32>,
    /// Leader epoch, if known.
    pub leader_epoch: Option<LeaderEpoch>,
    /// Node ids of the replicas, the preferred leader first.
    pub replicas: Vec<i32>,
    /// Node ids of the in-sync replicas.
    pub isr: Vec<i32>,
    /// Node ids of the offline replicas.
    pub offline: Vec<i32>,
}

impl Topic {
    /// The partition with this number.
    #[must_use]
    pub fn partition(&self, id: i32) -> Option<&Partition> {
        // Numbers start at 0 and have no gaps.
        self.partitions
            .get(usize::try_from(id).ok()?)
            .filter(|partition| partition.id == id)
    }

    /// Converts a topic of a Metadata response, with its partitions sorted by index. Fails with the
    /// topic's error code.
    pub(crate) fn from_wire(wire: &MetadataResponseTopic) -> Result<Topic, ErrorCode> {
        ErrorCode::from_wire(wire.error_code).ok()?;
        let mut partitions: Vec<_> = wire.partitions.iter().map(Partition::from_wire).collect();
        partitions.sort_by_key(|partition| partition.id);
        Ok(Topic {
            name: wire.name.as_deref().unwrap_or_default().into(),
            id: Some(wire.topic_id).filter(|id| !id.is_nil()),
            is_internal: wire.is_internal,
            partitions,
        })
    }
}

impl Partition {
    /// Converts a partition of a Metadata response. Kafka's -1 for no leader or an unknown epoch
    /// becomes `None`.
    fn from_wire(wire: &MetadataResponsePartition) -> Partition {
        Partition {
            id: wire.partition_index,
            leader: Some(wire.leader_id).filter(|id| *id >= 0),
            leader_epoch: Some(LeaderEpoch(wire.leader_epoch)).filter(|epoch| epoch.0 >= 0),
            replicas: wire.replica_nodes.clone(),
            isr: wire.isr_nodes.clone(),
            offline: wire.offline_replicas.clone(),
        }
    }
}

impl ClusterInfo {
    /// Extracts the cluster's id, its controller and its brokers, sorted by id, from a Metadata
    /// response.
    pub(crate) fn from_wire(wire: &MetadataResponse) -> ClusterInfo {
        let mut brokers: Vec<_> = wire
            .brokers
            .iter()
            .map(|broker| Broker {
                id: broker.node_id,
                host: broker.host.to_string(),
                port: broker.port,
                rack: broker.rack.as_ref().map(ToString::to_string),
            })
            .collect();
        brokers.sort_by_key(|broker| broker.id);
        ClusterInfo {
            cluster_id: wire.cluster_id.as_ref().map(ToString::to_string),
            controller: Some(wire.controller_id).filter(|id| *id >= 0),
            brokers,
        }
    }
}
