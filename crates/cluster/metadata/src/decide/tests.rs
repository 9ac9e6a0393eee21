//! Decisions: refusals with their reasons, records written, and outcomes.

mod balance;
mod cluster;
mod dead_letters;
mod guards;
mod mirrors;
mod moves;
mod schedules;
mod streams;
mod tiers;

use env::sim::SimRandom;
use records::LeaderEpoch;
use uuid::Uuid;

use super::recovery::recovery_records;
use super::*;
use crate::{
    ConfigAlteration, ConfigChange, ConfigEdit, ConfigResource, CreatedTopic, Directory,
    DirectoryLoads, IsrChange, NewPartitions, NewTopic, PartitionImage, Placement, TopicId,
    TopicImage, check_topic_name,
};

/// A cluster whose image advances by deciding operations and replaying their records.
struct Cluster {
    image: Image,
    random: SimRandom,
}

impl Cluster {
    fn new(brokers: i32) -> Cluster {
        let mut cluster = Cluster {
            image: Image::default(),
            random: SimRandom::new(5),
        };
        for node in 1..=brokers {
            cluster
                .register(node, u128::try_from(node).unwrap(), false)
                .unwrap();
        }
        cluster
    }

    fn run(&mut self, operation: &Operation) -> Outcome {
        let (records, outcome) = decide(
            &self.image,
            operation,
            &crate::ControllerDefaults::default(),
            &self.random,
        );
        self.image = self.image.apply(&records).0;
        outcome
    }

    fn register(
        &mut self,
        node: i32,
        incarnation: u128,
        fenced: bool,
    ) -> Result<i64, ControllerError> {
        self.register_with(node, incarnation, fenced, &[], &[])
    }

    fn register_with(
        &mut self,
        node: i32,
        incarnation: u128,
        fenced: bool,
        directories: &[u128],
        replaced: &[u128],
    ) -> Result<i64, ControllerError> {
        let node = NodeId(node);
        let directory = |id: &u128| Directory {
            id: Uuid::from_u128(*id),
            path: format!("/{id}"),
        };
        match self.run(&Operation::RegisterBroker {
            node,
            previous_epoch: self.image.broker(node).map(|broker| broker.epoch),
            incarnation: Uuid::from_u128(incarnation),
            endpoints: vec![],
            rack: None,
            directories: directories.iter().map(directory).collect(),
            replaced_directories: replaced.iter().map(|id| Uuid::from_u128(*id)).collect(),
            fenced,
        }) {
            Outcome::BrokerRegistered(result) => result,
            other => panic!("{other:?}"),
        }
    }

    fn create(&mut self, topic: NewTopic) -> Result<CreatedTopic, ControllerError> {
        let operation = Operation::CreateTopics {
            topics: vec![topic],
            directories: None,
        };
        match self.run(&operation) {
            Outcome::TopicsCreated(mut results) => results.remove(0),
            other => panic!("{other:?}"),
        }
    }

    fn grow(&mut self, topic: NewPartitions) -> Result<(), ControllerError> {
        let operation = Operation::CreatePartitions {
            topics: vec![topic],
            now_ms: 0,
            directories: None,
        };
        match self.run(&operation) {
            Outcome::PartitionsCreated(mut results) => results.remove(0),
            other => panic!("{other:?}"),
        }
    }

    fn alter(
        &mut self,
        resource: ConfigResource,
        change: ConfigChange,
    ) -> Result<BTreeMap<String, String>, ControllerError> {
        match self.run(&Operation::AlterConfigs {
            alterations: vec![ConfigAlteration { resource, change }],
        }) {
            Outcome::ConfigsAltered(mut results) => results.remove(0),
            other => panic!("{other:?}"),
        }
    }

    fn topic(&self, name: &str) -> &TopicImage {
        self.image.topic(name).unwrap()
    }
}

fn spread(name: &str, partitions: i32, replication_factor: i16) -> NewTopic {
    NewTopic {
        name: name.to_owned(),
        placement: Placement::Spread {
            partitions,
            replication_factor,
        },
        configs: BTreeMap::new(),
        internal: false,
        has_fixed_replication_factor: true,
    }
}

fn manual(name: &str, lists: &[(i32, &[i32])]) -> NewTopic {
    let nodes = |list: &[i32]| list.iter().map(|node| NodeId(*node)).collect();
    let lists = lists
        .iter()
        .map(|(number, list)| (*number, nodes(list)))
        .collect();
    NewTopic {
        placement: Placement::Manual(lists),
        ..spread(name, 0, 0)
    }
}

fn strings(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs
        .iter()
        .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
        .collect()
}

#[test]
fn creating_a_topic_creates_partitions_and_configs() {
    let mut cluster = Cluster::new(3);
    let topic = NewTopic {
        configs: strings(&[("a", "1")]),
        ..spread("t", 5, 2)
    };
    let created = cluster.create(topic).unwrap();
    assert_eq!((created.partitions, created.replication_factor), (5, 2));

    let topic = cluster.topic("t");
    assert_eq!(topic.id, created.id);
    for partition in &topic.partitions {
        assert_eq!(partition.leader, partition.replicas.first().copied());
        assert_eq!(partition.isr, partition.replicas);
        assert_eq!(
            (partition.leader_epoch, partition.partition_epoch),
            (LeaderEpoch(0), 0)
        );
    }

    let resource = ConfigResource::Topic("t".to_owned());
    assert_eq!(
        **cluster.image.config(&resource).unwrap(),
        strings(&[("a", "1")])
    );
}

#[test]
fn invalid_topic_names_are_refused() {
    for good in ["a", "A-z_0.9", "...", "-", &"x".repeat(249)] {
        assert_eq!(check_topic_name(good), Ok(()), "{good:?}");
    }
    for bad in [
        "",
        ".",
        "..",
        "a b",
        "ä",
        "a/b",
        "a:b",
        "a\0",
        &"x".repeat(250),
    ] {
        let refused = Cluster::new(1).create(spread(bad, 1, 1));
        assert!(
            matches!(refused, Err(ControllerError::InvalidTopicName { .. })),
            "{bad:?}: {refused:?}"
        );
    }
}

#[test]
fn names_differing_only_in_dots_and_underscores_collide() {
    let mut cluster = Cluster::new(1);
    cluster.create(spread("a.b_c", 1, 1)).unwrap();
    for name in ["a_b.c", "a.b.c", "a_b_c"] {
        let refused = cluster.create(spread(name, 1, 1)).unwrap_err();
        assert!(
            matches!(refused, ControllerError::InvalidTopicName { .. }),
            "{refused:?}"
        );
        assert!(
            refused
                .to_string()
                .contains("collides with existing topic: a.b_c"),
            "{refused}"
        );
    }

    cluster.create(spread("a.b_cd", 1, 1)).unwrap();
    cluster.create(spread("a-b-c", 1, 1)).unwrap();
    assert_eq!(
        cluster.create(spread("a.b_c", 1, 1)),
        Err(ControllerError::TopicExists {
            name: "a.b_c".to_owned()
        })
    );
}

#[test]
fn invalid_partition_and_replica_counts_are_refused() {
    let mut cluster = Cluster::new(2);
    for partitions in [0, -1, -7] {
        let refused = cluster.create(spread("t", partitions, 1));
        assert!(
            matches!(refused, Err(ControllerError::InvalidPartitions { .. })),
            "{refused:?}"
        );
    }

    for factor in [0, -1, 3, i16::MAX] {
        let refused = cluster.create(spread("t", 1, factor));
        assert!(
            matches!(
                refused,
                Err(ControllerError::InvalidReplicationFactor { .. })
            ),
            "{refused:?}"
        );
    }

    for partitions in [10_001, i32::MAX] {
        let refused = cluster.create(spread("t", partitions, 1));
        assert!(
            matches!(refused, Err(ControllerError::PolicyViolation { .. })),
            "{refused:?}"
        );
    }

    assert_eq!(cluster.image.topic_count(), 0);
    cluster.create(spread("t", 10_000, 1)).unwrap();
}

#[test]
fn partition_limit_applies_to_the_whole_operation() {
    let topics = vec![spread("a", 9_999, 1), spread("b", 2, 1), spread("c", 1, 1)];
    let outcome = Cluster::new(1).run(&Operation::CreateTopics {
        topics,
        directories: None,
    });
    let Outcome::TopicsCreated(results) = outcome else {
        panic!("{outcome:?}")
    };
    assert!(results[0].is_ok() && results[2].is_ok());
    assert!(matches!(
        results[1],
        Err(ControllerError::PolicyViolation { .. })
    ));
}

#[test]
fn invalid_assignments_are_refused() {
    let mut cluster = Cluster::new(3);
    cluster.register(4, 4, true).unwrap();
    type Lists<'a> = &'a [(i32, &'a [i32])];
    let cases: [(Lists<'_>, &str); 9] = [
        (&[], "no partitions"),
        (&[(1, &[1])], "consecutive"),
        (&[(0, &[1]), (2, &[1])], "consecutive"),
        (&[(-1, &[1]), (0, &[1])], "consecutive"),
        (&[(0, &[])], "empty replica list"),
        (&[(0, &[9])], "includes broker 9, but no such broker"),
        (&[(0, &[1, 2, 1])], "broker 1 more than once"),
        (&[(0, &[1, 2]), (1, &[1])], "not consistent"),
        (&[(0, &[4])], "fenced"),
    ];

    for (lists, part) in cases {
        let refused = cluster.create(manual("t", lists)).unwrap_err();
        assert!(
            matches!(refused, ControllerError::InvalidReplicaAssignment { .. }),
            "{refused:?}"
        );
        assert!(
            refused.to_string().contains(part),
            "{lists:?} gave {refused}"
        );
    }

    cluster
        .create(manual("t", &[(0, &[3, 1]), (1, &[4, 2])]))
        .unwrap();
    let topic = cluster.topic("t");
    let [first, second] = [0, 1].map(|number| topic.partition(number).unwrap());
    assert_eq!(first.leader, Some(NodeId(3)));
    assert_eq!(
        (second.leader, &*second.isr),
        (Some(NodeId(2)), &[NodeId(2)][..])
    );
}

#[test]
fn each_item_succeeds_or_fails_on_its_own() {
    let mut cluster = Cluster::new(1);
    let topics = ["a", "d", "b.c", "d", "b_c", "e"]
        .map(|name| spread(name, 1, 1))
        .to_vec();
    let outcome = cluster.run(&Operation::CreateTopics {
        topics,
        directories: None,
    });
    let Outcome::TopicsCreated(results) = outcome else {
        panic!("{outcome:?}")
    };
    let good: Vec<bool> = results.iter().map(Result::is_ok).collect();
    assert_eq!(good, [true, false, true, false, false, true]);
    assert!(matches!(
        results[1],
        Err(ControllerError::InvalidRequest { .. })
    ));
    assert!(matches!(
        results[3],
        Err(ControllerError::InvalidRequest { .. })
    ));
    assert!(matches!(
        results[4],
        Err(ControllerError::InvalidTopicName { .. })
    ));
    assert!(cluster.image.topic_names().eq(["a", "b.c", "e"]));
}

#[test]
fn validation_writes_no_records() {
    let cluster = Cluster::new(1);
    let creation = Operation::CreateTopics {
        topics: vec![spread("t", 2, 1)],
        directories: None,
    };
    let operation = Operation::DryRun(Box::new(creation));
    let (records, outcome) = decide(
        &cluster.image,
        &operation,
        &crate::ControllerDefaults::default(),
        &cluster.random,
    );
    assert_eq!(records, []);
    assert!(matches!(&outcome, Outcome::TopicsCreated(results) if results[0].is_ok()));
    assert!(operation.is_dry_run());
}

#[test]
fn deleting_a_topic_deletes_its_configuration() {
    let mut cluster = Cluster::new(1);
    let topic = NewTopic {
        configs: strings(&[("a", "1")]),
        ..spread("t", 1, 1)
    };
    let id = cluster.create(topic.clone()).unwrap().id;
    let unknown = TopicId(Uuid::from_u128(9));
    let outcome = cluster.run(&Operation::DeleteTopics {
        ids: vec![id, unknown, id],
    });
    assert_eq!(
        outcome,
        Outcome::TopicsDeleted(vec![
            Ok("t".to_owned()),
            Err(ControllerError::UnknownTopicId { id: unknown }),
            Err(ControllerError::UnknownTopicId { id }),
        ])
    );
    assert_eq!(
        cluster.image.config(&ConfigResource::Topic("t".to_owned())),
        None
    );

    let again = cluster
        .create(NewTopic {
            configs: BTreeMap::new(),
            ..topic
        })
        .unwrap()
        .id;
    assert_ne!(again, id);
    assert_eq!(
        cluster.image.config(&ConfigResource::Topic("t".to_owned())),
        None
    );
}

#[test]
fn adding_partitions() {
    let mut cluster = Cluster::new(3);
    cluster.create(spread("t", 2, 2)).unwrap();
    let to = |total: i32, lists: Option<&[&[i32]]>| NewPartitions {
        name: "t".to_owned(),
        total,
        assignments: lists.map(|lists| {
            lists
                .iter()
                .map(|list| list.iter().map(|node| NodeId(*node)).collect())
                .collect()
        }),
    };

    for total in [2, 1, 0, -1] {
        let refused = cluster.grow(to(total, None));
        assert!(
            matches!(refused, Err(ControllerError::InvalidPartitions { .. })),
            "{refused:?}"
        );
    }

    let refused = cluster
        .grow(to(4, Some(&[&[1, 2]])))
        .unwrap_err()
        .to_string();
    assert!(
        refused.contains("add 2 additional partition(s), but only 1"),
        "{refused}"
    );
    let refused = cluster.grow(to(3, Some(&[&[1]]))).unwrap_err().to_string();
    assert!(refused.contains("not consistent"), "{refused}");

    cluster.grow(to(4, Some(&[&[3, 1], &[2, 3]]))).unwrap();
    cluster.grow(to(7, None)).unwrap();
    let topic = cluster.topic("t");
    assert_eq!(topic.partitions.len(), 7);
    assert_eq!(
        *topic.partition(2).unwrap().replicas,
        [NodeId(3), NodeId(1)]
    );
    assert!(
        topic
            .partitions
            .iter()
            .all(|partition| partition.replicas.len() == 2)
    );

    let unknown = NewPartitions {
        name: "u".to_owned(),
        ..to(3, None)
    };
    assert_eq!(
        cluster.grow(unknown),
        Err(ControllerError::UnknownTopic {
            name: "u".to_owned()
        })
    );
}

#[test]
fn editing_configurations() {
    let mut cluster = Cluster::new(1);
    let resource = ConfigResource::ClusterDefault;
    let edit = |key: &str, edit: ConfigEdit| (key.to_owned(), edit);
    let append = |items: &str| ConfigEdit::Append {
        items: items.into(),
        default: "d".into(),
    };
    let subtract = |items: &str| ConfigEdit::Subtract {
        items: items.into(),
        default: "d,e".into(),
    };
    let mut check = |edits: Vec<(String, ConfigEdit)>, expected: &[(&str, &str)]| {
        let result = cluster.alter(resource.clone(), ConfigChange::Incremental(edits));
        assert_eq!(result, Ok(strings(expected)));
        let stored = cluster.image.config(&resource).map(|all| (**all).clone());
        assert_eq!(stored.unwrap_or_default(), strings(expected));
    };
    check(vec![edit("a", ConfigEdit::Set("1".into()))], &[("a", "1")]);
    check(
        vec![edit("l", append("x, y"))],
        &[("a", "1"), ("l", "d,x,y")],
    );
    check(
        vec![edit("l", append("y,z"))],
        &[("a", "1"), ("l", "d,x,y,z")],
    );
    check(
        vec![edit("l", subtract("x,d"))],
        &[("a", "1"), ("l", "y,z")],
    );
    check(
        vec![edit("m", subtract("d"))],
        &[("a", "1"), ("l", "y,z"), ("m", "e")],
    );
    check(
        vec![edit("l", ConfigEdit::Delete), edit("m", ConfigEdit::Delete)],
        &[("a", "1")],
    );
    check(vec![edit("a", ConfigEdit::Delete)], &[]);

    let replace = |pairs| ConfigChange::Replace(strings(pairs));
    cluster
        .alter(resource.clone(), replace(&[("a", "1"), ("b", "2")]))
        .unwrap();
    cluster
        .alter(resource.clone(), replace(&[("b", "2"), ("c", "3")]))
        .unwrap();
    let stored = (**cluster.image.config(&resource).unwrap()).clone();
    assert_eq!(stored, strings(&[("b", "2"), ("c", "3")]));
    let same = Operation::AlterConfigs {
        alterations: vec![ConfigAlteration {
            resource: resource.clone(),
            change: replace(&[("b", "2"), ("c", "3")]),
        }],
    };
    assert_eq!(
        decide(
            &cluster.image,
            &same,
            &crate::ControllerDefaults::default(),
            &cluster.random
        )
        .0,
        [],
        "nothing changed"
    );
}

#[test]
fn invalid_configuration_changes_are_refused() {
    let mut cluster = Cluster::new(1);
    let set = |value: &str| vec![("a".to_owned(), ConfigEdit::Set(value.to_owned()))];
    let unknown = cluster.alter(
        ConfigResource::Topic("u".to_owned()),
        ConfigChange::Incremental(set("1")),
    );
    assert_eq!(
        unknown,
        Err(ControllerError::UnknownTopic {
            name: "u".to_owned()
        })
    );

    let twice = [set("1"), set("2")].concat();
    let twice = cluster.alter(
        ConfigResource::ClusterDefault,
        ConfigChange::Incremental(twice),
    );
    assert!(
        matches!(twice, Err(ControllerError::InvalidRequest { .. })),
        "{twice:?}"
    );

    let long = set(&"x".repeat(40_000));
    let long = cluster.alter(
        ConfigResource::ClusterDefault,
        ConfigChange::Incremental(long),
    );
    assert!(
        matches!(long, Err(ControllerError::InvalidConfig { .. })),
        "{long:?}"
    );
}

#[test]
fn producer_id_blocks_never_overlap() {
    let mut cluster = Cluster::new(1);
    let mut ask = |node: i32, count: i32| match cluster.run(&Operation::AllocateProducerIds {
        node: NodeId(node),
        count,
    }) {
        Outcome::ProducerIds(result) => result.map(|block| (block.first, block.count)),
        other => panic!("{other:?}"),
    };

    assert_eq!(ask(1, 1_000), Ok((0, 1_000)));
    assert_eq!(ask(1, 5), Ok((1_000, 5)));
    assert_eq!(ask(1, 1), Ok((1_005, 1)));
    assert_eq!(
        ask(2, 1),
        Err(ControllerError::UnknownBroker { node: NodeId(2) })
    );

    for count in [0, -1, 10_001] {
        assert!(matches!(
            ask(1, count),
            Err(ControllerError::InvalidRequest { .. })
        ));
    }

    cluster.image.next_producer_id = i64::MAX;
    let last = Operation::AllocateProducerIds {
        node: NodeId(1),
        count: 1,
    };
    assert_eq!(
        cluster.run(&last),
        Outcome::ProducerIds(Err(ControllerError::ProducerIdsExhausted))
    );
}

#[test]
fn registering_a_broker_again() {
    let mut cluster = Cluster::new(1);
    let first = cluster.image.broker(NodeId(1)).unwrap().epoch;
    assert_eq!(cluster.register(1, 1, false), Ok(first), "the same process");

    cluster.create(spread("t", 1, 1)).unwrap();
    let before = cluster.topic("t").clone();
    let second = cluster.register(1, 2, false).unwrap();
    assert!(second > first);
    assert_eq!(
        *cluster.topic("t"),
        before,
        "a cluster of one keeps its leaderships"
    );
    assert_eq!(
        cluster.register(1, 3, true),
        Err(ControllerError::DuplicateBroker { node: NodeId(1) }),
        "two processes under one id"
    );

    let stale = Operation::FenceBroker {
        node: NodeId(1),
        epoch: first,
    };
    assert_eq!(
        cluster.run(&stale),
        Outcome::BrokerFenced(Err(ControllerError::StaleBrokerEpoch {
            node: NodeId(1),
            given: first,
            current: second
        }))
    );
}

/// Leader, leader epoch, partition epoch and ISR.
fn state(partition: &PartitionImage) -> (i32, i32, i32, Vec<i32>) {
    (
        partition.leader.map_or(-1, |leader| leader.0),
        partition.leader_epoch.0,
        partition.partition_epoch,
        partition.isr.iter().map(|node| node.0).collect(),
    )
}

#[test]
fn leadership_moves_to_live_replicas() {
    let mut cluster = Cluster::new(3);
    let topic = manual("t", &[(0, &[1, 2, 3]), (1, &[1, 2, 3])]);
    cluster
        .create(NewTopic {
            configs: strings(&[("min.insync.replicas", "1")]),
            ..topic
        })
        .unwrap();
    let epoch = |cluster: &Cluster, node| cluster.image.broker(NodeId(node)).unwrap().epoch;
    let fence = |cluster: &mut Cluster, node| {
        let epoch = epoch(cluster, node);
        let done = cluster.run(&Operation::FenceBroker {
            node: NodeId(node),
            epoch,
        });
        assert_eq!(done, Outcome::BrokerFenced(Ok(())));
    };
    let unfence = |cluster: &mut Cluster, node| {
        let epoch = epoch(cluster, node);
        let done = cluster.run(&Operation::UnfenceBroker {
            node: NodeId(node),
            epoch,
        });
        assert_eq!(done, Outcome::BrokerFenced(Ok(())));
    };
    let check = |cluster: &Cluster, expected: (i32, i32, i32, &[i32])| {
        let (leader, leader_epoch, partition_epoch, isr) = expected;
        let expected = (leader, leader_epoch, partition_epoch, isr.to_vec());
        assert_eq!(state(cluster.topic("t").partition(0).unwrap()), expected);
        assert_eq!(state(cluster.topic("t").partition(1).unwrap()), expected);
    };

    check(&cluster, (1, 0, 0, &[1, 2, 3]));
    fence(&mut cluster, 3);
    check(&cluster, (1, 0, 1, &[1, 2]));
    fence(&mut cluster, 1);
    check(&cluster, (2, 1, 2, &[2]));
    fence(&mut cluster, 2);
    check(&cluster, (-1, 2, 3, &[2]));
    unfence(&mut cluster, 1);
    check(&cluster, (-1, 2, 3, &[2]));
    unfence(&mut cluster, 2);
    check(&cluster, (2, 3, 4, &[2]));

    // Node 2 restarts as a new process before the old one is fenced: the registration is refused.
    let duplicate = cluster.register(2, 99, true);
    assert_eq!(
        duplicate,
        Err(ControllerError::DuplicateBroker { node: NodeId(2) })
    );
    fence(&mut cluster, 2);
    cluster.register(2, 99, true).unwrap();
    check(&cluster, (-1, 4, 5, &[2]));
    unfence(&mut cluster, 2);
    check(&cluster, (2, 5, 6, &[2]));
    assert_eq!(
        cluster.run(&Operation::UnregisterBroker { node: NodeId(2) }),
        Outcome::BrokerUnregistered(Ok(()))
    );
    check(&cluster, (-1, 6, 7, &[2]));
}

#[test]
fn leader_changes_the_isr() {
    let mut cluster = Cluster::new(3);
    cluster.register(4, 4, true).unwrap();
    let id = cluster
        .create(manual("t", &[(0, &[1, 2, 3, 4])]))
        .unwrap()
        .id;
    let image = cluster.image.clone();
    let epoch = |node: NodeId| image.broker(node).map_or(0, |broker| broker.epoch);
    let broker_epoch = epoch(NodeId(1));
    let report = |isr: &[i32]| IsrChange {
        topic: id,
        partition: 0,
        leader_epoch: 0,
        partition_epoch: 0,
        isr: isr
            .iter()
            .map(|node| (NodeId(*node), epoch(NodeId(*node))))
            .collect(),
    };

    let mut ask = |node: i32, broker_epoch: i64, change: IsrChange| {
        let changes = vec![change];
        let node = NodeId(node);
        match cluster.run(&Operation::AlterPartitions {
            node,
            broker_epoch,
            changes,
        }) {
            Outcome::PartitionsAltered(mut results) => results.remove(0).map(|now| state(&now)),
            other => panic!("{other:?}"),
        }
    };

    let ok = broker_epoch;
    assert!(matches!(
        ask(1, ok + 7, report(&[1])),
        Err(ControllerError::StaleBrokerEpoch { .. })
    ));
    assert_eq!(
        ask(2, ok + 1, report(&[2])).unwrap_err().to_string(),
        "Broker 2 does not lead the partition; broker 1 does."
    );

    let change = IsrChange {
        leader_epoch: 1,
        ..report(&[1])
    };
    assert!(matches!(
        ask(1, ok, change),
        Err(ControllerError::UnknownLeaderEpoch { .. })
    ));
    let change = IsrChange {
        leader_epoch: -1,
        ..report(&[1])
    };
    assert!(matches!(
        ask(1, ok, change),
        Err(ControllerError::FencedLeaderEpoch { .. })
    ));

    let change = IsrChange {
        partition_epoch: 1,
        ..report(&[1])
    };
    assert!(matches!(
        ask(1, ok, change),
        Err(ControllerError::InvalidUpdateVersion { .. })
    ));
    let change = IsrChange {
        partition: 1,
        ..report(&[1])
    };
    assert!(matches!(
        ask(1, ok, change),
        Err(ControllerError::UnknownPartition { .. })
    ));

    for isr in [&[2, 3][..], &[], &[1, 2, 2], &[1, 9]] {
        let refused = ask(1, ok, report(isr));
        assert!(
            matches!(refused, Err(ControllerError::InvalidRequest { .. })),
            "{isr:?}: {refused:?}"
        );
    }

    let mut restarted = report(&[1, 2]);
    restarted.isr[1].1 -= 1;
    assert_eq!(
        ask(1, ok, restarted),
        Err(ControllerError::IneligibleReplica { node: NodeId(2) })
    );
    assert_eq!(ask(1, ok, report(&[1, 2, 3])), Ok((1, 0, 0, vec![1, 2, 3])));
    assert_eq!(ask(1, ok, report(&[1, 3])), Ok((1, 0, 1, vec![1, 3])));

    // The refusal of a fenced member also voids delayed copies of the request.
    let fenced = IsrChange {
        partition_epoch: 1,
        ..report(&[1, 4])
    };
    assert_eq!(
        ask(1, ok, fenced.clone()),
        Err(ControllerError::IneligibleReplica { node: NodeId(4) })
    );
    assert!(matches!(
        ask(1, ok, fenced),
        Err(ControllerError::InvalidUpdateVersion { .. })
    ));
}

#[test]
fn updating_feature_levels() {
    let mut cluster = Cluster::new(1);
    let levels = |pairs: &[(&str, i16)]| -> BTreeMap<String, i16> {
        pairs
            .iter()
            .map(|(name, level)| ((*name).to_owned(), *level))
            .collect()
    };
    cluster.run(&Operation::Bootstrap {
        cluster_id: "c".to_owned(),
        features: levels(&[("a", 1), ("b", 2)]),
    });
    cluster.run(&Operation::Bootstrap {
        cluster_id: "d".to_owned(),
        features: levels(&[]),
    });
    assert_eq!(cluster.image.cluster_id(), "c", "a cluster keeps its id");

    let outcome = cluster.run(&Operation::UpdateFeatures {
        levels: levels(&[("a", 3), ("b", 0), ("c", -1)]),
    });
    let Outcome::FeaturesUpdated(results) = outcome else {
        panic!("{outcome:?}")
    };
    assert!(results["a"].is_ok() && results["b"].is_ok() && results["c"].is_err());
    assert_eq!(*cluster.image.features(), levels(&[("a", 3), ("b", 0)]));
}

/// New partitions go to the directory with the fewest. Only a directory other than the home
/// directory is recorded.
#[test]
fn new_partitions_are_spread_over_directories() {
    let mut cluster = Cluster::new(2);
    let node = NodeId(1);
    let ids: Vec<Uuid> = (10..13).map(Uuid::from_u128).collect();
    cluster
        .register_with(1, 1, false, &[10, 11, 12], &[])
        .unwrap();
    assert!(
        cluster
            .image
            .directories(node)
            .iter()
            .map(|directory| &directory.id)
            .eq(&ids)
    );

    let directories = |loads: &[u64]| {
        let loads = ids.iter().copied().zip(loads.iter().copied()).collect();
        Some(DirectoryLoads { node, loads })
    };
    let places = |cluster: &Cluster| -> Vec<Option<Uuid>> {
        let topic = cluster.topic("t");
        (0..)
            .zip(&topic.partitions)
            .map(|(n, _)| topic.directory(n, node))
            .collect()
    };
    let lists: Vec<(i32, &[i32])> = (0..4).map(|number| (number, &[1][..])).collect();
    let topics = vec![manual("t", &lists)];
    cluster.run(&Operation::CreateTopics {
        topics,
        directories: directories(&[1, 0, 2]),
    });
    assert_eq!(places(&cluster), [Some(ids[1]), None, Some(ids[1]), None]);

    // A partition without a replica on this node gets no directory here.
    let topics = vec![NewPartitions {
        name: "t".to_owned(),
        total: 6,
        assignments: Some(vec![vec![NodeId(2)], vec![node]]),
    }];
    cluster.run(&Operation::CreatePartitions {
        topics,
        now_ms: 0,
        directories: directories(&[9, 9, 1]),
    });
    assert_eq!(places(&cluster)[4..], [None, Some(ids[2])]);

    // A leadership change does not move a replica. Deleting a topic deletes its recorded
    // directories.
    cluster.register(1, 77, false).unwrap();
    assert_eq!(places(&cluster)[5], Some(ids[2]));
    let id = cluster.topic("t").id;
    cluster.run(&Operation::DeleteTopics { ids: vec![id] });
    cluster.create(spread("t", 1, 1)).unwrap();
    assert_eq!(places(&cluster), [None]);
}

#[test]
fn the_groups_of_one_rule_leave_room_for_the_settings_of_others() {
    let rule = MetadataRecord::Policy(Box::new(access::PolicyChange::AddAcl(access::Acl {
        kind: access::ResourceKind::Group,
        name: "a-".to_owned(),
        is_prefix: true,
        principal: "User:a".to_owned(),
        host: "*".to_owned(),
        action: access::Action::All,
        allows: true,
    })));

    let settings = (0..17_999).map(|number| MetadataRecord::SetConfig {
        resource: ConfigResource::Group(format!("a-{number}")),
        key: "k".to_owned(),
        value: "v".to_owned(),
    });
    let mut cluster = Cluster::new(1);
    cluster.image = cluster
        .image
        .apply(&Vec::from_iter(settings.chain([rule])))
        .0;

    let are_set = ["a-last", "a-more", "b"].map(|group| {
        let change = ConfigChange::Replace([("k".to_owned(), "v".to_owned())].into());
        cluster
            .alter(ConfigResource::Group(group.to_owned()), change)
            .is_ok()
    });
    assert_eq!(are_set, [true, false, true]);
}

/// A cluster with the user `app`, and with two tokens of another user. Each token's id is the name
/// of its renewer: `app` or `other`.
fn cluster_with_renewers() -> Cluster {
    use access::{DelegationToken, PolicyChange};

    let token = |renewer: &str| {
        PolicyChange::AddToken(DelegationToken {
            id: renewer.to_owned(),
            owner: "User:job".to_owned(),
            requester: "User:job".to_owned(),
            renewers: vec![access::principal_of(renewer)],
            issued_ms: 1,
            expires_ms: 2,
            expires_ms_max: 3,
        })
    };
    let mut cluster = Cluster::new(1);
    cluster.run(&Operation::ChangePolicy(PolicyChange::set_password(
        "app", "secret", b"salt",
    )));
    cluster.run(&Operation::ChangePolicy(vec![token("app"), token("other")]));
    assert_eq!(cluster.image.policy().tokens().len(), 2);
    cluster
}

#[test]
fn a_disconnected_user_loses_the_tokens_that_it_may_renew() {
    let mut cluster = cluster_with_renewers();
    cluster.run(&Operation::ChangePolicy(vec![
        access::PolicyChange::EndLogins("app".to_owned(), 1),
    ]));
    assert_eq!(
        Vec::from_iter(cluster.image.policy().tokens().keys()),
        ["other"]
    );
}

#[test]
fn a_deleted_user_loses_the_tokens_that_it_may_renew() {
    let removal = |hash| access::PolicyChange::SetCredential {
        user: "app".to_owned(),
        hash,
        credential: None,
    };
    let removals = access::ScramHash::ALL.map(removal);

    let mut cluster = cluster_with_renewers();
    cluster.run(&Operation::ChangePolicy(removals.to_vec()));
    assert_eq!(
        Vec::from_iter(cluster.image.policy().tokens().keys()),
        ["other"]
    );

    let [first, last] = removals;
    let mut cluster = cluster_with_renewers();
    cluster.run(&Operation::ChangePolicy(vec![first]));
    assert_eq!(
        cluster.image.policy().tokens().len(),
        2,
        "the user can still log in"
    );
    cluster.run(&Operation::ChangePolicy(vec![last]));
    assert_eq!(
        Vec::from_iter(cluster.image.policy().tokens().keys()),
        ["other"]
    );
}

#[test]
fn a_change_needs_a_login_that_has_not_ended() {
    use access::{AuthMethod, Login, PolicyChange, UserId};

    let key_id = "0".repeat(32);
    let revocation = PolicyChange::RevokeKey {
        id: key_id.clone(),
        subject: String::new(),
    };
    let removal = PolicyChange::SetTokenExpiry {
        id: "other".to_owned(),
        expires_ms: None,
    };
    let disconnection = PolicyChange::EndLogins("app".to_owned(), 1);

    let deletion = PolicyChange::DeleteUser {
        user: "app".to_owned(),
        at_ms: 1,
        successor: UserId(1),
    };

    for ending in [revocation, removal, disconnection, deletion] {
        let mut cluster = cluster_with_renewers();
        let policy = cluster.image.policy();
        let method = match &ending {
            PolicyChange::RevokeKey { .. } => AuthMethod::Certificate {
                key_id: key_id.clone(),
                issued_ms: 0,
            },
            PolicyChange::SetTokenExpiry { .. } => AuthMethod::Token("other".to_owned()),
            PolicyChange::DeleteUser { .. } => AuthMethod::Jaas,
            _ => AuthMethod::Password(policy.password_version("app").unwrap()),
        };
        let login = Login::new(policy, "app", method).ok();

        let early = [
            vec![ending],
            PolicyChange::set_password("early", "secret", b"salt"),
        ]
        .concat();
        for changes in [early, PolicyChange::set_password("late", "secret", b"salt")] {
            let login = login.clone();
            cluster.run(&Operation::ChangePolicyAs {
                login,
                administrators: None,
                changes,
            });
        }

        let users = cluster.image.policy().users();
        assert!(
            users.contains_key("early") && !users.contains_key("late"),
            "{login:?}"
        );

        let topics = vec![spread("late", 1, 1)];
        let creation = Operation::CreateTopics {
            topics,
            directories: None,
        };
        let outcome = cluster.run(&Operation::AsUser(login.unwrap(), Box::new(creation)));
        assert_eq!(
            (outcome, cluster.image.topic("late")),
            (Outcome::LoginEnded, None)
        );
    }
}

#[test]
fn a_deleted_users_limits_end_and_its_routes_keep_its_denials() {
    use access::{Acl, Action, PolicyChange, Resource, UserId};

    use crate::topology::{self, Author, Limit, Name, Parameter, Route};

    let mut cluster = cluster_with_renewers();
    let route = Route::Exchange(Name {
        host: "/".into(),
        local: "orders".into(),
    });
    let author = Author {
        principal: "User:app".into(),
        address: [10, 0, 0, 1].into(),
    };
    let limit = Limit::UserChannels("app".into());
    let changes = [
        topology::Change::SetAuthor(route.clone(), Some(author)),
        topology::Change::SetParameter(Parameter::Limit(limit.clone(), Some(1))),
    ];
    cluster
        .image
        .apply_in_place(&changes.map(|change| MetadataRecord::Topology(Box::new(change))));

    let pay = Resource::topic("pay");
    let denial = Acl {
        allows: false,
        ..Acl::allowing("User:app", Action::Write, pay)
    };
    let deletion = PolicyChange::DeleteUser {
        user: "app".to_owned(),
        at_ms: 1,
        successor: UserId(1),
    };
    cluster.run(&Operation::ChangePolicy(vec![
        PolicyChange::AddAcl(denial),
        deletion,
    ]));

    let (policy, topology) = (cluster.image.policy(), cluster.image.topology());
    let (former, address) = topology.author(&route).unwrap().principal_and_address();
    assert!(
        policy
            .acls()
            .find_denial(former, address, Action::Write, pay)
            .is_some()
    );
    assert!(!policy.references_user("app"));
    assert_eq!(topology.parameters().limit(&limit), None);
}

#[test]
fn a_second_holder_gets_a_lease_only_after_its_end() {
    let mut cluster = Cluster::new(1);
    let mut claim = |holder, is_wanted: bool, now_ms| {
        let until_ms = is_wanted.then_some(now_ms + 15);
        let operation = Operation::Lease {
            name: "old".to_owned(),
            holder,
            now_ms,
            until_ms,
        };
        cluster.run(&operation) == Outcome::Noted(Ok(()))
    };

    assert!(claim(1, true, 0) && claim(1, true, 10));
    assert!(!claim(2, true, 20), "the first holder has renewed it");
    assert!(
        !claim(2, false, 20) && !claim(2, true, 21),
        "only its holder ends it"
    );
    assert!(claim(2, true, 25) && !claim(1, true, 26));
    assert!(claim(2, false, 27) && claim(1, true, 27));
}
