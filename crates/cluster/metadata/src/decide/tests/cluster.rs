//! Brokers that come, go and lose their disks, elections on request, and what the controller does
//! by itself.

use super::*;
use crate::{DataLossReport, ForcedLeader, NodeList, PartitionAtEpoch};

impl Cluster {
    fn fence(&mut self, node: i32) {
        let node = NodeId(node);
        let epoch = self.image.broker(node).unwrap().epoch;
        let done = self.run(&Operation::FenceBroker { node, epoch });
        assert_eq!(done, Outcome::BrokerFenced(Ok(())));
    }

    fn unfence(&mut self, node: i32) {
        let node = NodeId(node);
        let epoch = self.image.broker(node).unwrap().epoch;
        let done = self.run(&Operation::UnfenceBroker { node, epoch });
        assert_eq!(done, Outcome::BrokerFenced(Ok(())));
    }

    /// All replicas catch up, and their leaders report it.
    fn catch_up(&mut self) {
        for node in self
            .image
            .brokers()
            .map(|broker| broker.id)
            .collect::<Vec<_>>()
        {
            let mut changes = Vec::new();
            for topic in self.image.topics() {
                for (number, now) in (0..).zip(&topic.partitions) {
                    if now.leader != Some(node) {
                        continue;
                    }

                    let live = now.replicas.iter().filter_map(|id| self.image.broker(*id));
                    let live = live.filter(|broker| !broker.fenced);
                    changes.push(IsrChange {
                        topic: topic.id,
                        partition: number,
                        leader_epoch: now.leader_epoch.0,
                        partition_epoch: now.partition_epoch,
                        isr: live.map(|broker| (broker.id, broker.epoch)).collect(),
                    });
                }
            }

            let broker_epoch = self.image.broker(node).unwrap().epoch;
            let outcome = self.run(&Operation::AlterPartitions {
                node,
                broker_epoch,
                changes,
            });
            let Outcome::PartitionsAltered(results) = outcome else {
                panic!("{outcome:?}")
            };
            assert!(results.iter().all(Result::is_ok), "{results:?}");
        }
    }

    /// Tends the cluster until nothing is left to do, and returns how often it took.
    fn tend(&mut self) -> usize {
        for round in 0..20 {
            self.catch_up();
            let (records, _) = decide(
                &self.image,
                &Operation::Reconcile,
                &crate::ControllerDefaults::default(),
                &self.random,
            );
            if records.is_empty() {
                return round;
            }
            self.image = self.image.apply(&records).0;
        }
        panic!("the controller does not come to rest");
    }

    fn elect(
        &mut self,
        partitions: Option<Vec<(TopicId, i32)>>,
        unclean: bool,
    ) -> Vec<(i32, Result<(), ControllerError>)> {
        match self.run(&Operation::ElectLeaders {
            partitions,
            unclean,
        }) {
            Outcome::LeadersElected(all) => all
                .into_iter()
                .map(|(_, number, result)| (number, result))
                .collect(),
            other => panic!("{other:?}"),
        }
    }

    /// Leader and ISR of the first partition of topic `t`.
    fn leader_and_isr(&self) -> (i32, Vec<i32>) {
        let (leader, _, _, isr) = state(self.topic("t").partition(0).unwrap());
        (leader, isr)
    }

    /// The number of partitions that each broker leads.
    fn leads(&self) -> Vec<usize> {
        let leaders = |node| {
            let partitions = self.image.topics().flat_map(|topic| &topic.partitions);
            partitions
                .filter(|partition| partition.leader == Some(node))
                .count()
        };
        self.image
            .brokers()
            .map(|broker| leaders(broker.id))
            .collect()
    }
}

/// Three brokers with one log directory each, numbered like the broker.
fn with_directories() -> Cluster {
    let mut cluster = Cluster::new(0);
    for node in 1..=3 {
        let id = u128::try_from(node).unwrap();
        cluster.register_with(node, id, true, &[id], &[]).unwrap();
        cluster.unfence(node);
    }
    cluster
}

#[test]
fn new_process_takes_over_from_one_that_is_not_fenced() {
    let mut cluster = with_directories();
    cluster.create(manual("t", &[(0, &[1, 2, 3])])).unwrap();
    for directories in [&[][..], &[9], &[1, 9]] {
        assert_eq!(
            cluster.register_with(1, 50, true, directories, &[]),
            Err(ControllerError::DuplicateBroker { node: NodeId(1) }),
            "{directories:?}"
        );
    }

    cluster.register_with(1, 50, true, &[1], &[]).unwrap();
    assert!(!cluster.image.is_alive(NodeId(1)));
    assert_eq!(cluster.leader_and_isr(), (2, vec![2, 3]));
}

#[test]
fn delayed_registration_is_refused() {
    let mut cluster = with_directories();
    let node = NodeId(1);
    let registration = |previous, incarnation| Operation::RegisterBroker {
        node,
        previous_epoch: previous,
        incarnation: Uuid::from_u128(incarnation),
        endpoints: vec![],
        rack: None,
        directories: cluster.image.directories(node).to_vec(),
        replaced_directories: vec![],
        fenced: true,
    };

    let first = cluster.image.broker(node).unwrap().epoch;
    let older = registration(Some(first), 50);
    let newer = registration(Some(first), 51);
    let Outcome::BrokerRegistered(Ok(current)) = cluster.run(&newer) else {
        panic!()
    };
    assert_eq!(
        cluster.run(&older),
        Outcome::BrokerRegistered(Err(ControllerError::StaleBrokerEpoch {
            node,
            given: first,
            current
        }))
    );
    assert_eq!(
        cluster.run(&newer),
        Outcome::BrokerRegistered(Ok(current)),
        "sent twice"
    );

    cluster.run(&Operation::UnregisterBroker { node });
    assert_eq!(
        cluster.run(&newer),
        Outcome::BrokerRegistered(Err(ControllerError::UnknownBroker { node }))
    );
}

/// A replica without its data must not lead, even if it was the last one in sync.
#[test]
fn replica_that_lost_its_data_leaves_the_isr() {
    let mut cluster = with_directories();
    let configs = strings(&[("min.insync.replicas", "1")]);
    cluster
        .create(NewTopic {
            configs,
            ..manual("t", &[(0, &[1, 2, 3])])
        })
        .unwrap();
    cluster.create(manual("single", &[(0, &[1])])).unwrap();
    cluster.fence(3);
    cluster.fence(2);
    cluster.register_with(1, 50, true, &[1], &[1]).unwrap();
    assert_eq!(cluster.leader_and_isr(), (-1, vec![]));
    cluster.unfence(1);
    cluster.unfence(2);
    assert_eq!(cluster.leader_and_isr(), (-1, vec![]));
    let single = cluster.topic("single").partition(0).unwrap();
    assert_eq!(
        (single.leader, &*single.isr),
        (Some(NodeId(1)), &[NodeId(1)][..]),
        "starts empty"
    );

    let all = |result| vec![(0, result)];
    assert_eq!(
        cluster.elect(None, false),
        all(Err(ControllerError::PreferredLeaderNotAvailable))
    );
    assert_eq!(
        cluster.elect(None, true),
        all(Err(ControllerError::EligibleLeadersNotAvailable))
    );
}

/// A replica also loses its data if its directory is not listed any more. What was in it starts
/// again in the home directory.
#[test]
fn directory_that_is_not_listed_any_more_is_lost() {
    let mut cluster = with_directories();
    cluster.fence(1);
    cluster.register_with(1, 50, false, &[1, 11], &[]).unwrap();
    let loads = vec![(Uuid::from_u128(11), 0)];
    let directories = Some(DirectoryLoads {
        node: NodeId(1),
        loads,
    });
    let topics = vec![manual("t", &[(0, &[1, 2, 3])])];
    cluster.run(&Operation::CreateTopics {
        topics,
        directories,
    });
    assert_eq!(
        cluster.topic("t").directory(0, NodeId(1)),
        Some(Uuid::from_u128(11))
    );

    cluster.register_with(1, 51, false, &[1], &[]).unwrap();
    assert_eq!(cluster.leader_and_isr(), (2, vec![2, 3]));
    assert_eq!(
        cluster.topic("t").directory(0, NodeId(1)),
        Some(Uuid::from_u128(1))
    );
}

#[test]
fn elections_on_request() {
    let mut cluster = Cluster::new(3);
    let id = cluster
        .create(manual("t", &[(0, &[1, 2]), (1, &[2, 3])]))
        .unwrap()
        .id;
    cluster.fence(1);
    cluster.unfence(1);
    assert_eq!(cluster.leader_and_isr(), (2, vec![2]));

    let unavailable = Err(ControllerError::PreferredLeaderNotAvailable);
    assert_eq!(
        cluster.elect(None, false),
        [(0, unavailable)],
        "only those that need one"
    );
    cluster.catch_up();
    let unknown = TopicId(Uuid::from_u128(9));
    assert_eq!(
        cluster.elect(
            Some(vec![(id, 0), (id, 1), (id, 0), (id, 7), (unknown, 0)]),
            false
        ),
        [
            (0, Ok(())),
            (1, Err(ControllerError::ElectionNotNeeded)),
            (0, Err(ControllerError::ElectionNotNeeded)),
            (
                7,
                Err(ControllerError::UnknownPartition { id, partition: 7 })
            ),
            (0, Err(ControllerError::UnknownTopicId { id: unknown })),
        ]
    );
    assert_eq!(cluster.leader_and_isr(), (1, vec![1, 2]));

    // Nobody is left for partition 0. Broker 3 is still alive, and leads partition 1.
    cluster.fence(1);
    cluster.fence(2);
    assert_eq!(
        cluster.elect(None, true),
        [(0, Err(ControllerError::EligibleLeadersNotAvailable))]
    );

    cluster.unfence(1);
    assert_eq!(cluster.leader_and_isr(), (-1, vec![2]));
    let refused = Err(ControllerError::EligibleLeadersNotAvailable);
    assert_eq!(
        cluster.elect(None, true),
        [(0, refused)],
        "that needs a comparison of the logs"
    );
}

#[test]
fn topic_may_allow_unclean_elections() {
    const KEY: &str = "unclean.leader.election.enable";
    let check = |topic: &[(&str, &str)], default: &[(&str, &str)], allowed: bool| {
        let mut cluster = Cluster::new(2);
        let new = NewTopic {
            configs: strings(topic),
            ..manual("t", &[(0, &[1, 2])])
        };
        cluster.create(new).unwrap();
        let change = ConfigChange::Replace(strings(default));
        cluster
            .alter(ConfigResource::ClusterDefault, change)
            .unwrap();
        cluster.fence(2);
        cluster.unfence(2);
        cluster.fence(1);
        assert_eq!(
            cluster.leader_and_isr(),
            (-1, vec![1]),
            "that needs a comparison of the logs"
        );
        let allows =
            crate::ControllerDefaults::default().allows_unclean(&cluster.image, cluster.topic("t"));
        assert_eq!(allows, allowed, "{topic:?} {default:?}");
    };

    check(&[], &[], false);
    check(&[(KEY, "true")], &[], true);
    check(&[], &[(KEY, "true")], true);
    check(&[(KEY, "false")], &[(KEY, "true")], false);
}

/// One broker with many partitions becomes three.
#[test]
fn topics_spread_over_new_brokers() {
    let mut cluster = Cluster::new(1);
    let free = |name: &str, partitions| NewTopic {
        has_fixed_replication_factor: false,
        ..spread(name, partitions, 1)
    };
    cluster.create(free("large", 5_000)).unwrap();
    for number in 0..60 {
        cluster
            .create(free(&format!("small-{number}"), 1 + number % 4))
            .unwrap();
    }
    cluster.create(spread("fixed", 4, 1)).unwrap();
    assert_eq!(cluster.tend(), 0, "a single broker has nothing to share");
    cluster.register(2, 2, false).unwrap();
    cluster.register(3, 3, false).unwrap();
    let rounds = cluster.tend();
    assert!(rounds <= 8, "{rounds} operations");
    for topic in cluster.image.topics() {
        for partition in &topic.partitions {
            let wanted = if topic.has_fixed_replication_factor {
                1
            } else {
                3
            };
            assert_eq!(
                (partition.replicas.len(), partition.isr.len()),
                (wanted, wanted)
            );
        }
    }
    let leads = cluster.leads();
    assert_eq!(leads.iter().sum::<usize>(), 5_154);
    assert!(
        leads.iter().all(|led| (1_690..1_760).contains(led)),
        "{leads:?}"
    );

    // A restart moves leaders away and back, and nothing else.
    let before: Vec<NodeList> = cluster
        .topic("large")
        .partitions
        .iter()
        .map(|now| now.replicas.clone())
        .collect();
    cluster.fence(3);
    cluster.tend();
    assert_eq!(cluster.leads()[2], 0);
    cluster.unfence(3);
    cluster.tend();
    assert_eq!(cluster.leads(), leads);
    assert!(
        cluster
            .topic("large")
            .partitions
            .iter()
            .map(|now| &now.replicas)
            .eq(&before)
    );

    // A broker that was removed is replaced by the next one.
    cluster.run(&Operation::UnregisterBroker { node: NodeId(3) });
    cluster.register(4, 4, false).unwrap();
    cluster.tend();
    let replaced = cluster.topic("large").partitions.iter().all(|now| {
        now.replicas.len() == 3 && now.isr.len() == 3 && !now.replicas.contains(&NodeId(3))
    });
    assert!(replaced);
    let leads = cluster.leads();
    assert!(
        leads.iter().all(|led| (1_690..1_760).contains(led)),
        "{leads:?}"
    );
}

#[test]
fn added_replicas_go_to_other_racks_and_idle_brokers() {
    let mut cluster = Cluster::new(0);
    let mut join = |node: i32, rack: &str| {
        let outcome = cluster.run(&Operation::RegisterBroker {
            node: NodeId(node),
            previous_epoch: None,
            incarnation: Uuid::from_u128(1),
            endpoints: vec![],
            rack: Some(rack.to_owned()),
            directories: vec![],
            replaced_directories: vec![],
            fenced: false,
        });
        assert!(matches!(outcome, Outcome::BrokerRegistered(Ok(_))));
        if node == 1 {
            cluster
                .create(NewTopic {
                    has_fixed_replication_factor: false,
                    ..spread("t", 60, 1)
                })
                .unwrap();
        }
    };

    [(1, "a"), (2, "a"), (3, "b"), (4, "b"), (5, "c"), (6, "c")]
        .into_iter()
        .for_each(|(node, rack)| join(node, rack));
    cluster.tend();

    let mut replicas = [0; 7];
    for partition in &cluster.topic("t").partitions {
        let rack = |node: &NodeId| cluster.image.broker(*node).unwrap().rack.clone();
        let racks: std::collections::BTreeSet<_> = partition.replicas.iter().map(rack).collect();
        assert_eq!(
            (partition.replicas.len(), racks.len()),
            (3, 3),
            "{partition:?}"
        );
        partition
            .replicas
            .iter()
            .for_each(|node| replicas[usize::try_from(node.0).unwrap()] += 1);
    }
    assert_eq!(replicas, [0, 60, 0, 30, 30, 30, 30]);
}

/// The cluster chooses the number of replicas unless the creator did.
#[test]
fn topics_without_a_fixed_factor_get_three_replicas_and_more_only_on_live_brokers() {
    let mut cluster = Cluster::new(4);
    let free = |name: &str, factor| NewTopic {
        has_fixed_replication_factor: false,
        ..spread(name, 2, factor)
    };
    let factor = |cluster: &mut Cluster, new| cluster.create(new).unwrap().replication_factor;
    assert_eq!(factor(&mut cluster, free("a", 1)), 3);
    assert_eq!(factor(&mut cluster, free("b", 4)), 4);
    assert_eq!(factor(&mut cluster, spread("c", 2, 2)), 2);

    cluster.fence(3);
    cluster.fence(4);
    assert_eq!(
        factor(&mut cluster, free("d", 4)),
        3,
        "with two, one disk could acknowledge alone"
    );
    assert_eq!(cluster.topic("d").partition(0).unwrap().isr.len(), 2);

    // As in Kafka, a broker that is down counts for a number that the client names.
    assert_eq!(factor(&mut cluster, spread("e", 2, 3)), 3);
    assert!(cluster.create(spread("f", 2, 5)).is_err());
    assert!(cluster.create(free("e", 0)).is_err());

    let to = |name: &str| NewPartitions {
        name: name.to_owned(),
        total: 3,
        assignments: None,
    };
    cluster.grow(to("a")).unwrap();
    assert_eq!(cluster.topic("a").partition(2).unwrap().replicas.len(), 3);

    cluster.grow(to("c")).unwrap();
    assert!(
        cluster.topic("c").has_fixed_replication_factor
            && !cluster.topic("a").has_fixed_replication_factor
    );
}

/// New topics even out the leaders from the start, so that there is nothing to move afterwards.
#[test]
fn small_topics_are_led_by_different_brokers() {
    let mut cluster = Cluster::new(3);
    for number in 0..30 {
        cluster.create(spread(&format!("t{number}"), 1, 2)).unwrap();
    }
    assert_eq!(cluster.leads(), [10, 10, 10]);
}

#[test]
fn a_partition_gets_its_third_replica_only_when_two_are_in_sync() {
    let mut cluster = Cluster::new(1);
    cluster
        .create(NewTopic {
            has_fixed_replication_factor: false,
            ..spread("t", 1, 1)
        })
        .unwrap();
    let replicas = |cluster: &mut Cluster| {
        cluster.run(&Operation::Reconcile);
        cluster
            .topic("t")
            .partition(0)
            .unwrap()
            .replicas
            .iter()
            .map(|node| node.0)
            .collect::<Vec<_>>()
    };

    let second = cluster.register(2, 2, false).unwrap();
    cluster.register(3, 3, false).unwrap();
    assert_eq!(replicas(&mut cluster), [1, 2]);
    assert_eq!(
        replicas(&mut cluster),
        [1, 2],
        "with three, one in sync would refuse acks=all"
    );

    cluster.run(&Operation::FenceBroker {
        node: NodeId(2),
        epoch: second,
    });
    assert_eq!(
        replicas(&mut cluster),
        [1, 3],
        "the second one died while it copied"
    );
    cluster.run(&Operation::UnfenceBroker {
        node: NodeId(2),
        epoch: second,
    });
    cluster.tend();
    assert_eq!(cluster.topic("t").partition(0).unwrap().isr.len(), 3);
}

#[test]
fn an_unclean_election_of_a_crashed_replica_leaves_the_second_eligible() {
    let mut cluster = Cluster::new(3);
    cluster.run(&Operation::Upgrade(Level::NEWEST));
    let configs = strings(&[("min.insync.replicas", "2")]);
    let topic = cluster
        .create(NewTopic {
            configs,
            ..manual("t", &[(0, &[1, 2, 3])])
        })
        .unwrap()
        .id;
    for node in [3, 2, 1].map(NodeId) {
        let previous = cluster.image.broker(node).map(|it| it.epoch);
        let loss = DataLossReport::Crash { is_relaxed: false };
        cluster.run(&Operation::ReportLoss {
            node,
            previous_epoch: previous,
            loss,
        });
    }
    cluster.unfence(1);

    let leader_epoch = cluster.topic("t").partition(0).unwrap().leader_epoch.0;
    let of = PartitionAtEpoch {
        topic,
        partition: 0,
        leader_epoch,
    };
    let choice = ForcedLeader {
        partition: of,
        leader: Some(NodeId(1)),
        log_end: 0,
        last_epoch: 0,
        contains_log_of: None,
    };
    cluster.run(&Operation::ForceLeaders(vec![choice]));

    let partition = cluster.topic("t").partition(0).unwrap();
    assert_eq!(
        partition.election_state.unclean_epoch(),
        partition.leader_epoch
    );
    assert_eq!(
        partition.election_state.last_loss_epoch(),
        partition.leader_epoch
    );
    assert_eq!(
        Vec::from_iter(partition.isr_and_elr()),
        [NodeId(1), NodeId(2)]
    );
}
