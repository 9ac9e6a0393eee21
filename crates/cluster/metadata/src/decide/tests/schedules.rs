//! Random schedules of a cluster whose brokers restart, lose disks, get old copies back, are
//! removed and send requests late, while partitions move. Most clusters are upgraded, some of them
//! on the way.
//!
//! Beside the image, the test keeps what the controller cannot see: which replicas really hold all
//! committed records. After each operation it checks that epochs never go back, that leaders are
//! alive and in sync, and that everybody who is said to be in sync really is. In the end, all
//! brokers are alive and the controller tends the cluster until nothing is left to do.

use std::collections::BTreeSet;

use env::Random;

use super::*;
use crate::decide::mutant::PLANTED;
use crate::{DirectoryChange, NewReplicas};

mod operator;

const SCHEDULES: u64 = 1_700;
const STEPS: u64 = 70;
const NODES: u64 = 5;

type Id = (TopicId, i32);

struct World {
    image: Image,
    random: SimRandom,
    /// The replicas of each partition that hold all of its committed records.
    complete: BTreeMap<Id, BTreeSet<NodeId>>,
    /// What leaders have reported, with the leader epoch and partition epoch it was based on. Until
    /// the partition changes, a leader commits nothing that the reported replicas do not have.
    reported: BTreeMap<Id, (i32, i32, BTreeSet<NodeId>)>,
    /// The complete replicas whose process has crashed, and whose log nobody has compared with
    /// others since.
    crashed: BTreeSet<(Id, NodeId)>,
    /// How often the disks of each node were replaced by others.
    wiped: BTreeMap<NodeId, u128>,
    processes: u128,
    /// Requests that may arrive once more.
    sent: Vec<Operation>,
}

/// What an operation may do.
#[derive(Clone, Copy, PartialEq)]
enum Expect {
    Anything,
    /// The request is outdated or wrong.
    Nothing,
    /// Leaders may be elected that lack committed records.
    Unclean,
}

impl World {
    fn new(seed: u64) -> World {
        World {
            image: Image::default(),
            random: SimRandom::new(seed),
            complete: BTreeMap::new(),
            reported: BTreeMap::new(),
            crashed: BTreeSet::new(),
            wiped: BTreeMap::new(),
            processes: 0,
            sent: Vec::new(),
        }
    }

    fn below(&self, bound: u64) -> u64 {
        let random: &dyn Random = &self.random;
        random.next_u64() % bound
    }

    fn chance(&self, one_in: u64) -> bool {
        self.below(one_in) == 0
    }

    fn epoch(&self, node: NodeId) -> i64 {
        self.image.broker(node).map_or(-1, |broker| broker.epoch)
    }

    fn run(&mut self, operation: &Operation, expect: Expect) -> Outcome {
        let (records, outcome) = decide(
            &self.image,
            operation,
            &crate::ControllerDefaults::default(),
            &self.random,
        );
        if let Operation::AlterPartitions { changes, .. } = operation
            && let Outcome::PartitionsAltered(results) = &outcome
            && let ([change], [Err(crate::ControllerError::IneligibleReplica { .. })], [record]) =
                (&changes[..], &results[..], &records[..])
        {
            // Such a refusal may raise the partition epoch, and changes nothing else.
            let mut next = self
                .image
                .topic_by_id(change.topic)
                .unwrap()
                .partition(change.partition)
                .unwrap()
                .clone();
            next.partition_epoch += 1;
            assert_eq!(
                *record,
                crate::MetadataRecord::partition_change(change.topic, change.partition, next)
            );
        } else if expect == Expect::Nothing {
            assert_eq!(records, [], "{operation:?} gave {outcome:?}");
        }

        let before = std::mem::take(&mut self.image);
        self.image = before.apply(&records).0;
        self.check(&before, operation, expect);
        self.check_crashed(operation);
        outcome
    }

    fn check(&mut self, before: &Image, operation: &Operation, expect: Expect) {
        for topic in self.image.topics() {
            for (number, now) in (0..).zip(&topic.partitions) {
                let id = (topic.id, number);
                let old = before
                    .topic_by_id(topic.id)
                    .and_then(|old| old.partition(number));
                if old != Some(now) {
                    let unclean = expect == Expect::Unclean;
                    let wrong = wrong_change(&self.image, old, now, unclean)
                        .or_else(|| operator::wrong_safety(before, topic, number, now, operation));
                    assert_eq!(
                        wrong, None,
                        "{id:?} was {old:?} and is {now:?} after {operation:?}"
                    );
                }

                // A new partition is empty, so that every replica has all there is.
                let all = || now.replicas.iter().copied().collect();
                let complete = self.complete.entry(id).or_insert_with(all);
                if let (Some(old), Some(leader)) = (old, now.leader)
                    && now.leader != old.leader
                    && old.isr_and_elr().all(|node| node != leader)
                {
                    // What an unclean leader has is what counts from now on.
                    *complete = BTreeSet::from([leader]);
                }

                // A replica that was dropped deletes its records.
                complete.retain(|node| now.replicas.contains(node));
                assert!(
                    now.isr_and_elr().all(|node| complete.contains(&node)),
                    "only {complete:?} have all of {id:?}, which is {now:?} after {operation:?}"
                );
            }
        }
    }

    /// A process starts on a node, perhaps with new disks. Sometimes its predecessor is not fenced
    /// yet.
    fn start(&mut self, node: NodeId) {
        let previous = self.image.broker(node).map(|broker| broker.epoch);
        let unfenced = self.image.is_alive(node);
        let known = !self.image.directories(node).is_empty();
        let wiped = known && self.chance(6);
        if wiped {
            *self.wiped.entry(node).or_default() += 1;
        }

        let first =
            u128::try_from(node.0).unwrap() * 1_000 + 2 * self.wiped.get(&node).unwrap_or(&0);
        let directories: Vec<Directory> = [first, first + 1]
            .map(|id| Directory {
                id: Uuid::from_u128(id),
                path: id.to_string(),
            })
            .to_vec();
        let replaced: Vec<Uuid> = directories
            .iter()
            .map(|it| it.id)
            .filter(|_| known && self.chance(6))
            .collect();
        self.processes += 1;

        let operation = Operation::RegisterBroker {
            node,
            previous_epoch: previous,
            incarnation: Uuid::from_u128(self.processes),
            endpoints: vec![],
            rack: Some(format!("r{}", node.0 % 2)),
            directories,
            replaced_directories: replaced.clone(),
            fenced: true,
        };

        if wiped || (known && self.chance(6)) {
            self.report_loss(node);
        } else if known && self.chance(3) {
            self.report_crash(node);
        } else if wiped && unfenced {
            let refused = self.run(&operation, Expect::Nothing);
            assert_eq!(
                refused,
                Outcome::BrokerRegistered(Err(ControllerError::DuplicateBroker { node }))
            );
            self.fence(node);
        }

        self.lose(node, wiped, &replaced);
        let outcome = self.run(&operation, Expect::Anything);
        assert!(
            matches!(outcome, Outcome::BrokerRegistered(Ok(_))),
            "{outcome:?}"
        );

        self.sent.push(operation);
        if !self.chance(4) {
            self.unfence(node);
        }
    }

    /// Takes the records of a node's lost directories out of the account.
    fn lose(&mut self, node: NodeId, wiped: bool, replaced: &[Uuid]) {
        let home = self.image.directories(node).first().map(|home| home.id);
        for ((topic, number), holders) in &mut self.complete {
            let Some(topic) = self.image.topic_by_id(*topic) else {
                continue;
            };
            let directory = topic.directory(*number, node).or(home);
            let alone = topic.partition(*number).unwrap().replicas.len() == 1;
            if !alone && (wiped || directory.is_some_and(|id| replaced.contains(&id))) {
                holders.remove(&node);
            }
        }
    }

    fn fence(&mut self, node: NodeId) {
        let operation = Operation::FenceBroker {
            node,
            epoch: self.epoch(node),
        };
        self.run(&operation, Expect::Anything);
        self.sent.push(operation);
    }

    fn unfence(&mut self, node: NodeId) {
        let operation = Operation::UnfenceBroker {
            node,
            epoch: self.epoch(node),
        };
        self.run(&operation, Expect::Anything);
        self.sent.push(operation);
    }

    fn any_partition(&self) -> Option<(Id, PartitionImage)> {
        let count = u64::try_from(self.image.topic_count()).unwrap();
        let place = usize::try_from(self.below(count.max(1))).unwrap();
        let topic = self.image.topics().nth(place)?;
        let count = u64::try_from(topic.partitions.len()).unwrap();
        let number = i32::try_from(self.below(count)).unwrap();
        Some(((topic.id, number), topic.partition(number)?.clone()))
    }

    /// The leader commits a record. It waits for the in-sync replicas and for those it has
    /// reported.
    fn commit(&mut self) {
        let Some((id, partition)) = self.any_partition() else {
            return;
        };
        if partition.leader.is_none() || !partition.election_state.eligible.is_empty() {
            return;
        }
        let now = (partition.leader_epoch.0, partition.partition_epoch);
        let reported = self
            .reported
            .get(&id)
            .filter(|(leader, epoch, _)| (*leader, *epoch) == now);
        let waited = |node: &NodeId| reported.is_some_and(|(_, _, nodes)| nodes.contains(node));
        let holders = self.complete.get_mut(&id).unwrap();
        holders.retain(|node| partition.isr.contains(node) || waited(node));
    }

    /// A leader reports who is in sync: itself, and live replicas that have copied everything. The
    /// report may arrive late.
    fn report(&mut self, all: bool) {
        let Some((id, partition)) = self.any_partition() else {
            return;
        };
        let late = self.chance(3);
        self.report_partition(id, &partition, all, late);
    }

    fn report_partition(&mut self, id: Id, partition: &PartitionImage, all: bool, late: bool) {
        let Some(leader) = partition.leader else {
            return;
        };
        let image = self.image.clone();
        let live = partition
            .replicas
            .iter()
            .copied()
            .filter(|node| image.is_alive(*node));
        let caught_up: Vec<NodeId> = live
            .filter(|node| *node == leader || all || self.chance(2))
            .collect();
        self.complete.get_mut(&id).unwrap().extend(&caught_up);

        let epochs = (partition.leader_epoch.0, partition.partition_epoch);
        let fresh = || (epochs.0, epochs.1, BTreeSet::new());
        let reported = self.reported.entry(id).or_insert_with(fresh);
        if (reported.0, reported.1) != epochs {
            *reported = fresh();
        }

        reported.2.extend(&caught_up);
        let operation = self.alteration(id, leader, epochs, &caught_up);
        if !late {
            self.run(&operation, Expect::Anything);
        }
        self.sent.push(operation);
    }

    fn alteration(&self, id: Id, node: NodeId, epochs: (i32, i32), isr: &[NodeId]) -> Operation {
        Operation::AlterPartitions {
            node,
            broker_epoch: self.epoch(node),
            changes: vec![IsrChange {
                topic: id.0,
                partition: id.1,
                leader_epoch: epochs.0,
                partition_epoch: epochs.1,
                isr: isr.iter().map(|node| (*node, self.epoch(*node))).collect(),
            }],
        }
    }

    /// A report that all replicas are in sync, with one mistake.
    fn false_report(&mut self) {
        let Some((id, partition)) = self.any_partition() else {
            return;
        };
        let leader = partition.leader.unwrap_or(NodeId(1));
        let epochs = (partition.leader_epoch.0, partition.partition_epoch);
        let mut operation = self.alteration(id, leader, epochs, &partition.replicas);
        let mistake = self.below(6);
        let Operation::AlterPartitions {
            node,
            broker_epoch,
            changes,
        } = &mut operation
        else {
            unreachable!()
        };

        let change = &mut changes[0];
        match mistake {
            0 => *broker_epoch -= 1,
            1 => change.leader_epoch -= 1,
            2 => change.leader_epoch += 1,
            3 => change.partition_epoch -= 1,
            4 => change.isr.last_mut().unwrap().1 -= 1,
            _ => {
                *node = NodeId(leader.0 % 5 + 1);
                *broker_epoch = self.image.broker(*node).map_or(-1, |broker| broker.epoch);
            }
        }
        self.run(&operation, Expect::Nothing);
    }

    /// An earlier request arrives again.
    fn repeat(&mut self) {
        let count = u64::try_from(self.sent.len()).unwrap();
        let place = usize::try_from(self.below(count.max(1))).unwrap();
        let Some(operation) = self.sent.get(place).cloned() else {
            return;
        };
        let expect = match &operation {
            // Removed by an administrator. The request is like that of a new broker.
            Operation::RegisterBroker { node, .. } if self.image.broker(*node).is_none() => return,
            Operation::ReportLoss {
                node,
                previous_epoch: previous,
                ..
            } if *previous == self.image.broker(*node).map(|it| it.epoch) => {
                return;
            }
            Operation::RegisterBroker { .. }
            | Operation::ChangeDirectory(_)
            | Operation::ReportLoss { .. } => Expect::Nothing,
            Operation::FenceBroker { node, epoch } | Operation::UnfenceBroker { node, epoch }
                if *epoch != self.epoch(*node) =>
            {
                Expect::Nothing
            }
            Operation::AlterPartitions {
                node,
                broker_epoch,
                changes,
            } => {
                let change = &changes[0];
                let now = self.image.topic_by_id(change.topic).and_then(|topic| {
                    let partition = topic.partition(change.partition)?;
                    Some((partition.leader_epoch.0, partition.partition_epoch))
                });
                let current = *broker_epoch == self.epoch(*node)
                    && now == Some((change.leader_epoch, change.partition_epoch));
                if current {
                    Expect::Anything
                } else {
                    Expect::Nothing
                }
            }
            _ => Expect::Anything,
        };
        self.run(&operation, expect);
    }

    fn create(&mut self) {
        let live = self.image.brokers().filter(|broker| !broker.fenced).count();
        let fixed_factor = self.chance(2);
        let factor = 1 + self.below(u64::try_from(live.max(1)).unwrap());
        let unclean = self.chance(5);
        let name = format!("t{}", self.below(8));
        let topic = NewTopic {
            configs: if unclean {
                strings(&[("unclean.leader.election.enable", "true")])
            } else {
                BTreeMap::new()
            },
            has_fixed_replication_factor: fixed_factor,
            ..spread(
                &name,
                1 + i32::try_from(self.below(6)).unwrap(),
                i16::try_from(factor).unwrap(),
            )
        };

        let directories = self.loads();
        let topics = vec![topic];
        let operation = Operation::CreateTopics {
            topics,
            directories,
        };
        self.run(&operation, Expect::Anything);
    }

    fn loads(&self) -> Option<DirectoryLoads> {
        let node = self.any_node();
        let loads = self
            .image
            .directories(node)
            .iter()
            .map(|it| (it.id, self.below(3)))
            .collect();
        Some(DirectoryLoads { node, loads })
    }

    fn grow(&mut self) {
        let Some((id, _)) = self.any_partition() else {
            return;
        };
        let topic = self.image.topic_by_id(id.0).unwrap();
        let total = i32::try_from(topic.partitions.len()).unwrap() + 1;
        let topics = vec![NewPartitions {
            name: topic.name.to_string(),
            total,
            assignments: None,
        }];
        let directories = self.loads();
        let operation = Operation::CreatePartitions {
            topics,
            now_ms: 0,
            directories,
        };
        self.run(&operation, Expect::Anything);
    }

    /// Moves a partition to up to three brokers, or cancels all moves.
    fn reassign(&mut self) {
        let request = |topic: &TopicImage, partition, replicas| NewReplicas {
            topic: topic.name.to_string(),
            partition,
            replicas,
        };
        let Some((id, _)) = self.any_partition() else {
            return;
        };
        let partitions = if self.chance(4) {
            let topics = self.image.topics();
            topics
                .flat_map(|topic| {
                    topic
                        .reassignments
                        .keys()
                        .map(move |number| request(topic, *number, None))
                })
                .collect()
        } else {
            let replicas = (0..=self.below(3)).map(|_| self.any_node()).collect();
            vec![request(
                self.image.topic_by_id(id.0).unwrap(),
                id.1,
                Some(replicas),
            )]
        };
        let operation = Operation::Reassign {
            partitions,
            may_change_factor: true,
        };
        self.run(&operation, Expect::Anything);
        self.sent.push(operation);
    }

    fn change_directory(&mut self, node: NodeId) {
        let Some(((topic, partition), now)) = self.any_partition() else {
            return;
        };
        let Some(directory) = self
            .image
            .directories(node)
            .get(usize::from(self.chance(2)))
        else {
            return;
        };

        let operation = Operation::ChangeDirectory(DirectoryChange {
            topic,
            partition,
            partition_epoch: now.partition_epoch,
            node,
            broker_epoch: self.epoch(node),
            directory: directory.id,
        });
        self.run(&operation, Expect::Anything);
        self.sent.push(operation);
    }

    fn any_node(&self) -> NodeId {
        NodeId(1 + i32::try_from(self.below(NODES)).unwrap())
    }

    fn step(&mut self) {
        let node = self.any_node();
        match self.below(38) {
            34.. => self.steer(node),
            0..3 => self.start(node),
            3 | 4 => self.fence(node),
            5 | 6 => self.unfence(node),
            7 | 8 => self.create(),
            9 => self.grow(),
            10..13 => self.commit(),
            13..16 => self.report(false),
            16 => self.false_report(),
            17..20 => self.repeat(),
            20 => {
                let unclean = self.chance(3);
                let expect = if unclean {
                    Expect::Unclean
                } else {
                    Expect::Anything
                };
                self.run(
                    &Operation::ElectLeaders {
                        partitions: None,
                        unclean,
                    },
                    expect,
                );
            }
            22 if self.chance(2) => self.confirm_syncs(),
            21 | 22 => {
                self.run(&Operation::Reconcile, Expect::Anything);
            }
            23..27 => self.reassign(),
            27 => self.change_directory(node),
            28 => self.force(node),
            29 => self.settle_some(),
            30 => self.change_min_in_sync(),
            31 if self.chance(3) => self.cut_power(node),
            _ if self.chance(3) => {
                self.run(&Operation::UnregisterBroker { node }, Expect::Anything);
            }
            _ if self.chance(3) => {
                let ids = self
                    .any_partition()
                    .map(|(id, _)| id.0)
                    .into_iter()
                    .collect();
                self.run(&Operation::DeleteTopics { ids }, Expect::Anything);
            }
            _ => self.commit(),
        }
    }

    /// Everybody is alive and catches up. Returns how often the controller had something to do.
    fn settle(&mut self) -> usize {
        let nodes: Vec<NodeId> = self.image.brokers().map(|broker| broker.id).collect();
        for node in nodes {
            self.unfence(node);
            self.restore(node);
        }

        for round in 0.. {
            let partitions: Vec<(Id, PartitionImage)> = self
                .image
                .topics()
                .flat_map(|topic| {
                    let numbered = (0..).zip(&topic.partitions);
                    numbered.map(|(number, now)| ((topic.id, number), now.clone()))
                })
                .collect();

            for (id, partition) in partitions {
                let live = partition
                    .replicas
                    .iter()
                    .filter(|node| self.image.is_alive(**node));
                if live.count() == partition.isr.len() {
                    continue;
                }
                self.report_partition(id, &partition, true, false);
            }
            self.confirm_syncs();

            if decide(
                &self.image,
                &Operation::Reconcile,
                &crate::ControllerDefaults::default(),
                &self.random,
            )
            .0
            .is_empty()
            {
                return round;
            }

            assert!(
                round < 10,
                "the controller does not come to rest: {:?}",
                self.image
            );
            self.run(&Operation::Reconcile, Expect::Anything);
        }
        unreachable!()
    }

    fn check_settled(&self) {
        let brokers = self.image.brokers().count();
        for topic in self.image.topics() {
            let mut leads: BTreeMap<NodeId, usize> =
                self.image.brokers().map(|broker| (broker.id, 0)).collect();
            for (number, moving) in &topic.reassignments {
                let is_led = topic.partition(*number).unwrap().leader.is_some();
                let can_end = is_led && moving.target.iter().all(|node| self.image.is_alive(*node));
                assert!(!can_end, "a move does not end: {topic:?}");
            }

            let mut led = true;
            for partition in &topic.partitions {
                let Some(leader) = partition.leader else {
                    led = false;
                    continue;
                };

                *leads.get_mut(&leader).unwrap() += 1;
                // A topic with a fixed factor keeps replicas on removed brokers while there are no
                // others.
                let preferred = partition.replicas.first().copied().unwrap();
                let is_gone =
                    topic.has_fixed_replication_factor && self.image.broker(preferred).is_none();
                assert!(leader == preferred || is_gone, "{topic:?}");

                let copies = partition
                    .replicas
                    .iter()
                    .filter(|node| self.image.is_alive(**node));
                assert!(
                    topic.has_fixed_replication_factor || copies.count() >= brokers.min(3),
                    "{topic:?}"
                );
            }

            if !topic.has_fixed_replication_factor && led && brokers <= 3 {
                let most = leads.values().max().unwrap_or(&0);
                let fewest = leads.values().min().unwrap_or(&0);
                assert!(most - fewest <= 1, "{leads:?}: {topic:?}");
            }
        }
    }
}

/// Returns the rule that a change of a partition breaks.
fn wrong_change(
    image: &Image,
    old: Option<&PartitionImage>,
    now: &PartitionImage,
    unclean: bool,
) -> Option<&'static str> {
    let replicas: BTreeSet<_> = now.replicas.iter().collect();
    let is_led = now
        .leader
        .is_none_or(|node| image.is_alive(node) && now.isr.contains(&node));
    let mut rules = vec![
        (
            "replicas are distinct",
            replicas.len() == now.replicas.len() && !replicas.is_empty(),
        ),
        (
            "the ISR consists of replicas",
            now.isr.iter().all(|node| replicas.contains(node)),
        ),
        ("the leader is alive and in sync", is_led),
    ];

    if let Some(old) = old {
        let is_new_leader = now.leader != old.leader;
        let is_clean = !is_new_leader
            || now
                .leader
                .is_none_or(|node| old.isr_and_elr().any(|it| it == node));
        let has_clean =
            !old.awaits_log_comparison() && old.isr.iter().any(|node| image.is_alive(*node));
        let drops = old
            .replicas
            .iter()
            .any(|node| image.broker(*node).is_some() && !replicas.contains(node));
        let copies = old.isr.len().min(replicas.len()).clamp(1, 2);
        rules.extend([
            (
                "dropping a replica begins an epoch",
                !drops || now.leader_epoch > old.leader_epoch,
            ),
            (
                "it leaves complete copies",
                !drops || (is_clean && now.isr.len() >= copies),
            ),
            (
                "changes raise the partition epoch",
                now.partition_epoch > old.partition_epoch,
            ),
            (
                "leader epochs do not go back",
                now.leader_epoch >= old.leader_epoch,
            ),
            (
                "new leaders raise it",
                !is_new_leader || now.leader_epoch > old.leader_epoch,
            ),
            ("unclean elections are allowed", is_clean || unclean),
            (
                "unclean elections are the last resort",
                is_clean || !has_clean,
            ),
        ]);
    }
    rules
        .into_iter()
        .find(|(_, holds)| !holds)
        .map(|(rule, _)| rule)
}

/// Returns how often the controller had something to do in the end.
fn run_schedule(seed: u64) -> usize {
    let mut world = World::new(seed);

    // Clusters of one to five brokers.
    let nodes = 1 + i32::try_from(seed % NODES).unwrap();
    (1..=nodes).for_each(|node| world.start(NodeId(node)));
    (0..STEPS).for_each(|_| world.step());
    let rounds = world.settle();
    world.check_settled();
    rounds
}

#[test]
fn no_schedule_loses_committed_records_or_unsettles_the_cluster() {
    let longest = (0..SCHEDULES).map(run_schedule).max();
    assert!(longest > Some(1), "there was never anything to do");
}

#[test]
fn planted_bugs_are_found() {
    use Mutant::*;
    for mutant in [
        NobodyIsEligible,
        LostReplicaStaysEligible,
        LossIsIgnored,
        SettlesWithoutAll,
        CrashIsIgnored,
        ComparisonForgetsCrash,
        LastReplicaIsUnconfirmed,
    ] {
        PLANTED.set(Some(mutant));
        let is_found =
            (0..SCHEDULES).any(|seed| std::panic::catch_unwind(|| run_schedule(seed)).is_err());
        PLANTED.set(None);
        assert!(is_found, "no schedule finds {mutant:?}");
    }
}
