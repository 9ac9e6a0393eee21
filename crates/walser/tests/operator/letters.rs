//! Redrives on a broker with a login, where other users can write to a dead-letter topic.

use serde_json::json;

use crate::support::{Broker, Sandbox, finished, walser};

#[test]
fn a_redrive_reaches_only_what_a_letter_can_have_come_from() {
    let sandbox = Sandbox::new("letters");
    let address = format!("127.{}.251.1:19092", 16 + std::process::id() % 200);
    let mut start = walser();
    start.args(["start", "--secure", "--listen", &address, "--data-dir"]).arg(sandbox.path("data"));
    start.args(["--set", "http.listeners=", "--set", "rocketmq.listeners="]);
    start.env("WALSER_ADMIN_PASSWORD", "correct-horse");
    let _broker = Broker::spawn(start);
    let run = |line: &str, input: &str| {
        let mut command = walser();
        command.args(line.split(' ')).args(["-b", &address, "--user", "admin", "--ca"]);
        command.arg(sandbox.path("data/security/ca.pem")).env("WALSER_PASSWORD", "correct-horse");
        finished(command, input)
    };
    let out = |line: &str, input: &str| {
        let done = run(line, input);
        assert_eq!(done.code, 0, "{line}: {done:?}");
        done.out
    };
    // Returns how many letters are sent, and how many stay open. It then discards those.
    let redrive = |letters: &[(&str, i64, Option<&str>)]| {
        let lines = letters.iter().map(|(source, offset, value)| {
            let headers = json!({
                "__dlq.errors.topic": source, "__dlq.errors.partition": "0",
                "__dlq.errors.offset": offset.to_string(), "__dlq.errors.group": "workers",
            });
            json!({"key": value.map(|_| "of-letter"), "value": value, "headers": headers})
                .to_string()
        });

        out("topic produce dlq.workers --json", &Vec::from_iter(lines).join("\n"));
        let done = run("dlq redrive dlq.workers -o json", "");
        out("dlq discard dlq.workers", "");
        let counts: serde_json::Value = serde_json::from_str(&done.out).unwrap();
        assert_eq!(done.code, i32::from(counts["skipped"] != 0), "{done:?}");
        [&counts["redriven"], &counts["skipped"]].map(|it| it.as_u64().unwrap())
    };
    for topic in ["jobs", "payments", "dlq.workers"] {
        out(&format!("topic create {topic} -p 1"), "");
    }
    out("topic produce payments", "paid\n");
    out("topic produce jobs", "expired\nkept\n");
    out("topic consume jobs --group workers", "");
    out("topic trim jobs --before 1 --yes", "");

    // Letters without an offset are about different records.
    let unchecked =
        [("jobs", 0, Some("expired")), ("jobs", -1, Some("x")), ("jobs", -1, Some("y"))];
    assert_eq!(redrive(&unchecked), [3, 0]);
    // Their writer may have lost its rights since.
    let forged = [
        ("payments", 0, None),
        ("payments", 0, Some("paid")),
        ("payments", -1, Some("forged")),
        ("jobs", 1, Some("forged")),
        ("jobs", 99, Some("forged")),
    ];
    assert_eq!(redrive(&forged), [0, 5]);

    out("acl allow reader --read --topic jobs --group workers", "");
    assert_eq!(redrive(&[("jobs", -1, Some("forged"))]), [0, 1]);
    out("acl allow eve --write --topic dlq.workers", "");
    assert_eq!(redrive(&[("jobs", 0, Some("forged")), ("jobs", 1, Some("kept"))]), [1, 1]);
    assert_eq!(out("topic consume jobs", ""), "kept\nexpired\nx\ny\nkept\n");
    assert!(!out("topic consume jobs --from 5 -o json", "").contains("of-letter"));
    assert_eq!(out("topic consume payments", ""), "paid\n");

    out("dlq redrive dlq.workers --include-settled --from 0 --until 0 --to payments", "");
    assert_eq!(out("topic consume payments", ""), "paid\nexpired\n");
}

#[test]
fn a_letter_without_a_copy_names_no_record_of_a_recreated_topic() {
    let sandbox = Sandbox::new("recreated-source");
    let broker = sandbox.start(&[]);
    let mut ids = Vec::new();
    for value in ["old", "new"] {
        broker.run(&["topic", "delete", "jobs"]);
        let id = broker.json(&["topic", "create", "jobs", "-p", "1"])["id"].take();
        ids.push(log::names::parse_id(id.as_str().unwrap()).unwrap().to_string());
        broker.out_with(&["topic", "produce", "jobs"], value);
    }

    for (id, expected) in ids.iter().zip(["new\n", "new\nnew\n"]) {
        let headers = json!({
            "__dlq.errors.topic": "jobs",
            "__dlq.errors.topic.id": id,
            "__dlq.errors.partition": "0",
            "__dlq.errors.offset": "0",
        });
        let letter = json!({"value": null, "headers": headers}).to_string();
        broker.out_with(&["topic", "produce", "dlq.workers", "--json"], &letter);
        broker.run(&["dlq", "redrive", "dlq.workers"]);
        broker.run(&["dlq", "discard", "dlq.workers"]);

        assert_eq!(broker.out(&["topic", "consume", "jobs"]), expected);
    }
}
