//! The forms of one record, and what is no record.

use super::*;

fn read(json: &str) -> Result<RecordInput, String> {
    serde_json::from_str(json).map_err(|error| error.to_string())
}

#[test]
fn all_forms_give_the_same_record() {
    for json in [
        r#"{"topic": "t", "partition": 3, "offset": 9, "timestamp": 1700000000000, "key": "7",
            "value_hex": "ff00", "headers": {"a": "1", "é": null, "": ""}}"#,
        r#"{"partition": 3, "offset": 9, "timestamp": 1700000000000, "key": "7", "value": null,
            "value_base64": "/wA=", "size": 7, "headers": [{"name": "a", "value": null, "value_base64": "MQ=="},
            {"name": "é", "value": null}, {"name": "", "value_hex": ""}]}"#,
        r#"{"partition": "3", "timestamp": "2023-11-14T22:13:20Z", "key": 7, "value_hex": "FF00",
            "headers": {"a": 1, "\u00e9": null, "": ""}}"#,
        r#"{"partition": 3.0, "timestamp": 1.7e12, "key_hex": "37", "value_base64": "/wA=",
            "headers": [{"name": "a", "value": 1}, {"name": "é"}, {"name": "", "value": ""}]}"#,
    ] {
        let draft = read(json).unwrap();
        assert_eq!(
            (draft.key, draft.value),
            (Some(b"7".into()), Some(vec![255, 0])),
            "{json}"
        );
        assert_eq!(
            (draft.partition, draft.timestamp),
            (Some(3), Some(1_700_000_000_000))
        );
        let headers: Vec<_> = draft.headers.iter().collect();
        assert_eq!(
            headers,
            [("a", Some(&b"1"[..])), ("é", None), ("", Some(b""))],
            "{json}"
        );
    }
}

#[test]
fn json_stays_as_it_was_typed() {
    let value = r#"{"wei": 25000000000000000001, "price": 1.10, "far": 1e999}"#;
    assert_eq!(
        read(&format!(r#"{{"value": {value}}}"#))
            .unwrap()
            .value
            .unwrap(),
        value.as_bytes()
    );
}

#[test]
fn what_cannot_be_a_record_is_refused() {
    let many = format!(
        r#"{{"headers": {{{}"": 0}}}}"#,
        r#""": 0,"#.repeat(HEADERS_MAX)
    );
    for (json, part) in [
        (r#"{"partition": 1.5}"#, "partition must be"),
        (
            r#"{"timestamp": "now"}"#,
            "timestamp 'now' is not understood",
        ),
        (r#"{"timestamp": "2023-11-14"}"#, "has no time zone"),
        (r#"{"timestamp": 1.5}"#, "timestamp must be"),
        (r#"{"headers": 5}"#, "headers as an object or a list"),
        (r#"{"headers": [{"value": 5}]}"#, "has no name"),
        (r#"{"heders": {}}"#, "it has 'heders'"),
        (r#"{"value_hex": "abc"}"#, "hexadecimal"),
        (r#"{"value_hex": 10}"#, "hexadecimal"),
        (r#"{"key_base64": "*"}"#, "key_base64 is invalid"),
        (r#"{"value": "a", "value_hex": "61"}"#, "only one of"),
        (r#"{"value": "\ud83d"}"#, "half a character"),
        (&many, "100000 headers at most"),
    ] {
        let error = read(json).unwrap_err();
        assert!(error.contains(part), "{json:.80}: {error}");
    }
}
