//! Records that `topic produce` encodes, and `topic consume` decodes.

use serde_json::{Value, json};

use crate::schemas::{ORDER, fails, start, words};
use crate::support::Sandbox;

#[test]
fn records_are_encoded_and_decoded_and_pipes_keep_their_bytes() {
    let sandbox = Sandbox::new("decode");
    let (broker, url) = start(&sandbox);
    let out = |line: &str, input: &str| broker.out_with(&words(line), input);
    out("topic create t --partitions 1", "");
    fails(
        &broker,
        "topic produce t --value-schema",
        "{}",
        5,
        "no subject 't-value'",
    );
    out("schema register t-value", ORDER);
    out("schema register t-key", r#""string""#);
    out(
        "topic produce t -k = --key-schema --value-schema",
        "a={\"n\":1}\r\n\r\n7={\"n\":2}\n",
    );
    out("topic produce t", "plain\n");
    fails(
        &broker,
        "topic produce t --value-schema",
        "\n{\"n\":\"x\"}",
        2,
        "line 2",
    );
    fails(
        &broker,
        "topic produce t --value-schema",
        "{\"n\":\"x\"}",
        2,
        "t-value:1: n",
    );

    assert_eq!(out("topic consume t --max 1", ""), "\0\0\0\0\u{1}\u{2}\n");
    let decoded = "\"a\"={\"n\":1}\n\"7\"={\"n\":2}\n=plain\n";
    assert_eq!(out("topic consume t --decode -k =", ""), decoded);
    assert_eq!(
        out(
            &format!("topic consume t --decode -k = --registry {url}"),
            ""
        ),
        decoded
    );
    assert_eq!(
        out(
            r#"topic consume t --decode -n 1 --grep "n":1 --format %v%S"#,
            ""
        ),
        "{\"n\":1}6"
    );
    assert!(out("message find t --decode", "").contains("{\"n\":2}"));

    let first = |line: &str| serde_json::from_str::<Value>(&out(line, "")).expect("JSON");
    let mut expected = first("topic consume t --max 1 -o json");
    assert!(expected.get("value_decoded").is_none());
    expected["key_schema_id"] = json!(2);
    expected["key_decoded"] = json!("a");
    expected["value_schema_id"] = json!(1);
    expected["value_decoded"] = json!({"n": 1});
    assert_eq!(first("topic consume t --max 1 -o json --decode"), expected);

    out(
        "topic produce copy --json",
        &out("topic consume t -o json --decode", ""),
    );
    assert_eq!(
        out("topic consume copy -k =", ""),
        out("topic consume t -k =", "")
    );

    let header =
        r#"{"value_hex":"06","headers":[{"name":"__value_schema_id","value_hex":"0000000001"}]}"#;
    out("topic produce marked --json", header);
    assert_eq!(out("topic consume marked --decode", ""), "{\"n\":3}\n");
}

#[test]
fn a_protobuf_message_is_chosen_by_name_and_uses_references() {
    let sandbox = Sandbox::new("protobuf");
    let (broker, url) = start(&sandbox);
    let out = |line: &str, input: &str| broker.out_with(&words(line), input);
    out(
        "schema register money",
        "syntax = \"proto3\"; message Money { int32 cents = 1; }",
    );

    let text =
        "syntax = \"proto3\"; import \"m.proto\"; message A {} message B { Money price = 1; }";
    out("schema register p-value -r m.proto=money", text);
    out(
        "topic produce p --json --message B --value-schema",
        r#"{"value": {"price": {"cents": 5}}}"#,
    );

    for way in [String::new(), format!("--registry {url}")] {
        assert_eq!(
            out(&format!("topic consume p --decode {way}"), ""),
            "{\"price\":{\"cents\":5}}\n"
        );
    }
}

#[test]
fn long_numbers_keep_their_digits_when_a_topic_is_encoded_anew() {
    let sandbox = Sandbox::new("digits");
    let (broker, _) = start(&sandbox);
    let out = |line: &str, input: &str| broker.out_with(&words(line), input);
    for subject in ["t-value", "copy-value"] {
        out(
            &format!("schema register {subject} --type json"),
            r#"{"type":"object"}"#,
        );
    }
    let value = "{\"amount\":1234567890123456.78,\"id\":123456789012345678901}\n";
    out("topic produce t --value-schema", value);
    out(
        "topic produce copy --json --value-schema",
        &out("topic consume t -o json --decode", ""),
    );
    assert_eq!(out("topic consume copy --decode", ""), value);
}

#[test]
fn a_deleted_version_is_refused_as_soon_as_its_deletion_returns() {
    let sandbox = Sandbox::new("deleted");
    let (broker, _) = start(&sandbox);
    let out = |line: &str, input: &str| broker.out_with(&words(line), input);
    out(
        "topic create t --partitions 1 --config confluent.value.schema.validation=true",
        "",
    );
    out("schema register t-value", ORDER);
    let record = r#"{"value_hex":"000000000102"}"#;
    out("topic produce t --json", record);

    out("schema delete t-value --yes", "");
    let refused = broker.run_with(&words("topic produce t --json"), record);
    assert!(refused.err.contains("has the schema id 1"), "{refused:?}");
}
