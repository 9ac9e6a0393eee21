//! The cluster as it will be once all running and planned moves have ended.
//!
//! Partitions and brokers are identified by their indexes in two lists, which never change. The
//! *weight* of a replica is its size in bytes, or 0 if it is small.

use std::collections::{BTreeMap, HashMap};

use super::input::{BalancerInput, DiskUsage};
use super::moves::{Plan, RunningMove};
use crate::ids::{NodeId, TopicId};
use crate::image::Image;
use crate::image::topic::{PartitionImage, TopicImage};
use crate::node_list::NodeList;
use crate::placement_control::{Move, MoveReason, PlacementMode, ServiceState};

/// A replica has no weight if it is smaller than the mean size divided by this.
const SMALL_REPLICA_DIVISOR: u64 = 16;

/// A replica of at most this size has no weight either. Such replicas even out the counts without
/// disturbing the bytes.
const SMALL_REPLICA_BYTES: u64 = 64 << 10;

/// A disk has headroom while its usage stays this many percentage points below
/// `BalancerInput::full_percent`.
const HEADROOM_PERCENT: u64 = 5;

/// A disk that would reach `BalancerInput::full_percent` accepts only replicas of at most this
/// size.
const TINY_REPLICA_BYTES: u64 = 1 << 20;

/// Such a disk accepts a tiny replica only if this many copies of it would fit.
const TINY_REPLICA_COPIES: u64 = 1_000;

/// A partition, with the size of its largest replica.
#[derive(Clone, Copy)]
pub(super) struct SizedPartition<'a> {
    pub topic: &'a TopicImage,
    pub partition_index: i32,
    pub image: &'a PartitionImage,
    pub bytes: u64,
}

/// A registered node.
pub(super) struct BrokerModel<'a> {
    pub id: NodeId,
    pub rack: &'a str,
    pub service: ServiceState,
    /// Its disks that work, with the planned replicas taken off their free space.
    pub disks: Vec<DiskUsage>,
    /// Whether it may get a replica.
    pub accepts_replicas: bool,
    /// The number of its replicas.
    pub replica_count: u64,
    /// The sum of the weights of its replicas.
    pub weight: u64,
    /// The entries of `movable_partitions` that have weight.
    pub movable_large_partitions: Vec<usize>,
    /// The partitions whose replicas may move away from it for balance.
    pub movable_partitions: Vec<usize>,
}

/// The cluster as it will be once all running and planned moves have ended.
pub(super) struct ClusterModel<'a> {
    pub image: &'a Image,
    pub input: &'a BalancerInput<'a>,
    pub partitions: Vec<SizedPartition<'a>>,
    /// Sorted by id.
    pub brokers: Vec<BrokerModel<'a>>,
    pub plan: Plan,
    /// For the index of a partition, the index of its move in the plan.
    move_by_partition: HashMap<usize, usize>,
    /// How many replicas of a topic each broker has. Counted on first use.
    topic_replica_counts: HashMap<TopicId, Vec<i64>>,
    small_replica_bytes: u64,
    moves_max: usize,
}

impl SizedPartition<'_> {
    pub fn is_moving(&self) -> bool {
        self.topic.reassignments.contains_key(&self.partition_index)
    }
}

/// The replicas of a partition after the move that is under way.
fn target_replicas(topic: &TopicImage, partition_index: i32) -> &[NodeId] {
    match topic.reassignments.get(&partition_index) {
        Some(reassignment) => &reassignment.target,
        None => topic
            .partition(partition_index)
            .map_or(&[], |partition| &partition.replicas),
    }
}

/// Lists all partitions, each with the size of its largest replica as the brokers have reported it.
fn sized_partitions<'a>(image: &'a Image, input: &BalancerInput<'_>) -> Vec<SizedPartition<'a>> {
    let mut partitions = Vec::new();
    let mut range_by_topic = BTreeMap::new();
    for topic in image.topics_by_id() {
        range_by_topic.insert(
            topic.id,
            partitions.len()..partitions.len() + topic.partitions.len(),
        );
        partitions.extend(
            (0..)
                .zip(&topic.partitions)
                .map(|(partition_index, image)| SizedPartition {
                    topic,
                    partition_index,
                    image,
                    bytes: 0,
                }),
        );
    }

    for (topic, sizes) in input
        .disk_reports
        .values()
        .flat_map(|usage| &usage.replica_sizes)
    {
        let Some(topic_partitions) = range_by_topic
            .get(topic)
            .and_then(|range| partitions.get_mut(range.clone()))
        else {
            continue;
        };
        for (partition_index, bytes) in sizes {
            if let Some(partition) = usize::try_from(*partition_index)
                .ok()
                .and_then(|index| topic_partitions.get_mut(index))
            {
                partition.bytes = partition.bytes.max(*bytes);
            }
        }
    }
    partitions
}

impl<'a> ClusterModel<'a> {
    /// Builds the balancer's model of the brokers and their replica loads, in which at most
    /// `moves_max` moves can be planned.
    pub fn new(
        image: &'a Image,
        input: &'a BalancerInput<'a>,
        moves_max: usize,
    ) -> ClusterModel<'a> {
        let brokers = image.brokers().map(|broker| {
            let disks = input
                .disk_reports
                .get(&broker.id)
                .map(|usage| usage.disks.clone());
            BrokerModel {
                id: broker.id,
                rack: broker.rack.as_deref().unwrap_or_default(),
                service: image.service_state(broker.id),
                accepts_replicas: image.accepts_replicas(broker.id) && disks.is_some(),
                disks: disks.unwrap_or_default(),
                replica_count: 0,
                weight: 0,
                movable_large_partitions: Vec::new(),
                movable_partitions: Vec::new(),
            }
        });

        let brokers: Vec<BrokerModel<'a>> = brokers.collect();
        let partitions = sized_partitions(image, input);
        let mean_bytes = partitions
            .iter()
            .map(|partition| partition.bytes)
            .sum::<u64>()
            / partitions.len().max(1) as u64;
        // A serving broker that is down or has not reported its disks, but does not count as dead
        // yet.
        let is_unavailable = |broker: &BrokerModel<'_>| {
            broker.service == ServiceState::Serving
                && !broker.accepts_replicas
                && !input.dead_nodes.contains(&broker.id)
        };
        let mut model = ClusterModel {
            plan: Plan {
                waits_for_node: brokers.iter().any(is_unavailable),
                ..Plan::default()
            },
            move_by_partition: HashMap::new(),
            topic_replica_counts: HashMap::new(),
            small_replica_bytes: SMALL_REPLICA_BYTES.max(mean_bytes / SMALL_REPLICA_DIVISOR),
            image,
            input,
            partitions,
            brokers,
            moves_max,
        };
        (0..model.partitions.len()).for_each(|partition| model.add_partition_load(partition));
        model
    }

    /// Adds the replicas of `partition` (an index into the balancer's model) to the loads of their
    /// brokers. A replica's weight is its size in bytes, or 0 if it is small.
    ///
    /// A running reassignment counts as finished. It is added to the plan, and its new replicas
    /// reserve disk space.
    fn add_partition_load(&mut self, partition: usize) {
        let sized_partition @ SizedPartition {
            topic,
            partition_index,
            image: partition_image,
            bytes,
        } = self.partitions[partition];
        let weight = self.weight(partition);
        let is_movable = self.is_movable(partition) && partition_image.is_fully_in_sync();
        if !partition_image.is_fully_in_sync() && self.is_movable(partition) {
            // If all its brokers are healthy, the partition only waits for replicas to catch up.
            self.plan.waits_for_replicas |= partition_image.replicas.iter().all(|node| {
                self.image.is_alive(*node) && self.image.unwritable_directories(*node).is_empty()
            });
        }

        for node in target_replicas(topic, partition_index) {
            let Some(broker) = self
                .broker_index(*node)
                .map(|broker| &mut self.brokers[broker])
            else {
                continue;
            };
            broker.replica_count += 1;
            broker.weight += weight;
            broker
                .movable_partitions
                .extend(is_movable.then_some(partition));
            broker
                .movable_large_partitions
                .extend((is_movable && weight > 0).then_some(partition));
        }

        if let Some(reassignment) = topic.reassignments.get(&partition_index) {
            let adding_replicas = Vec::from_iter(
                reassignment
                    .target
                    .iter()
                    .copied()
                    .filter(|node| !reassignment.origin.contains(node)),
            );
            // Bytes that were already copied count twice, which errs on the safe side.
            adding_replicas
                .iter()
                .filter(|node| !partition_image.isr.contains(node))
                .for_each(|node| {
                    self.reserve_disk_space(
                        sized_partition,
                        *node,
                        self.image.directory_of(topic, partition_index, *node),
                    );
                });
            self.plan.running.push(RunningMove {
                topic: topic.id,
                partition: partition_index,
                added: adding_replicas,
                bytes,
            });
        }
    }

    /// Subtracts the size of a replica from the free space of the disk that will hold it.
    fn reserve_disk_space(
        &mut self,
        partition: SizedPartition<'_>,
        node: NodeId,
        directory: Option<uuid::Uuid>,
    ) {
        let disks = self
            .broker_index(node)
            .map(|broker| &mut self.brokers[broker].disks);
        if let Some(disk) = disks
            .into_iter()
            .flatten()
            .find(|disk| Some(disk.id) == directory)
        {
            // An empty replica counts a little, so that new ones spread over the disks.
            disk.free = disk
                .free
                .saturating_sub(partition.bytes.max(SMALL_REPLICA_BYTES));
        }
    }

    /// The index of the broker with this node id.
    pub fn broker_index(&self, node: NodeId) -> Option<usize> {
        self.brokers
            .binary_search_by_key(&node, |broker| broker.id)
            .ok()
    }

    /// Whether the plan has as many moves as it may have.
    pub fn is_plan_full(&self) -> bool {
        self.plan.moves.len() >= self.moves_max
    }

    /// The size of a partition in bytes, or 0 if it is too small to matter.
    pub fn weight(&self, partition: usize) -> u64 {
        let bytes = self.partitions[partition].bytes;
        if bytes > self.small_replica_bytes {
            bytes
        } else {
            0
        }
    }

    /// Whether a move of the partition could begin. The controller itself replaces replicas on
    /// removed nodes.
    pub fn can_start_move(&self, partition: usize) -> bool {
        let sized = &self.partitions[partition];
        let is_registered = |node: &NodeId| self.broker_index(*node).is_some();
        sized.image.leader.is_some()
            && !sized.is_moving()
            && (sized.image.is_fully_in_sync() || sized.image.replicas.iter().all(is_registered))
    }

    /// Whether the balancer may begin a move of the partition that no operator has asked for.
    pub fn is_movable(&self, partition: usize) -> bool {
        self.partitions[partition].topic.placement_mode != PlacementMode::Manual
            && self.can_start_move(partition)
    }

    /// The replicas that a partition without a running reassignment will have after the moves
    /// planned so far.
    pub fn planned_replicas(&self, partition: usize) -> &[NodeId] {
        self.move_by_partition
            .get(&partition)
            .map_or(&self.partitions[partition].image.replicas, |move_index| {
                &self.plan.moves[*move_index].target
            })
    }

    /// Counts the planned replicas of `partition` in the rack of `broker`, apart from the one on
    /// the broker `except`. All are indexes into the model.
    pub fn replicas_in_rack(
        &self,
        partition: usize,
        broker: usize,
        except: Option<usize>,
    ) -> usize {
        let others = self
            .planned_replicas(partition)
            .iter()
            .filter_map(|node| self.broker_index(*node))
            .filter(|other| Some(*other) != except);
        others
            .filter(|other| self.brokers[*other].rack == self.brokers[broker].rack)
            .count()
    }

    /// The disk of `broker` that would get a new replica of `partition`; both are indexes into the
    /// model. Prefers a disk with headroom, then the one with most free space.
    ///
    /// `None` if the broker has a replica already, or cannot accept one.
    pub fn disk_for_new_replica(&self, partition: usize, broker: usize) -> Option<&DiskUsage> {
        let sized = &self.partitions[partition];
        let broker = &self.brokers[broker];
        if !broker.accepts_replicas
            || sized.image.replicas.contains(&broker.id)
            || self.planned_replicas(partition).contains(&broker.id)
        {
            return None;
        }

        let disks = broker.disks.iter().filter(|disk| {
            !self
                .image
                .unwritable_directories(broker.id)
                .contains(&disk.id)
        });
        let usable_disks = disks.filter(|disk| {
            disk.used_percent_with(sized.bytes) < self.input.full_percent
                // Even a nearly full disk takes a tiny replica if many copies of it would fit.
                || (sized.bytes <= TINY_REPLICA_BYTES && sized.bytes * TINY_REPLICA_COPIES < disk.free)
        });
        usable_disks.max_by_key(|disk| (self.has_headroom(partition, disk), disk.free))
    }

    /// The disk on which `broker` has its replica of `partition`.
    pub fn current_disk(&self, partition: usize, broker: usize) -> Option<&DiskUsage> {
        let sized = &self.partitions[partition];
        let broker = &self.brokers[broker];
        let id = self
            .image
            .directory_of(sized.topic, sized.partition_index, broker.id)?;
        broker.disks.iter().find(|disk| disk.id == id)
    }

    /// Whether `disk` stays well below its usage limit with a replica of `partition`.
    pub fn has_headroom(&self, partition: usize, disk: &DiskUsage) -> bool {
        disk.used_percent_with(self.partitions[partition].bytes) + HEADROOM_PERCENT
            < self.input.full_percent
    }

    /// How many more replicas of the partition's topic the broker `source` has than `destination`.
    pub fn topic_replica_surplus(
        &mut self,
        partition: usize,
        source: usize,
        destination: usize,
    ) -> i64 {
        let counts = self.replica_counts_of(self.partitions[partition].topic);
        counts[source] - counts[destination]
    }

    /// The number of replicas of `topic` on each broker, by the broker's index. Counts them on
    /// first use.
    fn replica_counts_of(&mut self, topic: &TopicImage) -> &mut Vec<i64> {
        let brokers = &self.brokers;
        self.topic_replica_counts
            .entry(topic.id)
            .or_insert_with(|| {
                let mut counts = vec![0; brokers.len()];
                let nodes = (0..)
                    .zip(&topic.partitions)
                    .flat_map(|(partition_index, _)| target_replicas(topic, partition_index));
                nodes
                    .filter_map(|node| brokers.binary_search_by_key(node, |broker| broker.id).ok())
                    .for_each(|broker| counts[broker] += 1);
                counts
            })
    }

    /// Plans that `partition` loses its replica on the broker `source`, gains one on `destination`,
    /// or both, and updates the loads. All are indexes into the model.
    ///
    /// The new replica takes the position of the old one in the replica list, which is the order of
    /// preferred leaders. A replica's weight is its size in bytes, or 0 if it is small.
    pub fn plan_move(
        &mut self,
        partition: usize,
        source: Option<usize>,
        destination: Option<usize>,
        reason: MoveReason,
    ) {
        let sized = self.partitions[partition];
        let weight = self.weight(partition);
        let [removed_node, added_node] =
            [source, destination].map(|broker| broker.map(|broker| self.brokers[broker].id));
        let directory = destination
            .and_then(|destination| self.disk_for_new_replica(partition, destination))
            .map(|disk| disk.id);
        let replicas = self.planned_replicas(partition).iter().filter_map(|node| {
            if Some(*node) == removed_node {
                added_node
            } else {
                Some(*node)
            }
        });
        let appended = if removed_node.is_none() {
            added_node
        } else {
            None
        };
        let target: NodeList = replicas.chain(appended).collect();

        if let Some(source) = source {
            self.replica_counts_of(sized.topic)[source] -= 1;
            let broker = &mut self.brokers[source];
            broker.replica_count -= 1;
            broker.weight -= weight;
        }

        if let Some(destination) = destination {
            self.replica_counts_of(sized.topic)[destination] += 1;
            let broker = &mut self.brokers[destination];
            broker.replica_count += 1;
            broker.weight += weight;
            self.reserve_disk_space(sized, self.brokers[destination].id, directory);
        }

        let planned_move = self.get_or_add_move(partition, sized.image.replicas.clone(), reason);
        planned_move.target = target;
        planned_move.directories.extend(added_node.zip(directory));
    }

    /// Returns the planned move of `partition`, an index into the model. If there is none, adds one
    /// whose target is still its `origin`.
    pub fn get_or_add_move(
        &mut self,
        partition: usize,
        origin: NodeList,
        reason: MoveReason,
    ) -> &mut Move {
        let SizedPartition {
            topic,
            partition_index,
            bytes,
            ..
        } = self.partitions[partition];
        let moves = &mut self.plan.moves;
        let index = *self.move_by_partition.entry(partition).or_insert_with(|| {
            moves.push(Move {
                topic: topic.id,
                partition: partition_index,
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
