//! Which changes would leave a cluster without an administrator.

use super::*;
use crate::{PolicyChange, ScramHash, UserId, principal_of};

fn alter(user: &str) -> Acl {
    Acl::allowing(&principal_of(user), Action::Alter, Resource::CLUSTER)
}

fn delete(user: &str) -> Vec<PolicyChange> {
    vec![PolicyChange::DeleteUser {
        user: user.to_owned(),
        at_ms: 1,
        successor: UserId(1),
    }]
}

fn remove_password(user: &str) -> Vec<PolicyChange> {
    let removal = |hash| PolicyChange::SetCredential {
        user: user.to_owned(),
        hash,
        credential: None,
    };
    ScramHash::ALL.map(removal).into()
}

fn changed(mut policy: Policy, changes: &[PolicyChange]) -> Policy {
    changes.iter().for_each(|change| policy.apply(change));
    policy
}

fn with_passwords(users: &[&str]) -> Policy {
    let passwords = users
        .iter()
        .flat_map(|user| PolicyChange::set_password(user, "secret", b"salt"));
    changed(Policy::default(), &Vec::from_iter(passwords))
}

fn settings() -> AdministratorSettings {
    AdministratorSettings {
        super_users: vec!["admin".to_owned()],
        ..AdministratorSettings::default()
    }
}

fn is_refused(settings: &AdministratorSettings, before: &Policy, changes: &[PolicyChange]) -> bool {
    settings
        .check_change(before, &changed(before.clone(), changes), None)
        .is_err()
}

#[test]
fn the_last_administrator_keeps_its_account_its_password_and_its_permission() {
    let only_admin = with_passwords(&["admin", "ops"]);
    assert!(is_refused(&settings(), &only_admin, &delete("admin")));
    assert!(is_refused(
        &settings(),
        &only_admin,
        &remove_password("admin")
    ));
    assert!(!is_refused(&settings(), &only_admin, &delete("ops")));

    let both = changed(only_admin, &[PolicyChange::AddAcl(alter("ops"))]);
    assert!(!is_refused(&settings(), &both, &delete("admin")));

    let only_ops = changed(both, &delete("admin"));
    let denial = |user, host: &str| {
        PolicyChange::AddAcl(Acl {
            allows: false,
            host: host.to_owned(),
            ..alter(user)
        })
    };
    assert!(is_refused(&settings(), &only_ops, &delete("ops")));
    assert!(is_refused(
        &settings(),
        &only_ops,
        &[PolicyChange::RemoveAcl(alter("ops"))]
    ));
    assert!(is_refused(&settings(), &only_ops, &[denial("*", "*")]));
    assert!(!is_refused(
        &settings(),
        &only_ops,
        &[denial("ops", "10.0.0.1")]
    ));

    let replacement = [
        PolicyChange::RemoveAcl(alter("ops")),
        PolicyChange::AddAcl(alter("*")),
    ];
    assert!(!is_refused(&settings(), &only_ops, &replacement));
}

#[test]
fn an_administrator_without_a_password_counts_only_if_it_can_log_in() {
    let policy = changed(
        with_passwords(&["admin"]),
        &[PolicyChange::AddAcl(alter("ops"))],
    );
    assert!(is_refused(&settings(), &policy, &delete("admin")));

    let with_jaas = AdministratorSettings {
        listed_users: vec!["ops".to_owned()],
        ..settings()
    };
    let with_issuer = AdministratorSettings {
        trusts_issuers: true,
        ..settings()
    };
    for settings in [with_jaas, with_issuer] {
        assert!(!is_refused(&settings, &policy, &delete("admin")));
        assert!(is_refused(
            &settings,
            &policy,
            &[delete("admin"), delete("ops")].concat()
        ));
    }
}

#[test]
fn the_last_administrator_gives_up_its_password_only_by_showing_another_credential() {
    let settings = AdministratorSettings {
        trusts_issuers: true,
        ..settings()
    };
    let before = with_passwords(&["admin"]);
    let after = changed(before.clone(), &remove_password("admin"));
    assert!(settings.check_change(&before, &after, None).is_err());

    let bearer = Login::new(&before, "admin", AuthMethod::Bearer { issued_ms: None }).unwrap();
    assert_eq!(
        settings.check_change(&before, &after, Some(&bearer)),
        Ok(())
    );
}

#[test]
fn the_first_acl_on_the_cluster_must_not_lock_everybody_out() {
    let settings = AdministratorSettings {
        allows_without_acl: true,
        ..settings()
    };
    let policy = with_passwords(&["ops"]);
    let monitoring = Acl {
        action: Action::Describe,
        ..alter("monitor")
    };
    assert!(is_refused(
        &settings,
        &policy,
        &[PolicyChange::AddAcl(monitoring)]
    ));
    assert!(!is_refused(
        &settings,
        &policy,
        &[PolicyChange::AddAcl(alter("ops"))]
    ));
}
