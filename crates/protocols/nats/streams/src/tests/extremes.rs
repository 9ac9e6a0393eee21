//! No body, subject, header or acknowledgement makes a stream panic. Test builds check overflow.

use proptest::prelude::*;
use proptest::sample::select;
use serde_json::{Value, json};

use super::harness::{Leader, seeded};

/// As JSON. Without their quotes, they are also headers and parts of subjects.
const VALUES: &str = r#"0 1 2 -1 1000000000 -1000000000 4294967296 9223372036854775807
    -9223372036854775808 18446744073709551614 18446744073709551615 1e308 true null [0]
    [9223372036854775807] "a" ">" "k.*" "é..*" "never" "all" "2562047788015h" "-2562047788015h"
    "0001-01-01T00:00:00Z" "9999-12-30T00:00:00Z""#;
const STREAM_FIELDS: &str = "max_msgs max_bytes max_age max_msgs_per_subject max_msg_size \
    max_consumers duplicate_window subject_delete_marker_ttl num_replicas consumer_limits";
const CONSUMER_FIELDS: &str = "ack_wait backoff max_deliver max_ack_pending max_waiting max_batch \
    max_expires max_bytes idle_heartbeat inactive_threshold rate_limit_bps filter_subject \
    pause_until opt_start_seq opt_start_time";
/// Valid consumers. A field replaces one of their settings, or adds one.
const CONSUMERS: &str = r#"{} {"ack_policy":"all","replay_policy":"original"}
    {"deliver_subject":"d","flow_control":true,"idle_heartbeat":1000000000}
    {"deliver_policy":"by_start_sequence","opt_start_seq":18446744073709551615}
    {"deliver_policy":"by_start_time","opt_start_time":"0001-01-01T00:00:00Z"}
    {"deliver_policy":"last_per_subject","filter_subject":"*"}"#;
/// Subjects under `$JS.`, each with its payload. A value replaces each `%`.
const MESSAGES: &[(&str, &str)] = &[
    (
        "API.STREAM.INFO.S",
        r#"{"offset":%,"subjects_filter":">","deleted_details":true}"#,
    ),
    ("API.STREAM.INFO.S", r#"{"subjects_filter":%}"#),
    ("API.STREAM.PURGE.S", r#"{"seq":%}"#),
    ("API.STREAM.PURGE.S", r#"{"keep":%,"filter":"a"}"#),
    ("API.STREAM.PURGE.S", r#"{"filter":%}"#),
    ("API.STREAM.MSG.DELETE.S", r#"{"seq":%,"no_erase":true}"#),
    ("API.STREAM.MSG.GET.S", r#"{"seq":%,"next_by_subj":"*"}"#),
    ("API.STREAM.MSG.GET.S", r#"{"last_by_subj":%}"#),
    ("API.STREAM.MSG.GET.S", r#"{"start_time":%}"#),
    ("API.CONSUMER.LIST.S", r#"{"offset":%}"#),
    (
        "API.CONSUMER.CREATE.S.%",
        r#"{"stream_name":"S","config":{}}"#,
    ),
    ("API.CONSUMER.PAUSE.S.C", r#"{"pause_until":%}"#),
    ("API.CONSUMER.RESET.S.C", r#"{"seq":%}"#),
    ("API.CONSUMER.MSG.NEXT.S.C", "%"),
    (
        "API.CONSUMER.MSG.NEXT.S.C",
        r#"{"batch":%,"max_bytes":%,"expires":%}"#,
    ),
    (
        "API.CONSUMER.MSG.NEXT.S.C",
        r#"{"expires":9223372036854775807,"idle_heartbeat":%}"#,
    ),
    ("ACK.S.C.%.%.%.%.%", "+ACK"),
    ("ACK.S.C.1.1", r#"-NAK {"delay":%}"#),
    ("ACK.S.C.1.1", "-NAK 2562047788015h"),
    ("ACK.S.C.1.1", "-NAK -2562047788015h"),
    ("ACK.S.C.1.1", "+NXT %"),
    ("ACK.S.C.1.%", "+WPI"),
    ("ACK.S.C.1.%", "+TERM %"),
    ("FC.S.C.%", ""),
];
/// A value replaces the `%`.
const HEADERS: &[&str] = &[
    "Nats-TTL: %",
    "Nats-Rollup: %",
    "Nats-Msg-Id: %",
    "Nats-Expected-Last-Sequence: %",
    "Nats-Expected-Last-Subject-Sequence: 0\nNats-Expected-Last-Subject-Sequence-Subject: %",
    "%",
];

#[derive(Clone, Debug)]
enum Step {
    Update(Value),
    PutConsumer(Value),
    Send(String, Vec<u8>),
    Publish(String),
    Wait(i64),
    FailOver,
}

fn one_of(words: &'static str) -> impl Strategy<Value = &'static str> {
    select(Vec::from_iter(words.split_whitespace()))
}

/// Sets a field of a JSON object to a JSON value.
fn with_field((object, field, value): (&str, &str, &str)) -> Value {
    let mut object: Value = serde_json::from_str(object).unwrap();
    let value: Value = serde_json::from_str(value).unwrap();
    object[field] = match field {
        "consumer_limits" => json!({"inactive_threshold": value, "max_ack_pending": value}),
        _ => value,
    };
    object
}

fn step() -> impl Strategy<Value = Step> {
    let stream = Just(r#"{"allow_msg_ttl":true,"allow_rollup_hdrs":true}"#);
    let update = (stream, one_of(STREAM_FIELDS), one_of(VALUES)).prop_map(with_field);
    let consumer =
        (one_of(CONSUMERS), one_of(CONSUMER_FIELDS), one_of(VALUES)).prop_map(with_field);
    let message = (select(MESSAGES), one_of(VALUES)).prop_map(|((path, payload), value)| {
        Step::Send(
            path.replace('%', value.trim_matches('"')),
            payload.replace('%', value).into_bytes(),
        )
    });
    let noise = (
        select(MESSAGES),
        ".{0,6}",
        prop::collection::vec(any::<u8>(), 0..12),
    );
    let noise =
        noise.prop_map(|((path, _), text, payload)| Step::Send(path.replace('%', &text), payload));
    let publish = (select(HEADERS), one_of(VALUES))
        .prop_map(|(headers, value)| Step::Publish(headers.replace('%', value.trim_matches('"'))));
    prop_oneof![
        2 => update.prop_map(Step::Update),
        4 => consumer.prop_map(Step::PutConsumer),
        8 => message,
        1 => noise,
        3 => publish,
        2 => (0..40_000_i64).prop_map(Step::Wait),
        1 => Just(Step::FailOver),
    ]
}

fn run(steps: Vec<Step>) {
    let mut leader = Leader::new(json!({"allow_msg_ttl": true, "allow_rollup_hdrs": true}));
    leader.put_consumer("C", json!({})).unwrap();
    leader.publish("a b k.1");
    leader.fetch("C", 2);

    for step in steps {
        match step {
            Step::Update(settings) => _ = leader.update(settings),
            Step::PutConsumer(settings) => {
                // Many settings are fixed, so a refused update is tried again as a new consumer.
                if leader.put_consumer("C", settings.clone()) == Err(10012) {
                    _ = leader.request("CONSUMER.DELETE.S.C", "");
                    _ = leader.put_consumer("C", settings);
                }
                leader.fetch("C", 2);
            }
            Step::Send(path, payload) => _ = leader.send(&format!("$JS.{path}"), "i", &payload),
            Step::Publish(headers) => {
                leader.stage("a", &headers);
                leader.commit();
            }
            Step::Wait(ms) => leader.wait(ms),
            Step::FailOver => {
                leader.checkpoint();
                leader.fail_over();
            }
        }
        leader.outputs.clear();
    }
}

proptest! {
    #![proptest_config(seeded(400))]

    #[test]
    fn no_input_panics(steps in prop::collection::vec(step(), 1..50)) {
        run(steps);
    }
}
