//! Which ACLs and quotas count as ineffective.

use super::*;

/// Reads `EFFECT|PRINCIPAL|ACTION|KIND|NAME`, with `…` after a prefix, and `|HOST` if there is one.
fn acl(text: &str) -> Acl {
    let fields = Vec::from_iter(text.split('|'));
    let prefix = fields[4].strip_suffix('…');
    Acl {
        kind: ResourceKind::named(fields[3]).unwrap(),
        name: prefix.unwrap_or(fields[4]).to_owned(),
        is_prefix: prefix.is_some(),
        principal: fields[1].to_owned(),
        host: (*fields.get(5).unwrap_or(&WILDCARD)).to_owned(),
        action: Action::named(fields[2]).unwrap(),
        allows: fields[0] == "allow",
    }
}

fn check(text: &str) -> Result<(), String> {
    let acl = acl(text);
    let defect = acl.find_mistake(&["User:admin".to_owned()]);
    defect
        .and_then(|defect| defect.rejection_message(&acl))
        .map_or(Ok(()), Err)
}

#[test]
fn an_acl_that_cannot_work_is_refused_with_its_reason() {
    for (text, reason) in [
        ("deny|User:kim|read|topic|secret*", "ordinary character"),
        ("deny|User:kim|read|topic|*…", "ordinary character"),
        ("deny|User:kim|read|group|a*b", "ordinary character"),
        (
            "deny|User:kim|read|topic|mqtt:plant/*",
            "ordinary character",
        ),
        ("deny|User:app*|read|topic|t", "ordinary character"),
        ("deny|Group:x|read|topic|t", "User:NAME"),
        ("deny|user:kim|read|topic|t", "User:NAME"),
        ("deny|User:|read|topic|t", "User:NAME"),
        ("deny|User: kim|read|topic|t", "blanks"),
        ("deny|User:kim|read|group|g ", "blanks"),
        ("deny|User:kim|read|topic|a,b", "can have the name"),
        ("deny|User:kim|read|topic|a b…", "can have the name"),
        ("deny|User:kim|read|topic|schema:s", "can have the name"),
        ("deny|User:kim|read|topic|@orders", "can have the name"),
        ("deny|User:kim|read|topic|@my-host/x", "can have the name"),
        (
            "allow|User:kim|read|topic|amqp:my-host/.*",
            "can have the name",
        ),
        ("allow|User:kim|create-tokens|user|ann", "can have the name"),
        ("deny|User:kim|read|topic|mqtt:$share/g/a", "$share"),
        ("deny|User:kim|write|group|g", "no request needs 'write'"),
        (
            "deny|User:kim|read|cluster|kafka-cluster",
            "no request needs 'read'",
        ),
        (
            "allow|User:kim|cluster-action|cluster|kafka-cluster",
            "no request needs",
        ),
        ("deny|User:kim|describe|topic|mqtt:a", "no request needs"),
        ("allow|User:kim|read|topic|@purge:t", "only in a deny ACL"),
        ("deny|User:kim|read|topic|t|0.0.0.0", "write * for all"),
        ("deny|User:admin|read|topic|t", "super.users"),
        ("deny|User:user:7|write|group|g", "no request needs"),
    ] {
        let refusal = check(text).expect_err(text);
        assert!(refusal.contains(reason), "{text}: {refusal}");
    }
}

#[test]
fn an_acl_that_works_is_accepted() {
    for text in [
        "deny|User:*|all|topic|*",
        "deny|User:kim|read|topic|secret…|0.0.0.0/0",
        "deny|User:kim|read|topic|.…",
        "allow|User:CN=*.example.com|read|group|a b",
        "allow|User:system:serviceaccount:shop|write|transactional-id|t",
        "allow|User:user:7|read|topic|t",
        "allow|User:admin|read|topic|t",
        "allow|User:kim|read|cluster|kafka-cluster",
        "allow|User:kim|alter|topic|nats:orders.*",
        "allow|User:kim|read|topic|amqp:my-2Dhost/^a.* ",
        "allow|User:kim|write|topic|@/…",
        "allow|User:kim|write|topic|@my-2…",
        "allow|User:kim|write|topic|@…",
        "allow|User:kim|read|topic|@schema:a/b",
        "allow|User:kim|alter|topic|@notify:…",
        "deny|User:kim|read|topic|@purge:…",
        "allow|User:kim|describe|topic|@management",
        "allow|User:kim|create-tokens|user|User:ann",
    ] {
        assert_eq!(check(text), Ok(()), "{text}");
    }
}

#[test]
fn a_quota_is_for_the_user_that_was_meant() {
    let user = |name| QuotaEntity::from_parts([("user", name)]).unwrap();
    for (typed, meant) in [
        ("*", None),
        ("<default>", None),
        ("User:*", None),
        (" kim ", Some("kim")),
        ("User:kim", Some("kim")),
        ("User:user:7", Some("user:7")),
    ] {
        assert!(
            user(Some(typed)).find_mistake().is_some(),
            "{typed} must be reported if it is stored"
        );
        assert_eq!(
            user(Some(typed)).normalize_and_check(),
            Ok(user(meant)),
            "{typed}"
        );
    }
    for typed in ["app*", "user:kim", "Group:x"] {
        assert!(user(Some(typed)).normalize_and_check().is_err(), "{typed}");
    }
}
