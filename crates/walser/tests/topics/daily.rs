//! Searching, copying, watching and measuring through the command line.

use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};

use serde_json::{Value, json};

use crate::support::{Broker, Sandbox, walser};

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[track_caller]
fn check(broker: &Broker, line: &str, expected: &str) {
    assert_eq!(broker.out(&words(line)), expected, "{line}");
}

#[track_caller]
fn refused(broker: &Broker, line: &str, code: i32, part: &str) {
    let done = broker.run(&words(line));
    assert!(
        done.code == code && done.err.contains(part),
        "{line}: {done:?}"
    );
}

/// Creates `t` with the values v0 to v29, one second apart, in three partitions in turn.
fn fill(broker: &Broker) {
    broker.out(&words("topic create t -p 3 -c retention.ms=-1"));
    let line = |n: i64| {
        let record = json!({
            "key": format!("k{n}"), "value": format!("v{n}"), "headers": {"n": n.to_string()},
            "partition": n % 3, "timestamp": 1_700_000_000_000 + n * 1000,
        });
        format!("{record}\n")
    };
    broker.out_with(
        &words("topic produce t --json"),
        &(0..30).map(line).collect::<String>(),
    );
}

fn filled() -> (Sandbox, Broker) {
    let sandbox = Sandbox::new("daily");
    let broker = sandbox.start(&[]);
    fill(&broker);
    (sandbox, broker)
}

/// A command that runs until the test ends.
struct Running(Child);

impl Running {
    fn start(broker: &Broker, line: &str) -> (Running, impl Iterator<Item = String>) {
        let mut command = walser();
        command
            .args(words(line))
            .args(["-b", &broker.address])
            .stdout(Stdio::piped());
        let mut running = Running(command.spawn().unwrap());
        let out = BufReader::new(running.0.stdout.take().unwrap());
        (running, out.lines().map(Result::unwrap))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn last_finds_the_newest_matches_and_follows_without_a_gap() {
    let (_home, broker) = filled();
    check(&broker, "topic consume t --last 4", "v26\nv27\nv28\nv29\n");
    check(&broker, "topic consume t --last 2 -p 0", "v24\nv27\n");
    check(
        &broker,
        "topic consume t --last 3 --grep ^k.$",
        "v7\nv8\nv9\n",
    );
    check(
        &broker,
        "topic consume t --last 99 --grep (?i)^N=1?0$",
        "v0\nv10\n",
    );
    check(&broker, "topic consume t --last 1 --grep nowhere", "");
    refused(
        &broker,
        "topic consume t --last 1 -g g",
        2,
        "cannot be used with",
    );
    refused(&broker, "topic consume t --grep (", 2, "--grep");

    let (_running, mut lines) = Running::start(&broker, r"topic consume -f t -n 1 -f <%v>\n");
    assert_eq!(lines.next().unwrap(), "<v29>");
    broker.out_with(&words("topic produce t"), "new\n");
    assert_eq!(lines.next().unwrap(), "<new>");
}

#[test]
fn formats_print_every_field() {
    let (_home, broker) = filled();
    check(
        &broker,
        r"topic consume t -n 1 -f %t/%p@%o\t%k=%v,%s[%h]\n",
        "t/2@9\tk29=v29,v29[n=29]\n",
    );
    check(
        &broker,
        "topic consume t -n 1 --format %T,%d,%%",
        "1700000029000,2023-11-14T22:13:49.000Z,%",
    );
    broker.out_with(&words("topic produce t --json"), r#"{"value_hex": "ff00"}"#);
    check(
        &broker,
        "topic consume -f %K,%S,%k{hex},%v{hex} t -n 1",
        "-1,2,,ff00",
    );
    refused(&broker, "topic consume t -f %ä", 2, "has no '%ä'");
    refused(&broker, "topic consume -f %v", 2, "give a topic");
    refused(
        &broker,
        "topic consume t -f %v -o json",
        2,
        "cannot be used with",
    );
}

#[test]
fn names_and_patterns_select_topics() {
    let (_home, broker) = filled();
    for name in ["a.1", "a.2", "ab3"] {
        broker.out_with(&["topic", "produce", name], "x\n");
    }

    for given in ["a.1 a.2", "a.1,a.2", "a.*", "a.? a.1", "-r a.[12]{1,2}"] {
        check(
            &broker,
            &format!("topic consume {given} -n 9 -f %t,"),
            "a.1,a.2,",
        );
    }

    check(&broker, "topic consume a* -g g -f %v", "xxx");
    check(&broker, "topic consume a* -g g", "");
    assert_eq!(broker.json(&words("topic consume ab*"))["topic"], "ab3");

    refused(&broker, "topic consume __*", 5, "no topic matches");
    refused(&broker, "topic consume t gone", 5, "gone");
}

#[test]
fn copy_keeps_records_as_they_are() {
    let (_home, broker) = filled();
    let odd = r#"{"key_hex": "ff", "value": null, "headers": [{"name": "h"}, {"name": "h"}]}"#;
    broker.out_with(&words("topic produce t --json"), odd);
    let other_home = Sandbox::new("target");
    let other = other_home.start(&[]);
    let copy = format!("topic copy t t --target-server {}", other.address);
    check(
        &broker,
        &format!("{copy} --dry-run"),
        "would copy 31 records from t to t\n",
    );
    check(&other, "topic list", "");
    check(&broker, &copy, "copied 31 records from t to t\n");
    let all = "topic consume t -n 99 -o json";
    check(&other, all, &broker.out(&words(all)));
    assert_eq!(
        other.json(&words("topic describe t"))[0]["settings"]["retention.ms"],
        "-1"
    );
    refused(&other, &copy, 2, "the same topic");

    broker.out(&words("topic create one -p 1 -c retention.ms=-1"));
    broker.out(&words(
        "topic copy t one --from 2 --before @1700000012 --grep ^v(3|6|9|12)$",
    ));
    check(&broker, "topic consume one", "v6\nv9\n");
    broker.out(&words("topic create tiny -c max.message.bytes=20"));
    refused(
        &broker,
        "topic copy t tiny",
        1,
        "incomplete after 0 records",
    );
}

#[test]
fn a_prefix_deletes_only_with_consent() {
    let (_home, broker) = filled();
    for line in [
        "topic create tmp-1",
        "topic create tmp-2",
        "group seek g t --to end",
    ] {
        broker.out(&words(line));
    }

    refused(&broker, "topic delete --prefix tmp-", 2, "--yes");
    refused(&broker, "topic delete --prefix= --yes", 2, "--prefix");
    refused(
        &broker,
        "topic delete --prefix __ --yes",
        5,
        "no topic begins",
    );
    check(
        &broker,
        "topic delete --prefix tmp-1 --yes --dry-run",
        "would delete topic tmp-1\n",
    );
    check(
        &broker,
        "topic delete t --dry-run",
        "would delete topic t\n",
    );
    check(
        &broker,
        "topic delete --prefix tmp- --yes",
        "deleted topic tmp-1\ndeleted topic tmp-2\n",
    );
    check(&broker, "topic consume * -n 1", "v29\n");
}

#[test]
fn config_set_changes_topics_groups_and_brokers() {
    let (_home, broker) = filled();
    for (whose, key) in [
        (" --topic t", "retention.ms"),
        (" --group g", "consumer.session.timeout.ms"),
        (" --broker 1", "log.retention.ms"),
        ("", "log.retention.ms"),
    ] {
        let set = |what: &str| broker.json(&words(&format!("config set {what}{whose}")))[0].take();
        let planned = set(&format!("{key}=50s --dry-run"));
        assert_eq!(planned["to"], "50000");
        assert_eq!(set(&format!("{key}=50s")), planned);
        assert_eq!(set(&format!("--unset {key}"))["from"], "50000");
        assert_ne!(set(&format!("--unset {key}"))["from"], "50000");
    }

    refused(
        &broker,
        "config set retention.ms=soon --topic t",
        2,
        "retention.ms",
    );
    refused(&broker, "config set retention.ms=1 --topic gone", 5, "gone");
    refused(
        &broker,
        "config set log.retention.ms=1 --broker 9",
        5,
        "number 9",
    );
}

#[test]
fn top_shows_rates_while_records_arrive() {
    let (_home, broker) = filled();
    broker.out(&words("group seek g t --to 4"));
    let idle = broker.json(&words("top -n 1 -i 1ms"));
    assert_eq!(
        (&idle["records_per_s"], &idle["groups"][0]["lag"]),
        (&json!(0), &json!(18))
    );
    assert!(
        broker
            .out(&words("top -n 1 -i 1ms --prefix x"))
            .starts_with("brokers 1, topics 0,")
    );

    let _load = Running::start(&broker, "bench produce --rate 200 --duration 1m");
    let (_top, lines) = Running::start(&broker, "top -i 50ms -n 1000 -o json");
    let mut busiest = lines.map(|line| line.parse::<Value>().unwrap()["topics"][0].take());
    let moves = |it: &Value| {
        ["records_per_s", "bytes_per_s"]
            .iter()
            .all(|key| it[key].as_u64() > Some(0))
    };
    assert_eq!(busiest.find(moves).unwrap()["topic"], "walser-bench");
}

#[test]
fn three_nodes_report_lag_and_return_what_bench_wrote() {
    let homes = [(); 3].map(|()| Sandbox::new("daily-node"));
    let broker = homes[0].start(&[]);
    let _others = [1, 2].map(|at| homes[at].start(&["--join", &broker.address]));
    fill(&broker);
    check(&broker, "topic copy t u", "copied 30 records from t to u\n");
    check(&broker, "topic consume u -n 3", "v27\nv28\nv29\n");
    broker.out(&words("group seek ahead t --to 9"));
    broker.out(&words("group seek behind u --to 2"));
    let row = |group, topic, lag| json!({"group": group, "state": "Empty", "topic": topic, "partitions": 3, "lag": lag});
    let ahead = row("ahead", "t", 3);
    let behind = row("behind", "u", 24);
    assert_eq!(broker.json(&words("group lag")), json!([behind, ahead]));
    assert_eq!(broker.json(&words("group lag --topic t")), json!([ahead]));
    assert_eq!(broker.json(&words("group lag behind")), json!([behind]));
    refused(&broker, "group lag nobody", 5, "no group 'nobody'");
    assert_eq!(
        broker.json(&words("top -n 1 -i 1ms"))["groups"][0]["lag"],
        24
    );

    for line in ["bench produce -n 2000 -s 1KB", "bench consume"] {
        let report = broker.json(&words(line));
        assert_eq!(
            (&report["records"], &report["bytes"]),
            (&json!(2000), &json!(2_000_000))
        );
        let ms = ["p50", "p99", "max"].map(|name| report["latency_ms"][name].as_f64().unwrap());
        assert!(ms[0] > 0.0 && ms.is_sorted(), "{report}");
    }
    assert_eq!(broker.json(&words("bench consume -n 7"))["records"], 7);
    refused(&broker, "bench produce -n 1 -s 2MB", 1, "walser-bench");
}

#[test]
fn a_trim_deletes_what_was_agreed_and_lowers_the_lag() {
    let (_home, broker) = filled();
    broker.out(&words("group seek g t --to 0"));
    refused(&broker, "topic trim t --before 2", 2, "--yes");
    refused(
        &broker,
        "topic trim t --before 1700000020 --yes",
        2,
        "past the end",
    );

    let plan = "PARTITION  START  NEW START  RECORDS\n1          0      2          2\n";
    check(&broker, "topic trim t --before 2 -p 1 --dry-run", plan);
    check(&broker, "topic trim t --before 2 -p 1 --yes", plan);
    broker.out(&words("topic trim t --before @2023-11-14T22:13:47Z --yes"));
    check(&broker, "topic consume t --last 9", "v27\nv28\nv29\n");
    assert_eq!(broker.json(&words("group lag"))[0]["lag"], 3);
    assert_eq!(
        broker.json(&words("group describe g"))[0]["offsets"][0]["lag"],
        1
    );

    broker.out(&words("topic trim t --all --yes"));
    check(&broker, "topic consume t", "");
    broker.out(&words("topic create kept -c cleanup.policy=compact"));
    broker.out_with(&words("topic produce kept -k :"), "k:v\n");
    refused(&broker, "topic trim kept --all --yes", 2, "only compacted");
    refused(
        &broker,
        "topic trim kept --all --dry-run",
        2,
        "only compacted",
    );
    refused(
        &broker,
        "topic trim t --before 2999-01-01 --yes",
        2,
        "in the future",
    );
}

#[test]
fn a_seek_with_a_sign_moves_from_where_the_group_is() {
    let (_home, broker) = filled();
    let seek = |to: &str| {
        broker.json(&["group", "seek", "g", "t:0", "--to", to, "--yes"])[0]["to"].clone()
    };
    assert_eq!(["5", "+1", "-2", "+99"].map(seek), [5, 6, 4, 10]);
    refused(&broker, "group seek g t:1 --to +1", 5, "no offset there");
    refused(&broker, "group seek g --to +1h", 2, "without +");
    refused(&broker, "topic consume t --from +1", 2, "takes a distance");
}

#[test]
fn json_keeps_its_numbers_and_grep_reads_its_escapes() {
    let (_home, broker) = filled();
    let value = r#"{"wei":25000000000000000001,"price":1.10,"who":"\u5f20\u4f1f"}"#;
    let line = format!(r#"{{"value": {value}, "headers": {{"a": "1"}}}}"#);
    broker.out_with(&words("topic produce j --json -H b=2=3 -H c:"), &line);
    check(
        &broker,
        "topic consume j --grep 张伟 -f %v/%h",
        &format!("{value}/a=1,b=2=3,c="),
    );
}

#[test]
fn names_do_not_control_the_terminal() {
    let (_home, broker) = filled();
    let name = "g\u{1b}[2J\u{9b}\r\n\u{202e}";
    broker.out(&["group", "seek", name, "t", "--to", "0"]);
    for line in [
        "group list",
        "group lag",
        "top -n 1 -i 100ms",
        &format!("group describe {name}"),
    ] {
        let out = broker.out(&words(line));
        assert!(
            out.contains(r"g\u001b[2J\u009b\u000d\n\u202e"),
            "{line:?}: {out:?}"
        );
    }
    assert_eq!(broker.json(&words("group list"))[0]["name"], name);
}
