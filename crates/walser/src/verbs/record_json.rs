//! Records as lines of JSON, in both directions: `topic produce --json` reads what `topic consume
//! -o json` prints.
//!
//! Text stays text. Bytes that are not UTF-8 become hexadecimal digits under a name ending in
//! `_hex`, so nothing is lost. [`forms::record`] says what is read.

use bytes::Bytes;
use client::{NewRecord, RecordHeader};
use forms::record::RecordInput;
use records::Timestamp;
use serde_json::error::Category;
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};

/// Inserts bytes into a JSON object: as text under `name`, or as hexadecimal digits under
/// `name_hex` if they are not UTF-8.
pub(crate) fn insert_bytes(object: &mut Map<String, Value>, name: &str, bytes: Option<&[u8]>) {
    match bytes.map(std::str::from_utf8) {
        None => object.insert(name.to_owned(), Value::Null),
        Some(Ok(text)) => object.insert(name.to_owned(), json!(text)),
        Some(Err(_)) => object.insert(
            format!("{name}_hex"),
            json!(hex::encode(bytes.unwrap_or_default())),
        ),
    };
}

/// Converts record headers to a JSON object, or to a list of objects if names repeat or a value is
/// not text.
pub(crate) fn headers_json<'a>(
    headers: impl Iterator<Item = (&'a str, Option<&'a [u8]>)>,
) -> Value {
    let headers: Vec<(&str, Option<&[u8]>)> = headers.collect();
    let mut object = Map::new();
    let mut fits_object = true;
    for (name, value) in &headers {
        let text = match value.map(std::str::from_utf8) {
            None => Value::Null,
            Some(Ok(text)) => json!(text),
            Some(Err(_)) => {
                fits_object = false;
                break;
            }
        };
        let is_repeated = object.insert((*name).to_owned(), text).is_some();
        fits_object &= !is_repeated;
    }

    if fits_object {
        return Value::Object(object);
    }

    let entry = |(name, value): &(&str, Option<&[u8]>)| {
        let mut entry = Map::new();
        entry.insert("name".to_owned(), json!(name));
        insert_bytes(&mut entry, "value", *value);
        Value::Object(entry)
    };
    Value::Array(headers.iter().map(entry).collect())
}

/// What to do if an object spans several lines, or one line holds several.
const ONE_OBJECT_PER_LINE: &str =
    "each line must hold one object, as 'jq -c .' or 'jq -c .[]' writes them";

/// Parses a line of `walser topic produce --json` as a record for `topic`. The error says what is
/// wrong with the line.
pub(crate) fn parse_record(topic: &str, line: &str) -> Result<NewRecord, String> {
    let json: &RawValue = serde_json::from_str(line).map_err(|error| {
        let reason = error
            .to_string()
            .replace(" at line 1 column ", " at column ");
        match error.classify() {
            Category::Eof => {
                format!("its JSON goes on in another line ({reason}); {ONE_OBJECT_PER_LINE}")
            }
            _ => format!("it is not JSON: {reason}"),
        }
    })?;

    match json.get().chars().next() {
        Some('{') => {}
        Some('[') => return Err(format!("it is an array; {ONE_OBJECT_PER_LINE}")),
        _ => return Err(r#"it is not an object such as {"key": "k", "value": "v"}"#.to_owned()),
    }

    let fields: RecordInput =
        serde_json::from_str(&forms::json::compact(line)).map_err(|error| {
            let location = format!(" at line {} column {}", error.line(), error.column());
            error.to_string().replace(&location, "")
        })?;
    if !fields.has_value_field {
        return Err("it has neither value nor value_hex; a record without a value has null".into());
    }
    if fields.partition.is_some_and(i32::is_negative) {
        return Err("partition must be a whole number, 0 or more".to_owned());
    }

    let timestamp = match fields.timestamp {
        // A record that was exported from a log keeps its time, however odd. -1 stands for none. A
        // typed time must be plausible.
        Some(ms @ -1..) if fields.has_offset => Some(ms),
        timestamp_ms => timestamp_ms
            .map(forms::time::check_plausible_ms)
            .transpose()?,
    };
    let header = |(name, value): (&str, Option<&[u8]>)| RecordHeader {
        name: name.to_owned(),
        value: value.map(Bytes::copy_from_slice),
    };
    Ok(NewRecord {
        key: fields.key.map(Bytes::from),
        value: fields.value.map(Bytes::from),
        headers: fields.headers.iter().map(header).collect(),
        partition: fields.partition,
        timestamp: timestamp.map(Timestamp),
        ..NewRecord::new(topic, Bytes::new())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn printed(record: &NewRecord) -> String {
        let mut object = Map::new();
        insert_bytes(&mut object, "key", record.key.as_deref());
        insert_bytes(&mut object, "value", record.value.as_deref());
        let pairs = record
            .headers
            .iter()
            .map(|h| (h.name.as_str(), h.value.as_deref()));
        object.insert("headers".to_owned(), headers_json(pairs));
        Value::Object(object).to_string()
    }

    #[test]
    fn what_is_printed_can_be_read_back() {
        let mut record = NewRecord::new("t", vec![0xff, 0x00]);
        record.key = Some("clé".into());
        record.headers = vec![RecordHeader {
            name: "a".to_owned(),
            value: Some("1".into()),
        }];
        for headers in [
            vec![],
            vec![RecordHeader {
                name: "a".to_owned(),
                value: Some("2".into()),
            }],
            vec![RecordHeader {
                name: "b".to_owned(),
                value: None,
            }],
            vec![RecordHeader {
                name: "b".to_owned(),
                value: Some(vec![0x80].into()),
            }],
        ] {
            record.headers.extend(headers);
            let line = printed(&record);
            assert_eq!(parse_record("t", &line).as_ref(), Ok(&record), "{line}");
        }
    }

    #[test]
    fn null_and_missing_are_told_apart() {
        let record = parse_record("t", r#"{"value": null}"#).unwrap();
        assert_eq!((record.key, record.value), (None, None));
        assert!(
            parse_record("t", r#"{"key": "k"}"#)
                .unwrap_err()
                .contains("neither value nor value_hex")
        );

        let record = parse_record(
            "t",
            r#"{"value": {"a": [1.10]}, "partition": 3, "timestamp": 5}"#,
        )
        .unwrap();
        assert_eq!(record.value.as_deref(), Some(&br#"{"a":[1.10]}"#[..]));
        assert_eq!(
            (record.partition, record.timestamp),
            (Some(3), Some(Timestamp(5)))
        );

        let as_text = r#"{"value": "", "partition": "3", "timestamp": "2023-11-14T22:13:20Z"}"#;
        let with_point = r#"{"value": "", "partition": 3.0, "timestamp": 1700000000000.0}"#;
        for line in [as_text, with_point] {
            let record = parse_record("t", line).unwrap();
            let expected = (Some(3), Some(Timestamp(1_700_000_000_000)));
            assert_eq!((record.partition, record.timestamp), expected, "{line}");
        }
    }

    #[test]
    fn what_cannot_be_a_record_is_refused() {
        for (line, part) in [
            ("nonsense", "not JSON"),
            ("[]", "an array"),
            ("5", "not an object"),
            (r#"{"value": "v", "partition": -1}"#, "partition must be"),
            (
                r#"{"value": "v", "timestamp": "now"}"#,
                "timestamp 'now' is not understood",
            ),
            (r#"{"value": "v", "timestamp": 1.5}"#, "timestamp must be"),
            (
                r#"{"value": "v", "timestamp": 1700000000}"#,
                "write 1700000000000",
            ),
            ("{", "one object"),
            (r#"{"value": "v", "headers": 5}"#, "headers as an object"),
            (r#"{"value": "v", "heders": {}}"#, "it has 'heders'"),
            (r#"{"value_hex": "abc"}"#, "hexadecimal"),
        ] {
            let error = parse_record("t", line).unwrap_err();
            assert!(error.contains(part), "{line}: {error}");
        }
    }
}
