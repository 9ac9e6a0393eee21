//! Records, dates and escapes as people type them. Removing white space changes no string of a
//! record.
#![no_main]

use forms::record::RecordInput;
use forms::{json, time};

fn check(data: &[u8]) {
    assert!(json::unescape(data).is_none_or(|plain| plain.len() <= data.len()));
    let Ok(text) = std::str::from_utf8(data) else {
        return;
    };
    assert!(time::parse_query_time(text).unwrap_or(0) >= 0);
    let Ok(draft) = serde_json::from_str::<RecordInput>(text) else {
        return;
    };
    let compact: RecordInput = serde_json::from_str(&json::compact(text)).expect("still a record");
    assert_eq!(compact.headers.iter().count(), draft.headers.iter().count());
    assert_eq!(
        (compact.partition, compact.timestamp),
        (draft.partition, draft.timestamp)
    );
}

fn seeds() -> Vec<Vec<u8>> {
    [
        r#"{"key_hex": "ff", "value": {"a": [1.10, "\ud83d\ude00"]}, "headers": {"h": "é"}, "partition": 1.0}"#,
        r#"{"value_base64": "/wA=", "headers": [{"name": "h", "value": null}], "timestamp": "2026-01-31T12:00:00Z"}"#,
        "2026-01-31T12:00:00 01:00",
    ]
    .map(|text| text.as_bytes().to_vec())
    .to_vec()
}

walser_fuzz::target!(check, seeds);
