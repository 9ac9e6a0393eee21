//! Redrives on a broker with a login, where other users can write to a dead-letter topic.

use serde_json::json;

use crate::operator::fleet::{Fleet, until};
use crate::support::{Broker, Sandbox, finished, walser};

#[test]
fn a_redrive_acts_only_on_stamped_dead_letters() {
    let sandbox = Sandbox::new("letters");
    let address = format!("127.{}.251.1:19092", 16 + std::process::id() % 200);
    let mut start = walser();
    start
        .args(["start", "--secure", "--listen", &address, "--data-dir"])
        .arg(sandbox.path("data"));
    start.args(["--set", "http.listeners=", "--set", "rocketmq.listeners="]);
    start.env("WALSER_ADMIN_PASSWORD", "correct-horse");
    let _broker = Broker::spawn(start);
    let run = |user: &str, line: &str, input: &str| {
        let mut command = walser();
        command
            .args(line.split(' '))
            .args(["-b", &address, "--user", user, "--ca"]);
        command
            .arg(sandbox.path("data/security/ca.pem"))
            .env("WALSER_PASSWORD", "correct-horse");
        finished(command, input)
    };
    let out = |user: &str, line: &str, input: &str| {
        let done = run(user, line, input);
        assert_eq!(done.code, 0, "{line}: {done:?}");
        done.out
    };
    // The stamp of a super user stays, as in a restore.
    let write_letter = |user: &str, source: &str, offset: i64, value: Option<&str>| {
        let headers = json!({
            "__dlq.errors.topic": source, "__dlq.errors.partition": "0",
            "__dlq.errors.offset": offset.to_string(), "__dlq.errors.sources": source,
        });
        let letter = json!({"value": value, "headers": headers}).to_string();
        out(user, "topic produce dlq.workers --json", &letter);
    };
    for topic in ["jobs", "payments", "dlq.workers"] {
        out("admin", &format!("topic create {topic} -p 1"), "");
    }
    out("admin", "topic produce jobs", "first\nsecond\n");
    out("admin", "user create eve --password-stdin", "correct-horse");
    out("admin", "acl allow eve --write --topic dlq.workers", "");

    write_letter("eve", "payments", -1, Some("forged"));
    write_letter("eve", "jobs", 0, None);
    write_letter("eve", "jobs", 0, Some("first"));
    write_letter("admin", "jobs", 1, None);
    write_letter("eve", "jobs", 1, Some("after the real one"));
    let done = run("admin", "dlq redrive dlq.workers -o json", "");
    let counts: serde_json::Value = serde_json::from_str(&done.out).unwrap();
    assert_eq!(
        (done.code, &counts["redriven"], &counts["skipped"]),
        (1, &json!(1), &json!(4))
    );
    assert_eq!(
        out("admin", "topic consume jobs", ""),
        "first\nsecond\nsecond\n"
    );
    assert_eq!(out("admin", "topic consume payments", ""), "");

    out("admin", "user create ops --password-stdin", "correct-horse");
    let topics = "--topic dlq.workers,payments,walser-dlq-settled";
    out(
        "admin",
        &format!("acl allow ops --read --write --action describe-configs {topics}"),
        "",
    );
    out(
        "ops",
        "dlq redrive dlq.workers --source payments --to payments",
        "",
    );
    assert_eq!(out("admin", "topic consume payments", ""), "forged\n");

    // A letter without a stamp passes on no stamp of the record that it names.
    let stamped = json!({"value": "signed", "headers": {"rocketmq.owner": "somebody"}});
    out(
        "admin",
        "topic produce payments --json",
        &stamped.to_string(),
    );
    // The marker of the last redrive has the offset 1.
    write_letter("eve", "payments", 2, None);
    out(
        "ops",
        "dlq redrive dlq.workers --source payments --to payments",
        "",
    );
    let payments = out("admin", "topic consume payments -o json", "");
    assert_eq!(
        (
            payments.lines().count(),
            payments.matches("somebody").count()
        ),
        (3, 1)
    );
}

#[test]
fn a_letter_without_a_copy_names_no_record_of_a_recreated_topic() {
    let sandbox = Sandbox::new("recreated-source");
    let broker = sandbox.start(&[]);
    let mut ids = Vec::new();
    for value in ["old", "new"] {
        broker.run(&["topic", "delete", "jobs"]);
        let id = broker.json(&["topic", "create", "jobs", "-p", "1"])["id"].take();
        ids.push(
            log::names::parse_id(id.as_str().unwrap())
                .unwrap()
                .to_string(),
        );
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

#[test]
fn neither_a_killed_redrive_nor_two_at_once_send_a_record_twice() {
    let fleet = Fleet::of(1, &[]);
    for topic in ["jobs", "dlq.jobs"] {
        fleet.out(1, &format!("topic create {topic} -p 1"));
    }
    // The last letter is another group's, for the first record.
    let letters = (0..60).chain([0]).map(|number| {
        let headers = json!({
            "__dlq.errors.topic": "jobs", "__dlq.errors.partition": "0",
            "__dlq.errors.offset": number.to_string(),
        });
        format!(
            "{}\n",
            json!({"value": number.to_string(), "headers": headers})
        )
    });
    assert_eq!(
        fleet
            .run_with(
                1,
                "topic produce dlq.jobs --json",
                &letters.collect::<String>()
            )
            .code,
        0
    );
    let redrive = |more: &str| {
        let line = format!(
            "dlq redrive dlq.jobs --rate 20 -b {} {more}",
            fleet.address(1)
        );
        walser().args(line.split_whitespace()).spawn().unwrap()
    };

    let mut killed = redrive("--until 59");
    until("the first record", || {
        !fleet.out(1, "topic consume jobs").is_empty()
    });
    killed.kill().unwrap();
    killed.wait().unwrap();
    for mut run in [redrive("--until 59"), redrive("--until 59")] {
        assert!(run.wait().unwrap().success());
    }
    let all = Vec::from_iter((0..60).map(|number| format!("{number}\n"))).concat();
    assert_eq!(fleet.out(1, "topic consume jobs"), all);

    // One run that takes several turns sends a record with two letters once.
    assert!(redrive("--include-settled").wait().unwrap().success());
    assert_eq!(fleet.out(1, "topic consume jobs"), all.repeat(2));
}

#[test]
fn a_redrive_settles_the_acknowledged_letters_while_another_partition_has_no_leader() {
    let mut fleet = Fleet::of(3, &[]);
    fleet.out(1, "topic create jobs -p 3 -r 1");
    fleet.out(1, "topic create dlq.jobs -p 1");
    let letters = (0..3).map(|partition| {
        let headers = json!({
            "__dlq.errors.topic": "jobs", "__dlq.errors.partition": partition.to_string(),
            "__dlq.errors.offset": "0",
        });
        format!("{}\n", json!({"value": "job", "headers": headers}))
    });
    assert_eq!(
        fleet
            .run_with(
                1,
                "topic produce dlq.jobs --json",
                &letters.collect::<String>()
            )
            .code,
        0
    );

    fleet.stop(3);
    let done = fleet.run(1, "dlq redrive dlq.jobs");
    assert_eq!(
        (done.code, done.out.as_str()),
        (1, "2 letters redriven\n"),
        "{done:?}"
    );
    fleet.start(&[3]);
    assert_eq!(fleet.out(1, "dlq redrive dlq.jobs"), "1 letter redriven\n");
    assert_eq!(fleet.out(1, "topic consume jobs"), "job\n".repeat(3));
}

#[test]
fn a_node_that_dies_during_a_redrive_sends_no_record_twice() {
    let mut fleet = Fleet::of(1, &[]);
    for topic in ["jobs", "dlq.jobs"] {
        fleet.out(1, &format!("topic create {topic} -p 1"));
    }
    let values = Vec::from_iter((0..30).map(|number| number.to_string()));
    write_letters(&fleet, &values);

    let line = format!("dlq redrive dlq.jobs --rate 5 -b {}", fleet.address(1));
    let mut redrive = walser().args(line.split(' ')).spawn().unwrap();
    until("the first record", || {
        !fleet.out(1, "topic consume jobs").is_empty()
    });
    fleet.kill(&[1]);
    redrive.kill().unwrap();
    redrive.wait().unwrap();

    fleet.start(&[1]);
    fleet.out(1, "dlq redrive dlq.jobs");
    assert_eq!(fleet.out(1, "topic consume jobs"), values.join("\n") + "\n");
}

#[test]
fn a_record_that_its_topic_rejects_holds_up_no_other() {
    let fleet = Fleet::of(1, &[]);
    fleet.out(1, "topic create jobs -p 1 --config max.message.bytes=1000");
    fleet.out(1, "topic create dlq.jobs -p 1");
    write_letters(
        &fleet,
        &["first".into(), "large".repeat(1_000), "last".into()],
    );

    let done = fleet.run(1, "dlq redrive dlq.jobs");
    assert_eq!(
        (done.code, done.out.as_str()),
        (1, "2 letters redriven\n"),
        "{done:?}"
    );
    assert_eq!(fleet.out(1, "topic consume jobs"), "first\nlast\n");
}

/// Writes a dead letter to `dlq.jobs` for each value, as if it had failed in `jobs`.
fn write_letters(fleet: &Fleet, values: &[String]) {
    let letters = values.iter().enumerate().map(|(offset, value)| {
        let headers = json!({
            "__dlq.errors.topic": "jobs", "__dlq.errors.partition": "0",
            "__dlq.errors.offset": offset.to_string(),
        });
        format!("{}\n", json!({"value": value, "headers": headers}))
    });
    let done = fleet.run_with(
        1,
        "topic produce dlq.jobs --json",
        &letters.collect::<String>(),
    );
    assert_eq!(done.code, 0, "{done:?}");
}
