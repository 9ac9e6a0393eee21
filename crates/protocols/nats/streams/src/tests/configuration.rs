//! The subjects of the API, and the defaults and refusals of configurations.

use serde_json::{Value, json};

use super::harness::{Leader, SECOND, parse_config};
use crate::{ConsumerConfig, ConsumerOperation, Endpoint, StreamConfig, StreamOperation};

#[track_caller]
fn assert_has_fields(actual: &Value, expected: &Value) {
    for (name, value) in expected.as_object().unwrap() {
        assert_eq!(&actual[name], value, "{name}");
    }
}

#[test]
fn subjects_name_their_endpoints() {
    let stream = |operation| Endpoint::Stream("S", operation);
    let consumer = |operation| Endpoint::Consumer("S", "C", operation);
    let put = |name: Option<&str>, filter: Option<&str>| {
        stream(StreamOperation::PutConsumer(
            name.map(String::from),
            filter.map(String::from),
        ))
    };
    for (path, expected) in [
        ("API.INFO", Endpoint::AccountInfo),
        ("API.STREAM.NAMES", Endpoint::StreamNames),
        ("API.STREAM.LIST", Endpoint::StreamList),
        ("API.STREAM.CREATE.S", Endpoint::CreateStream("S")),
        ("API.STREAM.UPDATE.S", Endpoint::UpdateStream("S")),
        ("API.STREAM.DELETE.S", Endpoint::DeleteStream("S")),
        ("API.STREAM.MSG.GET.S", Endpoint::Get("S")),
        ("API.DIRECT.GET.S", Endpoint::DirectGet("S", None)),
        (
            "API.DIRECT.GET.S.a.b",
            Endpoint::DirectGet("S", Some("a.b")),
        ),
        ("API.CONSUMER.LIST.S", stream(StreamOperation::ConsumerList)),
        ("API.CONSUMER.CREATE.S", put(None, None)),
        ("API.CONSUMER.CREATE.S.C.a.>", put(Some("C"), Some("a.>"))),
        ("API.CONSUMER.DURABLE.CREATE.S.C", put(Some("C"), None)),
        (
            "API.CONSUMER.MSG.NEXT.S.C",
            consumer(ConsumerOperation::Pull),
        ),
        (
            "ACK.S.C.2.7.9.100.0",
            consumer(ConsumerOperation::Acknowledge(7)),
        ),
        ("FC.S.C.4", consumer(ConsumerOperation::ContinueFlow(4))),
        ("ACK.S.C.2.x", Endpoint::Unsupported),
        ("API.STREAM.INFO.S.T", Endpoint::Unsupported),
        ("API.STREAM.SNAPSHOT.S", Endpoint::Unsupported),
    ] {
        let subject = format!("$JS.{path}");
        assert_eq!(Endpoint::parse(&subject), Some(expected), "{subject}");
    }
    for ordinary in ["a.b", "$JS", "$JS.EVENT.ADVISORY.API"] {
        assert_eq!(Endpoint::parse(ordinary), None);
    }
}

#[test]
fn a_stream_gets_defaults_and_ignores_settings_that_are_off() {
    let body = br#"{"name":"S","mirror":null,"placement":{"cluster":""},"persist_mode":"default"}"#;
    let config = StreamConfig::parse("S", body).unwrap();
    let defaults = json!({
        "subjects": ["S"], "retention": "limits", "discard": "old", "storage": "file",
        "max_msgs": -1, "max_bytes": -1, "max_msgs_per_subject": -1, "max_msg_size": -1,
        "max_consumers": -1, "max_age": 0, "num_replicas": 1, "duplicate_window": 120 * SECOND,
    });
    assert_has_fields(&json!(config), &defaults);
    assert_eq!(StreamConfig::from_json(&config.to_json()), Ok(config));

    let short_lived = parse_config(json!({"max_age": SECOND})).unwrap();
    assert_eq!(short_lived.duplicate_window, SECOND);
}

#[test]
fn a_refused_stream_setting_is_named() {
    for (settings, err_code, text) in [
        (json!({"mirror": {"name": "T"}}), 10052, "mirror"),
        (json!({"sources": [{"name": "T"}]}), 10052, "sources"),
        (json!({"republish": {"dest": "x"}}), 10052, "republish"),
        (json!({"allow_atomic": true}), 10052, "allow_atomic"),
        (json!({"name": "T"}), 10056, "name"),
        (json!({"retention": "forever"}), 10025, "forever"),
        (json!({"num_replicas": 6}), 10052, "replicas"),
        (json!({"num_replicas": -1}), 10133, "replicas"),
        (json!({"max_age": 1}), 10052, "max age"),
        (
            json!({"max_age": SECOND, "duplicate_window": 2 * SECOND}),
            10052,
            "window",
        ),
        (
            json!({"discard_new_per_subject": true}),
            10052,
            "discard new",
        ),
        (
            json!({"deny_purge": true, "allow_rollup_hdrs": true}),
            10052,
            "roll-ups",
        ),
        (json!({"subjects": ["a..b"]}), 10052, "invalid subject"),
        (json!({"subjects": ["a.*", "a.b"]}), 10052, "overlaps"),
        (json!({"subjects": [">"]}), 10052, "no-ack"),
        (json!({"subjects": ["_INBOX.x"]}), 10052, "_INBOX"),
    ] {
        let error = parse_config(settings).unwrap_err();
        assert_eq!(error.err_code, err_code, "{error}");
        assert!(error.description.contains(text), "{error}");
    }
}

#[test]
fn an_update_keeps_the_fixed_settings_and_promises_of_a_stream() {
    for settings in [
        json!({"storage": "memory"}),
        json!({"retention": "workqueue"}),
        json!({"sealed": true}),
        json!({"deny_delete": true}),
        json!({"deny_purge": true}),
        json!({"allow_msg_ttl": true}),
    ] {
        let case = settings.to_string();
        assert_eq!(
            Leader::new(settings).update(json!({})),
            Err(10052),
            "{case}"
        );
    }
    assert!(
        parse_config(json!({"sealed": true}))
            .unwrap()
            .check_new()
            .is_err()
    );
}

#[test]
fn a_consumer_gets_defaults() {
    let mut leader = Leader::with_consumer(json!({"priority_policy": "none"}));
    let defaults = json!({
        "name": "C", "deliver_policy": "all", "replay_policy": "instant", "ack_wait": 30 * SECOND,
        "max_deliver": -1, "max_waiting": 512, "max_ack_pending": 1_000, "inactive_threshold": null,
    });
    assert_has_fields(&leader.consumer_info("C")["config"], &defaults);

    let unnamed = leader.request(
        "CONSUMER.CREATE.S",
        json!({"stream_name": "S", "config": {}}),
    );
    let defaults =
        json!({"name": "RANDOM", "ack_policy": "none", "inactive_threshold": 5 * SECOND});
    assert_has_fields(&unnamed.unwrap()["config"], &defaults);
}

#[test]
fn a_refused_consumer_setting_has_its_code() {
    let mut leader = Leader::new(json!({}));
    for (settings, err_code) in [
        (json!({"durable_name": "D"}), 10017),
        (json!({"num_replicas": 3}), 10126),
        (json!({"ack_wait": -1}), 10183),
        (json!({"backoff": [1, 2, 3], "max_deliver": 2}), 10116),
        (
            json!({"filter_subject": "a", "filter_subjects": ["b"]}),
            10136,
        ),
        (json!({"filter_subjects": ["k.>", "k.1"]}), 10138),
        (json!({"filter_subjects": ["a", ""]}), 10139),
        (json!({"deliver_policy": "by_start_sequence"}), 10094),
        (json!({"deliver_policy": "last_per_subject"}), 10094),
        (json!({"opt_start_seq": 1}), 10094),
        (json!({"rate_limit_bps": 1}), 10086),
        (json!({"idle_heartbeat": SECOND}), 10088),
        (json!({"deliver_subject": "d.*"}), 10079),
        (json!({"deliver_subject": "k.1"}), 10081),
        (json!({"deliver_subject": "d", "max_waiting": 1}), 10080),
        (json!({"deliver_subject": "d", "idle_heartbeat": 1}), 10083),
        (json!({"deliver_subject": "d", "flow_control": true}), 10108),
    ] {
        let case = settings.to_string();
        assert_eq!(leader.put_consumer("C", settings), Err(err_code), "{case}");
    }

    let fields = serde_json::from_str(r#"{"priority_groups":["g"]}"#).unwrap();
    let error = ConsumerConfig::parse(fields, "C", leader.stream.config()).unwrap_err();
    assert_eq!(error.err_code, 10012);
    assert!(error.description.contains("priority_groups"), "{error}");
}
