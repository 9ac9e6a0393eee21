//! Round trips, the rules of compatibility, and hostile input.

use serde_json::json;

use super::schema::Schema;
use crate::digits::RoundedNumbers;
use crate::{Cell, WorkBudget};

const PROTO3: &str = r#"syntax = "proto3"; package a; import "confluent/meta.proto";
    import "google/protobuf/timestamp.proto"; import "confluent/types/decimal.proto";
    message M { message A {} map<string, int32> m = 1; message B {} optional sint64 big_n = 2;
      oneof o { string s = 3 [(confluent.field_meta) = { params: { key: "k" value: "é" } }]; A x = 4; }
      google.protobuf.Timestamp t = 5; repeated float f = 6; confluent.type.Decimal d = 7; reserved 9 to 11; }
    service S { rpc R(stream M) returns (M) { option deprecated = true; } }"#;
const PROTO2: &str = r#"message M { optional group G = 1 { required bytes b = 1 [default = "\xff"]; }
      optional double d = 2 [default = -inf, json_name = "x"]; extensions 10 to max; }
    extend M { optional E e = 10 [default = B]; } enum E { A = 1; B = -2; }"#;

fn parse(text: &str) -> Schema {
    Schema::parse(text, &[]).unwrap()
}

#[test]
fn a_text_and_its_descriptor_are_one_schema() {
    for text in [PROTO3, PROTO2] {
        let again = parse(&parse(text).descriptor_base64());
        assert_eq!(again.text(), parse(text).normalized());
        assert_eq!(again.identity(), parse(text).identity());
    }
}

#[test]
fn the_order_of_fields_does_not_change_the_normalized_text() {
    let normalized =
        |body: &str| parse(&format!("syntax = \"proto3\"; message M {{ {body} }}")).normalized();
    assert_eq!(
        normalized("oneof o { bool c = 4; bool d = 3; } map<bool, bool> b = 2; bool a = 1;"),
        normalized("bool a = 1; map<bool, bool> b = 2; oneof o { bool d = 3; bool c = 4; }"),
    );
    let maps = normalized("map<bool, bool> b = 2; message N {} map<bool, bool> a = 1;");
    assert!(
        maps.find("b = 2") < maps.find("message N"),
        "a message has moved: {maps}"
    );
}

#[test]
fn a_row_is_not_whole_without_the_nanoseconds_of_a_timestamp() {
    let schema = parse(PROTO3);
    for (fraction, is_whole) in [("000001", true), ("000000001", false)] {
        let value = json!({"t": format!("9999-12-31T23:59:59.{fraction}Z")});
        assert_eq!(
            schema.is_row_lossless(
                &schema
                    .encode(&value, None, &RoundedNumbers::default())
                    .unwrap()
            ),
            is_whole
        );
    }
}

#[test]
fn a_row_is_not_whole_without_the_fields_of_a_newer_schema() {
    let old = parse("syntax = \"proto3\"; message M { bool a = 1; M inner = 2; }");
    let new = parse("syntax = \"proto3\"; message M { bool a = 1; M inner = 2; bool b = 3; }");

    for (value, is_whole) in [
        (json!({"inner": {"a": true}}), true),
        (json!({"b": true}), false),
        (json!({"inner": {"b": true}}), false),
    ] {
        let payload = new
            .encode(&value, None, &RoundedNumbers::default())
            .unwrap();
        assert_eq!(old.is_row_lossless(&payload), is_whole, "{value}");
    }
}

#[test]
fn payloads_go_both_ways() {
    let schema = parse(PROTO3);
    let value = json!({"m": {"k": 0}, "big_n": "-5", "t": "1970-01-01T00:00:01Z", "f": [0.1]});
    let payload = schema
        .encode(&value, None, &RoundedNumbers::default())
        .unwrap();
    assert_eq!(schema.decode(&payload).unwrap(), value);

    let row = schema.decode_row(&payload).unwrap();
    assert_eq!(
        row[1..5],
        [
            Cell::Long(-5),
            Cell::Null,
            Cell::Null,
            Cell::Long(1_000_000)
        ]
    );
    assert_eq!(
        schema
            .encode(&json!({"bigN": 1}), None, &RoundedNumbers::default())
            .unwrap(),
        [0, 16, 2]
    );
    assert_eq!(
        schema
            .encode(&json!({}), Some("M.B"), &RoundedNumbers::default())
            .unwrap(),
        [4, 0, 4]
    );
    assert_eq!(
        schema
            .encode(&json!({"f": [1, "x"]}), None, &RoundedNumbers::default())
            .unwrap_err()
            .path,
        "f[1]"
    );
}

#[test]
fn two_fields_with_one_json_name_are_named() {
    let text =
        |option| format!("message M {{ optional bool a_b = 1; optional bool aB = 2 {option}; }}");
    assert_eq!(
        Schema::parse(&text(""), &[]).unwrap_err().0,
        "M: the fields a_b and aB have the same name in JSON: give one a json_name"
    );
    parse(&text("[json_name = \"c\"]"));
}

#[test]
fn an_extension_range_of_one_number_can_have_options() {
    let identity = |range| {
        let option = "extend google.protobuf.ExtensionRangeOptions { optional bool o = 1000; }";
        let import = "import \"google/protobuf/descriptor.proto\";";
        parse(&format!(
            "{import} {option} message M {{ extensions {range} [(o) = true]; }}"
        ))
        .identity()
    };
    assert_eq!(identity("5"), identity("5 to 5"));
    assert_eq!(identity("1 to 2, 0x5"), identity("1 to 2, 5 to 5"));
}

#[test]
fn each_rule_has_its_name() {
    let check = |reader: &str, writer: &str, rules: &[&str]| {
        let found = parse(reader)
            .incompatibilities(&parse(writer), &mut WorkBudget::default())
            .unwrap();
        assert_eq!(
            found.iter().map(|it| it.rule).collect::<Vec<_>>(),
            rules,
            "{reader}"
        );
    };
    check(
        "package a; message M {}",
        "message M {}",
        &["PACKAGE_CHANGED"],
    );
    check("message N {}", "message M {}", &["MESSAGE_REMOVED"]);

    let one = "oneof o { bool a = 1; }";
    let both = "oneof o { bool a = 1; bool b = 2; }";
    for (reader, writer, rule) in [
        ("optional int64 b = 1;", "optional bool a = 1;", None),
        (
            "optional sint32 a = 1;",
            "optional int32 a = 1;",
            Some("FIELD_SCALAR_KIND_CHANGED"),
        ),
        (
            "optional M a = 1;",
            "optional bytes a = 1;",
            Some("FIELD_KIND_CHANGED"),
        ),
        (
            "optional M a = 1;",
            "optional N a = 1;",
            Some("FIELD_NAMED_TYPE_CHANGED"),
        ),
        (
            "repeated bool a = 1;",
            "optional bool a = 1;",
            Some("FIELD_NUMERIC_LABEL_CHANGED"),
        ),
        ("required bool a = 1;", "", Some("REQUIRED_FIELD_ADDED")),
        ("", "required bool a = 1;", Some("REQUIRED_FIELD_REMOVED")),
        (one, both, Some("ONEOF_FIELD_REMOVED")),
        (
            both,
            "optional bool a = 1; optional bool b = 2;",
            Some("MULTIPLE_FIELDS_MOVED_TO_ONEOF"),
        ),
        (
            both,
            "oneof o { bool a = 1; } optional bool b = 2;",
            Some("FIELD_MOVED_TO_EXISTING_ONEOF"),
        ),
    ] {
        let file = |body| format!("message M {{ {body} }} message N {{}}");
        check(&file(reader), &file(writer), rule.as_slice());
    }
}

#[test]
fn deep_and_long_input_fits_a_small_stack() {
    let run = || {
        let option = |depth: usize| {
            let text = format!(
                "import \"google/protobuf/descriptor.proto\"; message M {{ optional M m = 1; }}
                extend google.protobuf.FileOptions {{ optional M o = 1000; }} option (o) = {{{}{}}};",
                "m {".repeat(depth), "}".repeat(depth));
            Schema::parse(&text, &[])
        };

        let schema = option(63).unwrap();
        assert!(option(64).unwrap_err().0.contains("nest"));
        let deep = (0..99).fold(json!({}), |inner, _| json!({"m": inner}));
        assert_eq!(
            schema
                .decode(
                    &schema
                        .encode(&deep, None, &RoundedNumbers::default())
                        .unwrap()
                )
                .unwrap(),
            deep
        );
        assert!(
            schema
                .encode(&json!({"m": deep}), None, &RoundedNumbers::default())
                .is_err()
        );

        parse(&format!(
            "option java_package = \"{}\";",
            "é".repeat(400_000)
        ));
        for filler in ["a", " ", "\\n"] {
            let long = filler.repeat(100_000);
            parse(&format!(
                "import \"confluent/meta.proto\"; /*{long}*/ option (confluent.file_meta) = {{ doc: \"{long}\" }};"
            ));
        }
        assert!(
            Schema::parse("edition = \"2023\";", &[])
                .unwrap_err()
                .0
                .contains("editions")
        );
    };
    std::thread::Builder::new()
        .stack_size(2 << 20)
        .spawn(run)
        .unwrap()
        .join()
        .unwrap();
}

#[test]
fn a_mangled_descriptor_is_refused_or_has_a_stable_text() {
    use base64::Engine;
    let bytes = parse(PROTO2).linked.encode_descriptor();
    for (position, flip) in (0..bytes.len()).flat_map(|it| [(it, 1), (it, 8), (it, 0x81)]) {
        let mut mangled = bytes.clone();
        mangled[position] ^= flip;
        if let Ok(schema) = Schema::parse(&super::STANDARD.encode(mangled), &[]) {
            assert_eq!(parse(&schema.text()).identity(), schema.identity());
            assert_eq!(
                parse(&schema.normalized()).normalized(),
                schema.normalized()
            );
        }
    }
}
