//! The leaders of a topic's partitions, and a connection to each of them.
//!
//! [`Leaders`] are looked up once, before a run. A partition that moves later is answered with an
//! error by its old leader, and that refuses the run.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};

use wire::messages::metadata::{MetadataRequest, MetadataRequestTopic};

use crate::BenchError;
use crate::topics::{BlockingClient, EARLIEST, LATEST, check_error_code};

/// A version that is not flexible and that Kafka 4 supports.
const METADATA_VERSION: i16 = 7;

/// Where a partition is, according to one node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Placement {
    /// The address of its leader.
    pub leader: SocketAddr,
    /// The number of its replicas that are in sync.
    pub in_sync: usize,
}

impl BlockingClient {
    /// Requests the leader's address and the number of in-sync replicas of each of the partitions
    /// `0..partitions`.
    ///
    /// # Errors
    /// If the topic does not exist, or one of the partitions has no leader.
    pub fn placements(
        &mut self,
        topic: &str,
        partitions: u32,
    ) -> Result<Vec<Placement>, BenchError> {
        let requested_topic = MetadataRequestTopic {
            name: Some(topic.into()),
            ..MetadataRequestTopic::default()
        };
        let request = MetadataRequest {
            topics: Some(vec![requested_topic]),
            allow_auto_topic_creation: false,
            ..MetadataRequest::default()
        };
        let response = self.call(&request, METADATA_VERSION)?;

        let mut addresses = BTreeMap::new();
        for node in &response.brokers {
            let address = u16::try_from(node.port)
                .ok()
                .and_then(|port| (node.host.as_str(), port).to_socket_addrs().ok()?.next());
            addresses.extend(address.map(|address| (node.node_id, address)));
        }

        let mut placements = BTreeMap::new();
        for topic_metadata in &response.topics {
            check_error_code(topic_metadata.error_code, || format!("metadata of {topic}"))?;
            for partition in &topic_metadata.partitions {
                if let Some(leader) = addresses.get(&partition.leader_id) {
                    let in_sync = partition.isr_nodes.len();
                    let placement = Placement {
                        leader: *leader,
                        in_sync,
                    };
                    placements.insert(partition.partition_index, placement);
                }
            }
        }

        (0..partitions.cast_signed())
            .map(|index| {
                placements.get(&index).copied().ok_or_else(|| {
                    BenchError::Protocol(format!("partition {topic}-{index} has no leader"))
                })
            })
            .collect()
    }
}

/// The nodes that lead the partitions of a topic.
#[derive(Debug)]
pub(crate) struct Leaders {
    topic: String,
    nodes: Vec<Node>,
}

#[derive(Debug)]
struct Node {
    address: SocketAddr,
    control: BlockingClient,
    /// The partitions that it leads, in ascending order.
    partitions: Vec<u32>,
}

/// The part of a topic that belongs to one connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ConnectionAssignment<'a> {
    /// The partitions that the connection's node leads.
    pub(crate) partitions: &'a [u32],
    /// The number of this connection among those to the same node, from 0.
    pub(crate) connection_index: usize,
    /// The number of connections to that node.
    pub(crate) connection_count: usize,
}

impl Leaders {
    /// Asks the node at `address` for the leaders of the partitions `0..partitions`, and connects
    /// to them.
    pub(crate) fn find(
        address: SocketAddr,
        topic: &str,
        partitions: u32,
    ) -> Result<Self, BenchError> {
        let placements = BlockingClient::connect(address)?.placements(topic, partitions)?;
        let mut partitions_by_leader: BTreeMap<SocketAddr, Vec<u32>> = BTreeMap::new();
        for (partition, placement) in (0..partitions).zip(placements) {
            partitions_by_leader
                .entry(placement.leader)
                .or_default()
                .push(partition);
        }
        let node = |(address, partitions)| {
            Ok(Node {
                address,
                control: BlockingClient::connect(address)?,
                partitions,
            })
        };
        let nodes = partitions_by_leader
            .into_iter()
            .map(node)
            .collect::<Result<_, BenchError>>()?;
        Ok(Leaders {
            topic: topic.to_owned(),
            nodes,
        })
    }

    /// The number of nodes that lead a partition.
    pub(crate) fn count(&self) -> usize {
        self.nodes.len()
    }

    /// The leader's address for each of `connections`, assigned round-robin.
    pub(crate) fn addresses(&self, connections: usize) -> Vec<SocketAddr> {
        self.nodes
            .iter()
            .map(|node| node.address)
            .cycle()
            .take(connections)
            .collect()
    }

    /// The partitions of the leader that [`Leaders::addresses`] gives to connection number
    /// `connection` of `connections`, and its index among that leader's connections.
    pub(crate) fn assignment_of(
        &self,
        connection: usize,
        connections: usize,
    ) -> ConnectionAssignment<'_> {
        let leader_count = self.count().max(1);
        let leader_index = connection % leader_count;
        ConnectionAssignment {
            partitions: self
                .nodes
                .get(leader_index)
                .map_or(&[], |leader_index| &leader_index.partitions),
            connection_index: connection / leader_count,
            connection_count: (connections - leader_index).div_ceil(leader_count),
        }
    }

    /// The high watermarks of all partitions.
    pub(crate) fn high_watermarks(&mut self) -> Result<Vec<i64>, BenchError> {
        self.offsets(LATEST)
    }

    /// The log start offsets of all partitions.
    pub(crate) fn log_starts(&mut self) -> Result<Vec<i64>, BenchError> {
        self.offsets(EARLIEST)
    }

    /// Sends ListOffsets for `timestamp` to each leader. Returns the offsets in the order of the
    /// partitions.
    fn offsets(&mut self, timestamp: i64) -> Result<Vec<i64>, BenchError> {
        let mut offset_by_partition = BTreeMap::new();
        for node in &mut self.nodes {
            let offsets = node
                .control
                .list_offsets(&self.topic, &node.partitions, timestamp)?;
            offset_by_partition.extend(node.partitions.iter().copied().zip(offsets));
        }
        Ok(offset_by_partition.into_values().collect())
    }

    /// Reads batches of a partition; see [`BlockingClient::read_back`].
    pub(crate) fn read_back(&mut self, partition: u32, offset: i64) -> Result<u64, BenchError> {
        let leads = |node: &&mut Node| node.partitions.binary_search(&partition).is_ok();
        match self.nodes.iter_mut().find(leads) {
            Some(node) => node.control.read_back(&self.topic, partition, offset),
            None => Err(BenchError::Protocol(format!(
                "partition {partition} has no leader"
            ))),
        }
    }
}
