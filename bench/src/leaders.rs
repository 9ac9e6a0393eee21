//! The leaders of a topic's partitions, and a connection to each of them.
//!
//! [`Leaders`] are looked up once, before a run. A partition that moves later is answered with an
//! error by its old leader, and that refuses the run.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};

use wire::messages::metadata::{MetadataRequest, MetadataRequestTopic};

use crate::BenchError;
use crate::topics::{Control, EARLIEST, LATEST, check_code};

/// A version that is not flexible and that Kafka 4 supports.
const METADATA: i16 = 7;

/// Where a partition is, according to one node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Placement {
    /// The address of its leader.
    pub leader: SocketAddr,
    /// The number of its replicas that are in sync.
    pub in_sync: usize,
}

impl Control {
    /// Where the partitions `0..partitions` are.
    ///
    /// # Errors
    /// If the topic does not exist, or one of the partitions has no leader.
    pub fn placements(
        &mut self,
        topic: &str,
        partitions: u32,
    ) -> Result<Vec<Placement>, BenchError> {
        let asked =
            MetadataRequestTopic { name: Some(topic.into()), ..MetadataRequestTopic::default() };
        let request = MetadataRequest {
            topics: Some(vec![asked]),
            allow_auto_topic_creation: false,
            ..MetadataRequest::default()
        };
        let response = self.exchange(&request, METADATA)?;

        let mut addresses = BTreeMap::new();
        for node in &response.brokers {
            let address = u16::try_from(node.port)
                .ok()
                .and_then(|port| (node.host.as_str(), port).to_socket_addrs().ok()?.next());
            addresses.extend(address.map(|address| (node.node_id, address)));
        }

        let mut found = BTreeMap::new();
        for described in &response.topics {
            check_code(described.error_code, || format!("metadata of {topic}"))?;
            for partition in &described.partitions {
                if let Some(leader) = addresses.get(&partition.leader_id) {
                    let in_sync = partition.isr_nodes.len();
                    let placement = Placement { leader: *leader, in_sync };
                    found.insert(partition.partition_index, placement);
                }
            }
        }

        (0..partitions.cast_signed())
            .map(|index| {
                found.get(&index).copied().ok_or_else(|| {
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
    control: Control,
    /// The partitions that it leads, in ascending order.
    partitions: Vec<u32>,
}

/// The part of a topic that belongs to one connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Share<'a> {
    /// The partitions that the connection's node leads.
    pub(crate) partitions: &'a [u32],
    /// The number of this connection among those to the same node, from 0.
    pub(crate) rank: usize,
    /// The number of connections to that node.
    pub(crate) ranks: usize,
}

impl Leaders {
    /// Asks the node at `address` for the leaders of the partitions `0..partitions`, and connects
    /// to them.
    pub(crate) fn find(
        address: SocketAddr,
        topic: &str,
        partitions: u32,
    ) -> Result<Self, BenchError> {
        let placements = Control::connect(address)?.placements(topic, partitions)?;
        let mut led: BTreeMap<SocketAddr, Vec<u32>> = BTreeMap::new();
        for (partition, placement) in (0..partitions).zip(placements) {
            led.entry(placement.leader).or_default().push(partition);
        }
        let node = |(address, partitions)| {
            Ok(Node { address, control: Control::connect(address)?, partitions })
        };
        let nodes = led.into_iter().map(node).collect::<Result<_, BenchError>>()?;
        Ok(Leaders { topic: topic.to_owned(), nodes })
    }

    /// The number of nodes that lead a partition.
    pub(crate) fn count(&self) -> usize {
        self.nodes.len()
    }

    /// The node for each of `connections`, which take turns.
    pub(crate) fn addresses(&self, connections: usize) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.address).cycle().take(connections).collect()
    }

    /// What belongs to a connection, if [`Leaders::addresses`] has chosen its node.
    pub(crate) fn share(&self, connection: usize, connections: usize) -> Share<'_> {
        let count = self.count().max(1);
        let node = connection % count;
        Share {
            partitions: self.nodes.get(node).map_or(&[], |node| &node.partitions),
            rank: connection / count,
            ranks: (connections - node).div_ceil(count),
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

    fn offsets(&mut self, timestamp: i64) -> Result<Vec<i64>, BenchError> {
        let mut found = BTreeMap::new();
        for node in &mut self.nodes {
            let offsets = node.control.offsets(&self.topic, &node.partitions, timestamp)?;
            found.extend(node.partitions.iter().copied().zip(offsets));
        }
        Ok(found.into_values().collect())
    }

    /// Reads batches of a partition; see [`Control::read_back`].
    pub(crate) fn read_back(&mut self, partition: u32, offset: i64) -> Result<u64, BenchError> {
        let leads = |node: &&mut Node| node.partitions.binary_search(&partition).is_ok();
        match self.nodes.iter_mut().find(leads) {
            Some(node) => node.control.read_back(&self.topic, partition, offset),
            None => Err(BenchError::Protocol(format!("partition {partition} has no leader"))),
        }
    }
}
