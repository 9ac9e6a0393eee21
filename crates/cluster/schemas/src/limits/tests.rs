//! Mangled Avro and Protobuf texts and payloads, and small payloads that decode to much.

use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::{Config, RngSeed};
use registry::Format;
use serde_json::{Value, json};

use crate::{Schema, WorkBudget};

const AVRO: &str = r#"{"type": "record", "name": "R", "namespace": "a", "aliases": ["Q"], "fields": [
  {"name": "next", "type": ["null", "R"], "default": null},
  {"name": "e", "type": {"type": "enum", "name": "b.E", "symbols": ["X", "Y"], "default": "X"}, "aliases": ["f"]},
  {"name": "m", "type": {"type": "map", "values": {"type": "array", "items": ["b.E", "double"]}}, "default": {}},
  {"name": "d", "type": {"type": "fixed", "name": "D", "size": 2, "logicalType": "decimal", "precision": 4, "scale": 2}},
  {"name": "t", "type": {"type": "long", "logicalType": "timestamp-micros"}, "default": 0, "order": "ignore"},
  {"name": "s", "type": "string", "default": "é"}]}"#;

const PROTO3: &str = r#"syntax = "proto3" ; package a ; import "google/protobuf/any.proto" ;
  import "google/protobuf/duration.proto" ; import "google/protobuf/struct.proto" ; option java_package = "b" ;
  message M { M next = 1 ; map < string , E > m = 2 ; enum E { X = 0 ; Y = -1 ; reserved 2 to max ; }
    oneof o { sint64 n = 3 [ json_name = "x" ] ; bytes b = 4 ; } repeated float f = 5 [ packed = false ] ;
    optional google.protobuf.Any a = 6 ; google.protobuf.Duration d = 7 ; google.protobuf.Value v = 8 ; }
  service S { rpc R ( stream M ) returns ( M ) ; }"#;

const PROTO2: &str = r#"import "google/protobuf/descriptor.proto" ;
  message M { repeated group G = 1 { required bytes b = 1 [ default = "\xff" ] ; } extensions 10 to max ;
    optional double d = 2 [ default = 1.5 , ( o ) = { d : 1 G { b : "x" } } ] ; reserved "z" ; }
  extend M { optional E e = 10 [ default = B ] ; } enum E { option allow_alias = true ; A = 1 ; B = 1 ; }
  extend google.protobuf.FieldOptions { optional M o = 1000 ; }"#;

fn sample(number: usize) -> (Format, &'static str, Value) {
    let any = json!({"@type": "x/a.M", "b": "AQ=="});
    match number {
        0 => (
            Format::Avro,
            AVRO,
            json!({"next": {"e": "X", "d": 1}, "e": "Y", "m": {"k": ["X", 0.5]}, "d": "-1.25"}),
        ),
        1 => (
            Format::Protobuf,
            PROTO3,
            json!({"next": {"n": -1}, "m": {"k": "Y"}, "f": [0.5], "a": any, "d": "-1.5s", "v": [{"k": null}]}),
        ),
        _ => (
            Format::Protobuf,
            PROTO2,
            json!({"g": [{"b": "AQ=="}], "d": 2, "[e]": "A"}),
        ),
    }
}

/// Words, strings, and single other characters.
fn tokens(text: &str) -> Vec<&str> {
    let is_word =
        |it: &u8| !it.is_ascii() || it.is_ascii_alphanumeric() || b"_\"./\\-".contains(it);
    let chunks = text.as_bytes().chunk_by(|a, b| is_word(a) && is_word(b));
    chunks
        .map(|it| str::from_utf8(it).unwrap())
        .filter(|it| !it.trim().is_empty())
        .collect()
}

fn check_schema(format: Format, text: &str, payload: &[u8]) {
    let Ok(schema) = Schema::parse(format, text, &[]) else {
        return;
    };
    for text in [schema.text(), schema.normalized()]
        .into_iter()
        .chain(schema.descriptor_base64())
    {
        let again = Schema::parse(format, &text, &[]).unwrap_or_else(|why| panic!("{why}: {text}"));
        assert_eq!(
            String::from_utf8(again.identity()),
            String::from_utf8(schema.identity())
        );
    }
    // A field whose alias names its neighbour is the one thing that Avro cannot read from itself.
    let breaks = schema
        .incompatibilities(&schema, &mut WorkBudget::default())
        .unwrap();
    assert!(
        breaks.iter().all(|it| it.rule == "AMBIGUOUS_FIELD_ALIAS"),
        "{breaks:?}: {text}"
    );
    check_payload(&schema, payload);
}

fn check_payload(schema: &Schema, payload: &[u8]) {
    if let Ok(row) = schema.decode_row(payload) {
        assert_eq!(
            row.len(),
            schema.columns(schema.table_index(payload).unwrap()).len()
        );
    }
    // The encoder is stricter than the decoder, for example about required fields.
    if let Ok(again) = schema
        .decode(payload)
        .and_then(|it| schema.encode(&it, None))
    {
        schema.decode(&again).unwrap();
    }
}

fn parsed(number: usize) -> (Schema, Vec<u8>) {
    let (format, text, value) = sample(number);
    let schema = Schema::parse(format, text, &[]).unwrap();
    let payload = schema.encode(&value, None).unwrap();
    (schema, payload)
}

static PARSED: std::sync::LazyLock<[(Schema, Vec<u8>); 3]> =
    std::sync::LazyLock::new(|| [0, 1, 2].map(parsed));

const ODD: [&str; 12] = [
    "",
    "0",
    "-1",
    "1e999",
    "536870912",
    "2147483648",
    "\"\"",
    "\".\"",
    "\"\\0\"",
    "/*",
    "é",
    "\u{feff}",
];

proptest! {
    #![proptest_config(Config { cases: 1000, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

    #[test]
    fn a_mangled_text_is_refused_or_stays_the_same_schema(
        number in 0..3_usize,
        edits in prop::collection::vec((any::<Index>(), any::<Index>(), 0..8, select(&ODD[..])), 1..3),
    ) {
        let (format, text, _) = sample(number);
        let mut tokens = tokens(text);
        for (place, source, kind, odd) in edits {
            let place = place.index(tokens.len());
            // A token of the same sort leaves a schema more often.
            let sort = |it: &str| it.chars().next().map(|it| (it.is_uppercase(), it.is_lowercase(), it.is_numeric(), it == '"'));
            let alike = Vec::from_iter(tokens.iter().copied().filter(|it| sort(it) == sort(tokens[place])));
            match kind {
                0 => tokens.insert(place, tokens[source.index(tokens.len())]),
                1 | 2 => tokens[place] = odd,
                _ => tokens[place] = alike[source.index(alike.len())],
            }
        }
        check_schema(format, &tokens.join(" "), &PARSED[number].1);
    }

    #[test]
    fn a_mangled_payload_is_refused_or_has_a_row(
        number in 0..3_usize,
        edits in prop::collection::vec((any::<Index>(), 0..4, prop_oneof![0..20_u8, any::<u8>()]), 1..4),
    ) {
        let (schema, payload) = &PARSED[number];
        let mut payload = payload.clone();
        for (place, kind, byte) in edits {
            let place = place.index(payload.len());
            match kind {
                0 => payload.insert(place, byte),
                1 => payload.truncate(place + 1),
                _ => payload[place] = byte,
            }
        }
        check_payload(schema, &payload);
    }
}

#[test]
fn a_small_payload_cannot_repeat_long_names_or_many_defaults() {
    let check = |format, text: &str, modest: &[u8], greedy: &[u8]| {
        let schema = Schema::parse(format, text, &[]).unwrap();
        schema.decode(modest).unwrap();
        for misfit in [
            schema.decode(greedy).unwrap_err(),
            schema.decode_row(greedy).unwrap_err(),
        ] {
            assert!(
                misfit.problem.starts_with("it decodes to more than"),
                "{misfit}"
            );
        }
    };

    let name = "n".repeat(500_000);
    let array = |items| json!({"type": "array", "items": items}).to_string();
    let record = json!({"type": "record", "name": "R", "fields": [{"name": name, "type": "null"}]});
    check(Format::Avro, &array(record), &[4, 0], &[40, 0]);

    let symbols = json!({"type": "enum", "name": "E", "symbols": [name]});
    check(
        Format::Avro,
        &array(symbols),
        &[2, 0, 0],
        &[&[40][..], &[0; 21]].concat(),
    );
    check(
        Format::Avro,
        &array(json!("null")),
        &[100, 0],
        &[0x80, 0x80, 0x10, 0],
    );
    let fields =
        String::from_iter((1..=100).map(|it| format!("bool {}{it} = {it};", &name[..500])));
    let text =
        format!("syntax = \"proto3\"; message M {{ repeated N n = 1; }} message N {{ {fields} }}");
    let empty_messages = |count| [vec![0], [10, 0].repeat(count)].concat();
    check(
        Format::Protobuf,
        &text,
        &empty_messages(10),
        &empty_messages(200),
    );
}
