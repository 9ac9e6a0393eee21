//! The cluster's version, the settings that all nodes share, the internal topics, and the
//! directories of new replicas.

use super::*;
use crate::internal::INTERNAL_TOPICS;
use crate::{Delta, SharedValues};

const RETENTION: &str = "log.retention.ms";

fn upgraded(nodes: i32) -> Cluster {
    let mut cluster = Cluster::new(nodes);
    cluster.run(&Operation::Upgrade(Level::NEWEST));
    cluster
}

fn set(key: &str, value: &str) -> ConfigChange {
    ConfigChange::Incremental(vec![(key.to_owned(), ConfigEdit::Set(value.to_owned()))])
}

fn unset(key: &str) -> ConfigChange {
    ConfigChange::Incremental(vec![(key.to_owned(), ConfigEdit::Delete)])
}

impl Cluster {
    fn announce(&mut self, node: i32, key: &str, value: &str) {
        let values: SharedValues = strings(&[(key, value)]);
        self.run(&Operation::AnnounceSettings(NodeId(node), values));
    }

    fn retention(&self) -> Option<&str> {
        self.image.shared_setting(RETENTION)
    }

    fn setting_of(&self, topic: &str, key: &str) -> Option<&str> {
        self.image
            .config(&ConfigResource::Topic(topic.to_owned()))?
            .get(key)
            .map(String::as_str)
    }
}

#[test]
fn the_version_never_falls() {
    let mut cluster = upgraded(1);
    cluster.run(&Operation::Upgrade(Level(3)));
    assert_eq!(cluster.image.level(), Level::NEWEST);

    let unknown = cluster
        .image
        .try_apply(&[MetadataRecord::Level(Level(Level::NEWEST.0 + 1))]);
    assert!(unknown.unwrap_err().reason.contains("start a newer one"));
}

#[test]
fn records_are_withheld_until_the_cluster_has_their_level() {
    let records = [MetadataRecord::DeletedName("t".to_owned())];
    let behind = Image::default().apply(&[MetadataRecord::Level(Level(9))]).0;
    assert_eq!(behind.missing_level(&records), Some(Level::OLDEST));

    let raised = behind
        .apply(&crate::legacy::upgrade_records(&behind, &SimRandom::new(1)))
        .0;
    assert_eq!(raised.missing_level(&records), None);
    assert_eq!(
        crate::legacy::upgrade_records(&raised, &SimRandom::new(1)),
        []
    );
}

#[test]
fn the_first_value_is_the_one_that_keeps_most() {
    for (key, values, expected) in [
        (RETENTION, ["5", "-1", "900"], "-1"),
        (RETENTION, ["5", "900", "70"], "900"),
        (
            "log.cleanup.policy",
            ["compact,delete", "compact", "compact"],
            "compact",
        ),
        ("log.cleanup.policy", ["delete", "compact", "compact"], ""),
        ("log.durability", ["relaxed", "fsync", "relaxed"], "fsync"),
        (
            "unclean.leader.election.enable",
            ["true", "true", "false"],
            "false",
        ),
        ("min.insync.replicas", ["1", "", "1"], ""),
        ("min.insync.replicas", ["", "2", ""], "2"),
        ("mqtt.rules", ["a/=b", "", "a/=b"], "a/=b"),
    ] {
        let mut cluster = upgraded(3);
        for (node, value) in (1..).zip(values) {
            assert_eq!(
                cluster.image.shared_setting(key),
                None,
                "before node {node} has announced"
            );
            cluster.announce(node, key, value);
        }
        assert_eq!(
            cluster.image.shared_setting(key),
            Some(expected),
            "{key} of {values:?}"
        );
    }
}

#[test]
fn a_shared_value_changes_only_when_all_nodes_start_with_the_new_one() {
    let mut cluster = upgraded(2);
    (1..=2).for_each(|node| cluster.announce(node, RETENTION, "-1"));
    cluster.register(3, 3, false).unwrap();
    for node in [3, 1] {
        cluster.announce(node, RETENTION, "1000");
        assert_eq!(cluster.retention(), Some("-1"));
    }

    assert_eq!(
        cluster.image.differing_settings(),
        [(RETENTION, vec![NodeId(1), NodeId(3)])].into()
    );

    let before = cluster.image.clone();
    cluster.announce(2, RETENTION, "1000");
    assert_eq!(cluster.retention(), Some("1000"));
    assert!(cluster.image.differing_settings().is_empty());
    assert_eq!(
        Delta::between(&before, &cluster.image).configs_changed,
        [ConfigResource::ClusterDefault]
    );

    let restored = Image::default().apply(&cluster.image.to_records()).0;
    assert_eq!(
        restored.with_version(cluster.image.version(), None),
        cluster.image
    );
}

#[test]
fn the_removal_of_a_node_shortens_no_retention() {
    let mut cluster = upgraded(2);
    cluster.announce(1, RETENTION, "-1");
    cluster.announce(2, RETENTION, "1000");
    cluster.run(&Operation::UnregisterBroker { node: NodeId(1) });
    assert_eq!(cluster.retention(), Some("-1"));
    cluster.announce(2, RETENTION, "1000");
    assert_eq!(
        cluster.retention(),
        Some("-1"),
        "after a restart of the node that is left"
    );
    cluster.announce(2, RETENTION, "2000");
    assert_eq!(
        cluster.retention(),
        Some("2000"),
        "after a person has changed its setting"
    );
}

#[test]
fn a_change_for_one_broker_deletes_nothing_more() {
    let mut cluster = upgraded(2);
    (1..=2).for_each(|node| cluster.announce(node, RETENTION, "500"));
    let mut change = |resource, change| {
        cluster.alter(resource, change).unwrap();
        cluster.retention().map(str::to_owned).unwrap()
    };
    let broker = |node| ConfigResource::Broker(NodeId(node));
    assert_eq!(change(broker(1), set(RETENTION, "1")), "500");
    assert_eq!(change(broker(2), set(RETENTION, "1")), "1");
    assert_eq!(
        change(ConfigResource::ClusterDefault, set(RETENTION, "70")),
        "1"
    );
    assert_eq!(change(broker(2), unset(RETENTION)), "70");
    assert_eq!(
        change(ConfigResource::ClusterDefault, unset(RETENTION)),
        "500"
    );
}

#[test]
fn a_value_that_was_set_for_one_broker_outlasts_it() {
    let mut cluster = upgraded(2);
    (1..=2).for_each(|node| cluster.announce(node, RETENTION, "500"));
    cluster
        .alter(ConfigResource::Broker(NodeId(1)), set(RETENTION, "-1"))
        .unwrap();
    let recovery = recovery_records(&cluster.image, &[NodeId(2)].into(), Uuid::from_u128(9));
    assert_eq!(
        cluster.image.apply(&recovery).0.shared_setting(RETENTION),
        Some("-1")
    );
    cluster.run(&Operation::UnregisterBroker { node: NodeId(1) });
    assert_eq!(cluster.retention(), Some("-1"));
}

#[test]
fn the_controller_does_not_decide_by_its_own_start_settings() {
    let mut cluster = upgraded(3);
    let values = strings(&[
        ("unclean.leader.election.enable", "false"),
        ("min.insync.replicas", ""),
    ]);
    (1..=3).for_each(|node| {
        drop(cluster.run(&Operation::AnnounceSettings(NodeId(node), values.clone())));
    });
    cluster.create(spread("t", 1, 3)).unwrap();
    let own = ControllerDefaults {
        allows_unclean: true,
        min_in_sync: Some(1),
        ..ControllerDefaults::default()
    };
    assert!(!own.allows_unclean(&cluster.image, cluster.topic("t")));
    assert_eq!(own.min_in_sync(&cluster.image, cluster.topic("t"), 0), 2);
}

const WEAK: [(&str, &str); 3] = [
    ("cleanup.policy", "compact,delete"),
    ("durability", "relaxed"),
    ("unclean.leader.election.enable", "true"),
];

#[test]
fn no_client_weakens_an_internal_topic() {
    for name in INTERNAL_TOPICS.iter().map(|row| row.name) {
        let mut cluster = upgraded(1);
        cluster
            .create(NewTopic {
                internal: true,
                configs: strings(&WEAK),
                ..spread(name, 1, 1)
            })
            .unwrap();
        let resource = || ConfigResource::Topic(name.to_owned());
        for (key, value) in WEAK {
            assert!(
                cluster.setting_of(name, key).is_some_and(|it| it != value),
                "{key} of {name}"
            );
            let refused = cluster.alter(resource(), set(key, value));
            assert!(
                matches!(refused, Err(ControllerError::InvalidConfig { .. })),
                "{key} of {name}"
            );
        }
        assert!(
            cluster.alter(resource(), unset("durability")).is_err(),
            "{name}"
        );
        // Kafka's older request leaves out what it does not change.
        cluster
            .alter(
                resource(),
                ConfigChange::Replace(strings(&[("segment.ms", "9")])),
            )
            .unwrap();
        assert_eq!(
            cluster.setting_of(name, "durability"),
            Some("fsync"),
            "{name}"
        );

        let is_unused = [crate::ACTORS_TOPIC, crate::NOTIFY_TOPIC].contains(&name);
        let deleted = cluster.run(&Operation::DeleteTopics {
            ids: vec![cluster.topic(name).id],
        });
        assert_eq!(
            cluster.image.topic(name).is_none(),
            is_unused,
            "{deleted:?}"
        );
    }
}

#[test]
fn the_upgrade_repairs_internal_topics_and_leaves_those_of_users() {
    let mut cluster = Cluster::new(1);
    for (id, name, internal) in [
        (1, crate::ACTORS_TOPIC, true),
        (2, crate::SCHEMAS_TOPIC, false),
    ] {
        let id = TopicId(Uuid::from_u128(id));
        let name = name.to_owned();
        cluster.image = cluster
            .image
            .apply(&[MetadataRecord::Topic { id, name, internal }])
            .0;
    }
    cluster.image = cluster
        .image
        .apply(&crate::legacy::upgrade_records(
            &cluster.image,
            &cluster.random,
        ))
        .0;
    assert!(cluster.image.identity().is_some());
    assert_eq!(
        cluster.setting_of(crate::ACTORS_TOPIC, "cleanup.policy"),
        Some("compact")
    );
    assert_eq!(
        cluster.setting_of(crate::ACTORS_TOPIC, "durability"),
        Some("fsync")
    );
    assert_eq!(
        cluster.setting_of(crate::SCHEMAS_TOPIC, "cleanup.policy"),
        None
    );
}

#[test]
fn every_node_spreads_new_replicas_over_its_working_disks() {
    let mut cluster = upgraded(0);
    let join = |cluster: &mut Cluster, node: u8| {
        let disks = [10 * u128::from(node), 10 * u128::from(node) + 1];
        cluster
            .register_with(node.into(), node.into(), false, &disks, &[])
            .unwrap();
    };
    let on_second_disk = |cluster: &Cluster, topic: &str, node: i32| {
        cluster
            .topic(topic)
            .directories
            .keys()
            .filter(|(_, on)| on.0 == node)
            .count()
    };
    join(&mut cluster, 1);
    cluster
        .create(NewTopic {
            has_fixed_replication_factor: false,
            ..spread("grows", 4, 1)
        })
        .unwrap();
    join(&mut cluster, 2);
    cluster.run(&Operation::Reconcile);
    assert_eq!(
        [1, 2].map(|node| on_second_disk(&cluster, "grows", node)),
        [2, 2]
    );

    let full = MetadataRecord::Ailing {
        node: NodeId(2),
        directories: vec![Uuid::from_u128(20)],
    };
    cluster.image = cluster.image.apply(&[full]).0;
    cluster.create(spread("later", 6, 2)).unwrap();
    assert_eq!(
        [1, 2].map(|node| on_second_disk(&cluster, "later", node)),
        [3, 6]
    );
}

#[test]
fn a_single_replica_on_a_replaced_disk_counts_as_an_unclean_election() {
    let mut cluster = upgraded(0);
    cluster.register_with(1, 1, false, &[10], &[]).unwrap();
    cluster.create(spread("t", 1, 1)).unwrap();
    cluster.register_with(1, 2, false, &[10], &[10]).unwrap();
    let partition = cluster.topic("t").partition(0).unwrap();
    assert_eq!(partition.leader, Some(NodeId(1)));
    assert!(
        partition.leader_epoch.0 > 0
            && partition.election_state.unclean_epoch() == partition.leader_epoch,
        "{partition:?}"
    );
}
