//! Avro, Protobuf and JSON Schema: texts, comparisons and payloads. What the registry stores stays
//! the same schema.
#![no_main]

use registry::{Format, Import};
use schemas::{Schema, WorkBudget};
use walser_fuzz::{number, part, put_part, within};

const FORMATS: [Format; 3] = [Format::Avro, Format::Protobuf, Format::Json];
/// The name by which a schema uses its reference.
const IMPORT: &str = "other";
/// What a payload of a few KiB may take as JSON.
const DECODED_BYTES_MAX: usize = 256 << 20;

/// A byte for the format, then a schema, its reference and another version. The rest is a payload,
/// or JSON to encode.
fn check(mut data: &[u8]) {
    let [format] = number(&mut data);
    let format = FORMATS[usize::from(format) % FORMATS.len()];
    let [text, import, version] = [(); 3].map(|()| String::from_utf8_lossy(part(&mut data)));
    let import = (!import.is_empty()).then(|| Import {
        name: IMPORT.to_owned(),
        text: import.into_owned(),
    });
    let parse = |text: &str| Schema::parse(format, text, import.as_slice());
    let Ok(schema) = parse(&text) else { return };
    let stored = parse(&schema.text()).expect("the stored text parses");
    assert_eq!(
        (stored.text(), stored.identity()),
        (schema.text(), schema.identity())
    );

    parse(&schema.normalized()).expect("the normalized text parses");
    if let Ok(breaks) = schema.incompatibilities(&stored, &mut WorkBudget::default()) {
        // A field whose alias names its neighbour is the one thing that Avro cannot read from
        // itself.
        assert!(
            breaks.iter().all(|it| it.rule == "AMBIGUOUS_FIELD_ALIAS"),
            "{breaks:?}"
        );
    }
    if let Ok(version) = parse(&version) {
        _ = schema.incompatibilities(&version, &mut WorkBudget::default());
        _ = version.incompatibilities(&schema, &mut WorkBudget::default());
    }

    if let Ok(row) = within(DECODED_BYTES_MAX, || schema.decode_row(data)) {
        assert_eq!(
            row.len(),
            schema
                .columns(schema.table_index(data).expect("a row has a table"))
                .len()
        );
    }

    let decoded = within(DECODED_BYTES_MAX, || schema.decode(data));
    for value in decoded.into_iter().chain(serde_json::from_slice(data)) {
        _ = schema.encode(&value, None);
    }
}

/// For each format: a schema, its reference, and a value.
const SAMPLES: [[&str; 3]; 3] = [
    [
        r#"{"type":"record","name":"a.R","fields":[{"name":"r","type":["null","R"],"default":null},
        {"name":"m","type":{"type":"map","values":{"type":"array","items":"b.E"}},"aliases":["n"]},
        {"name":"d","type":{"type":"bytes","logicalType":"decimal","precision":4,"scale":2}},
        {"name":"t","type":{"type":"long","logicalType":"timestamp-millis"},"default":0}]}"#,
        r#"{"type":"enum","name":"b.E","symbols":["X","Y"],"default":"X"}"#,
        r#"{"m":{"k":["Y"]},"d":"-1.25"}"#,
    ],
    [
        r#"syntax = "proto3"; package a; import "other"; import "google/protobuf/timestamp.proto";
        message M { M m = 1; map<string, O> o = 2; oneof x { sint64 n = 3 [json_name = "y"]; bytes b = 4; }
        repeated float f = 5; google.protobuf.Timestamp t = 6; reserved 7 to 9; }"#,
        r#"message O { repeated group G = 1 { required E e = 1 [default = X]; } extensions 9 to max; } enum E { X = 1; }"#,
        r#"{"m":{"n":-1},"o":{"k":{"g":[{"e":"X"}]}},"f":[0.5],"t":"2030-01-31T12:00:00Z"}"#,
    ],
    [
        r##"{"type":"object","required":["n"],"additionalProperties":false,"properties":{"r":{"$ref":"#"},
        "n":{"type":"integer","minimum":0},"a":{"type":"array","items":{"oneOf":[{"$ref":"other"},{"enum":[1]}]}}}}"##,
        r#"{"type":"string","pattern":"^a+$","maxLength":3}"#,
        r#"{"n":1,"r":{"n":2},"a":["aa",1]}"#,
    ],
];

fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for (number, (format, [text, import, value])) in (0..).zip(FORMATS.into_iter().zip(SAMPLES)) {
        let imports = [Import {
            name: IMPORT.to_owned(),
            text: import.to_owned(),
        }];
        let schema = Schema::parse(format, text, &imports).expect("the sample is a schema");
        let json = serde_json::from_str(value).expect("the value is JSON");
        let payload = schema.encode(&json, None).expect("the value fits");
        let other_form = schema
            .descriptor_base64()
            .unwrap_or_else(|| schema.normalized());
        for (first, rest) in [
            (text, value.as_bytes()),
            (text, &payload),
            (&other_form, &payload),
        ] {
            let mut seed = vec![number];
            [first, import, text]
                .iter()
                .for_each(|it| put_part(&mut seed, it.as_bytes()));
            seeds.push([&seed, rest].concat());
        }
    }
    seeds
}

walser_fuzz::target!(check, seeds);
