//! Tests of JSON Schema's texts, references, validation, rows and limits.

use serde_json::json;

use super::*;
use crate::ColumnType;

pub(super) const LATER: &str = "https://json-schema.org/draft/2020-12/schema";

pub(super) fn parsed(schema: &Value) -> Schema {
    Schema::parse(&schema.to_string(), &[]).unwrap()
}

#[test]
fn the_text_keeps_the_order_and_the_identity_does_not() {
    let one = Schema::parse(
        "{ \"type\": \"array\",\r\n \"items\": {\"b\":1, \"a\":2} }",
        &[],
    )
    .unwrap();
    assert_eq!(one.text(), r#"{"type":"array","items":{"b":1,"a":2}}"#);
    assert_eq!(one.identity(), br#"{"items":{"a":2,"b":1},"type":"array"}"#);
    assert_eq!(
        Schema::parse(&one.normalized(), &[]).unwrap().identity(),
        one.identity()
    );
}

#[test]
fn a_bad_schema_is_refused_with_its_place() {
    for (text, expected) in [
        ("{", "not JSON"),
        ("[]", "expected a schema"),
        (
            r#"{"properties":{"a":{"type":"text"}}}"#,
            "properties.a.type: expected object",
        ),
        (
            r#"{"anyOf":[{},{"minLength":-1}]}"#,
            "anyOf[1].minLength: expected a whole",
        ),
        (
            r#"{"$defs":{"a":{"required":true}}}"#,
            "$defs.a.required: expected an array",
        ),
        (r#"{"multipleOf":0}"#, "above 0"),
        (r#"{"pattern":"(a"}"#, "no regular expression"),
        (r#"{"$ref":"other.json"}"#, "fetches nothing"),
        (
            r##"{"$defs":{"unused":{"$ref":"#/$defs/b"}}}"##,
            "no such place",
        ),
        (r##"{"allOf":[{"$ref":"#"}]}"##, "leads back to itself"),
    ] {
        let problem = Schema::parse(text, &[]).unwrap_err().0;
        assert!(problem.contains(expected), "{text}: {problem}");
    }
}

#[test]
fn references_lead_to_pointers_anchors_and_imports() {
    let import = |name: &str, text: Value| Import {
        name: name.into(),
        text: text.to_string(),
    };
    let imports = [
        import("lib/n.json", json!({"$id": "urn:n", "type": "integer"})),
        import(
            "lib/m.json",
            json!({"$defs": {"n": {"$ref": "../lib/n.json"}}}),
        ),
    ];
    for reference in [
        "lib/n.json",
        "urn:n",
        "lib/m.json#/$defs/n",
        "#/x/a~1b%20c",
        "#here",
        "in.json",
    ] {
        let schema = json!({
            "$id": "https://example.com/a/root.json",
            "items": {"$ref": reference},
            "x": {"a/b c": {"type": "integer"}},
            "$defs": {"a": {"$anchor": "here", "type": "integer"}, "b": {"$id": "/a/in.json", "type": "integer"}},
        });
        let schema = Schema::parse(&schema.to_string(), &imports).unwrap();
        assert_eq!(schema.encode(&json!([1])).unwrap(), b"[1]");
        assert_eq!(
            schema.encode(&json!([1, "a"])).unwrap_err().path,
            "[1]",
            "{reference}"
        );
    }
}

#[test]
fn encoding_validates_and_names_the_field() {
    let check = |schema: Value, good: Value, bad: Value, expected: &str| {
        let schema = parsed(&schema);
        assert_eq!(schema.decode(&schema.encode(&good).unwrap()).unwrap(), good);
        let problem = schema.encode(&bad).unwrap_err().to_string();
        assert!(problem.starts_with(expected), "{problem}");
        assert_eq!(schema.decode(bad.to_string().as_bytes()).unwrap(), bad);
    };

    let nested = json!({"properties": {"a": {"items": {"required": ["b"]}}}});
    check(
        nested,
        json!({"a": [{"b": 1}]}),
        json!({"a": [{}]}),
        "a[0].b: this required",
    );
    check(
        json!({"type": "integer"}),
        json!(1.0),
        json!(1.5),
        "expected integer, found 1.5",
    );
    check(
        json!({"multipleOf": 0.1}),
        json!(0.3),
        json!(0.35),
        "expected a multiple",
    );
    check(
        json!({"maximum": 3, "exclusiveMaximum": true}),
        json!(2),
        json!(3),
        "exclusiveMaximum is 3",
    );
    check(
        json!({"maximum": u64::MAX - 1}),
        json!(u64::MAX - 1),
        json!(u64::MAX),
        "maximum",
    );
    check(
        json!({"maxLength": 1}),
        json!("é"),
        json!("ab"),
        "maxLength is 1, found 2",
    );
    check(
        json!({"pattern": "^\\d+$"}),
        json!("12"),
        json!("1a"),
        "expected the pattern",
    );
    check(
        json!({"not": {"type": "string", "pattern": "(?=a)"}}),
        json!(1),
        json!("b"),
        "cannot check",
    );
    check(
        json!({"enum": [{"a": 1, "b": 2}]}),
        json!({"b": 2.0, "a": 1}),
        json!({}),
        "expected one of",
    );
    check(
        json!({"uniqueItems": true}),
        json!([1, 2]),
        json!([1, 1.0]),
        "the items must be unique",
    );
    check(
        json!({"oneOf": [{"minimum": 1}, {"maximum": 2}]}),
        json!(3),
        json!(2),
        "it fits 2",
    );
    check(
        json!({"contains": {"const": 1}}),
        json!([2, 1]),
        json!([2]),
        "at least 1",
    );
    check(
        json!({"if": {"minimum": 5}, "then": {"const": 7}}),
        json!(1),
        json!(6),
        "expected one of 7",
    );
    check(
        json!({"dependencies": {"a": ["b"]}}),
        json!({}),
        json!({"a": 1}),
        "b: this required",
    );

    let closed = json!({"patternProperties": {"^x": {}}, "additionalProperties": false});
    check(
        closed,
        json!({"x1": 1}),
        json!({"y": 1}),
        "y: the schema has no such property",
    );
    let sealed = json!({"$schema": LATER, "$ref": "#/$defs/a", "unevaluatedProperties": false,
        "$defs": {"a": {"properties": {"a": {}}}}});
    check(
        sealed,
        json!({"a": 1}),
        json!({"a": 1, "b": 1}),
        "b: the schema allows no value",
    );
}

#[test]
fn rows_keep_undeclared_properties() {
    let mut schema = json!({"type": "object", "properties": {
        "n": {"type": "integer"},
        "s": {"oneOf": [{"type": "null"}, {"enum": ["a"]}]},
        "d": {"type": ["number", "null"]},
        "j": {"type": "array"},
    }});

    let open = parsed(&schema);
    let columns = open.columns();
    assert_eq!(
        Vec::from_iter(columns.iter().map(|it| &it.name)),
        ["n", "s", "d", "j", "other_properties"]
    );

    let kinds = [
        ColumnType::Long,
        ColumnType::Text,
        ColumnType::Double,
        ColumnType::Json,
        ColumnType::Json,
    ];

    assert_eq!(Vec::from_iter(columns.iter().map(|it| it.kind)), kinds);
    let text = |it: &str| Cell::Text(it.into());
    let cells = [
        Cell::Long(1),
        Cell::Null,
        Cell::Double(2.0),
        text("[1]"),
        text(r#"{"x":null}"#),
    ];
    assert_eq!(
        open.decode_row(br#"{"x":null,"j":[1],"d":2,"n":1.0}"#)
            .unwrap(),
        cells
    );
    assert_eq!(open.decode_row(br#"{"n":"1"}"#).unwrap_err().path, "n");

    schema["additionalProperties"] = json!(false);
    assert_eq!(parsed(&schema).columns().len(), 4);
    assert_eq!(
        parsed(&schema).decode_row(br#"{"x":1}"#).unwrap_err().path,
        "x"
    );
    assert_eq!(
        parsed(&json!({"type": "string"}))
            .decode_row(br#""a""#)
            .unwrap(),
        [text("a")]
    );

    let clash = parsed(&json!({"properties": {"other_properties": {}}}));
    assert_eq!(clash.columns()[1].name, "other_properties_");
}

/// A schema in which each definition uses the next one.
fn chain(length: usize, link: impl Fn(Value) -> Value, last: &str) -> Schema {
    let to = |index| json!({"$ref": format!("#/$defs/{index}")});
    let mut schema = to(0);
    (0..length).for_each(|index| schema["$defs"][index.to_string()] = link(to(index + 1)));
    schema["$defs"][length.to_string()] = json!({"type": last});
    parsed(&schema)
}

#[test]
fn depth_and_work_have_limits() {
    let links: [fn(Value) -> Value; 4] = [
        |next| json!({"anyOf": [next]}),
        |next| json!({"dependencies": {"a": next}}),
        |next| json!({"allOf": [next]}),
        |next| json!({"not": next}),
    ];

    let work = move || {
        for link in links {
            let one = chain(1000, link, "object");
            let other = chain(1000, link, "array");
            assert!(
                one.encode(&json!({"a": 1}))
                    .unwrap_err()
                    .problem
                    .contains("too deep")
            );
            assert_ne!(
                other.incompatibilities(&one, &mut WorkBudget::default()),
                Ok(Vec::new())
            );
        }
        let deep = (1..DEPTH_MAX).fold(json!({"type": "null"}), |inner, _| json!({"items": inner}));
        assert_eq!(parsed(&deep).text(), deep.to_string());
    };
    std::thread::Builder::new()
        .stack_size(2 << 20)
        .spawn(work)
        .unwrap()
        .join()
        .unwrap();
    let doubling = chain(60, |next| json!({"allOf": [next, next]}), "null");
    assert!(
        doubling
            .encode(&Value::Null)
            .unwrap_err()
            .problem
            .contains("too many steps")
    );
}
