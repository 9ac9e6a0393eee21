//! Placement of the replicas of new partitions.
//!
//! Leaders rotate through the live brokers, starting with the one that leads the fewest. The
//! followers of a partition are the next brokers after the leader, at a distance that grows with
//! every full round, so that the same brokers do not always share partitions. A rack gets a second
//! replica of a partition only once every rack has one.
//!
//! A broker that is down or leaving gets a replica only if there are too few live ones, and never
//! leads. Its replica catches up once it is back.

use std::collections::{BTreeMap, BTreeSet};

use env::Random;

use crate::controller_error::ControllerError;
use crate::ids::NodeId;
use crate::image::Image;
use crate::node_list::NodeList;

/// Assigns the replicas of `count` new partitions round-robin and rack-aware, and adds them to
/// `loads`. Each returned list has the leader first.
///
/// Brokers that are fenced or leaving get a replica only if there are too few live ones.
pub(crate) fn assign_replicas(
    image: &Image,
    count: usize,
    replication_factor: i16,
    loads: &mut BrokerLoads,
    random: &dyn Random,
) -> Result<Vec<NodeList>, ControllerError> {
    let ring = rack_alternated_brokers(image);
    let replica_count = usize::try_from(replication_factor).unwrap_or(0);
    if replica_count == 0 {
        return Err(ControllerError::InvalidReplicationFactor {
            reason: "Replication factor must be larger than 0, or -1 to use the default value."
                .to_owned(),
        });
    }

    if ring.is_empty() && image.brokers().next().is_some() {
        return Err(ControllerError::InvalidReplicationFactor {
            reason: format!(
                "Unable to replicate the partition {replica_count} time(s): All brokers are currently \
                 fenced."
            ),
        });
    }

    let fenced: Vec<NodeId> = image
        .brokers()
        .map(|broker| broker.id)
        .filter(|node| !image.accepts_replicas(*node))
        .collect();
    let registered_count = ring.len() + fenced.len();

    if replica_count > registered_count {
        return Err(ControllerError::InvalidReplicationFactor {
            reason: format!(
                "Unable to replicate the partition {replica_count} time(s): The target replication \
                 factor of {replica_count} cannot be reached because only {registered_count} broker(s) are \
                 registered."
            ),
        });
    }

    let racks: BTreeSet<&str> = ring.iter().map(|candidate| candidate.rack).collect();
    let random_start = random_below(random, ring.len());
    // Start with the broker that leads the fewest partitions; the random start breaks ties.
    let start = (random_start..random_start + ring.len())
        .min_by_key(|position| {
            ring.get(position % ring.len())
                .map(|candidate| loads.leader_count(candidate.node))
        })
        .unwrap_or(random_start);
    let first_shift = random_below(random, ring.len());
    let candidate = |position: usize| ring.get(position % ring.len());
    let assignments = (0..count).map(|partition| {
        let leader = start + partition;
        let shift = first_shift + partition / ring.len();
        let followers = ring.len() - 1;
        // The leader first, then every other broker once, starting at the shifted position.
        let order = std::iter::once(leader)
            .chain((0..followers).map(|step| leader + 1 + (shift + step) % followers.max(1)));
        let live = pick_rack_aware(order.filter_map(candidate), replica_count, racks.len());
        let missing = replica_count - live.len();
        let fenced_replicas = fenced
            .iter()
            .cycle()
            .skip(partition % fenced.len().max(1))
            .take(missing);
        live.iter().chain(fenced_replicas).copied().collect()
    });
    let assignments: Vec<NodeList> = assignments.collect();
    assignments.iter().for_each(|replicas| loads.add(replicas));
    Ok(assignments)
}

/// Picks `replica_count` brokers from `order`, the earliest first. A rack is used again only once
/// all `rack_count` racks have been used.
fn pick_rack_aware<'a>(
    order: impl Iterator<Item = &'a Candidate<'a>>,
    replica_count: usize,
    rack_count: usize,
) -> NodeList {
    let mut remaining: Vec<&Candidate<'_>> = order.collect();
    let mut chosen = Vec::with_capacity(replica_count);
    let mut used_racks = BTreeSet::new();
    while chosen.len() < replica_count && !remaining.is_empty() {
        if used_racks.len() == rack_count {
            used_racks.clear();
        }
        let next = remaining
            .iter()
            .position(|candidate| !used_racks.contains(candidate.rack))
            .unwrap_or(0);
        let candidate = remaining.remove(next);
        used_racks.insert(candidate.rack);
        chosen.push(candidate.node);
    }
    chosen.into_iter().collect()
}

/// Returns the live broker that is best for another replica of a partition: in the rack with the
/// fewest of them, and with the fewest replicas of all partitions.
pub(crate) fn best_broker_for_replica(
    image: &Image,
    replicas: &[NodeId],
    loads: &BrokerLoads,
) -> Option<NodeId> {
    let rack = |node: NodeId| image.broker(node).and_then(|broker| broker.rack.as_deref());
    let candidates = image
        .brokers()
        .filter(|broker| image.accepts_replicas(broker.id) && !replicas.contains(&broker.id));
    let best = candidates.min_by_key(|broker| {
        let in_same_rack = replicas
            .iter()
            .filter(|node| rack(**node) == broker.rack.as_deref())
            .count();
        (in_same_rack, loads.replicas(broker.id))
    });
    best.map(|broker| broker.id)
}

/// How many partitions each broker has, and how many it is the preferred leader of. A list sorted
/// by node, because there are few brokers and every partition is counted.
#[derive(Debug, Default)]
pub(crate) struct BrokerLoads(Vec<BrokerLoad>);

#[derive(Debug)]
struct BrokerLoad {
    node: NodeId,
    replicas: usize,
    leader_count: usize,
}

impl BrokerLoads {
    pub(crate) fn of(image: &Image) -> BrokerLoads {
        let mut loads = BrokerLoads::default();
        for topic in image.topics_by_id() {
            topic
                .partitions
                .iter()
                .for_each(|partition| loads.add(&partition.replicas));
        }
        loads
    }

    /// The loads that decide where new partitions go. A single broker gets all of them, so nothing
    /// is counted.
    pub(crate) fn for_placement(image: &Image) -> BrokerLoads {
        if image.brokers().nth(1).is_some() {
            BrokerLoads::of(image)
        } else {
            BrokerLoads::default()
        }
    }

    fn find(&self, node: NodeId) -> Result<usize, usize> {
        self.0.binary_search_by_key(&node, |load| load.node)
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    /// Counts the replicas of one partition, and the first of them as its preferred leader.
    pub(crate) fn add(&mut self, replicas: &[NodeId]) {
        for (position, node) in replicas.iter().enumerate() {
            let leader_count = usize::from(position == 0);
            match self.find(*node) {
                Ok(index) => {
                    self.0[index].replicas += 1;
                    self.0[index].leader_count += leader_count;
                }
                Err(index) => {
                    self.0.insert(
                        index,
                        BrokerLoad {
                            node: *node,
                            replicas: 1,
                            leader_count,
                        },
                    );
                }
            }
        }
    }

    /// Takes back what [`BrokerLoads::add`] counted.
    pub(crate) fn remove(&mut self, replicas: &[NodeId]) {
        for (position, node) in replicas.iter().enumerate() {
            if let Ok(index) = self.find(*node) {
                self.0[index].replicas -= 1;
                self.0[index].leader_count -= usize::from(position == 0);
            }
        }
    }

    pub(crate) fn replicas(&self, node: NodeId) -> usize {
        self.find(node).map_or(0, |index| self.0[index].replicas)
    }

    /// The number of partitions that have `node` as their preferred leader.
    pub(crate) fn leader_count(&self, node: NodeId) -> usize {
        self.find(node)
            .map_or(0, |index| self.0[index].leader_count)
    }
}

struct Candidate<'a> {
    node: NodeId,
    rack: &'a str,
}

/// The live brokers, alternating between racks.
fn rack_alternated_brokers(image: &Image) -> Vec<Candidate<'_>> {
    let mut racks: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
    for broker in image
        .brokers()
        .filter(|broker| image.accepts_replicas(broker.id))
    {
        racks
            .entry(broker.rack.as_deref().unwrap_or_default())
            .or_default()
            .push(broker.id);
    }

    let longest = racks.values().map(Vec::len).max().unwrap_or(0);
    (0..longest)
        .flat_map(|position| {
            racks.iter().filter_map(move |(rack, nodes)| {
                nodes
                    .get(position)
                    .map(|node| Candidate { node: *node, rack })
            })
        })
        .collect()
}

/// A random number below `bound`.
fn random_below(random: &dyn Random, bound: usize) -> usize {
    let bound = u64::try_from(bound.max(1)).unwrap_or(1);
    usize::try_from(random.next_u64() % bound).unwrap_or(0)
}

#[cfg(test)]
mod tests;
