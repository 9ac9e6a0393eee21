//! Filters against one record.

use super::*;

const VALUE: &str = r#" {"id": 9007199254740993, "user": {"name": "Zoë \"Z\""}, "tags": ["a", 2.5], "paid": true, "note": null,
    "items": [{"qty": 1}, {"qty": 4}], "who": "\u5f20\u4f1f", "at": "2026-01-31T13:00:00+01:00", "epoch": 1769860800.5}"#;

const RECORD: RecordView<'_> = RecordView {
    partition: 2,
    offset: 10,
    timestamp: 1000,
    key: Some(b"order-17"),
    value: Some(VALUE.as_bytes()),
    headers: &[(b"trace.id", Some(b"old")), (b"trace.id", Some(b"\xffNew"))],
};

#[test]
fn expressions_select_records() {
    for (text, expected) in [
        ("value.id == 9007199254740993", true),
        ("value.id == 9007199254740992", false),
        (r#"value.user.name = "Zoë \"Z\"""#, true),
        ("value.tags[1] > 2 && value.tags.0 == 'a'", true),
        (
            "value.paid == true and value.note == null and not value.other",
            true,
        ),
        ("value.other != 1", true),
        ("value.other < 1 or key > 1 or key.id", false),
        (r"key ~ '^order-\d+$'", true),
        ("header.trace.id contains 'New'", true),
        ("header.trace.id contains 'old'", false),
        ("offset > 9 OR partition == 0 and size < 1", true),
        ("(offset > 9 or partition == 0) and timestamp<=999", false),
        (
            "value.items[*].qty > 3 and value.items[].qty == 1 and value.*.name",
            true,
        ),
        ("value.items[*].qty > 4 or value.items[*].qty != 4", false),
        (
            "timestamp == '1970-01-01T00:00:01Z' and timestamp < 1970-01-02 and offset > '9'",
            true,
        ),
        (
            "value.at == '2026-01-31T12:00:00Z' and value.epoch > 2026-01-31",
            true,
        ),
        ("value.epoch > '2026-02-01' or key > 2026-01-01", false),
        (
            "value contains '张伟' and value ~ '张.' and value contains 'u5f20'",
            true,
        ),
    ] {
        assert_eq!(
            Filter::new(None, None, Some(text))
                .unwrap()
                .matches(&RECORD, &DecodedRecord::default()),
            expected,
            "{text}"
        );
    }
}

#[test]
fn text_is_found_in_any_part_and_case() {
    let finds = |text| {
        Filter::new(None, Some(text), None)
            .unwrap()
            .matches(&RECORD, &DecodedRecord::default())
    };
    assert_eq!(
        ["ORDER", "ZOË", "new", "张伟", "absent"].map(finds),
        [true, true, true, true, false]
    );
}

#[test]
fn mistakes_are_located() {
    for (text, expected) in [
        ("vale == 1", "or size at character 1."),
        ("key == é", "in quotes at character 8."),
        ("key == 'é' x", "'or' at character 12."),
        ("(key", "')' at character 5."),
        ("key ~ 'a\\", "end to the quote"),
        ("key ~ '(a{99}){99}'", "pattern is invalid"),
        ("value.items[-1].qty", "[0] and [*] at character 1."),
        ("value..qty", "[0] and [*]"),
        ("size > 'big'", "a number at character 8."),
        ("timestamp > 1700000000", "write 1700000000000"),
        ("timestamp > 'yesterday'", "is not understood"),
        (&"(".repeat(1000), "less nesting"),
    ] {
        let message = Filter::new(None, None, Some(text)).err().unwrap().message;
        assert!(message.contains(expected), "{text}: {message}");
    }
}
