//! What withdraws a value of `admin.password`, and how long the policy remembers it.

use super::*;
use crate::{Policy, PolicyChange};

fn apply(policy: &mut Policy, changes: &[PolicyChange]) {
    for change in changes {
        assert_eq!(policy.check(change), Ok(()));
        policy.apply(change);
    }
}

fn start(policy: &mut Policy, node: i32, password: &str) {
    let value = AdminPassword::new(node, "admin", password.as_bytes(), b"salt");
    apply(policy, &PolicyChange::set_admin_password(&value));
}

fn set_by_command(policy: &mut Policy, password: &str) {
    apply(
        policy,
        &PolicyChange::set_password("admin", password, b"pepper"),
    );
}

fn copy_of(policy: &Policy) -> Policy {
    let mut copy = Policy::default();
    policy.to_changes().for_each(|it| copy.apply(&it));
    copy
}

fn is_withdrawn(policy: &Policy, password: &str) -> bool {
    policy
        .admin_passwords()
        .is_withdrawn("admin", password.as_bytes())
}

#[test]
fn any_other_change_of_a_credential_withdraws_all_earlier_values() {
    let removal = PolicyChange::SetCredential {
        user: "admin".to_owned(),
        hash: ScramHash::Sha512,
        credential: None,
    };
    let replacement = PolicyChange::set_password("admin", "typed", b"pepper").remove(0);

    for command in [removal, replacement] {
        let mut policy = Policy::default();
        start(&mut policy, 1, "first");
        start(&mut policy, 2, "second");
        apply(
            &mut policy,
            &PolicyChange::set_password("app", "other", b"pepper"),
        );
        assert!(!is_withdrawn(&policy, "first") && !is_withdrawn(&policy, "second"));

        apply(&mut policy, &[command]);
        start(&mut policy, 1, "third");
        assert!(is_withdrawn(&policy, "first") && is_withdrawn(&policy, "second"));
        assert!(!is_withdrawn(&policy, "third"));

        assert_eq!(copy_of(&policy), policy);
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

#[test]
fn a_command_withdraws_a_password_that_no_node_has_started_with() {
    let removal = |hash| PolicyChange::SetCredential {
        user: "admin".to_owned(),
        hash,
        credential: None,
    };
    let replacement = PolicyChange::set_password("admin", "next", b"pepper");
    let of_one_hash = replacement[1..].to_vec();

    for command in [
        replacement,
        of_one_hash,
        ScramHash::ALL.map(removal).to_vec(),
    ] {
        let mut policy = Policy::default();
        start(&mut policy, 1, "first");
        set_by_command(&mut policy, "leaked");
        assert!(!is_withdrawn(&policy, "leaked"));

        apply(&mut policy, &command);
        assert!(is_withdrawn(&policy, "leaked"));
        assert!(!is_withdrawn(&policy, "next"));
        assert_eq!(copy_of(&policy), policy);
    }
}

#[test]
fn a_command_withdraws_a_password_that_a_setting_has_replaced() {
    let mut policy = Policy::default();
    start(&mut policy, 1, "first");
    set_by_command(&mut policy, "typed");
    start(&mut policy, 1, "reset");
    assert!(!is_withdrawn(&policy, "typed") && !is_withdrawn(&policy, "reset"));

    set_by_command(&mut policy, "next");
    assert!(is_withdrawn(&policy, "typed"));
}

#[test]
fn a_user_without_recorded_values_leaves_no_former_passwords() {
    let mut policy = Policy::default();
    set_by_command(&mut policy, "old");
    set_by_command(&mut policy, "new");
    assert_eq!(policy.admin_passwords().iter().count(), 0);
}

#[test]
fn former_passwords_are_limited_and_displace_no_value_of_a_node() {
    let mut policy = Policy::default();
    start(&mut policy, 1, "first");
    for number in 0..=FORMER_ADMIN_CREDENTIALS_MAX / ScramHash::ALL.len() + 1 {
        set_by_command(&mut policy, &number.to_string());
    }

    assert_eq!(
        policy.admin_passwords().iter().count(),
        1 + FORMER_ADMIN_CREDENTIALS_MAX
    );
    assert!(is_withdrawn(&policy, "first") && is_withdrawn(&policy, "1"));
    assert!(!is_withdrawn(&policy, "0"));
    assert_eq!(copy_of(&policy), policy);
}
