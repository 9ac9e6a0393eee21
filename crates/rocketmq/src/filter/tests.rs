//! Filters against one message.

use records::{Batch, BatchBuilder, Codec, Timestamp};

use super::*;

/// `None` if the filter is refused.
fn check(kind: i32, expressions: &[&str], expected: Option<bool>) {
    let headers = [
        (TAG_HEADER, "paid"),
        ("n", "10"),
        ("note", "it's größer"),
        ("vip", "True"),
        ("id", "9007199254740993"),
    ];
    let headers = headers.map(|(name, value)| (name, Some(value.as_bytes())));
    let bytes =
        BatchBuilder::new(Codec::None).push(Timestamp(0), None, None, &headers).build().unwrap();
    let batch = Batch::parse(&bytes).unwrap();
    let record = batch.records(batch.record_section()).next().unwrap().unwrap();
    let run = |text: &str| {
        Some(
            Filter::parse(&FilterExpression { kind, expression: text.to_owned() })
                .ok()?
                .matches(&record),
        )
    };
    for expression in expressions {
        assert_eq!(run(expression), expected, "{expression}");
        // No beginning of a filter panics.
        for (end, _) in expression.char_indices() {
            run(&expression[..end]);
        }
    }
}

#[test]
fn tags() {
    check(1, &["*", "", "paid", "new || paid"], Some(true));
    check(1, &["pai", "new||Paid"], Some(false));
    check(1, &["||", "new|paid"], None);
}

#[test]
fn conditions() {
    check(
        SQL,
        &["n > 9", "n>=10 and n<=1e1", "n = 10.0", "-1 < n", "n BETWEEN 10 AND 11 AND vip = TRUE"],
        Some(true),
    );
    check(
        SQL,
        &[
            "TAGS in ('a', 'paid')",
            "note = 'it''s größer'",
            "note CONTAINS 'öß'",
            "note NOT ENDSWITH 'it'",
        ],
        Some(true),
    );
    check(
        SQL,
        &["n = 10 OR n = 1 AND FALSE", "id <> 9007199254740992", "note STARTSWITH 'it'"],
        Some(true),
    );
    check(
        SQL,
        &["(n = 10 OR n = 1) AND FALSE", "n = '10.0'", "n NOT BETWEEN 1 AND 10", "n NOT IN (10)"],
        Some(false),
    );
    check(
        SQL,
        &[
            "n",
            "n >",
            "n > 'a'",
            "n = 1 1",
            "(n = 1",
            "n = 'a",
            "n IN ()",
            &("NOT ".repeat(40) + "TRUE"),
        ],
        None,
    );
}

#[test]
fn a_missing_property_is_unknown() {
    check(
        SQL,
        &["x IS NULL", "n IS NOT NULL", "x = 1 OR n = 10", "NOT (x = 1 AND n = 1)"],
        Some(true),
    );
    check(SQL, &["x = 1", "x <> 1", "NOT x = 1", "NOT (x = 1 OR n = 1)", "note <= 1"], Some(false));
}
