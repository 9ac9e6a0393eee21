//! The balancer and the controller together, in a cluster whose followers catch up at once.

use std::collections::{BTreeMap, BTreeSet};

use env::Random;
use uuid::Uuid;

use super::{Cluster, manual, spread, strings};
use crate::balance::input::{BalancerInput, DiskReport, DiskUsage, Tolerance};
use crate::balance::moves::Plan;
use crate::balance::plan;
use crate::decide::may_leave;
use crate::{
    ControllerDefaults, ControllerError, Directory, IsrChange, MoveReason, NewTopic, NodeId,
    Operation, Outcome, PartitionAtEpoch, PartitionImage, PlacementCommand, RebalanceTrigger,
    ReplicaProblem, ServiceState, TopicId,
};

const MIB: u64 = 1 << 20;
const DISK: u64 = 1 << 40;

struct Farm {
    cluster: Cluster,
    sizes: BTreeMap<(TopicId, i32), u64>,
    /// What other programs have put on the disk of a node.
    foreign: BTreeMap<i32, u64>,
    dead: BTreeSet<NodeId>,
    moved_bytes: u64,
    moves: usize,
}

fn home(node: i32) -> Uuid {
    Uuid::from_u128(node.unsigned_abs().into())
}

impl Farm {
    /// One node for each rack in the list.
    fn new(racks: &[&str]) -> Farm {
        let mut farm = Farm {
            cluster: Cluster::new(0),
            sizes: Default::default(),
            foreign: Default::default(),
            dead: Default::default(),
            moved_bytes: 0,
            moves: 0,
        };

        farm.cluster.run(&Operation::Upgrade(crate::Level::NEWEST));
        racks.iter().for_each(|rack| farm.join(rack));
        farm.settle();
        farm
    }

    fn join(&mut self, rack: &str) {
        let node = self
            .cluster
            .image
            .brokers()
            .last()
            .map_or(1, |last| last.id.0 + 1);
        self.cluster.run(&Operation::RegisterBroker {
            node: NodeId(node),
            previous_epoch: None,
            incarnation: home(node),
            endpoints: vec![],
            rack: Some(rack.to_owned()),
            directories: vec![Directory {
                id: home(node),
                path: String::new(),
            }],
            replaced_directories: vec![],
            fenced: false,
        });
    }

    fn create(&mut self, topic: NewTopic, bytes: u64) {
        let created = self.cluster.create(topic).unwrap();
        self.sizes
            .extend((0..created.partitions).map(|number| ((created.id, number), bytes)));
    }

    fn epoch(&self, node: i32) -> i64 {
        self.cluster.image.broker(NodeId(node)).unwrap().epoch
    }

    fn steer(&mut self, steer: PlacementCommand) -> Result<(), ControllerError> {
        let Outcome::Noted(outcome) = self.cluster.run(&Operation::ManagePlacement(steer)) else {
            unreachable!()
        };
        outcome
    }

    fn report(&mut self, node: i32, trouble: ReplicaProblem) -> Result<(), ControllerError> {
        self.steer(PlacementCommand::ReportProblem(
            NodeId(node),
            self.epoch(node),
            trouble,
        ))
    }

    fn kill(&mut self, node: i32) {
        self.cluster.run(&Operation::FenceBroker {
            node: NodeId(node),
            epoch: self.epoch(node),
        });
    }

    fn partitions(&self) -> Vec<((TopicId, i32), PartitionImage)> {
        let topics = self.cluster.image.topics();
        topics
            .flat_map(|topic| {
                (0..)
                    .zip(&topic.partitions)
                    .map(|(number, it)| ((topic.id, number), it.clone()))
            })
            .collect()
    }

    /// A figure of each node.
    fn each(&self, of: impl Fn(NodeId, u64, &PartitionImage) -> u64) -> Vec<u64> {
        let partitions = self.partitions();
        self.cluster
            .image
            .brokers()
            .map(|broker| {
                partitions
                    .iter()
                    .map(|(id, it)| of(broker.id, self.sizes[id], it))
                    .sum()
            })
            .collect()
    }

    fn bytes(&self) -> Vec<u64> {
        self.each(|node, bytes, it| bytes * u64::from(it.replicas.contains(&node)))
    }

    fn replicas(&self) -> Vec<u64> {
        self.each(|node, _, it| it.replicas.contains(&node).into())
    }

    fn leaders(&self) -> Vec<u64> {
        self.each(|node, _, it| (it.leader == Some(node)).into())
    }

    fn plan(&self, evening: Option<Tolerance>) -> Plan {
        let image = &self.cluster.image;
        let sizes = Vec::from_iter(
            self.sizes
                .iter()
                .map(|((topic, number), bytes)| (*topic, vec![(*number, *bytes)])),
        );
        let usage = image
            .brokers()
            .zip(self.bytes())
            .filter(|(it, _)| !it.fenced)
            .map(|(broker, bytes)| {
                let free = DISK - bytes - self.foreign.get(&broker.id.0).unwrap_or(&0);
                (
                    broker.id,
                    DiskReport {
                        disks: vec![DiskUsage {
                            id: home(broker.id.0),
                            total: DISK,
                            free,
                        }],
                        replica_sizes: sizes.clone(),
                    },
                )
            });

        plan(
            image,
            &BalancerInput {
                disk_reports: &usage.collect(),
                dead_nodes: &self.dead,
                full_percent: 85,
                relieves_full_disks: true,
                tolerance: evening,
            },
            1_000,
        )
    }

    fn catch_up(&mut self) {
        for ((topic, partition), now) in self
            .partitions()
            .into_iter()
            .filter(|(_, it)| !it.is_fully_in_sync())
        {
            let Some(node) = now.leader else { continue };
            let live = now
                .replicas
                .iter()
                .filter(|node| self.cluster.image.is_alive(**node));
            let isr = live.map(|node| (*node, self.epoch(node.0))).collect();
            let change = IsrChange {
                topic,
                partition,
                leader_epoch: now.leader_epoch.0,
                partition_epoch: now.partition_epoch,
                isr,
            };

            self.cluster.run(&Operation::AlterPartitions {
                node,
                broker_epoch: self.epoch(node.0),
                changes: vec![change],
            });
        }
    }

    /// The leaders confirm that no partition has a straggler.
    fn confirm_syncs(&mut self) {
        let partitions = self
            .partitions()
            .into_iter()
            .map(|((topic, partition), now)| crate::PartitionAtEpoch {
                topic,
                partition,
                leader_epoch: now.leader_epoch.0,
            });
        self.cluster
            .run(&Operation::ConfirmSync(partitions.collect()));
    }

    /// Does what the controller's node does, until nothing is left.
    fn settle(&mut self) {
        for _ in 0..200 {
            let before = self.cluster.image.to_records();
            let moves = self
                .plan(
                    self.cluster
                        .image
                        .balancer_state()
                        .rebalance
                        .map(|_| Tolerance::TIGHT),
                )
                .next_moves();
            self.moves += moves.len();
            self.moved_bytes += moves
                .iter()
                .map(|it| it.bytes * it.adding_replicas().count() as u64)
                .sum::<u64>();
            self.steer(if moves.is_empty() {
                PlacementCommand::EndRebalance
            } else {
                PlacementCommand::Move(moves)
            })
            .unwrap();
            self.catch_up();
            self.cluster.run(&Operation::Reconcile);
            self.confirm_syncs();
            for node in Vec::from_iter(self.cluster.image.brokers().map(|broker| broker.id)) {
                let is_free = may_leave(&self.cluster.image, &ControllerDefaults::default(), node);
                assert_eq!(
                    self.steer(PlacementCommand::RemoveNode(node)).is_ok(),
                    is_free
                );
            }

            if before == self.cluster.image.to_records() {
                return;
            }
        }
        panic!("the balancer does not come to rest");
    }

    /// The number of racks that each partition is on.
    fn racks(&self) -> Vec<usize> {
        let rack = |node: &NodeId| self.cluster.image.broker(*node).map(|it| it.rack.clone());
        self.partitions()
            .iter()
            .map(|(_, it)| BTreeSet::from_iter(it.replicas.iter().map(rack)).len())
            .collect()
    }
}

fn gap(figures: &[u64]) -> u64 {
    figures.iter().max().unwrap() - figures.iter().min().unwrap()
}

#[test]
fn a_new_node_gets_its_share_and_nothing_else_moves() {
    let mut farm = Farm::new(&["", "", ""]);
    farm.create(spread("large", 24, 3), 100 * MIB);
    farm.create(
        NewTopic {
            has_fixed_replication_factor: false,
            ..spread("empty", 48, 3)
        },
        0,
    );
    farm.create(manual("chosen", &[(0, &[1, 2, 3])]), 0);
    farm.join("");
    farm.settle();
    assert!(gap(&farm.bytes()) <= 180 * MIB, "{:?}", farm.bytes());
    assert!(
        gap(&farm.replicas()) <= 5 && gap(&farm.leaders()) <= 3,
        "{:?} {:?}",
        farm.replicas(),
        farm.leaders()
    );
    assert_eq!(
        (farm.moved_bytes, farm.moves as u64),
        (farm.bytes()[3], farm.replicas()[3])
    );
    assert_eq!(
        *farm.cluster.topic("chosen").partition(0).unwrap().replicas,
        [1, 2, 3].map(NodeId)
    );
    assert_eq!(farm.cluster.image.balancer_state().rebalance, None);
}

#[test]
fn random_clusters_come_to_rest_keep_their_racks_and_stay_at_rest() {
    for seed in 0..40 {
        let random: &dyn Random = &env::sim::SimRandom::new(seed);
        let below = |bound: u64| random.next_u64() % bound;
        let rack = || ["a", "b", "c", "d"][usize::try_from(below(1 + seed % 4)).unwrap()];
        let mut farm = Farm::new(&[rack(), rack(), rack()]);
        for topic in 0..=below(4) {
            farm.create(
                spread(
                    &format!("t{topic}"),
                    1 + i32::try_from(below(12)).unwrap(),
                    1 + i16::try_from(below(3)).unwrap(),
                ),
                0,
            );
        }

        farm.sizes
            .values_mut()
            .for_each(|bytes| *bytes = below(4) << below(34));
        let before = farm.racks();
        (0..=below(3)).for_each(|_| farm.join(rack()));
        farm.settle();

        let racks =
            BTreeSet::from_iter(farm.cluster.image.brokers().map(|it| it.rack.clone())).len();
        for ((now, before), (_, partition)) in
            farm.racks().into_iter().zip(before).zip(farm.partitions())
        {
            assert!(
                now >= before && now == racks.min(partition.replicas.len()),
                "seed {seed}: {partition:?}"
            );
        }

        assert_eq!(farm.plan(Some(Tolerance::TIGHT)).moves, [], "seed {seed}");
        farm.sizes
            .values_mut()
            .for_each(|bytes| *bytes += *bytes * below(5) / 100);
        assert_eq!(
            farm.plan(Some(Tolerance::LOOSE)).moves,
            [],
            "seed {seed}: logs that grow a little cause moves"
        );
    }
}

#[test]
fn a_node_leaves_after_its_replicas_and_only_if_the_others_suffice() {
    let mut farm = Farm::new(&["", "", "", ""]);
    farm.create(spread("t", 8, 3), MIB);
    farm.create(manual("chosen", &[(0, &[4])]), MIB);
    farm.steer(PlacementCommand::SetServiceState(
        NodeId(4),
        ServiceState::Leaving,
    ))
    .unwrap();
    assert!(farm.steer(PlacementCommand::RemoveNode(NodeId(4))).is_err());

    farm.create(spread("later", 4, 3), 0);
    farm.settle();
    assert_eq!(farm.replicas().iter().sum::<u64>(), 37);
    assert!(farm.cluster.image.broker(NodeId(4)).is_none());

    farm.steer(PlacementCommand::SetServiceState(
        NodeId(3),
        ServiceState::Leaving,
    ))
    .unwrap();
    let refused = farm
        .steer(PlacementCommand::SetServiceState(
            NodeId(2),
            ServiceState::Leaving,
        ))
        .unwrap_err();
    assert!(
        refused.to_string().contains("min.insync.replicas"),
        "{refused}"
    );

    farm.kill(2);
    farm.settle();
    assert!(
        farm.cluster.image.broker(NodeId(3)).is_some(),
        "node 1 alone takes no records"
    );
}

#[test]
fn replicas_of_a_dead_node_are_rebuilt_unless_a_person_wants_them_there() {
    let mut farm = Farm::new(&["", "", "", "", "", ""]);
    farm.create(spread("t", 12, 3), MIB);
    farm.create(manual("chosen", &[(0, &[1, 2, 3])]), MIB);
    farm.steer(PlacementCommand::SetServiceState(
        NodeId(2),
        ServiceState::Drained,
    ))
    .unwrap();

    let before = farm.replicas();
    farm.kill(1);
    farm.kill(2);
    farm.settle();
    assert_eq!(farm.replicas(), before);

    farm.dead = [1, 2].map(NodeId).into();
    // The node that gets the replicas dies too.
    let moves = farm.plan(None).next_moves();
    let unlucky = moves[0].adding_replicas().next().unwrap();
    farm.steer(PlacementCommand::Move(moves)).unwrap();
    farm.kill(unlucky.0);
    farm.dead.insert(unlucky);
    assert_eq!(farm.plan(None).moves[0].reason, MoveReason::Cancel);

    farm.settle();
    let led = farm
        .partitions()
        .into_iter()
        .filter(|(_, it)| it.leader.is_some() && it.replicas.contains(&NodeId(1)));
    assert_eq!((led.count(), farm.replicas()[1]), (1, before[1]));
}

#[test]
fn a_full_node_sheds_only_what_it_must_and_does_not_get_it_back() {
    let mut farm = Farm::new(&["", "", "", ""]);
    farm.create(spread("t", 16, 2), DISK / 100);
    farm.foreign = (1..=4).map(|node| (node, DISK / 100 * 80)).collect();
    assert_eq!(farm.plan(None).moves, [], "no node has room");
    farm.foreign.retain(|node, _| *node == 1);
    farm.steer(PlacementCommand::StartRebalance(
        RebalanceTrigger::Requested,
    ))
    .unwrap();
    farm.settle();
    assert!(
        (4..=5).contains(&farm.replicas()[0]),
        "{:?}",
        farm.replicas()
    );
}

#[test]
fn a_new_factor_is_reached_in_both_directions() {
    let mut farm = Farm::new(&["a", "a", "b", "c"]);
    farm.create(
        NewTopic {
            configs: strings(&[("min.insync.replicas", "2")]),
            ..manual("t", &[(0, &[1, 2]), (1, &[2, 1])])
        },
        MIB,
    );

    for (factor, racks) in [(4, 3), (3, 3), (2, 2)] {
        farm.steer(PlacementCommand::SetReplicationFactor(
            "t".to_owned(),
            factor,
        ))
        .unwrap();
        farm.settle();
        assert_eq!(
            (farm.replicas().iter().sum::<u64>(), farm.racks()),
            (2 * u64::from(factor), vec![racks; 2])
        );
    }

    for wrong in [0, 1, 5] {
        assert!(matches!(
            farm.steer(PlacementCommand::SetReplicationFactor(
                "t".to_owned(),
                wrong
            )),
            Err(ControllerError::InvalidReplicationFactor { .. })
        ));
    }
}

#[test]
fn the_least_reluctant_replica_leads() {
    let mut farm = Farm::new(&["", "", ""]);
    farm.create(spread("t", 6, 3), MIB);
    farm.steer(PlacementCommand::SetServiceState(
        NodeId(1),
        ServiceState::Drained,
    ))
    .unwrap();
    farm.report(2, ReplicaProblem::UnwritableDirectories(vec![home(2)]))
        .unwrap();
    assert_eq!(farm.leaders(), [0, 0, 6]);

    farm.kill(3);
    assert_eq!(farm.leaders(), [6, 0, 0]);
    farm.cluster.run(&Operation::UnfenceBroker {
        node: NodeId(3),
        epoch: farm.epoch(3),
    });
    farm.steer(PlacementCommand::SetServiceState(
        NodeId(1),
        ServiceState::Serving,
    ))
    .unwrap();
    farm.report(2, ReplicaProblem::UnwritableDirectories(vec![]))
        .unwrap();
    farm.settle();
    assert_eq!(farm.leaders(), [2, 2, 2]);
}

#[test]
fn replicas_in_trouble_leave_only_while_the_others_can_commit() {
    let mut farm = Farm::new(&["", "", ""]);
    farm.create(manual("t", &[(0, &[1, 2, 3])]), MIB);
    let topic = farm.cluster.topic("t").id;
    for node in [1, 2, 3] {
        farm.report(
            node,
            ReplicaProblem::Stuck(vec![PartitionAtEpoch {
                topic,
                partition: 0,
                leader_epoch: 0,
            }]),
        )
        .unwrap();
    }

    assert_eq!(*farm.partitions()[0].1.isr, [1, 3].map(NodeId));
    let damaged = ReplicaProblem::Damaged {
        topic,
        partition: 0,
        intact: (NodeId(3), farm.epoch(3)),
    };
    assert!(farm.report(1, damaged.clone()).is_err());

    farm.catch_up();
    farm.report(1, damaged).unwrap();
    assert_eq!(farm.replicas(), [0, 1, 1]);

    farm.settle();
    assert_eq!(
        (farm.replicas(), farm.leaders()),
        (vec![1, 1, 1], vec![1, 0, 0])
    );
}

#[test]
fn a_damaged_eligible_replica_stays_while_only_one_other_is_in_sync() {
    let mut farm = Farm::new(&["", "", ""]);
    farm.create(manual("t", &[(0, &[1, 2, 3])]), MIB);
    let topic = farm.cluster.topic("t").id;
    farm.kill(3);
    farm.kill(2);
    let partition = farm.partitions()[0].1.clone();
    assert_eq!(*partition.isr, [NodeId(1)]);
    assert!(partition.isr_and_elr().any(|node| node == NodeId(2)));

    let damaged = ReplicaProblem::Damaged {
        topic,
        partition: 0,
        intact: (NodeId(1), farm.epoch(1)),
    };
    assert!(
        farm.report(2, damaged).is_err(),
        "one copy of the committed records is left"
    );
}

#[test]
fn a_damaged_replica_gives_up_the_lead_and_goes_first() {
    let mut farm = Farm::new(&["", "", ""]);
    farm.create(manual("t", &[(0, &[1, 2, 3])]), MIB);
    let topic = farm.cluster.topic("t").id;
    for node in [1, 3] {
        farm.report(node, ReplicaProblem::Unrepaired(vec![(topic, 0)]))
            .unwrap();
    }

    farm.settle();
    assert_eq!(farm.leaders(), [0, 1, 0]);
    farm.steer(PlacementCommand::SetReplicationFactor("t".to_owned(), 1))
        .unwrap();
    farm.settle();
    assert_eq!(farm.replicas(), [0, 1, 0]);
}

#[test]
fn a_move_ends_although_the_replica_that_was_to_stay_is_lost() {
    for is_removed in [false, true] {
        let mut farm = Farm::new(&["", "", "", "", ""]);
        farm.create(manual("t", &[(0, &[4, 5])]), MIB);
        farm.steer(PlacementCommand::SetReplicationFactor("t".to_owned(), 2))
            .unwrap();
        farm.steer(PlacementCommand::SetServiceState(
            NodeId(4),
            ServiceState::Leaving,
        ))
        .unwrap();
        farm.steer(PlacementCommand::Move(farm.plan(None).moves))
            .unwrap();
        farm.kill(5);

        if is_removed {
            farm.cluster
                .run(&Operation::UnregisterBroker { node: NodeId(5) });
        } else {
            farm.dead.insert(NodeId(5));
        }

        farm.settle();
        assert_eq!(
            farm.replicas()[..3].iter().sum::<u64>(),
            2,
            "removed: {is_removed}"
        );
        assert!(farm.cluster.image.broker(NodeId(4)).is_none());
    }
}

#[test]
fn a_removal_neither_fills_a_disk_nor_leaves_one_of_two_copies() {
    let mut farm = Farm::new(&["", "", ""]);
    farm.create(manual("t", &[(0, &[3])]), DISK / 10);
    farm.foreign = [1, 2].map(|node| (node, DISK / 100 * 78)).into();
    farm.steer(PlacementCommand::SetServiceState(
        NodeId(3),
        ServiceState::Leaving,
    ))
    .unwrap();
    assert_eq!(
        (farm.plan(None).moves, farm.plan(None).blocked),
        (vec![], 1)
    );

    let mut farm = Farm::new(&["", "", ""]);
    farm.create(
        NewTopic {
            has_fixed_replication_factor: false,
            ..spread("t", 1, 3)
        },
        MIB,
    );
    farm.steer(PlacementCommand::SetServiceState(
        NodeId(2),
        ServiceState::Leaving,
    ))
    .unwrap();
    assert_eq!(farm.plan(None).blocked, 0);
    farm.kill(3);
    farm.settle();
    assert_eq!(
        (farm.replicas(), farm.plan(None).blocked),
        (vec![1, 1, 1], 1)
    );
}

#[test]
fn a_new_factor_can_be_taken_back_before_the_copy_ends() {
    let mut farm = Farm::new(&["", ""]);
    farm.create(spread("t", 1, 1), MIB);
    for factor in [2, 1] {
        farm.steer(PlacementCommand::SetReplicationFactor(
            "t".to_owned(),
            factor,
        ))
        .unwrap();
        farm.steer(PlacementCommand::Move(farm.plan(None).moves))
            .unwrap();
        assert_eq!(farm.replicas().iter().sum::<u64>(), u64::from(factor));
    }
}

#[test]
fn a_demoted_node_leaves_only_the_in_sync_sets_that_can_spare_it() {
    let mut farm = Farm::new(&["", "", ""]);
    farm.create(manual("one", &[(0, &[1])]), MIB);
    farm.create(manual("two", &[(0, &[1, 2])]), MIB);
    farm.create(manual("three", &[(0, &[1, 2, 3])]), MIB);
    let configs = strings(&[("min.insync.replicas", "3")]);
    farm.create(
        NewTopic {
            configs,
            ..manual("strict", &[(0, &[1, 2, 3])])
        },
        MIB,
    );

    farm.steer(PlacementCommand::Demote(
        NodeId(1),
        Some(crate::Symptom::SlowDisk),
    ))
    .unwrap();
    farm.cluster.run(&Operation::Reconcile);
    farm.cluster.run(&Operation::Reconcile);
    for (name, leader, in_sync) in [
        ("one", 1, 1),
        ("two", 2, 2),
        ("three", 2, 2),
        ("strict", 2, 3),
    ] {
        let partition = farm.cluster.topic(name).partition(0).unwrap().clone();
        assert_eq!(
            (partition.leader, partition.isr.len()),
            (Some(NodeId(leader)), in_sync),
            "{name}"
        );
    }

    farm.steer(PlacementCommand::Demote(NodeId(1), None))
        .unwrap();
    farm.settle();
    assert_eq!(farm.leaders(), [4, 0, 0]);
}

#[test]
fn a_demoted_node_stays_in_sync_beside_a_drained_one_and_with_two_racks() {
    let cases = [
        ([""; 5], false, 2),
        ([""; 5], true, 3),
        (["west", "east", "east", "east", "east"], false, 3),
    ];
    for (racks, is_one_drained, in_sync) in cases {
        let mut farm = Farm::new(&racks);
        farm.create(manual("t", &[(0, &[1, 2, 3])]), MIB);
        if is_one_drained {
            farm.steer(PlacementCommand::SetServiceState(
                NodeId(4),
                ServiceState::Drained,
            ))
            .unwrap();
        }

        farm.steer(PlacementCommand::Demote(
            NodeId(1),
            Some(crate::Symptom::SlowDisk),
        ))
        .unwrap();
        farm.cluster.run(&Operation::Reconcile);
        farm.cluster.run(&Operation::Reconcile);
        let partition = farm.cluster.topic("t").partition(0).unwrap().clone();
        assert_eq!(
            (partition.leader, partition.isr.len()),
            (Some(NodeId(2)), in_sync),
            "{racks:?}"
        );
    }
}
