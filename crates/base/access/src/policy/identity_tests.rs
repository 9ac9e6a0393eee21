//! What ends with a user, and what the next user with its name does not get.

use super::*;
use crate::{AuthMethod, EntityName, Login, LoginEnded};

const DELETED_MS: i64 = 1_000;

fn decide(policy: &mut Policy, change: &PolicyChange) {
    policy.check(change).unwrap();
    policy
        .tombstone_update_for(change)
        .iter()
        .chain([change])
        .for_each(|step| policy.apply(step));

    let mut restored = Policy::default();
    policy
        .to_changes()
        .for_each(|change| restored.apply(&change));
    assert_eq!(restored, *policy, "a snapshot after: {change}");
}

fn deletion(user: &str) -> PolicyChange {
    PolicyChange::DeleteUser {
        user: user.to_owned(),
        at_ms: DELETED_MS,
        successor: UserId(7),
    }
}

fn reading(principal: &str) -> Acl {
    Acl::allowing(principal, Action::Read, Resource::topic("orders"))
}

fn certificate(issued_ms: i64) -> AuthMethod {
    AuthMethod::Certificate {
        key_id: "key".to_owned(),
        issued_ms,
    }
}

#[test]
fn a_deletion_ends_every_login_and_the_next_user_gets_none_of_them() {
    let mut policy = Policy::default();
    let old = [
        certificate(DELETED_MS),
        AuthMethod::Bearer {
            issued_ms: Some(DELETED_MS),
        },
        AuthMethod::Bearer { issued_ms: None },
        AuthMethod::Jaas,
    ];
    let new = [
        certificate(DELETED_MS + 1),
        AuthMethod::Bearer {
            issued_ms: Some(DELETED_MS + 1),
        },
    ];
    let log_in = |policy: &Policy, method: &AuthMethod| Login::new(policy, "app", method.clone());
    let open = Vec::from_iter(
        old.iter()
            .chain(&new)
            .map(|method| log_in(&policy, method).unwrap()),
    );

    let before = policy.clone();
    decide(&mut policy, &deletion("app"));
    assert!(policy.may_end_sessions_of(&before));
    decide(
        &mut policy,
        &PolicyChange::AddAcl(Acl {
            allows: false,
            ..reading("User:app")
        }),
    );
    for method in old.iter().chain(&new) {
        assert_eq!(
            log_in(&policy, method),
            Err(LoginEnded::Deleted),
            "{method:?}"
        );
    }

    decide(&mut policy, &PolicyChange::AddAcl(reading("User:app")));
    assert!(
        open.iter()
            .all(|login| login.check(&policy) == Err(LoginEnded::Deleted))
    );
    assert!(
        old.iter()
            .all(|method| log_in(&policy, method) == Err(LoginEnded::Inherited))
    );
    assert!(
        new.iter()
            .all(|method| log_in(&policy, method).unwrap().id() == UserId(7))
    );
}

#[test]
fn acls_and_quotas_end_with_their_user_but_not_with_its_password() {
    let mut policy = Policy::default();
    for user in ["app", "other", "*"] {
        let entity = QuotaEntity {
            user: Some(EntityName::new(Some(user))),
            ..QuotaEntity::default()
        };
        let rate = Some(Rate::new(1.0));
        decide(
            &mut policy,
            &PolicyChange::SetQuota {
                entity,
                kind: QuotaKind::Produce,
                rate,
            },
        );
        decide(
            &mut policy,
            &PolicyChange::AddAcl(reading(&principal_of(user))),
        );
    }
    PolicyChange::set_password("app", "secret", b"salt")
        .iter()
        .for_each(|change| decide(&mut policy, change));
    let login = Login::new(&policy, "app", certificate(0)).unwrap();

    for hash in ScramHash::ALL {
        let removal = PolicyChange::SetCredential {
            user: "app".to_owned(),
            hash,
            credential: None,
        };
        decide(&mut policy, &removal);
    }
    assert_eq!((policy.acls().count(), login.check(&policy)), (3, Ok(())));

    decide(&mut policy, &deletion("app"));
    assert!(!policy.references_user("app"));
    assert_eq!((policy.acls().count(), policy.quotas().len()), (2, 2));
    assert_eq!(policy.check(&deletion("app")), Err(PolicyError::NotFound));
    assert!(
        ["*", "ANONYMOUS"]
            .iter()
            .all(|shared| policy.check(&deletion(shared)).is_err())
    );
}

#[test]
fn the_oldest_unused_name_makes_room_for_a_deletion() {
    let mut policy = Policy::default();
    for at_ms in (0..).take(crate::limits::DELETIONS_MAX) {
        let deletion = Deletion {
            at_ms,
            successor: UserId(1),
            has_successor: at_ms == 0,
        };
        policy.apply(&PolicyChange::SetDeletion(
            at_ms.to_string(),
            Some(deletion),
        ));
    }
    let forgetting = PolicyChange::SetDeletion("1".to_owned(), None);
    assert_eq!(
        policy.tombstone_update_for(&deletion("app")),
        Some(forgetting)
    );
}
