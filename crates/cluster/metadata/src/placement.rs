//! Placement of the replicas of new partitions.
//!
//! Leaders rotate through the live brokers, starting with the one that leads the fewest. The
//! followers of a partition are the next brokers after the leader, at a distance that grows with
//! every full round, so that the same brokers do not always share partitions. A rack gets a second
//! replica of a partition only once every rack has one.
//!
//! A broker that is down or leaving gets a replica only if there are too few live ones, and never leads. Its
//! replica catches up once it is back.

use std::collections::{BTreeMap, BTreeSet};

use env::Random;

use crate::ids::NodeId;
use crate::image::Image;
use crate::node_list::NodeList;
use crate::refusal::Refusal;

/// Returns the replica lists of `count` partitions, each with the leader first.
pub(crate) fn spread(
    image: &Image,
    count: usize,
    replication_factor: i16,
    loads: &mut Loads,
    random: &dyn Random,
) -> Result<Vec<NodeList>, Refusal> {
    let ring = ring(image);
    let wanted = usize::try_from(replication_factor).unwrap_or(0);
    if wanted == 0 {
        return Err(Refusal::InvalidReplicationFactor {
            reason: "Replication factor must be larger than 0, or -1 to use the default value."
                .to_owned(),
        });
    }

    if ring.is_empty() && image.brokers().next().is_some() {
        return Err(Refusal::InvalidReplicationFactor {
            reason: format!(
                "Unable to replicate the partition {wanted} time(s): All brokers are currently \
                 fenced."
            ),
        });
    }

    let fenced: Vec<NodeId> = image
        .brokers()
        .map(|broker| broker.id)
        .filter(|node| !image.takes_replicas(*node))
        .collect();
    let registered = ring.len() + fenced.len();

    if wanted > registered {
        return Err(Refusal::InvalidReplicationFactor {
            reason: format!(
                "Unable to replicate the partition {wanted} time(s): The target replication \
                 factor of {wanted} cannot be reached because only {registered} broker(s) are \
                 registered."
            ),
        });
    }

    let racks: BTreeSet<&str> = ring.iter().map(|candidate| candidate.rack).collect();
    let random_start = below(random, ring.len());
    let start = (random_start..random_start + ring.len())
        .min_by_key(|position| {
            ring.get(position % ring.len()).map(|candidate| loads.leads(candidate.node))
        })
        .unwrap_or(random_start);
    let first_shift = below(random, ring.len());
    let candidate = |position: usize| ring.get(position % ring.len());
    let lists = (0..count).map(|partition| {
        let leader = start + partition;
        let shift = first_shift + partition / ring.len();
        let followers = ring.len() - 1;
        // The leader first, then every other broker once, starting at the shifted position.
        let order = std::iter::once(leader)
            .chain((0..followers).map(|step| leader + 1 + (shift + step) % followers.max(1)));
        let live = choose(order.filter_map(candidate), wanted, racks.len());
        let missing = wanted - live.len();
        let down = fenced.iter().cycle().skip(partition % fenced.len().max(1)).take(missing);
        live.iter().chain(down).copied().collect()
    });
    let lists: Vec<NodeList> = lists.collect();
    lists.iter().for_each(|replicas| loads.add(replicas));
    Ok(lists)
}

/// Picks `wanted` nodes in order, but does not reuse a rack while another rack has none.
fn choose<'a>(
    order: impl Iterator<Item = &'a Candidate<'a>>,
    wanted: usize,
    racks: usize,
) -> NodeList {
    let mut left: Vec<&Candidate<'_>> = order.collect();
    let mut chosen = Vec::with_capacity(wanted);
    let mut used = BTreeSet::new();
    while chosen.len() < wanted && !left.is_empty() {
        if used.len() == racks {
            used.clear();
        }
        let next = left.iter().position(|candidate| !used.contains(candidate.rack)).unwrap_or(0);
        let candidate = left.remove(next);
        used.insert(candidate.rack);
        chosen.push(candidate.node);
    }
    chosen.into_iter().collect()
}

/// Returns the live broker that is best for another replica of a partition: in the rack with the
/// fewest of them, and with the fewest replicas of all partitions.
pub(crate) fn another(image: &Image, replicas: &[NodeId], loads: &Loads) -> Option<NodeId> {
    let rack = |node: NodeId| image.broker(node).and_then(|broker| broker.rack.as_deref());
    let free =
        image.brokers().filter(|new| image.takes_replicas(new.id) && !replicas.contains(&new.id));
    let best = free.min_by_key(|new| {
        let in_same_rack =
            replicas.iter().filter(|node| rack(**node) == new.rack.as_deref()).count();
        (in_same_rack, loads.replicas(new.id))
    });
    best.map(|broker| broker.id)
}

/// How many partitions each broker has, and how many it is the preferred leader of. A list sorted by node, because
/// there are few brokers and every partition is counted.
#[derive(Debug, Default)]
pub(crate) struct Loads(Vec<Load>);

#[derive(Debug)]
struct Load {
    node: NodeId,
    replicas: usize,
    leads: usize,
}

impl Loads {
    pub(crate) fn of(image: &Image) -> Loads {
        let mut loads = Loads::default();
        for topic in image.topics_by_id() {
            topic.partitions.iter().for_each(|partition| loads.add(&partition.replicas));
        }
        loads
    }

    /// The loads that decide where new partitions go. A single broker gets all of them, so nothing is
    /// counted.
    pub(crate) fn to_place(image: &Image) -> Loads {
        if image.brokers().nth(1).is_some() { Loads::of(image) } else { Loads::default() }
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
            let leads = usize::from(position == 0);
            match self.find(*node) {
                Ok(at) => {
                    self.0[at].replicas += 1;
                    self.0[at].leads += leads;
                }
                Err(at) => self.0.insert(at, Load { node: *node, replicas: 1, leads }),
            }
        }
    }

    /// Takes back what [`Loads::add`] counted.
    pub(crate) fn remove(&mut self, replicas: &[NodeId]) {
        for (position, node) in replicas.iter().enumerate() {
            if let Ok(at) = self.find(*node) {
                self.0[at].replicas -= 1;
                self.0[at].leads -= usize::from(position == 0);
            }
        }
    }

    pub(crate) fn replicas(&self, node: NodeId) -> usize {
        self.find(node).map_or(0, |at| self.0[at].replicas)
    }

    /// The number of partitions that have `node` as their preferred leader.
    pub(crate) fn leads(&self, node: NodeId) -> usize {
        self.find(node).map_or(0, |at| self.0[at].leads)
    }
}

struct Candidate<'a> {
    node: NodeId,
    rack: &'a str,
}

/// The live brokers, alternating between racks.
fn ring(image: &Image) -> Vec<Candidate<'_>> {
    let mut racks: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
    for broker in image.brokers().filter(|broker| image.takes_replicas(broker.id)) {
        racks.entry(broker.rack.as_deref().unwrap_or_default()).or_default().push(broker.id);
    }

    let longest = racks.values().map(Vec::len).max().unwrap_or(0);
    (0..longest)
        .flat_map(|position| {
            racks.iter().filter_map(move |(rack, nodes)| {
                nodes.get(position).map(|node| Candidate { node: *node, rack })
            })
        })
        .collect()
}

/// A random number below `bound`.
fn below(random: &dyn Random, bound: usize) -> usize {
    let bound = u64::try_from(bound.max(1)).unwrap_or(1);
    usize::try_from(random.next_u64() % bound).unwrap_or(0)
}

#[cfg(test)]
mod tests;
