//! Topics, records and groups through the command line.

mod daily;
mod follow;

use serde_json::json;

use crate::support::{Sandbox, finished, walser};

#[test]
fn a_topic_can_be_created_described_altered_and_deleted() {
    let sandbox = Sandbox::new("topic");
    let broker = sandbox.start(&[]);
    let done = broker.run(&["topic", "list"]);
    assert_eq!((done.code, done.out.as_str()), (0, ""), "{done:?}");
    assert!(done.err.contains("there are no topics"), "{done:?}");

    let create = [
        "topic",
        "create",
        "t",
        "--partitions",
        "3",
        "--config",
        "durability=relaxed",
    ];
    assert_eq!(
        broker.out(&create),
        "created topic t with 3 partitions, durability relaxed\n"
    );
    let again = broker.run(&create);
    assert_eq!(again.code, 1, "{again:?}");
    assert!(again.err.contains("--if-not-exists"), "{again:?}");
    broker.out(&["topic", "create", "t", "--if-not-exists"]);

    let listed = broker.json(&["topic", "list"]);
    assert_eq!(
        listed,
        json!([{
            "name": "t", "partitions": 3, "replication_factor": 1, "durability": "relaxed",
            "internal": false,
        }])
    );
    broker.out(&[
        "topic",
        "alter",
        "t",
        "--partitions",
        "5",
        "-c",
        "retention.ms=60000",
        "--unset",
        "durability",
    ]);
    let described = &broker.json(&["topic", "describe", "t"])[0];
    assert_eq!(described["durability"], "fsync");
    assert_eq!(described["settings"], json!({ "retention.ms": "60000" }));
    assert_eq!(described["partitions"].as_array().unwrap().len(), 5);

    broker.out(&["topic", "delete", "t"]);
    for verb in [
        ["topic", "describe", "t"],
        ["topic", "delete", "t"],
        ["topic", "consume", "t"],
    ] {
        let done = broker.run(&verb);
        assert_eq!(done.code, 5, "{done:?}");
        assert!(done.err.contains("there is no topic 't'"), "{done:?}");
    }
}

#[test]
fn a_compacted_topic_keeps_the_last_record_of_each_key() {
    let sandbox = Sandbox::new("compact");
    let broker = sandbox.start(&["--set", "log.cleaner.backoff.ms=50"]);
    let settings = [
        "cleanup.policy=compact",
        "segment.ms=1",
        "min.cleanable.dirty.ratio=0",
    ];
    let settings = settings.iter().flat_map(|setting| ["-c", setting]);
    broker.out(
        &["topic", "create", "t"]
            .into_iter()
            .chain(settings)
            .collect::<Vec<_>>(),
    );

    // Each batch has its own timestamp, so each starts a segment.
    for n in 0..6_i64 {
        let time = 1_700_000_000_000_i64 + n * 1000;
        let record = |key: &str| json!({"key": key, "value": n.to_string(), "timestamp": time});
        let input = format!(
            "{}\n{}\n",
            record("a"),
            record(if n < 3 { "b" } else { "c" })
        );
        broker.out_with(&["topic", "produce", "t", "--json"], &input);
    }

    let consume = ["topic", "consume", "t", "-o", "json"];
    let fields = |line: &str| {
        let record: serde_json::Value = serde_json::from_str(line).unwrap();
        (
            record["offset"].as_i64().unwrap(),
            record["key"].clone(),
            record["value"].clone(),
        )
    };

    // The last segment is not compacted. Before it remain the newest record of each key: one of
    // `a`, the last of `b`, and one of `c`.
    let expected = [
        (5, "b", "2"),
        (8, "a", "4"),
        (9, "c", "4"),
        (10, "a", "5"),
        (11, "c", "5"),
    ];
    let expected = expected.map(|(at, key, value)| (at, json!(key), json!(value)));
    let is_compacted = || {
        broker
            .out(&consume)
            .lines()
            .map(fields)
            .eq(expected.iter().cloned())
    };
    let patience = std::iter::repeat_with(|| {
        std::thread::sleep(std::time::Duration::from_millis(50));
        is_compacted()
    });
    assert!(
        patience.take(1200).any(|done| done),
        "not compacted: {}",
        broker.out(&consume)
    );

    let keyless = broker.run_with(&["topic", "produce", "t"], "no key\n");
    assert_ne!(keyless.code, 0, "{keyless:?}");
    assert!(keyless.err.contains("a compacted topic"), "{keyless:?}");
}

#[test]
fn the_broker_refuses_impossible_requests_with_a_reason() {
    let sandbox = Sandbox::new("refused");
    let broker = sandbox.start(&[]);
    for (verb, part) in [
        (&["topic", "create", "bad/name"][..], "bad/name"),
        (
            &["topic", "create", "t", "-c", "retenton.ms=5"],
            "did you mean 'retention.ms'?",
        ),
        (
            &["topic", "create", "t", "-c", "retention.ms=soon"],
            "a whole number, -1 or more",
        ),
        (&["topic", "create", "t", "-r", "3"], "replication factor"),
    ] {
        let done = broker.run(verb);
        assert_eq!(done.code, 2, "{done:?}");
        assert!(
            done.err.to_lowercase().contains(&part.to_lowercase()),
            "no '{part}' in {done:?}"
        );
    }

    broker.out(&["topic", "create", "t", "-p", "2"]);
    let done = broker.run(&["topic", "alter", "t", "-p", "1"]);
    assert_eq!(done.code, 2, "{done:?}");
}

#[test]
fn records_come_back_as_they_were_sent() {
    let sandbox = Sandbox::new("records");
    let broker = sandbox.start(&[]);
    broker.out(&["topic", "create", "t", "-p", "2"]);
    let lines = [
        json!({"partition": 0, "timestamp": 1_700_000_000_000_i64, "key": "k", "value": "v",
               "headers": {"h": "x", "n": null}}),
        json!({"partition": 0, "timestamp": 1_700_000_000_001_i64, "key": null, "value": "é",
               "headers": {}}),
        json!({"partition": 0, "timestamp": 1_700_000_000_002_i64, "key_hex": "00ff",
               "value": null,
               "headers": [{"name": "h", "value": "1"}, {"name": "h", "value_hex": "80"}]}),
        json!({"partition": 1, "timestamp": 1_700_000_000_003_i64, "key": "", "value": "",
               "headers": {}}),
    ];

    for codec in ["none", "gzip", "snappy", "lz4", "zstd"] {
        let input: String = lines.iter().map(|line| format!("{line}\n")).collect();
        let produce = ["topic", "produce", "t", "--json", "--compression", codec];
        broker.out_with(&produce, &input);
    }

    let text = broker.out(&["topic", "consume", "t", "--partition", "0", "-o", "json"]);
    let found: Vec<serde_json::Value> = text
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    assert_eq!(found.len(), 15, "{text}");

    for (offset, mut record) in found.into_iter().enumerate() {
        assert_eq!(record["offset"], offset);
        record.as_object_mut().unwrap().remove("offset");
        assert_eq!(record, lines[offset % 3]);
    }
}

#[test]
fn consume_respects_its_start_and_its_limit() {
    let sandbox = Sandbox::new("places");
    let broker = sandbox.start(&[]);
    broker.out(&["topic", "create", "t"]);
    let line = |n: i64| {
        format!(
            "{}\n",
            json!({"value": n.to_string(), "timestamp": 1_700_000_000_000 + n * 1000})
        )
    };
    let input: String = (0..10).map(line).collect();
    broker.out_with(&["topic", "produce", "t", "--json"], &input);

    let consume = |arguments: &[&str]| {
        broker
            .out(&[&["topic", "consume", "t"], arguments].concat())
            .replace('\n', " ")
    };
    assert_eq!(consume(&["--max", "3"]), "0 1 2 ");
    assert_eq!(consume(&["--from", "8"]), "8 9 ");
    assert_eq!(consume(&["--from", "99"]), "");
    assert_eq!(consume(&["--from", "2023-11-14T22:13:27Z"]), "7 8 9 ");
    assert_eq!(consume(&["--from", "1h"]), "");
    assert_eq!(consume(&["--from", "9", "--key-separator", ":"]), ":9 ");
}

#[test]
fn follow_waits_for_new_records() {
    let sandbox = Sandbox::new("follow");
    let broker = sandbox.start(&[]);
    broker.out(&["topic", "create", "t"]);
    broker.out_with(&["topic", "produce", "t"], "before\n");

    let mut command = walser();
    command
        .args(["topic", "consume", "t", "--follow", "--max", "2"])
        .env("WALSER_BOOTSTRAP_SERVER", &broker.address);

    let following = std::thread::spawn(move || finished(command, ""));
    broker.out_with(&["topic", "produce", "t"], "after\n");
    let done = following.join().unwrap();
    assert_eq!(
        (done.code, done.out.as_str()),
        (0, "before\nafter\n"),
        "{done:?}"
    );
}

#[test]
fn long_input_keeps_its_order() {
    let sandbox = Sandbox::new("long");
    let broker = sandbox.start(&[]);
    broker.out(&["topic", "create", "t"]);
    let input: String = (0..100_000)
        .map(|number| format!("line {number}\n"))
        .collect();
    let done = broker.run_with(&["topic", "produce", "t"], &input);
    assert_eq!(done.code, 0, "{done:?}");
    assert_eq!(
        done.err, "100,000 records sent to t\n",
        "a progress bar without a terminal"
    );
    assert!(
        broker.out(&["topic", "consume", "t"]) == input,
        "the lines came back changed"
    );
}

#[test]
fn an_invalid_line_is_reported_with_the_number_of_records_sent() {
    let sandbox = Sandbox::new("lines");
    let broker = sandbox.start(&[]);
    broker.out(&["topic", "create", "t"]);
    let produce = |input: &str| broker.run_with(&["topic", "produce", "t", "--json"], input);
    let good = "{\"value\": \"good\"}\n";
    let bad = "{\"valu\": \"bad\"}\n";

    for (input, code, part) in [
        (
            format!("{bad}{good}"),
            2,
            "line 1 is not a record: it has 'valu'",
        ),
        (format!("{bad}{good}"), 2, "; nothing was sent\n"),
        (
            format!("{good}\n{bad}{good}"),
            8,
            "line 3 is not a record: it has 'valu'",
        ),
        (
            format!("{good}{good}{bad}"),
            8,
            "; the 2 records before it were sent\n",
        ),
    ] {
        let done = produce(&input);
        assert_eq!(done.code, code, "{done:?}");
        assert!(done.err.contains(part), "no '{part}' in {done:?}");
    }

    assert_eq!(broker.out(&["topic", "consume", "t"]), "good\n".repeat(3));
    let mut command = std::process::Command::new("sh");
    command
        .args(["-c", "exec \"$@\" </", "sh"])
        .arg(walser().get_program());
    command.args(["topic", "produce", "t", "-b", &broker.address]);

    let done = command.output().unwrap();
    let said = String::from_utf8(done.stderr).unwrap();
    assert_eq!(done.status.code(), Some(1), "{said}");
    assert!(
        said.contains("cannot read standard input: Is a directory"),
        "{said}"
    );
}

#[test]
fn produce_announces_a_topic_that_it_creates() {
    let sandbox = Sandbox::new("typo");
    let broker = sandbox.start(&[]);
    broker.out(&["topic", "create", "orders"]);
    let done = broker.run_with(&["topic", "produce", "ordrs"], "one\n");
    let said = "there was no topic 'ordrs': created it with 1 partition; did you mean 'orders'?\n";
    assert!(done.code == 0 && done.err.contains(said), "{done:?}");

    let done = broker.run_with(&["topic", "produce", "orders"], "one\n");
    assert_eq!(done.err, "1 record sent to orders\n");
    for verb in [
        &["topic", "consume", "odrers"][..],
        &["topic", "describe", "odrers"],
    ] {
        let done = broker.run(verb);
        assert_eq!(done.code, 5, "{done:?}");
        assert!(
            done.err
                .contains("no topic 'odrers'; did you mean 'orders'?"),
            "{done:?}"
        );
    }
}

#[test]
fn input_may_have_a_byte_order_mark_crlf_and_trailing_blank_lines() {
    let sandbox = Sandbox::new("saved");
    let broker = sandbox.start(&[]);
    for (name, arguments, input, expected) in [
        ("text", &[][..], "\u{feff}one\r\ntwo\r\n\r\n", "one\ntwo\n"),
        ("keys", &["-k", "\\t"], "\u{feff}a\tone\n\n\n", "one\n"),
        (
            "json",
            &["--json"],
            "\u{feff}{\"value\": \"one\"}\r\n\r\n{\"value\": 2}\n\n",
            "one\n2\n",
        ),
    ] {
        let produce = [
            &["topic", "produce", name, "--compression", "ZSTD"],
            arguments,
        ]
        .concat();
        broker.out_with(&produce, input);
        assert_eq!(
            broker.out(&["topic", "consume", name, "--from", "earliest"]),
            expected,
            "{name}"
        );
    }

    let keys = broker.out(&["topic", "consume", "keys", "-k", "\\t"]);
    assert_eq!(keys, "a\tone\n");
    let address = format!("PLAINTEXT://{}, 127.0.0.1:1", broker.address);
    assert!(
        broker
            .out(&["topic", "list", "-b", &address])
            .contains("json")
    );

    let done = broker.run(&["topic", "list", "-b", "SASL_SSL://host:9093"]);
    assert_eq!(done.code, 2, "{done:?}");
}

#[test]
fn a_group_continues_at_its_offsets_and_can_seek() {
    let sandbox = Sandbox::new("group");
    let broker = sandbox.start(&[]);
    broker.out(&["topic", "create", "t"]);
    broker.out_with(&["topic", "produce", "t"], "1\n2\n3\n4\n5\n");
    let consume = |arguments: &[&str]| {
        broker.out(&[&["topic", "consume", "t", "--group", "g"], arguments].concat())
    };
    assert_eq!(consume(&["--max", "2"]), "1\n2\n");
    let described = &broker.json(&["group", "describe", "g"])[0];
    assert_eq!(described["state"], "Empty");
    let at = |committed: i64| {
        json!([{"topic": "t", "partition": 0, "committed": committed, "end": 5,
                "lag": 5 - committed, "member": null}])
    };
    assert_eq!(described["offsets"], at(2));
    assert_eq!(consume(&[]), "3\n4\n5\n");
    assert_eq!(consume(&[]), "");

    broker.out(&["group", "seek", "g", "t:0", "--to", "3", "--dry-run"]);
    assert_eq!(
        broker.json(&["group", "describe", "g"])[0]["offsets"],
        at(5)
    );
    broker.out(&["group", "seek", "g", "--to", "3"]);
    assert_eq!(consume(&[]), "4\n5\n");

    assert_eq!(broker.json(&["group", "list"])[0]["name"], "g");
    assert_eq!(broker.out(&["group", "delete", "g"]), "deleted group g\n");
    for verb in [
        &["group", "describe", "g"][..],
        &["group", "delete", "g"],
        &["group", "seek", "g", "--to", "end"],
    ] {
        let done = broker.run(verb);
        assert_eq!(done.code, 5, "{done:?}");
        assert!(done.err.contains("there is no group 'g'"), "{done:?}");
    }
}

#[test]
fn explain_shows_the_current_value_of_a_setting() {
    let sandbox = Sandbox::new("explain");
    let broker = sandbox.start(&["--set", "log.retention.hours=1"]);
    broker.out(&["topic", "create", "t"]);
    let text = broker.out(&["config", "explain", "retention.ms", "--topic", "t"]);
    assert!(
        text.contains("is 3600000 (file, environment or flag)"),
        "{text}"
    );
    let text = broker.out(&["config", "list", "--broker", "1"]);
    assert!(text.contains("log.retention.hours"), "{text}");
    let done = broker.run(&["config", "list", "--broker", "9"]);
    assert_eq!(done.code, 5, "{done:?}");
}

#[test]
fn explain_gives_the_value_to_the_scope_that_was_asked() {
    let sandbox = Sandbox::new("explain-scope");
    let broker = sandbox.start(&[]);
    broker.out(&["topic", "create", "t", "-c", "compression.type=zstd"]);

    let text = broker.out(&[
        "config",
        "explain",
        "compression.type",
        "--topic",
        "t",
        "-o",
        "json",
    ]);
    let rows: serde_json::Value = serde_json::from_str(&text).unwrap();
    assert_eq!(rows[0]["scope"], "broker", "{text}");
    assert_eq!(rows[0].get("value"), None, "{text}");
    assert_eq!(rows[1]["value"], "zstd", "{text}");
}

#[test]
fn describe_says_what_an_acknowledgement_means() {
    let sandbox = Sandbox::new("acknowledged");
    let broker = sandbox.start(&[]);
    let relaxed = ["-c", "durability=relaxed"];
    for (name, settings, said) in [
        (
            "safe",
            &["-c", "flush.messages=9"][..],
            "once on stable storage",
        ),
        (
            "loose",
            &relaxed,
            "once in the page cache; a loss of power may take what came last",
        ),
        (
            "bounded",
            &["-c", "durability=relaxed", "-c", "flush.messages=100"],
            "once in the page cache; a loss of power may take the last 99 of a partition",
        ),
        (
            "timed",
            &["-c", "durability=relaxed", "-c", "flush.ms=500"],
            "once in the page cache; a loss of power may take what came in the last 500 ms",
        ),
        (
            "each",
            &["-c", "durability=relaxed", "-c", "flush.messages=1"],
            "once on stable storage, as flush.messages or flush.ms ask",
        ),
    ] {
        broker.out(&[&["topic", "create", name], settings].concat());
        assert_eq!(
            broker.json(&["topic", "describe", name])[0]["acknowledged"],
            said
        );
        let text = broker.out(&["topic", "describe", name]);
        assert!(text.contains(&format!("acks        {said}\n")), "{text}");
        let text = broker.out(&["config", "explain", "flush.ms", "--topic", name]);
        assert!(
            text.contains(&format!("records are acknowledged {said}\n")),
            "{text}"
        );
    }
}

#[test]
fn settings_are_listed_and_explained_without_a_broker() {
    let run = |arguments: &[&str]| {
        let mut command = walser();
        command
            .args(arguments)
            .env("WALSER_BOOTSTRAP_SERVER", "127.0.0.1:1");
        finished(command, "")
    };
    let done = run(&["config", "list", "-o", "json"]);
    let keys: serde_json::Value = serde_json::from_str(&done.out).unwrap();
    let count = broker::config::Scope::ALL
        .iter()
        .flat_map(|scope| scope.keys())
        .count();
    assert_eq!(keys.as_array().unwrap().len(), count);

    let done = run(&["config", "explain", "retention.ms"]);
    assert!(done.out.contains("(topic setting)"), "{done:?}");
    assert!(
        done.out.contains("no broker answers at 127.0.0.1:1,"),
        "{done:?}"
    );

    let done = run(&["config", "explain", "retenton.ms"]);
    assert_eq!(done.code, 5, "{done:?}");
    assert!(
        done.err.contains("did you mean 'retention.ms'?"),
        "{done:?}"
    );
}

#[test]
fn files_are_dumped_without_a_broker() {
    let sandbox = Sandbox::new("dump");
    let broker = sandbox.start(&[]);
    broker.out(&["topic", "create", "t"]);
    broker.out_with(&["topic", "produce", "t", "-k", ":"], "a:1\nb:2\n");

    // Closing a small log writes no snapshot.
    broker.out(&["topic", "create", "large"]);
    let lines = format!("{}\n", "v".repeat(100_000)).repeat(30);
    broker.out_with(&["topic", "produce", "large"], &lines);
    assert_eq!(broker.stop(), Some(0));

    let dump = |name: &str, arguments: &[&str]| {
        let mut command = walser();
        command
            .arg("dump")
            .arg(sandbox.path("data/t-0").join(name))
            .args(arguments);
        finished(command, "")
    };
    let done = dump("00000000000000000000.log", &["--records"]);
    assert_eq!(done.code, 0, "{done:?}");
    assert!(
        done.out.starts_with("baseOffset: 0 lastOffset: 1 count: 2"),
        "{done:?}"
    );
    assert!(done.out.contains(r#""key":"b","value":"2""#), "{done:?}");

    let done = dump("00000000000000000000.log", &["-o", "json"]);
    let first: serde_json::Value = serde_json::from_str(done.out.lines().next().unwrap()).unwrap();
    assert_eq!(
        (&first["base_offset"], &first["crc_is_right"]),
        (&json!(0), &json!(true))
    );
    assert_eq!(dump("00000000000000000001.log", &[]).code, 5);

    for name in [
        "partition.metadata",
        "../catalogue",
        "../large-0/00000000000000000030.snapshot",
    ] {
        assert_eq!(dump(name, &[]).code, 0, "{name} is shown too");
    }
    assert_eq!(dump("something.else", &[]).code, 2);
}

#[test]
fn dead_letters_are_filtered_and_settled_once() {
    let sandbox = Sandbox::new("dlq");
    let broker = sandbox.start(&[]);
    let words = |line: &'static str| line.split(' ').collect::<Vec<_>>();
    let out = |line| broker.out(&words(line));
    out("topic create jobs");
    out("topic create dlq.jobs");
    out("topic create tiny --config max.message.bytes=1");
    broker.out_with(&words("topic produce jobs"), "a\nb\nc\n");
    // A letter may repeat, hold a copy, or outlive its record.
    let letters = [
        ("g", 0, None),
        ("h", 1, None),
        ("g", 0, None),
        ("g", 50, Some("copy")),
        ("g", 99, None),
        ("g", 2, None),
    ];
    let lines = letters.map(|(group, offset, value)| {
        let headers = json!({
            "__dlq.errors.topic": "jobs", "__dlq.errors.partition": "0",
            "__dlq.errors.offset": offset.to_string(), "__dlq.errors.group": group,
        });
        json!({"value": value, "headers": headers}).to_string()
    });
    broker.out_with(&words("topic produce dlq.jobs --json"), &lines.join("\n"));
    assert_eq!(
        broker.json(&words("dlq show dlq.jobs --from 1 --until 1"))["record"]["value"],
        "b"
    );
    assert_eq!(
        out("dlq discard dlq.jobs --dry-run"),
        "6 letters would be discarded\n"
    );
    assert_ne!(
        broker
            .run(&words("dlq redrive dlq.jobs --to tiny --max 3"))
            .code,
        0
    );
    assert_eq!(
        broker.json(&words("dlq list dlq.jobs"))[0]["letters"],
        5,
        "refused records stay"
    );

    assert_eq!(
        out("dlq redrive dlq.jobs --group g --max 3 --rate 500"),
        "3 letters redriven\n"
    );
    let rest = broker.run(&words("dlq redrive dlq.jobs --group g"));
    assert_eq!(
        (rest.code, rest.out.as_str()),
        (1, "1 letter redriven\n"),
        "{rest:?}"
    );
    assert_eq!(out("topic consume jobs"), "a\nb\nc\na\ncopy\nc\n");
    assert_eq!(
        out("dlq discard dlq.jobs --source jobs:0"),
        "2 letters discarded\n"
    );
    assert_eq!(broker.json(&words("dlq list dlq.jobs"))[0]["letters"], 0);
    assert_eq!(
        out("dlq redrive dlq.jobs --group h --include-settled"),
        "1 letter redriven\n"
    );
}
