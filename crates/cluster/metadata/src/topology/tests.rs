//! Routing, and what a removal takes with it.

use fields::{Properties, TableBuilder, Value};
use uuid::Uuid;

use super::*;
use crate::ids::TopicId;

fn add_queue(topology: &mut Topology, name: &str) -> TopicId {
    let topic = TopicId(Uuid::from_u128(topology.queues.len() as u128));
    let declared = QueueDeclaration {
        name: Name::new("/", name),
        is_durable: true,
        is_auto_delete: false,
        owner: None,
        arguments: Vec::new(),
    };

    topology.apply(&Change::SetQueue(Queue {
        declaration: declared,
        id: 0,
        topic,
        owns_topic: true,
        was_consumed: false,
        arguments: QueueArguments::default(),
        policy: None,
        operator_policy: None,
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
        kind: ExchangeType::Direct,
        is_durable: true,
        is_auto_delete: true,
        is_internal: false,
        arguments,
        policy: None,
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
    let message = Envelope {
        keys: &[key],
        properties: &Properties::default(),
    };
    let queues = topology.route(topology.exchange("/", exchange).unwrap(), message, &|_| {
        true
    });
    queues
        .iter()
        .map(|it| it.declaration.name.local.to_string())
        .collect()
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
    std::iter::successors(Some(first), longer)
        .take(4)
        .flatten()
        .collect()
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

    let mut topology = Topology::default();
    let patterns = sequences(&["a", "a-", "", "*", "#"]);
    for pattern in &patterns {
        add_queue(&mut topology, pattern);
        bind(
            &mut topology,
            "amq.topic",
            pattern,
            Target::Queue(pattern.as_str().into()),
        );
    }

    for key in sequences(&["a", "a-", "", "#"]) {
        let expected: Vec<_> = patterns
            .iter()
            .filter(|it| matches(&words(it), &words(&key)))
            .cloned()
            .collect();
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
    ["near", "far"]
        .iter()
        .for_each(|it| add_exchange(&mut topology, it, "none"));
    bind(&mut topology, "near", "", Target::Queue("q".into()));
    bind(&mut topology, "far", "", Target::Exchange("near".into()));
    let mut copy = Topology::default();
    topology.to_changes().for_each(|it| copy.apply(&it));
    assert_eq!(copy, topology);
    topology.apply(&Change::RemoveQueue(topic));
    assert_eq!(topology, Topology::default());
}

fn policy(name: &str, pattern: &str, priority: i64, keys: &[(&str, Value<'_>)]) -> Policy {
    let keys: TableBuilder = keys.iter().map(|it| (it.0.as_bytes(), it.1)).collect();
    let name = Name::new("/", name);
    let pattern = pattern.to_owned().into();
    Policy {
        name,
        pattern,
        scope: PolicyScope::All,
        priority,
        definition: keys.table().normalized(),
    }
}

#[test]
fn the_best_policy_applies_to_old_and_new_queues_until_it_is_removed() {
    let mut topology = Topology::default();
    let limits = |it: &Topology| {
        ["orders", "later", "amq.gen"].map(|name| it.queue("/", name).unwrap().arguments.length_max)
    };
    add_queue(&mut topology, "orders");
    add_queue(&mut topology, "amq.gen");

    let limit = |count| ("max-length", Value::long(count));
    for policy in [
        policy(
            "all",
            r"^(?!amq\.)",
            0,
            &[limit(10), ("alternate-exchange", Value::text("rest"))],
        ),
        policy("some", "der", 1, &[limit(5)]),
        policy(
            "for quorum queues",
            "",
            9,
            &[limit(1), ("delivery-limit", Value::long(3))],
        ),
    ] {
        assert_eq!(
            topology.is_changed_by(&TopologyRequest::SetPolicy(policy.clone())),
            Ok(true)
        );
        topology.apply(&Change::SetPolicy(policy));
    }

    add_queue(&mut topology, "later");
    assert_eq!(limits(&topology), [Some(5), Some(10), None]);
    let mut restored = Topology::default();
    topology.to_changes().for_each(|it| restored.apply(&it));
    assert_eq!(restored, topology);

    topology.apply(&Change::RemovePolicy(Name::new("/", "some")));
    assert_eq!(limits(&topology), [Some(10), Some(10), None]);
    topology.apply(&Change::SetPolicy(policy("all", "^later$", 0, &[limit(7)])));
    assert_eq!(limits(&topology), [None, Some(7), None]);
}

#[test]
fn a_policy_with_a_typing_error_is_refused() {
    for (pattern, key, value) in [
        ("(", "max-length", Value::long(1)),
        ("", "max-lenght", Value::long(1)),
        ("", "max-length", Value::text("1")),
        ("", "dead-letter-exchange", Value::long(1)),
        ("", "overflow", Value::text("reject")),
    ] {
        let request = TopologyRequest::SetPolicy(policy("p", pattern, 0, &[(key, value)]));
        assert!(
            Topology::default().is_changed_by(&request).is_err(),
            "{pattern} {key}"
        );
    }
}

#[test]
fn a_hash_follows_the_weights_and_a_new_queue_takes_only_its_share() {
    let mut topology = Topology::default();
    let direct = (**topology.exchange("/", "amq.direct").unwrap()).clone();
    topology.apply(&Change::AddExchange(Exchange {
        name: Name::new("/", "hash"),
        kind: ExchangeType::ConsistentHash,
        ..direct
    }));

    let mut add = |queue: &str, weight| {
        add_queue(&mut topology, queue);
        bind(&mut topology, "hash", weight, Target::Queue(queue.into()));
        Vec::from_iter(
            (0..4_000).map(|key| routed(&topology, "hash", &format!("user-{key}")).concat()),
        )
    };

    let (_, before, after) = (add("q1", "1"), add("q2", "1"), add("q3", "2"));
    let share = |queue| (after.iter().filter(|it| *it == queue).count() + 125) / 250;
    assert_eq!(["q1", "q2", "q3"].map(share), [4, 4, 8]);
    assert!(
        before
            .iter()
            .zip(&after)
            .all(|(before, after)| before == after || after == "q3")
    );
}

fn declared(name: &str, arguments: &[(&str, Value<'_>)]) -> QueueDeclaration {
    let arguments: TableBuilder = arguments.iter().map(|it| (it.0.as_bytes(), it.1)).collect();
    QueueDeclaration {
        name: Name::new("/", name),
        is_durable: true,
        is_auto_delete: false,
        owner: None,
        arguments: arguments.table().encoded().to_vec(),
    }
}

#[test]
fn only_a_new_queue_of_an_upgraded_cluster_has_priorities_above_31() {
    let given = declared("jobs", &[("x-max-priority", Value::long(100))]);
    let highest = |stored: &QueueDeclaration| {
        QueueArguments::read(stored)
            .unwrap()
            .priority_level(u8::MAX)
    };

    assert_eq!(
        highest(&given),
        31,
        "the stored progress of an older queue has 32 levels"
    );
    assert_eq!(highest(&given.into_stored()), 100);
}

#[test]
fn an_operator_policy_only_lowers_the_limits_of_a_policy() {
    let mut topology = Topology::default();
    add_queue(&mut topology, "orders");
    let keys = |length, ttl| {
        [
            ("max-length", Value::long(length)),
            ("message-ttl", Value::long(ttl)),
        ]
    };
    let limits = |it: &Topology| {
        let rules = &it.queue("/", "orders").unwrap().arguments;
        [rules.length_max, rules.message_ttl_ms].map(Option::unwrap)
    };

    topology.apply(&Change::SetOperatorPolicy(policy(
        "same name",
        "",
        0,
        &keys(5, 900),
    )));
    assert_eq!(limits(&topology), [5, 900]);
    topology.apply(&Change::SetPolicy(policy(
        "same name",
        "",
        9,
        &keys(50, 90),
    )));
    assert_eq!(limits(&topology), [5, 90]);
    topology.apply(&Change::RemoveOperatorPolicy(Name::new("/", "same name")));
    assert_eq!(limits(&topology), [50, 90]);

    let redirecting = policy("p", "", 0, &[("dead-letter-exchange", Value::text("mine"))]);
    assert!(
        topology
            .is_changed_by(&TopologyRequest::SetOperatorPolicy(redirecting))
            .is_err()
    );
}

#[test]
fn a_snapshot_has_the_parameters_and_a_virtual_host_takes_its_own_with_it() {
    let mut topology = Topology::default();
    let of = TopicUser {
        user: "ann".into(),
        exchange: Name::new("/", "amq.topic"),
    };
    let patterns = KeyPatterns {
        write: "^a".to_owned(),
        read: "^b".to_owned(),
    };
    topology.apply(&Change::SetParameter(Parameter::TopicPermission(
        of,
        Some(patterns),
    )));
    let before = topology.clone();

    let imposed = policy("p", "", 0, &[("max-length", Value::long(1))]);
    let description = Description {
        text: "The shop".to_owned(),
        tags: Vec::new(),
    };
    for change in [
        Change::AddHost("shop".into()),
        Change::SetOperatorPolicy(Policy {
            name: Name::new("shop", "p"),
            ..imposed
        }),
        Change::SetParameter(Parameter::Description("shop".into(), description)),
        Change::SetParameter(Parameter::Limit(Limit::HostQueues("shop".into()), Some(3))),
    ] {
        topology.apply(&change);
    }
    let mut restored = Topology::default();
    topology.to_changes().for_each(|it| restored.apply(&it));
    assert_eq!(restored, topology);

    topology.apply(&Change::RemoveHost("shop".into()));
    assert_eq!(topology, before);
}

#[test]
fn the_limit_on_bytes_of_a_stream_queue_drops_nothing_from_its_head() {
    let kind = ("x-queue-type", Value::text("stream"));
    let bytes = ("x-max-length-bytes", Value::long(9));

    let rules = QueueArguments::read(&declared(
        "log",
        &[kind, bytes, ("x-max-age", Value::text("2m"))],
    ))
    .unwrap();

    assert!(!rules.is_limited());
    assert_eq!(
        rules.retention,
        Retention {
            age_ms: Some(120_000),
            bytes: Some(9),
            segment_bytes: None
        }
    );
    assert!(
        QueueArguments::read(&declared("log", &[kind, ("x-message-ttl", Value::long(1))])).is_err()
    );
}

fn table_of(pairs: &[(&str, Value<'_>)]) -> Vec<u8> {
    let mut table = TableBuilder::default();
    for (name, value) in pairs {
        table.put(name, *value);
    }
    table.table().normalized()
}

fn headers_binding(queue: &str, arguments: &[(&str, Value<'_>)]) -> Binding {
    Binding {
        source: Name::new("/", "amq.headers"),
        key: "".into(),
        target: Target::Queue(queue.into()),
        arguments: table_of(arguments).into(),
    }
}

#[test]
fn a_headers_exchange_finds_the_bindings_that_a_search_of_all_finds() {
    let values = [
        None,
        Some(Value::Void),
        Some(Value::text("1")),
        Some(Value::Bytes(b"1")),
        Some(Value::long(1)),
        Some(Value::Integer(1, b'b')),
        Some(Value::Bool(true)),
    ];
    let mut tables = Vec::new();
    for first in values {
        for second in values {
            let pairs = [("a", first), ("x-b", second)].into_iter();
            tables.push(Vec::from_iter(
                pairs.filter_map(|(name, value)| Some((name, value?))),
            ));
        }
    }
    let names = Vec::from_iter((0..20).map(|number| format!("n{number}")));
    tables.push(
        names
            .iter()
            .map(|name| (name.as_str(), Value::long(1)))
            .collect(),
    );

    let mut topology = Topology::default();
    for mode in ["all", "any", "all-with-x", "any-with-x"] {
        for table in &tables {
            let arguments = [&[("x-match", Value::text(mode))], &table[..]].concat();
            let queue = topology.bindings.len().to_string();
            add_queue(&mut topology, &queue);
            topology.apply(&Change::Bind(headers_binding(&queue, &arguments)));
        }
    }
    for binding in Vec::from_iter(topology.bindings().step_by(5).cloned()) {
        topology.apply(&Change::Unbind((*binding).clone()));
    }

    let exchange = topology.exchange("/", "amq.headers").unwrap();
    for table in &tables {
        let mut headers = TableBuilder::default();
        for (name, value) in table {
            headers.put(name, *value);
        }
        let properties = Properties {
            headers: Some(headers.table()),
            ..Properties::default()
        };
        let message = Envelope {
            keys: &[""],
            properties: &properties,
        };

        let queues = topology.route(exchange, message, &|_| true);
        let mut found = Vec::from_iter(
            queues
                .iter()
                .map(|queue| Target::Queue(queue.declaration.name.local.clone())),
        );
        found.sort();
        let matching = topology
            .bindings()
            .filter(|binding| header_index::Conditions::of(binding).are_met_by(headers.table()));
        assert_eq!(
            found,
            Vec::from_iter(matching.map(|binding| binding.target.clone())),
            "{table:?}"
        );
    }
}

#[test]
fn a_message_tries_only_a_few_of_many_bindings_that_share_a_header() {
    let pairs = |customer| {
        [
            ("area", Value::text("shop")),
            ("customer", Value::long(customer)),
        ]
    };
    let mut topology = Topology::default();
    add_queue(&mut topology, "orders");
    for customer in 0..1_000 {
        topology.apply(&Change::Bind(headers_binding("orders", &pairs(customer))));
    }

    let source = Name::new("/", "amq.headers");
    let headers = table_of(&pairs(500));
    assert_eq!(
        topology
            .by_header
            .candidates(&source, parse_table(&headers))
            .len(),
        2
    );
}
