//! The index decides like a search through all rules, and the rules mean what they mean in Kafka.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;

const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 1, 2, 3));

/// `+read orders*` allows reading every topic that begins with `orders`.
fn rule(text: &str) -> Acl {
    let (action, name) = text[1..].split_once(' ').unwrap();
    let prefix = name.strip_suffix('*').filter(|prefix| !prefix.is_empty());
    Acl {
        kind: ResourceKind::Topic,
        name: prefix.unwrap_or(name).to_owned(),
        is_prefix: prefix.is_some(),
        principal: "User:app".to_owned(),
        host: WILDCARD.to_owned(),
        action: Action::named(action).unwrap(),
        allows: text.starts_with('+'),
    }
}

fn rules(texts: &[impl AsRef<str>]) -> Acls {
    let mut acls = Acls::default();
    texts
        .iter()
        .for_each(|text| acls.insert(rule(text.as_ref())));
    acls
}

fn decide(acls: &Acls, action: Action, topic: &str) -> Option<bool> {
    acls.find_deciding("User:app", HERE, action, Resource::topic(topic))
        .map(|acl| acl.allows)
}

#[test]
fn a_rule_that_allows_all_topics_reaches_no_users_of_applications() {
    let acls = rules(&["+all *", "+all @notify:a*", "-write *"]);
    assert_eq!(decide(&acls, Action::Read, "@notify:b"), None);
    assert_eq!(decide(&acls, Action::Read, "__notify"), None);
    assert_eq!(decide(&acls, Action::Describe, "__notify"), Some(true));
    assert_eq!(decide(&acls, Action::Read, "@notify:a"), Some(true));
    assert_eq!(decide(&acls, Action::Write, "@notify:a"), Some(false));
}

#[test]
fn a_rule_about_all_topics_neither_alters_internal_ones_nor_opens_copies_of_a_denied_one() {
    let mut acls = rules(&["+all *", "-write archive", "-read @purge:jobs"]);
    assert_eq!(
        decide(&acls, Action::AlterConfigs, "__consumer_offsets"),
        None
    );
    assert_eq!(
        decide(&acls, Action::DescribeConfigs, "__consumer_offsets"),
        Some(true)
    );
    for topic in ["walser-retry.pay", "walser-trace"] {
        assert_eq!(decide(&acls, Action::Read, topic), Some(true));
        acls.insert(rule("-read secret"));
        assert_eq!(decide(&acls, Action::Read, topic), None);
        acls.remove(&rule("-read secret"));
    }
}

#[test]
fn only_a_rule_that_reaches_the_topic_or_its_names_allows_names() {
    for (texts, expected) in [
        (&["+read mqtt"][..], true),
        (&["+write mqtt:a/#"], true),
        (&["+all *", "-write *"], true),
        (&["+all other", "+describe mqtt", "+all nats:>"], false),
        (&["+all *", "+read mqtt:#", "-all *"], false),
    ] {
        assert_eq!(
            rules(texts).allows_any_mqtt_in("User:app", "mqtt"),
            expected,
            "{texts:?}"
        );
    }
}

#[test]
fn deny_wins_and_implies_nothing() {
    let acls = rules(&["+read *", "-read pay*", "+all payments"]);
    assert_eq!(decide(&acls, Action::Read, "orders"), Some(true));
    assert_eq!(decide(&acls, Action::Write, "orders"), None);
    assert_eq!(decide(&acls, Action::Read, "payments"), Some(false));
    assert_eq!(decide(&acls, Action::Describe, "pay"), Some(true));
    assert_eq!(
        acls.find_deciding("User:ap", HERE, Action::Read, Resource::topic("orders")),
        None
    );
    assert_eq!(
        acls.find_deciding("User:app", HERE, Action::Read, Resource::group("orders")),
        None
    );
}

#[test]
fn hosts_are_addresses_or_networks() {
    for (host, address, expected) in [
        ("10.1.2.3", "10.1.2.3", Some(true)),
        ("10.1.2.3", "::ffff:10.1.2.3", Some(true)),
        ("10.1.2.3", "10.1.2.4", Some(false)),
        ("10.0.0.0/8", "10.9.9.9", Some(true)),
        ("10.0.0.0/8", "11.0.0.0", Some(false)),
        ("0:0:0:0:0:0:0:1", "::1", Some(true)),
        ("::/0", "fe80::1", Some(true)),
        ("::/0", "10.1.2.3", Some(false)),
        ("10.0.0.0/33", "10.0.0.0", None),
        ("localhost", "127.0.0.1", None),
    ] {
        let acl = Acl {
            host: host.to_owned(),
            ..rule("+read a")
        };
        assert_eq!(
            acl.matches_host(address.parse().unwrap()),
            expected,
            "{address} in {host}"
        );
    }
}

#[test]
fn some_topic_is_allowed_unless_a_denial_covers_all_of_them() {
    let some = |texts: &[&str]| {
        rules(texts).allows_any_of_kind("User:app", HERE, Action::Write, ResourceKind::Topic)
    };
    assert!(some(&["+write ab*", "-write ab"]));
    assert!(!some(&["+write ab*", "-write a*"]));
    assert!(!some(&["+write a", "-all *"]));
    assert!(!some(&["+read a"]));
}

proptest! {
    #[test]
    fn the_index_finds_what_a_search_finds(
        texts in prop::collection::vec("[+-]read [aéè]{1,3}\\*?", 0..12),
        topic in "[aéè]{0,4}",
    ) {
        let mut acls = rules(&texts);
        let found: BTreeSet<&Acl> = acls.covering(Resource::topic(&topic)).collect();
        prop_assert_eq!(found, acls.iter().filter(|acl| acl.covers(&topic)).collect::<BTreeSet<_>>());
        texts.iter().for_each(|text| acls.remove(&rule(text)));
        prop_assert_eq!(acls, Acls::default());
    }
}

#[test]
fn a_decision_finds_its_principal_among_the_many_of_one_topic() {
    let acl_of = |principal: &str, text: &str| Acl {
        principal: principal.to_owned(),
        ..rule(text)
    };
    let mut acls = Acls::default();
    for number in 0..500 {
        acls.insert(acl_of(&format!("User:app{number}"), "-read fleet"));
    }
    assert_eq!(decide(&acls, Action::Read, "fleet"), None);

    acls.insert(acl_of("User:app", "+read fleet"));
    assert_eq!(decide(&acls, Action::Read, "fleet"), Some(true));
    assert_eq!(
        acls.covering_for("User:app", Resource::topic("fleet"))
            .count(),
        1
    );

    acls.insert(acl_of(EVERY_PRINCIPAL, "-read fleet"));
    assert_eq!(decide(&acls, Action::Read, "fleet"), Some(false));
}
