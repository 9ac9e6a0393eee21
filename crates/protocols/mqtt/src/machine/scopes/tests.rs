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
    let mut scopes = Scopes::new(Arc::new(policy.clone()));
    for mqtt_topic in messages.keys() {
        scopes.add(mqtt_topic, &USAGE);
    }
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
        scopes.update_policy(&Arc::new(policy.clone()), &messages, |_, ()| {
            visits.update(|count| count + 1);
            Some(USAGE)
        });

        assert_eq!(visits.get(), expected_visits, "{change:?}");
        assert_eq!(scopes.bytes, counted(&policy, &messages).bytes);
    }
}
