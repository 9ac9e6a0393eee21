//! Replicas are spread evenly over live brokers and racks, without duplicates.

use std::collections::BTreeMap;

use env::sim::SimRandom;
use uuid::Uuid;

use super::*;
use crate::MetadataRecord;

fn cluster(brokers: &[(i32, &str, bool)]) -> Image {
    let records: Vec<_> = brokers
        .iter()
        .map(|(node, rack, fenced)| MetadataRecord::RegisterBroker {
            node: NodeId(*node),
            epoch: 1,
            incarnation: Uuid::nil(),
            endpoints: vec![],
            rack: (!rack.is_empty()).then(|| (*rack).to_owned()),
            fenced: *fenced,
        })
        .collect();
    Image::default().apply(&records).0
}

fn check_error(image: &Image, factor: i16, expected: &str) {
    let error = assign_replicas(
        image,
        1,
        factor,
        &mut BrokerLoads::default(),
        &SimRandom::new(1),
    )
    .unwrap_err();
    assert!(
        matches!(error, ControllerError::InvalidReplicationFactor { .. }),
        "{error:?}"
    );
    assert_eq!(error.to_string(), expected);
}

#[test]
fn too_many_replicas_are_refused() {
    let one = cluster(&[(1, "", false)]);
    check_error(
        &one,
        3,
        "Unable to replicate the partition 3 time(s): The target replication factor of 3 cannot \
         be reached because only 1 broker(s) are registered.",
    );
    check_error(
        &Image::default(),
        1,
        "Unable to replicate the partition 1 time(s): The target replication factor of 1 cannot \
         be reached because only 0 broker(s) are registered.",
    );
    check_error(
        &cluster(&[(1, "", true)]),
        1,
        "Unable to replicate the partition 1 time(s): All brokers are currently fenced.",
    );

    for factor in [0, -2] {
        check_error(
            &one,
            factor,
            "Replication factor must be larger than 0, or -1 to use the default value.",
        );
    }
}

#[test]
fn replicas_are_spread_evenly_without_duplicates() {
    for brokers in 1..=7_i32 {
        let candidates: Vec<_> = (1..=brokers).map(|node| (node, "", false)).collect();
        let image = cluster(&candidates);
        for factor in 1..=i16::try_from(brokers).unwrap() {
            let count = 6 * usize::try_from(brokers).unwrap();
            for seed in 0..5 {
                let lists = assign_replicas(
                    &image,
                    count,
                    factor,
                    &mut BrokerLoads::default(),
                    &SimRandom::new(seed),
                )
                .unwrap();
                assert_eq!(lists.len(), count);

                let mut leaders = BTreeMap::new();
                for list in &lists {
                    let distinct: BTreeSet<_> = list.iter().collect();
                    assert_eq!(distinct.len(), usize::try_from(factor).unwrap(), "{list:?}");
                    *leaders.entry(list[0]).or_insert(0) += 1;
                }
                assert!(
                    leaders.values().all(|led| *led == 6),
                    "{brokers} brokers: {leaders:?}"
                );
            }
        }
    }
}

#[test]
fn followers_of_one_leader_differ() {
    let image = cluster(&[
        (1, "", false),
        (2, "", false),
        (3, "", false),
        (4, "", false),
    ]);
    let lists = assign_replicas(
        &image,
        12,
        2,
        &mut BrokerLoads::default(),
        &SimRandom::new(3),
    )
    .unwrap();
    let pairs: BTreeSet<_> = lists.iter().map(|list| list.to_vec()).collect();
    assert_eq!(
        pairs.len(),
        12,
        "every pair of leader and follower occurs once"
    );
}

#[test]
fn replicas_are_spread_over_racks() {
    let image = cluster(&[
        (1, "a", false),
        (2, "a", false),
        (3, "b", false),
        (4, "b", false),
        (5, "c", false),
        (6, "c", true),
    ]);
    let rack = |node: &NodeId| image.broker(*node).unwrap().rack.clone().unwrap();
    for seed in 0..20 {
        for list in assign_replicas(
            &image,
            10,
            3,
            &mut BrokerLoads::default(),
            &SimRandom::new(seed),
        )
        .unwrap()
        {
            let racks: BTreeSet<_> = list.iter().map(rack).collect();
            assert_eq!(racks.len(), 3, "{list:?} shares a rack");
            assert!(!list.contains(&NodeId(6)), "{list:?} has a fenced broker");
        }
        for list in assign_replicas(
            &image,
            10,
            5,
            &mut BrokerLoads::default(),
            &SimRandom::new(seed),
        )
        .unwrap()
        {
            let first: BTreeSet<_> = list.iter().take(3).map(rack).collect();
            assert_eq!(first.len(), 3, "{list:?} reuses a rack too early");
        }
    }
}

#[test]
fn brokers_that_are_down_get_replicas_only_if_live_ones_are_too_few() {
    let image = cluster(&[(1, "", false), (2, "", true), (3, "", false), (4, "", true)]);
    for seed in 0..20 {
        let lists = |factor| {
            assign_replicas(
                &image,
                4,
                factor,
                &mut BrokerLoads::default(),
                &SimRandom::new(seed),
            )
            .unwrap()
        };
        for list in lists(2) {
            assert!(list.iter().all(|node| image.is_alive(*node)), "{list:?}");
        }

        let mut down = BTreeSet::new();
        for list in lists(3) {
            assert_eq!(
                list.iter().copied().collect::<BTreeSet<_>>().len(),
                3,
                "{list:?}"
            );
            assert!(
                list[..2].iter().all(|node| image.is_alive(*node)),
                "{list:?}"
            );
            down.insert(list[2]);
        }
        assert_eq!(down.len(), 2, "both brokers that are down get some");
    }
    check_error(
        &image,
        5,
        "Unable to replicate the partition 5 time(s): The target replication factor of 5 cannot \
         be reached because only 4 broker(s) are registered.",
    );
}
