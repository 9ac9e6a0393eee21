//! Balance and stickiness of the assignors.

use crate::managed::assignors::pool::TopicPool;
use crate::managed::assignors::{
    Tasks, assign_range, assign_simple, assign_sticky, assign_uniform,
};
use crate::managed::member::ManagedMember;
use crate::managed::{AssignmentUnit, AssignmentUnits, ManagedGroupConfig, UnitSource};

/// Runs an assignor on members with these targets. Two members make a process.
fn run(
    previous: &[AssignmentUnits],
    count: usize,
    assignor: impl Fn(&[&ManagedMember]) -> Vec<AssignmentUnits>,
) -> Vec<AssignmentUnits> {
    let members = Vec::from_iter((0..count).map(|slot| {
        let mut member = ManagedMember {
            target_assignment: previous.get(slot).cloned().unwrap_or_default(),
            ..ManagedMember::default()
        };
        member.profile.process.id = (slot / 2).to_string().into();
        member
    }));
    assignor(&Vec::from_iter(&members))
}

fn pool(slots: impl IntoIterator<Item = usize>, topics: &[(u8, i32)]) -> TopicPool {
    let sources = topics
        .iter()
        .map(|&(id, count)| (UnitSource::Topic([id; 16]), count))
        .collect();
    TopicPool {
        member_indexes: slots.into_iter().collect(),
        sources,
    }
}

fn spread(sizes: impl Iterator<Item = usize> + Clone) -> usize {
    sizes.clone().max().unwrap() - sizes.min().unwrap()
}

#[test]
fn uniform_moves_only_the_share_of_the_member_that_joins_or_leaves() {
    let mut before: Vec<AssignmentUnits> = Vec::new();
    for count in (1..40).chain((1..39).rev()) {
        let after = run(&before, count, |all| {
            assign_uniform(all, &[pool(0..count, &[(1, 20), (2, 11)])])
        });
        assert!(spread(after.iter().map(AssignmentUnits::len)) <= 1);
        assert_eq!(after.iter().flatten().count(), 31);

        let grows = count > before.len();
        assert!(before.iter().zip(&after).all(|(b, a)| if grows {
            a.is_subset(b)
        } else {
            b.is_subset(a)
        }));
        assert!(!grows || after[count - 1].len() == 31 / count);
        before = after;
    }
}

#[test]
fn uniform_evens_out_unequal_subscriptions() {
    let pools = [pool([0, 1], &[(1, 30)]), pool([1, 2], &[(2, 30)])];
    let targets = run(&[], 3, |all| assign_uniform(all, &pools));
    // Balancing each topic by itself would give 15, 30 and 15.
    assert!(
        targets
            .windows(2)
            .all(|pair| spread(pair.iter().map(AssignmentUnits::len)) <= 1),
        "{targets:?}"
    );
}

#[test]
fn range_keeps_equal_partition_numbers_together() {
    let targets = assign_range(2, &[pool(0..2, &[(1, 3), (2, 3)])]);
    let numbers = |slot: usize| Vec::from_iter(targets[slot].iter().map(|unit| unit.partition));
    assert_eq!((numbers(0), numbers(1)), (vec![0, 1, 0, 1], vec![2, 2]));
}

#[test]
fn simple_leaves_no_member_and_no_partition_idle() {
    let mut before: Vec<AssignmentUnits> = Vec::new();
    for count in (1..20).chain((1..19).rev()) {
        let after = run(&before, count, |all| {
            assign_simple(all, &[pool(0..count, &[(1, 5)])])
        });
        let readers = (0..5).map(|p| after.iter().flatten().filter(|u| u.partition == p).count());
        assert!(
            readers.clone().min() > Some(0) && spread(readers) <= 1,
            "{after:?}"
        );
        assert!(after.iter().all(|target| !target.is_empty()));
        assert!(count < before.len() || before.iter().zip(&after).all(|(b, a)| a.is_subset(b)));
        before = after;
    }
}

#[test]
fn sticky_keeps_a_balanced_assignment_and_promotes_standbys() {
    let part = |id: &str| vec![(UnitSource::Active(id.into()), 6)];
    let tasks = Tasks {
        stateful: part("0"),
        stateless: part("1"),
    };
    let rules = ManagedGroupConfig {
        standby_replicas: 1,
        ..ManagedGroupConfig::default()
    };
    let assign = |all: &[&ManagedMember]| assign_sticky(all, &tasks, &rules);
    let before = run(&[], 6, assign);
    assert_eq!(before.iter().flatten().count(), 18);
    assert!(
        spread(before.iter().map(AssignmentUnits::len)) <= 2,
        "{before:?}"
    );
    assert_eq!(run(&before, 6, assign), before);

    let after = run(&before, 4, assign);
    let slot = |all: &[AssignmentUnits], unit: &AssignmentUnit| {
        all.iter().position(|t| t.contains(unit)).unwrap()
    };
    for task in UnitSource::Active("0".into()).units(0..6) {
        let copy = task.in_role(UnitSource::Standby).unwrap();
        let heir = if slot(&before, &task) < 4 {
            &task
        } else {
            &copy
        };
        assert_eq!(
            slot(&after, &task) / 2,
            slot(&before, heir) / 2,
            "{task:?} lost its state"
        );
        assert_ne!(slot(&after, &task) / 2, slot(&after, &copy) / 2);
    }
}
