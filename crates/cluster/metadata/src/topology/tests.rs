//! Routing, and what a removal takes with it.

use fields::{Table, TableBuilder, Value};
use uuid::Uuid;

use super::*;
use crate::ids::TopicId;

fn add_queue(topology: &mut Topology, name: &str) -> TopicId {
    let topic = TopicId(Uuid::from_u128(topology.queues.len() as u128));
    let declared = Declaration {
        name: Name::new("/", name),
        is_durable: true,
        is_auto_delete: false,
        owner: None,
        arguments: Vec::new(),
    };
    topology.apply(&Change::SetQueue(Queue {
        declared,
        id: 0,
        topic,
        owns_topic: true,
        was_consumed: false,
        rules: Rules::default(),
    }));
    topic
}

fn add_exchange(topology: &mut Topology, name: &str, alternate: &str) {
    let arguments = TableBuilder::default()
        .put("alternate-exchange", Value::text(alternate))
        .table()
        .normalized();
    let name = Name::new("/", name);
    let exchange = Exchange {
        name,
        kind: Kind::Direct,
        is_durable: true,
        is_auto_delete: true,
        is_internal: false,
        arguments,
    };
    topology.apply(&Change::AddExchange(exchange));
}

fn bind(topology: &mut Topology, source: &str, key: &str, target: Target) {
    topology.apply(&Change::Bind(Binding {
        source: Name::new("/", source),
        key: key.into(),
        target,
        arguments: [].into(),
    }));
}

fn routed(topology: &Topology, exchange: &str, key: &str) -> Vec<String> {
    let message = Envelope { keys: &[key], headers: Table::default() };
    let queues = topology.route(topology.exchange("/", exchange).unwrap(), message, &|_| true);
    queues.iter().map(|it| it.declared.name.local.to_string()).collect()
}

/// All sequences of up to four of these words.
fn sequences(words: &[&str]) -> Vec<String> {
    let longer = |all: &Vec<String>| {
        Some(
            all.iter()
                .flat_map(|it| words.iter().map(move |word| format!("{it}.{word}")))
                .collect(),
        )
    };
    let first = words.iter().map(|it| it.to_string()).collect();
    std::iter::successors(Some(first), longer).take(4).flatten().collect()
}

#[test]
fn the_search_of_patterns_finds_what_trying_each_finds() {
    fn matches(pattern: &[&str], key: &[&str]) -> bool {
        match (pattern, key) {
            (["#", rest @ ..], _) => (0..=key.len()).any(|count| matches(rest, &key[count..])),
            ([first, rest @ ..], [word, words @ ..]) => {
                (*first == "*" || first == word) && matches(rest, words)
            }
            _ => pattern.is_empty() && key.is_empty(),
        }
    }
    fn words(text: &str) -> Vec<&str> {
        text.split('.').filter(|_| !text.is_empty()).collect()
    }
    let (mut topology, patterns) = (Topology::default(), sequences(&["a", "a-", "", "*", "#"]));
    for pattern in &patterns {
        add_queue(&mut topology, pattern);
        bind(&mut topology, "amq.topic", pattern, Target::Queue(pattern.as_str().into()));
    }
    for key in sequences(&["a", "a-", "", "#"]) {
        let expected: Vec<_> =
            patterns.iter().filter(|it| matches(&words(it), &words(&key))).cloned().collect();
        assert_eq!(routed(&topology, "amq.topic", &key), expected, "{key}");
    }
}

#[test]
fn circles_of_exchanges_end_and_alternates_get_the_rest() {
    let mut topology = Topology::default();
    for (name, other) in [("one", "two"), ("two", "one")] {
        add_exchange(&mut topology, name, other);
        add_queue(&mut topology, name);
        bind(&mut topology, name, "both", Target::Exchange(other.into()));
        bind(&mut topology, name, "both", Target::Queue(name.into()));
        bind(&mut topology, name, name, Target::Queue(name.into()));
    }
    assert_eq!(routed(&topology, "one", "both"), ["one", "two"]);
    assert_eq!(routed(&topology, "one", "two"), ["two"]);
    assert_eq!(routed(&topology, "one", "none"), [""; 0]);
}

#[test]
fn a_queue_takes_its_bindings_and_unused_exchanges_with_it() {
    let mut topology = Topology::default();
    let topic = add_queue(&mut topology, "q");
    ["near", "far"].iter().for_each(|it| add_exchange(&mut topology, it, "none"));
    bind(&mut topology, "near", "", Target::Queue("q".into()));
    bind(&mut topology, "far", "", Target::Exchange("near".into()));
    let mut copy = Topology::default();
    topology.to_changes().for_each(|it| copy.apply(&it));
    assert_eq!(copy, topology);
    topology.apply(&Change::RemoveQueue(topic));
    assert_eq!(topology, Topology::default());
}
