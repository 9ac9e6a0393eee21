//! Filters against one message.

use broker::entries::Entry;
use messages::{KEY_HEADER, TAG_HEADER};
use records::{Batch, BatchBuilder, Codec, Offset, Timestamp};

use super::*;

/// `None` if the filter is refused.
fn check(kind: i32, expressions: &[&str], expected: Option<bool>) {
    let headers = [
        (TAG_HEADER, "paid"),
        (KEY_HEADER, "a"),
        (KEY_HEADER, "b"),
        ("n", "10"),
        ("content-type", "json"),
        ("note", "it's größer"),
        ("vip", "True"),
        ("id", "9007199254740993"),
    ];

    let headers = headers.map(|(name, value)| (name, Some(value.as_bytes())));
    let bytes = BatchBuilder::new(Codec::None)
        .push(Timestamp(0), None, None, &headers)
        .build()
        .unwrap();
    let batch = Batch::parse(&bytes).unwrap();
    let entry = Entry {
        offset: Offset(0),
        timestamp: Timestamp(0),
        bytes: batch.record_section().to_vec().into(),
    };
    let run = |text: &str| {
        Some(
            Filter::parse(&Expression {
                kind,
                expression: text.to_owned(),
            })
            .ok()?
            .matches(&Properties {
                topic_partition: ("t", 0),
                entry: &entry,
            }),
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
        SQL_KIND,
        &[
            "n > 9",
            "n>=10 and n<=1e1",
            "n = 10.0",
            "-1 < n",
            "n BETWEEN 10 AND 11 AND vip = TRUE",
        ],
        Some(true),
    );
    check(
        SQL_KIND,
        &[
            "TAGS in ('a', 'paid')",
            "note = 'it''s größer'",
            "note CONTAINS 'öß'",
            "note NOT ENDSWITH 'it'",
        ],
        Some(true),
    );
    check(
        SQL_KIND,
        &[
            "n = 10 OR n = 1 AND FALSE",
            "id <> 9007199254740992",
            "note STARTSWITH 'it'",
        ],
        Some(true),
    );
    check(
        SQL_KIND,
        &[
            "(n = 10 OR n = 1) AND FALSE",
            "n = '10.0'",
            "n NOT BETWEEN 1 AND 10",
            "n NOT IN (10)",
        ],
        Some(false),
    );
    check(
        SQL_KIND,
        &[
            "5",
            "n >",
            "n > 'a'",
            "n = 1 1",
            "(n = 1",
            "n = 'a",
            "n IN ()",
            &("(".repeat(400) + "n"),
            &("n = ".repeat(400) + "n"),
            &("NOT ".repeat(400) + "TRUE"),
        ],
        None,
    );
}

#[test]
fn a_missing_property_is_unknown() {
    check(
        SQL_KIND,
        &[
            "x IS NULL",
            "n IS NOT NULL",
            "x = 1 OR n = 10",
            "NOT (x = 1 AND n = 1)",
        ],
        Some(true),
    );
    check(
        SQL_KIND,
        &[
            "x = 1",
            "x <> 1",
            "NOT x = 1",
            "NOT (x = 1 OR n = 1)",
            "note <= 1",
        ],
        Some(false),
    );
}

#[test]
fn what_apache_delivers_matches() {
    let many = format!("TAGS IN ({}'paid')", "'customer-00000', ".repeat(20));
    let nested = format!("{}n = 10{}", "(".repeat(90), ")".repeat(90));
    check(
        SQL_KIND,
        &[
            "KEYS = 'a b'",
            "UNIQ_KEY IS NOT NULL",
            "NOT (x CONTAINS 'x')",
            "note = FALSE",
            "id > 1600000000000L",
            "n = 10 /* ten */ -- again\nAND (n) = +10",
            "n>-1AND n BETWEEN-1 AND.5e2",
            "(n = 10) = TRUE",
            "x = y AND 1 <> x",
            "NOT note",
            &many,
            &nested,
        ],
        Some(true),
    );
    check(
        SQL_KIND,
        &["content-type = 'json'", "NOT n = 1", "n != 1.5"],
        Some(true),
    );
}
