//! The cluster as it will be once all running and planned moves have ended.
//!
//! Partitions and hosts are identified by their indexes in two lists, which never change. `at` is the index of a partition, and
//! `host`, `from` and `to` are indexes of hosts. The *weight* of a replica is its size in bytes, or 0 if it is small.

use std::collections::{BTreeMap, HashMap};

use super::moves::{Plan, Running};
use super::situation::{DiskUse, Situation};
use crate::ids::{NodeId, TopicId};
use crate::image::Image;
use crate::image::topic::{PartitionImage, TopicImage};
use crate::node_list::NodeList;
use crate::steering::{Move, Placing, Reason, Service};

/// A replica has no weight if it is smaller than the mean size divided by this.
const LIGHT_DIVISOR: u64 = 16;

/// A replica of at most this size has no weight either. Such replicas even out the counts without disturbing the bytes.
const LIGHT_BYTES: u64 = 64 << 10;

/// A disk is *roomy* while its usage stays this many percentage points below `Situation::full_percent`.
const ROOMY_POINTS: u64 = 5;

/// A disk that would reach `Situation::full_percent` accepts only replicas of at most this size.
const TINY_BYTES: u64 = 1 << 20;

/// Such a disk accepts a tiny replica only if this many copies of it would fit.
const TINY_COPIES: u64 = 1_000;

/// A partition, with the size of its largest replica.
#[derive(Clone, Copy)]
pub(super) struct SizedPartition<'a> {
    pub topic: &'a TopicImage,
    pub number: i32,
    pub image: &'a PartitionImage,
    pub bytes: u64,
}

/// A registered node.
pub(super) struct Host<'a> {
    pub id: NodeId,
    pub rack: &'a str,
    pub service: Service,
    /// Its disks that work, with the planned replicas taken off their free space.
    pub disks: Vec<DiskUse>,
    /// Whether it may get a replica.
    pub accepts_replicas: bool,
    /// The number of its replicas.
    pub count: u64,
    /// The sum of the weights of its replicas.
    pub weight: u64,
    /// The partitions of `movable` that have weight.
    pub heavy: Vec<usize>,
    /// The partitions whose replicas may move away from it for balance.
    pub movable: Vec<usize>,
}

pub(super) struct Model<'a> {
    pub image: &'a Image,
    pub situation: &'a Situation<'a>,
    pub parts: Vec<SizedPartition<'a>>,
    /// Sorted by id.
    pub hosts: Vec<Host<'a>>,
    pub plan: Plan,
    /// For the index of a partition, the index of its move in the plan.
    planned: HashMap<usize, usize>,
    /// How many replicas of a topic each host has. Counted on first use.
    spread: HashMap<TopicId, Vec<i64>>,
    light_bytes: u64,
    moves_max: usize,
}

impl SizedPartition<'_> {
    pub fn is_moving(&self) -> bool {
        self.topic.reassignments.contains_key(&self.number)
    }
}

/// The replicas of a partition after the move that is under way.
fn target_replicas(topic: &TopicImage, number: i32) -> &[NodeId] {
    match topic.reassignments.get(&number) {
        Some(moving) => &moving.target,
        None => topic.partition(number).map_or(&[], |partition| &partition.replicas),
    }
}

/// All partitions, each with the size of its largest replica.
fn parts<'a>(image: &'a Image, situation: &Situation<'_>) -> Vec<SizedPartition<'a>> {
    let mut parts = Vec::new();
    let mut ranges = BTreeMap::new();
    for topic in image.topics_by_id() {
        ranges.insert(topic.id, parts.len()..parts.len() + topic.partitions.len());
        parts.extend((0..).zip(&topic.partitions).map(|(number, image)| SizedPartition {
            topic,
            number,
            image,
            bytes: 0,
        }));
    }

    for (topic, sizes) in situation.usage.values().flat_map(|usage| &usage.sizes) {
        let Some(of_topic) = ranges.get(topic).and_then(|range| parts.get_mut(range.clone()))
        else {
            continue;
        };
        for (number, bytes) in sizes {
            if let Some(part) = usize::try_from(*number).ok().and_then(|at| of_topic.get_mut(at)) {
                part.bytes = part.bytes.max(*bytes);
            }
        }
    }
    parts
}

impl<'a> Model<'a> {
    /// Builds the model of the nodes and their replicas in which at most `moves_max` moves are planned.
    pub fn new(image: &'a Image, situation: &'a Situation<'a>, moves_max: usize) -> Model<'a> {
        let hosts = image.brokers().map(|broker| {
            let disks = situation.usage.get(&broker.id).map(|usage| usage.disks.clone());
            Host {
                id: broker.id,
                rack: broker.rack.as_deref().unwrap_or_default(),
                service: image.service(broker.id),
                accepts_replicas: image.takes_replicas(broker.id) && disks.is_some(),
                disks: disks.unwrap_or_default(),
                count: 0,
                weight: 0,
                heavy: Vec::new(),
                movable: Vec::new(),
            }
        });

        let hosts: Vec<Host<'a>> = hosts.collect();
        let parts = parts(image, situation);
        let mean = parts.iter().map(|part| part.bytes).sum::<u64>() / parts.len().max(1) as u64;
        let is_missing = |host: &Host<'_>| {
            host.service == Service::Serving
                && !host.accepts_replicas
                && !situation.dead.contains(&host.id)
        };
        let mut model = Model {
            plan: Plan { waits_for_node: hosts.iter().any(is_missing), ..Plan::default() },
            planned: HashMap::new(),
            spread: HashMap::new(),
            light_bytes: LIGHT_BYTES.max(mean / LIGHT_DIVISOR),
            image,
            situation,
            parts,
            hosts,
            moves_max,
        };
        (0..model.parts.len()).for_each(|at| model.count(at));
        model
    }

    /// Adds the replicas of partition `at` to the loads of their hosts, and its running move, if any, to the plan.
    fn count(&mut self, at: usize) {
        let part @ SizedPartition { topic, number, image, bytes } = self.parts[at];
        let weight = self.weight(at);
        let is_movable = self.is_movable(at) && image.is_whole();
        if !image.is_whole() && self.is_movable(at) {
            self.plan.waits_for_replicas |= image
                .replicas
                .iter()
                .all(|node| self.image.is_alive(*node) && self.image.ailing(*node).is_empty());
        }

        for node in target_replicas(topic, number) {
            let Some(host) = self.find(*node).map(|host| &mut self.hosts[host]) else { continue };
            host.count += 1;
            host.weight += weight;
            host.movable.extend(is_movable.then_some(at));
            host.heavy.extend((is_movable && weight > 0).then_some(at));
        }

        if let Some(moving) = topic.reassignments.get(&number) {
            let added = Vec::from_iter(
                moving.target.iter().copied().filter(|node| !moving.origin.contains(node)),
            );
            // What was copied already counts twice, which errs on the safe side.
            added.iter().filter(|node| !image.isr.contains(node)).for_each(|node| {
                self.occupy(part, *node, self.image.directory_of(topic, number, *node));
            });
            self.plan.running.push(Running { topic: topic.id, partition: number, added, bytes });
        }
    }

    /// Subtracts the size of a replica from the free space of the disk that will hold it.
    fn occupy(&mut self, part: SizedPartition<'_>, node: NodeId, directory: Option<uuid::Uuid>) {
        let disks = self.find(node).map(|host| &mut self.hosts[host].disks);
        if let Some(disk) = disks.into_iter().flatten().find(|disk| Some(disk.id) == directory) {
            // An empty replica counts a little, so that new ones spread over the disks.
            disk.free = disk.free.saturating_sub(part.bytes.max(LIGHT_BYTES));
        }
    }

    /// The index of the host with this node id.
    pub fn find(&self, node: NodeId) -> Option<usize> {
        self.hosts.binary_search_by_key(&node, |host| host.id).ok()
    }

    /// Whether the plan has as many moves as it may have.
    pub fn is_full(&self) -> bool {
        self.plan.moves.len() >= self.moves_max
    }

    /// The size of partition `at` in bytes, or 0 if it is too small to matter.
    pub fn weight(&self, at: usize) -> u64 {
        let bytes = self.parts[at].bytes;
        if bytes > self.light_bytes { bytes } else { 0 }
    }

    /// Whether a move of the partition could begin. The controller itself replaces replicas on removed nodes.
    pub fn is_steady(&self, at: usize) -> bool {
        let part = &self.parts[at];
        let is_registered = |node: &NodeId| self.find(*node).is_some();
        part.image.leader.is_some()
            && !part.is_moving()
            && (part.image.is_whole() || part.image.replicas.iter().all(is_registered))
    }

    /// Whether the balancer may begin a move of the partition that no operator has asked for.
    pub fn is_movable(&self, at: usize) -> bool {
        self.parts[at].topic.placing != Placing::Pinned && self.is_steady(at)
    }

    /// The replicas of a steady partition after the plan so far.
    pub fn replicas(&self, at: usize) -> &[NodeId] {
        self.planned
            .get(&at)
            .map_or(&self.parts[at].image.replicas, |proposal| &self.plan.moves[*proposal].target)
    }

    /// How many replicas of partition `at`, apart from the one on host `except`, are in the rack of `host`.
    pub fn replicas_in_rack(&self, at: usize, host: usize, except: Option<usize>) -> usize {
        let others = self
            .replicas(at)
            .iter()
            .filter_map(|node| self.find(*node))
            .filter(|other| Some(*other) != except);
        others.filter(|other| self.hosts[*other].rack == self.hosts[host].rack).count()
    }

    /// The disk of `host` that would get a new replica of partition `at`. `None` if the host has one already, or cannot accept
    /// one.
    pub fn disk_for(&self, at: usize, host: usize) -> Option<&DiskUse> {
        let part = &self.parts[at];
        let host = &self.hosts[host];
        if !host.accepts_replicas
            || part.image.replicas.contains(&host.id)
            || self.replicas(at).contains(&host.id)
        {
            return None;
        }

        let disks = host.disks.iter().filter(|disk| !self.image.ailing(host.id).contains(&disk.id));
        let fitting = disks.filter(|disk| {
            disk.percent_with(part.bytes) < self.situation.full_percent
                || (part.bytes <= TINY_BYTES && part.bytes * TINY_COPIES < disk.free)
        });
        fitting.max_by_key(|disk| (self.is_roomy(at, disk), disk.free))
    }

    /// The disk on which `host` has its replica of partition `at`.
    pub fn disk_of(&self, at: usize, host: usize) -> Option<&DiskUse> {
        let part = &self.parts[at];
        let host = &self.hosts[host];
        let id = self.image.directory_of(part.topic, part.number, host.id)?;
        host.disks.iter().find(|disk| disk.id == id)
    }

    /// Whether `disk` stays well below the limit of its usage with a replica of partition `at`.
    pub fn is_roomy(&self, at: usize, disk: &DiskUse) -> bool {
        disk.percent_with(self.parts[at].bytes) + ROOMY_POINTS < self.situation.full_percent
    }

    /// How many more replicas of the partition's topic `from` has than `to`.
    pub fn surplus(&mut self, at: usize, from: usize, to: usize) -> i64 {
        let spread = self.spread_of(self.parts[at].topic);
        spread[from] - spread[to]
    }

    /// The number of replicas of `topic` on each host, by the host's index.
    fn spread_of(&mut self, topic: &TopicImage) -> &mut Vec<i64> {
        let hosts = &self.hosts;
        self.spread.entry(topic.id).or_insert_with(|| {
            let mut counts = vec![0; hosts.len()];
            let nodes =
                (0..).zip(&topic.partitions).flat_map(|(number, _)| target_replicas(topic, number));
            nodes
                .filter_map(|node| hosts.binary_search_by_key(node, |host| host.id).ok())
                .for_each(|host| counts[host] += 1);
            counts
        })
    }

    /// Plans that partition `at` loses its replica on host `from`, gains one on host `to`, or both. The new replica takes the
    /// position of the old one in the replica list, which is the order of preferred leaders.
    pub fn shift(&mut self, at: usize, from: Option<usize>, to: Option<usize>, reason: Reason) {
        let part = self.parts[at];
        let weight = self.weight(at);
        let [old, new] = [from, to].map(|host| host.map(|host| self.hosts[host].id));
        let directory = to.and_then(|to| self.disk_for(at, to)).map(|disk| disk.id);
        let kept = self
            .replicas(at)
            .iter()
            .filter_map(|node| if Some(*node) == old { new } else { Some(*node) });
        let appended = if old.is_none() { new } else { None };
        let target: NodeList = kept.chain(appended).collect();

        if let Some(from) = from {
            self.spread_of(part.topic)[from] -= 1;
            let host = &mut self.hosts[from];
            host.count -= 1;
            host.weight -= weight;
        }

        if let Some(to) = to {
            self.spread_of(part.topic)[to] += 1;
            let host = &mut self.hosts[to];
            host.count += 1;
            host.weight += weight;
            self.occupy(part, self.hosts[to].id, directory);
        }

        let proposal = self.proposal(at, part.image.replicas.clone(), reason);
        proposal.target = target;
        proposal.directories.extend(new.zip(directory));
    }

    /// Returns the planned move of partition `at`. If there is none, adds one whose target is still its `origin`.
    pub fn proposal(&mut self, at: usize, origin: NodeList, reason: Reason) -> &mut Move {
        let SizedPartition { topic, number, bytes, .. } = self.parts[at];
        let moves = &mut self.plan.moves;
        let index = *self.planned.entry(at).or_insert_with(|| {
            moves.push(Move {
                topic: topic.id,
                partition: number,
                target: origin.clone(),
                origin,
                directories: Vec::new(),
                bytes,
                reason,
            });
            moves.len() - 1
        });
        &mut moves[index]
    }
}
