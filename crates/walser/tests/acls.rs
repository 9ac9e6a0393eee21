//! ACLs and quotas through the command line: what is saved acts, and `acl test` tells the truth.

#![cfg(all(feature = "registry", feature = "mqtt", feature = "nats"))]

use broker::access::{Acl, Action, QuotaEntity, QuotaKind, Resource};
use client::{Admin, ClientOptions, Cluster};
use env::Random;
use env::sim::SimRandom;
use serde_json::Value;

use crate::support::{Broker, Sandbox};

const USAGE: i32 = 2;
const DENIED: i32 = 4;

/// A node that checks permissions. The commands reach it without a login, as `ANONYMOUS`.
fn start(sandbox: &Sandbox, super_users: &str) -> Broker {
    let settings = [
        "listeners=PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:0",
        "http.listeners=",
        "rocketmq.listeners=",
        &format!("super.users={super_users}"),
    ];
    let arguments = Vec::from_iter(settings.into_iter().flat_map(|setting| ["--set", setting]));
    let mut broker = sandbox.start(&arguments);
    let mut addresses = broker
        .address
        .split([' ', ','])
        .filter(|word| word.contains("127.0.0.1:"));
    broker.address = addresses.next().unwrap().to_owned();
    broker
}

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

/// The value in `column` of each listed row, with a `!` if the row has a problem.
fn listed(broker: &Broker, command: &str, column: &str) -> Vec<String> {
    let rows = broker.json(&words(command));
    let cell = |row: &Value| {
        let mark = if row["problem"].is_string() { "!" } else { "" };
        format!("{}{mark}", row[column].as_str().unwrap())
    };
    let mut cells = Vec::from_iter(rows.as_array().unwrap().iter().map(cell));
    cells.sort();
    cells
}

#[test]
fn an_entry_that_would_not_work_is_refused() {
    let sandbox = Sandbox::new("acls");
    let broker = start(&sandbox, "User:ANONYMOUS;User:admin");
    for (line, reason) in [
        ("acl deny Group:x --read --topic t", "User:NAME"),
        ("acl deny user:kim --read --topic t", "User:NAME"),
        ("acl deny app* --read --topic t", "wildcard"),
        ("acl deny kim --read --topic a*b", "wildcard"),
        #[cfg(feature = "amqp")]
        ("acl deny kim --read --queue pay.*.eu", "wildcard"),
        ("acl deny kim --read --subject a.#", "wildcard"),
        ("acl deny kim --read --topic schema:s", "can have the name"),
        ("acl deny kim --action describe --mqtt a", "name an action"),
        (
            "acl deny kim --read --topic t --host 0.0.0.0",
            "all addresses",
        ),
        ("acl deny admin --read --topic t", "super.users"),
        ("quota set app* --produce 1000", "wildcard"),
    ] {
        let done = broker.run(&words(line));
        assert!(
            done.code == USAGE && done.err.contains(reason),
            "{line}: {done:?}"
        );
    }
    assert!(listed(&broker, "acl list", "name").is_empty());
}

#[tokio::test]
async fn a_stored_entry_that_does_not_work_is_marked_and_can_be_removed() {
    let sandbox = Sandbox::new("acls");
    let broker = start(&sandbox, "User:ANONYMOUS");

    // Kafka's API stores all of these.
    let options = ClientOptions::named("test");
    let cluster = Cluster::connect(&env::Env::system(), &broker.address, options)
        .await
        .unwrap();
    let denial = |principal, topic| Acl {
        allows: false,
        ..Acl::allowing(principal, Action::Read, Resource::topic(topic))
    };
    let stored = [
        denial("User:kim", "secret*"),
        denial("User: kim", "blank"),
        denial("user:kim", "lower"),
        denial("Group:x", "group"),
        denial("User:Group:x", "nested"),
    ];
    let admin = Admin::new(&cluster);
    admin.add_acls(&stored).await.unwrap();
    let star = QuotaEntity::from_parts([("user", Some("*"))]).unwrap();
    admin
        .set_quotas(&star, &[(QuotaKind::Produce, Some(1000.0))])
        .await
        .unwrap();

    broker.out(&words("acl allow kim --read --topic *"));
    assert_eq!(
        broker.run(&words("acl test kim read secrets")).code,
        0,
        "it was reinterpreted"
    );
    broker.out(&words("acl deny kim --read --topic secret*"));
    assert_eq!(
        listed(&broker, "acl list", "name"),
        [
            "*", "blank!", "group!", "lower!", "nested!", "secret*", "secret*!"
        ]
    );

    for line in [
        "acl remove kim --ineffective",
        "acl remove Group:x",
        "acl remove user:kim",
    ] {
        broker.out(&words(line));
    }
    assert_eq!(listed(&broker, "acl list", "name"), ["*", "secret*"]);

    assert_eq!(listed(&broker, "quota list", "user"), ["*!"]);
    broker.out(&words("quota set * --produce 2000"));
    assert_eq!(listed(&broker, "quota list", "user"), ["*"]);
}

#[test]
fn the_test_of_a_permission_answers_as_the_request_does() {
    const RESOURCES: [&str; 8] = [
        "--topic *",
        "--topic t",
        "--topic mqtt",
        "--topic __*",
        "--schema t-*",
        "--mqtt a/#",
        "--subject a.>",
        "--cluster --action create",
    ];
    /// Each question for `acl test`, with a command that needs just that permission.
    const REQUESTS: [(&str, &str); 8] = [
        ("write t", "topic produce t"),
        ("read t", "topic consume t"),
        ("create t", "topic create t"),
        ("read __schemas", "topic consume __schemas -o json"),
        ("write schema:t-value", "schema register t-value"),
        ("read schema:t-value", "schema show t-value"),
        ("write mqtt:a/b", "mqtt publish a/b x"),
        ("write nats:a.b", "nats publish a.b x"),
    ];
    const SCHEMA: &str = r#""string""#;

    let sandbox = Sandbox::new("acls");
    let broker = start(&sandbox, "User:ANONYMOUS");
    broker.out(&words("topic create t --partitions 1"));
    broker.out(&words("mqtt publish a/b x"));
    broker.out_with(&words("schema register t-value"), SCHEMA);
    broker.out(&words("acl allow ANONYMOUS --action alter --cluster"));
    assert_eq!(broker.stop(), Some(0));

    let broker = start(&sandbox, "User:admin");
    let random: &dyn Random = &SimRandom::new(1);
    let pick = |all: &[&'static str]| {
        all[usize::try_from(random.next_u64() % 1_000_003).unwrap() % all.len()]
    };
    let mut answers = [0, 0];
    for round in 0..12 {
        // The ACLs pile up for three rounds.
        if round % 3 == 0 {
            broker.run(&words(
                "acl remove * --all --cluster --topic * --topic t --topic mqtt",
            ));
            broker.run(&words(
                "acl remove * --all --topic __* --schema t-* --mqtt a/# --subject a.>",
            ));
        }
        for effect in ["allow", pick(&["allow", "deny"])] {
            let action = pick(&["--read", "--write", "--read --write"]);
            broker.out(&words(&format!(
                "acl {effect} * {action} {}",
                pick(&RESOURCES)
            )));
        }

        for (question, command) in REQUESTS {
            let test = broker.run(&words(&format!("acl test ANONYMOUS {question}")));
            let request = broker.run_with(&words(command), SCHEMA);
            let is_allowed = request.code != DENIED;
            let acls = || broker.out(&words("acl list"));
            assert_eq!(
                test.code == 0,
                is_allowed,
                "{question}: {test:?} {request:?}\n{}",
                acls()
            );
            answers[usize::from(is_allowed)] += 1;
        }
    }
    assert!(
        answers.iter().all(|count| *count > 15),
        "the cases are one-sided: {answers:?}"
    );
}
