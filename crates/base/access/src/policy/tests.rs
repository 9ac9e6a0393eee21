//! Which quota applies, and what a snapshot and the removal of a user do.

use super::*;

/// `user=app client-id` is the default client id of the user `app`.
fn entity(text: &str) -> QuotaEntity {
    let parts = text.split(' ').map(|part| {
        part.split_once('=')
            .map_or((part, None), |(a, b)| (a, Some(b)))
    });
    QuotaEntity::from_parts(parts).unwrap()
}

fn quota(text: &str, rate: f64) -> PolicyChange {
    PolicyChange::SetQuota {
        entity: entity(text),
        kind: QuotaKind::Produce,
        rate: Some(Rate::new(rate)),
    }
}

#[test]
fn quotas_apply_in_kafkas_order() {
    let both = "user=u client-id=c";
    let weakest_first = [
        ("client-id", "client-id=c"),
        ("client-id=c", "client-id=c"),
        ("user", "user=u"),
        ("user client-id", both),
        ("user client-id=c", both),
        ("user=u", "user=u"),
        ("user=u client-id", both),
        (both, both),
    ];

    let mut policy = Policy::default();
    for (rate, (set, sharing)) in (1..).map(f64::from).zip(weakest_first) {
        policy.apply(&quota(set, rate));
        assert_eq!(
            policy.find_quota(&entity(both), QuotaKind::Produce),
            Some((entity(sharing), rate))
        );
    }
    assert_eq!(policy.find_quota(&entity(both), QuotaKind::Fetch), None);
}

#[test]
fn senseless_quotas_are_refused() {
    for change in [
        quota("user=u", 0.0),
        quota("user=u", f64::NAN),
        quota("ip=::1", 1.0),
        quota("user=", 1.0),
    ] {
        assert!(Policy::default().check(&change).is_err(), "{change}");
    }
}

#[test]
fn a_snapshot_keeps_everything_and_tokens_go_with_their_user() {
    let token = DelegationToken {
        id: "t".to_owned(),
        owner: "User:u".to_owned(),
        requester: "User:admin".to_owned(),
        renewers: Vec::new(),
        issued_ms: 1,
        expires_ms: 2,
        expires_ms_max: 3,
    };

    let mut policy = Policy::default();
    let mut copy = Policy::default();
    let changes = PolicyChange::set_password("u", "secret", b"salt");
    changes
        .iter()
        .chain(&[quota("user", 1.5), PolicyChange::AddToken(token)])
        .for_each(|it| policy.apply(it));
    policy.to_changes().for_each(|change| copy.apply(&change));
    assert_eq!(copy, policy);

    for hash in ScramHash::ALL {
        assert_eq!(policy.tokens().len(), 1);
        policy.apply(&PolicyChange::SetCredential {
            user: "u".to_owned(),
            hash,
            credential: None,
        });
    }
    assert!(policy.users().is_empty() && policy.tokens().is_empty());
}

#[test]
fn an_incarnation_outlasts_a_snapshot_and_a_new_password() {
    let mut policy = Policy::default();
    let first = [PolicyChange::SetBirth("u".to_owned(), 7)]
        .into_iter()
        .chain(PolicyChange::set_password("u", "old", b"salt"));
    first.for_each(|it| policy.apply(&it));

    let before = policy.clone();
    PolicyChange::set_password("u", "new", b"pepper")
        .iter()
        .for_each(|it| policy.apply(it));
    assert!(!policy.may_end_sessions_of(&before));

    policy.apply(&PolicyChange::EndLogins("u".to_owned(), 8));
    assert!(policy.may_end_sessions_of(&before));
    let mut copy = Policy::default();
    policy.to_changes().for_each(|it| copy.apply(&it));
    assert_eq!(copy, policy);
}

#[test]
fn a_revoked_key_loses_its_tokens_and_gets_no_new_one() {
    let leaked = "a".repeat(KEY_ID_DIGITS);
    let other = "b".repeat(KEY_ID_DIGITS);
    let add_token = |random: &str, key_id: Option<&str>| {
        PolicyChange::AddToken(DelegationToken {
            id: DelegationToken::new_id(random, key_id, &["c".repeat(KEY_ID_DIGITS)]),
            owner: "User:u".to_owned(),
            requester: "User:admin".to_owned(),
            renewers: Vec::new(),
            issued_ms: 1,
            expires_ms: 2,
            expires_ms_max: 3,
        })
    };

    let mut policy = Policy::default();
    policy.apply(&add_token("1", Some(&leaked)));
    policy.apply(&add_token("2", Some(&other)));
    policy.apply(&add_token("3", None));
    let before = policy.clone();

    policy.apply(&PolicyChange::RevokeKey {
        id: leaked.clone(),
        subject: String::new(),
    });
    let kept: Vec<_> = policy
        .tokens()
        .values()
        .map(DelegationToken::key_id)
        .collect();
    assert_eq!(kept, [Some(other.as_str()), None]);
    assert!(policy.may_end_sessions_of(&before));
    assert!(policy.check(&add_token("4", Some(&leaked))).is_err());
    assert_eq!(policy.check(&add_token("4", Some(&other))), Ok(()));

    let mut copy = Policy::default();
    policy.to_changes().for_each(|it| copy.apply(&it));
    assert_eq!(copy, policy);
}

fn set_credential(user: &str, hash: ScramHash, salt: &[u8]) -> PolicyChange {
    PolicyChange::SetCredential {
        user: user.to_owned(),
        hash,
        credential: Some(Credential::new(
            hash,
            &crate::Secret::new("salted"),
            salt,
            4_096,
        )),
    }
}

fn read_acl(user: &str, topic: &str) -> Acl {
    Acl::allowing(&principal_of(user), Action::Read, Resource::topic(topic))
}

#[test]
fn a_change_of_a_user_or_an_acl_leaves_the_others_shared() {
    let mut before = Policy::default();
    for user in (0..2_000).map(|number| format!("device{number}")) {
        before.apply(&set_credential(&user, ScramHash::Sha256, b"salt"));
        before.apply(&PolicyChange::AddAcl(read_acl(&user, "fleet")));
    }

    let mut after = before.clone();
    after.apply(&set_credential("device1x", ScramHash::Sha256, b"salt"));
    after.apply(&PolicyChange::AddAcl(read_acl("device1x", "fleet")));

    let copied_users = before
        .users()
        .keys()
        .zip(after.users().keys().filter(|user| *user != "device1x"))
        .filter(|(old, new)| !std::ptr::eq(*old, *new))
        .count();
    assert!(copied_users < 100, "{copied_users} users were copied");
    let mut acls = before.acls().iter().zip(
        after
            .acls()
            .iter()
            .filter(|acl| acl.principal != "User:device1x"),
    );
    assert!(acls.all(|(old, new)| std::ptr::eq(old, new)));

    assert_eq!(
        Vec::from_iter(after.users_changed_since(&before)),
        ["device1x"]
    );
    assert!(!after.may_end_sessions_of(&before));
    assert!(before.may_end_sessions_of(&after));
}

#[test]
fn a_full_policy_names_its_limit_and_still_takes_a_new_password() {
    let mut policy = Policy::default();
    policy.apply(&set_credential("ann", ScramHash::Sha256, b"salt"));
    // Only `check` limits the length of a name.
    let large = read_acl("ann", &"x".repeat(crate::limits::USERS_AND_ACLS_BYTES_MAX));
    policy.apply(&PolicyChange::AddAcl(large.clone()));

    let new_user = set_credential("bob", ScramHash::Sha256, b"salt");
    for change in [&new_user, &PolicyChange::AddAcl(read_acl("ann", "news"))] {
        let message = policy.check(change).unwrap_err().to_string();
        assert!(message.contains("bytes of users and ACLs"), "{message}");
    }
    assert_eq!(
        policy.check(&set_credential("ann", ScramHash::Sha512, b"other")),
        Ok(())
    );

    policy.apply(&PolicyChange::RemoveAcl(large));
    assert_eq!(policy.check(&new_user), Ok(()));
}
