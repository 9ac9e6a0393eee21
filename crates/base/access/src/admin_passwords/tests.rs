//! What withdraws a value of `admin.password`, and how long the policy remembers it.

use super::*;
use crate::Policy;

fn apply(policy: &mut Policy, changes: &[Change]) {
    for change in changes {
        assert_eq!(policy.check(change), Ok(()));
        policy.apply(change);
    }
}

fn start(policy: &mut Policy, node: i32, password: &str) {
    let value = AdminPassword::new(node, "admin", password.as_bytes(), b"salt");
    apply(policy, &value.to_changes());
}

fn is_withdrawn(policy: &Policy, password: &str) -> bool {
    policy.admin_passwords().is_withdrawn("admin", password.as_bytes())
}

#[test]
fn any_other_change_of_a_credential_withdraws_all_earlier_values() {
    let removal =
        Change::SetCredential { user: "admin".to_owned(), hash: Hash::Sha512, credential: None };
    let replacement = Change::password("admin", "typed", b"pepper").remove(0);

    for command in [removal, replacement] {
        let mut policy = Policy::default();
        start(&mut policy, 1, "first");
        start(&mut policy, 2, "second");
        apply(&mut policy, &Change::password("app", "other", b"pepper"));
        assert!(!is_withdrawn(&policy, "first") && !is_withdrawn(&policy, "second"));

        apply(&mut policy, &[command]);
        start(&mut policy, 1, "third");
        assert!(is_withdrawn(&policy, "first") && is_withdrawn(&policy, "second"));
        assert!(!is_withdrawn(&policy, "third"));

        let mut copy = Policy::default();
        policy.to_changes().for_each(|it| copy.apply(&it));
        assert_eq!(copy, policy);
    }
}

#[test]
fn each_node_keeps_its_newest_values() {
    let mut policy = Policy::default();
    start(&mut policy, 1, "first");
    for number in 0..=ADMIN_PASSWORDS_PER_NODE_MAX {
        start(&mut policy, 2, &number.to_string());
    }

    let values = policy.admin_passwords();
    let newest = ADMIN_PASSWORDS_PER_NODE_MAX.to_string();
    assert_eq!(values.iter().count(), 1 + ADMIN_PASSWORDS_PER_NODE_MAX);
    assert!(values.is_newest_of(1, "admin", b"first"));
    assert!(values.is_newest_of(2, "admin", newest.as_bytes()));
    assert!(!values.is_newest_of(2, "admin", b"1"));
    assert!(!values.is_newest_of(1, "root", b"first"));
}
