//! Tests of Avro's texts, verdicts, payloads and limits.

use serde_json::json;

use super::*;

fn parsed(text: &str) -> Schema {
    Schema::parse(text, &[]).unwrap()
}

fn encoded(schema: &Schema, value: &Value) -> Result<Vec<u8>, ValidationError> {
    schema.encode(value, &RoundedNumbers::default())
}

fn record(fields: &str) -> Schema {
    parsed(&format!(
        r#"{{"type":"record","name":"a.R","fields":[{fields}]}}"#
    ))
}

#[test]
fn texts_and_identities() {
    assert_eq!(
        parsed(r#"/* c */ {"type": "string"}"#).text(),
        r#""string""#
    );
    let one = parsed(r#"{"type":"fixed","name":"a.F","size":1,"x":1,"y":2}"#);
    let other = parsed(r#"{"y":2,"x":1,"size":1,"namespace":"a","name":"F","type":"fixed"}"#);
    assert_eq!(one.identity(), other.identity());
    let imports = [Import {
        name: "a.F".into(),
        text: one.text(),
    }];
    assert_eq!(
        Schema::parse(r#"["null", "a.F"]"#, &imports)
            .unwrap()
            .text(),
        r#"["null","a.F"]"#
    );
    for bad in [r#""a.F""#, r#"["int","int"]"#, &"[".repeat(1000)] {
        assert!(Schema::parse(bad, &[]).is_err(), "{bad}");
    }
}

#[test]
fn what_java_cannot_parse_is_refused() {
    let refusal = |text: &str| Schema::parse(text, &[]).unwrap_err().0;
    let inner = r#"{"type":"record","name":"I","fields":[{"name":"o","type":"O","default":{}}]}"#;
    let field = format!(r#"{{"name":"i","type":["null",{inner}],"default":null}}"#);
    assert_eq!(
        refusal(&format!(
            r#"{{"type":"record","name":"O","fields":[{field}]}}"#
        )),
        "field I.o: the default holds a value of a record around the field"
    );

    parsed(&format!(
        r#"[{inner},{{"type":"record","name":"O","fields":[]}}]"#
    ));
    assert_eq!(
        refusal(r#"{"type":"map","values":"int","max":9223372036854775808}"#),
        "the property max does not fit a long"
    );
}

#[test]
fn breaks_name_the_rule_and_the_field() {
    let check = |reader, expected: &[(&str, &str)]| {
        let writer = record(r#"{"name":"n","type":"int"}"#);
        let breaks = record(reader)
            .incompatibilities(&writer, &mut WorkBudget::default())
            .unwrap();
        assert_eq!(
            Vec::from_iter(breaks.iter().map(|it| (it.rule, it.path.as_str()))),
            expected
        );
    };
    check(
        r#"{"name":"m","type":["null","long"],"aliases":["n"]}"#,
        &[],
    );
    check(
        r#"{"name":"n","type":"string"}"#,
        &[("TYPE_MISMATCH", "R.n")],
    );
    check(
        r#"{"name":"m","type":"int"}"#,
        &[("READER_FIELD_MISSING_DEFAULT_VALUE", "R.m")],
    );
}

#[test]
fn payloads_go_both_ways() {
    let schema = record(
        r#"{"name":"price","type":{"type":"bytes","logicalType":"decimal","precision":5,"scale":2}},
           {"name":"at","type":{"type":"long","logicalType":"timestamp-millis"}},
           {"name":"note","type":["null","string"],"default":null}"#,
    );
    let payload = [4, 0xff, 0x6a, 1, 2, 2, b'x'];
    let value = json!({"price": "-1.50", "at": "1969-12-31T23:59:59.999Z", "note": "x"});
    assert_eq!(schema.decode(&payload).unwrap(), value);
    assert_eq!(encoded(&schema, &value).unwrap(), payload);

    let raw = json!({"price": -1.5, "at": -1, "note": {"string": "x"}});
    assert_eq!(encoded(&schema, &raw).unwrap(), payload);
    assert_eq!(
        encoded(&schema, &json!({"price": 0, "at": 0})).unwrap(),
        [2, 0, 0, 0]
    );
    assert_eq!(
        encoded(&schema, &json!({"prize": 0})).unwrap_err().path,
        "prize"
    );

    let cells = [
        Cell::Bytes(vec![0xff, 0x6a]),
        Cell::Long(-1),
        Cell::Text("x".into()),
    ];
    assert_eq!(schema.decode_row(&payload).unwrap(), cells);
    assert_eq!(
        encoded(&parsed(r#""bytes""#), &json!("AQI=")).unwrap(),
        [1, 2]
    );
}

#[test]
fn a_text_takes_the_branch_that_prints_it() {
    let union = parsed(
        r#"[{"type":"long","logicalType":"local-timestamp-millis"}, {"type":"int","logicalType":"date"},
            {"type":"fixed","name":"F","size":2,"logicalType":"decimal","precision":4,"scale":1},
            {"type":"bytes","logicalType":"decimal","precision":4,"scale":2}]"#,
    );
    for value in ["2058-11-13T00:00:00", "2058-11-13", "0.2", "0.20"].map(Value::from) {
        assert_eq!(
            union.decode(&encoded(&union, &value).unwrap()).unwrap(),
            value
        );
    }
}

#[test]
fn values_without_bytes_have_bounds() {
    let nulls = parsed(r#"{"type":"array","items":"null"}"#);
    assert_eq!(
        nulls.decode(&[0xfe, 0xff, 0xff, 0x7f]).unwrap_err().problem,
        "it decodes to more than 65792 values"
    );
    let endless = record(r#"{"name":"r","type":"R"}"#);
    assert_eq!(
        endless.decode(&[]).unwrap_err().problem,
        values::too_deep_message()
    );
}

#[test]
fn branches_that_look_alike_keep_their_names() {
    let event = |name| {
        format!(r#"{{"type":"record","name":"{name}","fields":[{{"name":"n","type":"int"}}]}}"#)
    };
    let union = parsed(&format!(
        r#"["null","string",{},{}]"#,
        event("Paid"),
        event("Cancelled")
    ));
    for (payload, value) in [
        (&[2, 2, b'x'][..], json!("x")),
        (&[4, 2], json!({"Paid": {"n": 1}})),
        (&[6, 2], json!({"Cancelled": {"n": 1}})),
    ] {
        assert_eq!(union.decode(payload).unwrap(), value);
        assert_eq!(
            union.decode_row(payload).unwrap(),
            [Cell::Text(value.to_string())]
        );
    }
}

#[test]
fn a_time_keeps_all_its_parts_or_is_refused() {
    for (kind, logical, text, expected) in [
        ("int", "date", "9999-12-31", Some("9999-12-31")),
        (
            "long",
            "timestamp-micros",
            "9999-12-31T23:59:59Z",
            Some("9999-12-31T23:59:59Z"),
        ),
        (
            "long",
            "timestamp-millis",
            "2024-05-31T14:30+02:00",
            Some("2024-05-31T12:30:00Z"),
        ),
        ("long", "timestamp-millis", "2024-05-31T14:30", None),
        (
            "long",
            "local-timestamp-millis",
            "2024-05-31T14:30+02:00",
            None,
        ),
        (
            "long",
            "local-timestamp-millis",
            "2024-05-31T14:30[Asia/Tokyo]",
            None,
        ),
        ("int", "time-millis", "14:30", Some("14:30:00")),
        ("int", "time-millis", "14:30+02:00", None),
        ("int", "time-millis", "2024-05-31T14:30", None),
    ] {
        let schema = parsed(&format!(r#"{{"type":"{kind}","logicalType":"{logical}"}}"#));
        let again = encoded(&schema, &text.into())
            .ok()
            .map(|it| schema.decode(&it).unwrap());
        assert_eq!(again, expected.map(Value::from), "{text} as {logical}");
    }
}

#[test]
fn a_number_keeps_all_its_digits_or_is_refused() {
    let decimal = r#"{"type":"bytes","logicalType":"decimal","precision":38,"scale":2}"#;
    for (items, text, expected) in [
        (
            decimal,
            "[1234567890123456.78, 1e2]",
            Some(json!(["1234567890123456.78", "100.00"])),
        ),
        (
            decimal,
            "[-123456789012345678901]",
            Some(json!(["-123456789012345678901.00"])),
        ),
        (decimal, "[1.0000000000000000001]", None),
        (decimal, "[1234567890123456.78, 1234567890123456.79]", None),
        (r#""long""#, "[5.0000000000000000001]", None),
        (r#""double""#, "[0.10000000000000001]", Some(json!([0.1]))),
    ] {
        let schema = parsed(&format!(r#"{{"type":"array","items":{items}}}"#));
        let payload = schema.encode(
            &serde_json::from_str(text).unwrap(),
            &RoundedNumbers::from_json(text),
        );
        assert_eq!(
            payload.ok().map(|it| schema.decode(&it).unwrap()),
            expected,
            "{text}"
        );
    }
}
