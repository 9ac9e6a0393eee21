//! Scopes follow the ACLs, at a cost that follows the change.

use std::cell::Cell;

use broker::access::{Acl, PolicyChange};

use super::*;

const PARTITION: PartitionId = PartitionId {
    topic: [1; 16],
    number: 0,
};
const USAGE: Usage = Usage {
    partition: PARTITION,
    bytes: 100,
};

fn write_acl(user: &str, pattern: &str) -> Acl {
    let name = format!("mqtt:{pattern}");
    Acl::allowing(user, Action::Write, Resource::topic(&name))
}

fn counted(policy: &Policy, messages: &BTreeMap<Box<str>, ()>) -> Scopes {
    let policy = Arc::new(policy.clone());
    let mut scopes = Scopes::new(policy.clone());
    scopes.advance(&policy, messages, usize::MAX, |_, ()| Some(USAGE));
    scopes
}

#[test]
fn a_change_recounts_only_the_messages_that_its_pattern_can_match() {
    let names = (0..1000).map(|device| (format!("device/{device}/state").into(), ()));
    let messages = BTreeMap::from_iter(names);
    let mut policy = Policy::default();
    let mut scopes = counted(&policy, &messages);

    let add = PolicyChange::AddAcl;
    let remove = PolicyChange::RemoveAcl;
    for (change, expected_visits) in [
        (add(write_acl("User:*", "device/%u/#")), 1000),
        (add(write_acl("User:a", "device/17/#")), 1),
        (add(write_acl("User:b", "device/17/#")), 0),
        (add(write_acl("User:a", "device/18/state")), 1),
        (add(write_acl("User:a", "other/#")), 0),
        (remove(write_acl("User:a", "device/17/#")), 0),
        (remove(write_acl("User:b", "device/17/#")), 1),
        (add(write_acl("User:a", "+/19/state")), 1000),
        (remove(write_acl("User:*", "device/%u/#")), 1000),
    ] {
        policy.apply(&change);
        let visits = Cell::new(0);
        scopes.advance(&Arc::new(policy.clone()), &messages, usize::MAX, |_, ()| {
            visits.update(|count| count + 1);
            Some(USAGE)
        });

        assert_eq!(visits.get(), expected_visits, "{change:?}");
        assert_eq!(scopes.bytes, counted(&policy, &messages).bytes);
    }
}

#[test]
fn a_count_goes_in_steps_while_messages_and_acls_change() {
    const NAMES_MAX: usize = 7;
    let name_of = |number: usize| Box::<str>::from(format!("device/{}/state", number % 300));
    let mut messages = BTreeMap::from_iter((0..200).map(|number| (name_of(number), ())));
    let mut policy = Policy::default();
    let mut scopes = Scopes::new(Arc::new(policy.clone()));

    // Most changes arrive while the count for an earlier one is under way.
    let add = PolicyChange::AddAcl;
    let remove = PolicyChange::RemoveAcl;
    let mut number = 0;
    for (change, steps) in [
        (add(write_acl("User:*", "device/%u/#")), 40),
        (add(write_acl("User:a", "device/17/#")), 1),
        (add(write_acl("User:a", "device/170/state")), 200),
        (remove(write_acl("User:*", "device/%u/#")), 5),
        (add(write_acl("User:*", "+/%u/state")), 200),
    ] {
        policy.apply(&change);
        let current = Arc::new(policy.clone());
        for _ in 0..steps {
            let visits = Cell::new(0);
            scopes.advance(&current, &messages, NAMES_MAX, |_, ()| {
                visits.update(|count| count + 1);
                Some(USAGE)
            });
            assert!(visits.get() <= NAMES_MAX);

            number += 37;
            let name = name_of(number);
            if messages.remove(&name).is_some() {
                scopes.remove(&name, &USAGE);
            } else {
                scopes.add(&name, &USAGE);
                messages.insert(name, ());
            }
        }

        if !scopes.is_counting() {
            assert_eq!(
                scopes.bytes,
                counted(&policy, &messages).bytes,
                "{change:?}"
            );
        }
    }
    assert!(!scopes.is_counting());
}
