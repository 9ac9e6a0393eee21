//! For each type of Avro, Protobuf and JSON Schema, a value survives writing, decoding, writing
//! again and both exports with all its digits, or is refused.
//!
//! An export may also keep the record's bytes, with an error or beside a column that is too narrow.

mod cases;

use std::collections::BTreeMap;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use env::sim::Sim;
use jiff::SignedDuration;
use jiff::civil::date;
use parquet::file::reader::{FileReader, SerializedFileReader};
use parquet::record::Field;
use records::{BatchBuilder, Codec, Timestamp};
use registry::{Format as Language, SchemaId};
use schemas::{Schema, ValidationError};
use serde_json::json;
use serde_json::value::RawValue;

use self::cases::{Case, Dice};
use super::tests::{DIR, PARQUET, TOPIC, open};
use super::*;
use crate::error::RegistryError;

const VALUES_PER_SCHEMA: usize = 24;

/// The schemas by their ids.
struct Registry(Vec<Arc<Schema>>);

impl SchemaSource for Registry {
    async fn schema(&self, mark: SchemaId) -> Result<Option<Arc<Schema>>, RegistryError> {
        let SchemaId::Id(id) = mark else {
            return Ok(None);
        };
        Ok(self.0.get(usize::try_from(id).unwrap()).cloned())
    }

    async fn is_of_topic(&self, _: i32) -> bool {
        true
    }
}

/// Where a type stands in the field `f`.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Nest {
    Plain,
    Optional,
    List,
    Map,
    Record,
}

impl Nest {
    fn value(self, inner: &str) -> String {
        match self {
            Nest::Plain | Nest::Optional => inner.to_owned(),
            Nest::List => format!("[{inner}]"),
            Nest::Map | Nest::Record => format!(r#"{{"g":{inner}}}"#),
        }
    }

    /// Builds a schema whose only field `f` has the type `type_text`, nested as `self` says.
    fn schema(self, language: Language, type_text: &str) -> Arc<Schema> {
        let text = match language {
            Language::Avro => {
                let record = |name, field, field_type: &str| {
                    let fields = format!(r#"[{{"name":"{field}","type":{field_type}}}]"#);
                    format!(r#"{{"type":"record","name":"{name}","fields":{fields}}}"#)
                };
                let field = match self {
                    Nest::Optional if type_text != r#""null""# => {
                        format!(r#"["null",{}]"#, type_text.trim_matches(['[', ']']))
                    }
                    Nest::Plain | Nest::Optional => type_text.to_owned(),
                    Nest::List => format!(r#"{{"type":"array","items":{type_text}}}"#),
                    Nest::Map => format!(r#"{{"type":"map","values":{type_text}}}"#),
                    Nest::Record => record("Inner", "g", type_text),
                };
                record("Outer", "f", &field)
            }
            Language::Protobuf => {
                let field = match self {
                    Nest::Plain => format!("{type_text} f = 1;"),
                    Nest::Optional => format!("oneof o {{ {type_text} f = 1; }}"),
                    Nest::List => format!("repeated {type_text} f = 1;"),
                    Nest::Map => format!("map<string, {type_text}> f = 1;"),
                    Nest::Record => format!("message Inner {{ {type_text} g = 1; }} Inner f = 1;"),
                };

                let file = match type_text.trim_start_matches("google.protobuf.") {
                    "Any" => "any",
                    "Duration" => "duration",
                    "FieldMask" => "field_mask",
                    "ListValue" | "Struct" | "Value" => "struct",
                    "Timestamp" => "timestamp",
                    name if name.ends_with("Value") => "wrappers",
                    _ => "empty",
                };
                let types = format!("message Outer {{ {field} }} enum E {{ A = 0; NaN = 1; }}");
                format!(r#"syntax = "proto3"; import "google/protobuf/{file}.proto"; {types}"#)
            }
            Language::Json => {
                let field = match self {
                    Nest::Plain => type_text.to_owned(),
                    Nest::Optional => format!(r#"{{"anyOf":[{{"type":"null"}},{type_text}]}}"#),
                    Nest::List => format!(r#"{{"type":"array","items":{type_text}}}"#),
                    Nest::Map => {
                        format!(r#"{{"type":"object","additionalProperties":{type_text}}}"#)
                    }
                    Nest::Record => {
                        format!(r#"{{"type":"object","properties":{{"g":{type_text}}}}}"#)
                    }
                };
                format!(r#"{{"type":"object","properties":{{"f":{field}}}}}"#)
            }
        };
        Arc::new(Schema::parse(language, &text, &[]).unwrap())
    }
}

fn members(json: &str) -> BTreeMap<String, String> {
    let all: BTreeMap<String, &RawValue> = serde_json::from_str(json).unwrap();
    all.into_iter()
        .map(|(name, value)| (name, value.get().to_owned()))
        .collect()
}

/// A text that is the same for all spellings of a JSON value. No number passes through a double.
fn meaning(json: &str) -> String {
    if json.starts_with('{') {
        let all = members(json)
            .into_iter()
            .map(|(name, value)| (name, meaning(&value)));
        return format!("{:?}", BTreeMap::from_iter(all));
    }
    if let Ok(items) = serde_json::from_str::<Vec<&RawValue>>(json) {
        return format!(
            "{:?}",
            Vec::from_iter(items.iter().map(|item| meaning(item.get())))
        );
    }

    // Decimals and 64-bit integers are strings in some places.
    let text = serde_json::from_str(json).unwrap_or_else(|_| json.to_owned());
    exact(&text).unwrap_or_else(|| match text.split_once('.') {
        Some((before, after)) if after.starts_with(|first: char| first.is_ascii_digit()) => {
            let (fraction, unit) = after.split_at(after.trim_end_matches(['Z', 's']).len());
            let time = format!("{before}.{}", fraction.trim_end_matches('0'));
            format!("{}{unit}", time.trim_end_matches('.'))
        }
        _ => text.replace("inf", "Infinity").replace("-0s", "0s"),
    })
}

/// A number as its digits and its power of ten.
fn exact(text: &str) -> Option<String> {
    let (number, power) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (sign, number) = number
        .strip_prefix('-')
        .map_or(("", number), |digits| ("-", digits));
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let all = format!("{whole}{fraction}");
    let digits = all.trim_start_matches('0');
    let power = power.parse::<isize>().ok()?;
    let power = power
        .checked_add_unsigned(digits.len())?
        .checked_sub_unsigned(fraction.len())?;
    (!all.is_empty() && all.bytes().all(|byte| byte.is_ascii_digit())).then(|| match digits {
        "" => "0".to_owned(),
        _ => format!("{sign}0.{}e{power}", digits.trim_end_matches('0')),
    })
}

/// A Parquet cell as JSON.
fn json_of(field: &Field) -> String {
    let after = |since| date(1970, 1, 1).at(0, 0, 0, 0) + since;
    match field {
        Field::Null => "null".to_owned(),
        Field::Float(value) if value.is_finite() => format!("{value:e}"),
        Field::Double(value) if value.is_finite() => format!("{value:e}"),
        Field::Float(value) => json!(value.to_string()).to_string(),
        Field::Double(value) => json!(value.to_string()).to_string(),
        Field::Str(value) => json!(value).to_string(),
        Field::Bytes(value) => json!(BASE64_STANDARD.encode(value.data())).to_string(),
        Field::Date(value) => {
            format!(
                r#""{}""#,
                after(SignedDuration::from_hours(i64::from(*value) * 24)).date()
            )
        }
        Field::TimestampMillis(value) => {
            format!(r#""{}Z""#, after(SignedDuration::from_millis(*value)))
        }
        Field::TimestampMicros(value) => {
            format!(r#""{}Z""#, after(SignedDuration::from_micros(*value)))
        }
        Field::Decimal(value) => {
            let mut wide = [if value.data()[0] < 0x80 { 0 } else { 0xff }; 16];
            wide[16 - value.data().len()..].copy_from_slice(value.data());
            format!("{}e-{}", i128::from_be_bytes(wide), value.scale())
        }
        other => other.to_string(),
    }
}

/// A row of a file, with each cell as JSON.
struct Exported(BTreeMap<String, String>);

impl Exported {
    /// Whether a column has this value. Parquet has nested values as text.
    fn has(&self, column: &str, wanted: &str) -> bool {
        let Some(cell) = self.0.get(column) else {
            return false;
        };
        let inner = serde_json::from_str::<String>(cell).ok();
        let inner = inner.filter(|text| serde_json::from_str::<&RawValue>(text).is_ok());
        [Some(cell), inner.as_ref()]
            .into_iter()
            .flatten()
            .any(|json| meaning(json) == meaning(wanted))
    }

    fn is_set(&self, column: &str) -> bool {
        self.0.get(column).is_some_and(|cell| cell != "null")
    }

    fn keeps(&self, bytes: &[u8]) -> bool {
        let spellings = [
            json!(BASE64_STANDARD.encode(bytes)),
            json!(str::from_utf8(bytes).ok()),
        ];
        ["value", "value_base64"]
            .into_iter()
            .filter(|name| self.is_set(name))
            .any(|column| {
                spellings
                    .iter()
                    .map(ToString::to_string)
                    .any(|spelling| spelling == self.0[column])
            })
    }
}

/// Each record is its own key too.
async fn export(format: Format, registry: &Registry, records: &[Vec<u8>]) -> Vec<Exported> {
    let sim = Sim::new(0);
    let mut batch = BatchBuilder::new(Codec::None);
    let mut rows = Vec::new();
    for record in records {
        batch.push(Timestamp(5), Some(record), Some(record), &[]);
    }

    let mut sink = open(&sim, format, TOPIC).unwrap();
    sink.options.file_bytes = u64::MAX;
    sink.write_batches(0, &batch.build().unwrap(), &[], registry)
        .await
        .unwrap();
    sink.finish().await.unwrap();

    let disk = sim.env().disk;
    for entry in disk.read_dir(Path::new(DIR)).unwrap() {
        let bytes = disk
            .read(&Path::new(DIR).join(&entry.name), 1 << 20)
            .unwrap();
        if entry.name.ends_with(".parquet") {
            for row in SerializedFileReader::new(Bytes::from(bytes))
                .unwrap()
                .get_row_iter(None)
                .unwrap()
            {
                let cells = row.unwrap().into_columns().into_iter();
                rows.push(Exported(
                    cells.map(|(name, field)| (name, json_of(&field))).collect(),
                ));
            }
        } else if entry.name.ends_with(".ndjson") {
            rows.extend(
                str::from_utf8(&bytes)
                    .unwrap()
                    .lines()
                    .map(members)
                    .map(Exported),
            );
        }
    }

    assert_eq!(rows.len(), records.len());
    rows
}

fn write(schema: &Schema, json: &str) -> Result<Vec<u8>, ValidationError> {
    let value = serde_json::from_str(json).map_err(|error| ValidationError {
        path: String::new(),
        problem: error.to_string(),
    })?;
    schema.encode_parsed(&value, json, None)
}

fn document(field: &str) -> String {
    format!(r#"{{"f":{field}}}"#)
}

/// The record for a value that survives decoding and writing again. `None` if the writer may refuse
/// it, and does.
fn record_of(schema: &Schema, case: &Case) -> Result<Option<Vec<u8>>, String> {
    let payload = match write(schema, &document(&case.written)) {
        Ok(payload) => payload,
        Err(misfit) if case.fits => return Err(format!("is refused: {misfit}")),
        Err(_) => return Ok(None),
    };
    let decoded = schema
        .decode_to_text(&payload)
        .map_err(|error| format!("is unreadable: {error}"))?;
    if meaning(decoded.get()) != meaning(&document(&case.read)) {
        return Err(format!("decodes to {decoded}"));
    }
    if write(schema, decoded.get()).as_ref() != Ok(&payload) {
        return Err(format!("changes when {decoded} is written again"));
    }
    Ok(Some(SchemaId::Id(0).prepend_to(&payload)))
}

/// Whether the exported value equals the JSON value `wanted`, apart from digits that a column of
/// this `kind` is too coarse to store. The schemas of these tests have the value in a field named
/// `f`.
fn lacks_only_precision(row: &Exported, kind: schemas::ColumnType, wanted: &str) -> bool {
    /// The length of a JSON timestamp up to its microseconds, with the opening quote.
    const UP_TO_MICROS: usize = "\"2000-01-01T00:00:00.000000".len();

    let cell = row.0.get("f").map_or("", String::as_str);
    match kind {
        schemas::ColumnType::Double => cell.parse::<f64>().ok() == wanted.parse().ok(),
        schemas::ColumnType::TimestampMicros => wanted
            .get(..UP_TO_MICROS)
            .is_some_and(|truncated| row.has("f", &format!("{truncated}Z\""))),
        _ => false,
    }
}

/// Exports generated values of every type of `language`, in every nesting and both formats, and
/// asserts that each reads back unchanged or, if its column cannot hold it, that the record's bytes
/// are kept.
async fn check(language: Language) {
    let mut dice = Dice(1);
    let mut faults = Vec::new();
    for (name, class) in cases::types(language) {
        let before = faults.len();
        let mut taken = 0;
        for nest in [
            Nest::Plain,
            Nest::Optional,
            Nest::List,
            Nest::Map,
            Nest::Record,
        ] {
            let registry = Registry(vec![nest.schema(language, &name)]);
            let schema = &registry.0[0];
            let mut cases = Vec::new();
            let mut records = Vec::new();
            for _ in 0..VALUES_PER_SCHEMA {
                let Case {
                    written,
                    read,
                    fits,
                } = dice.case(class);
                let case = Case {
                    written: nest.value(&written),
                    read: nest.value(&read),
                    fits,
                };
                match record_of(schema, &case) {
                    Ok(None) => {}
                    Ok(Some(record)) => {
                        cases.push(case);
                        records.push(record);
                    }
                    Err(fault) => faults.push(format!("{name}: {} {fault}", case.written)),
                }
            }

            taken += records.len();
            for format in [PARQUET, Format::Ndjson]
                .into_iter()
                .filter(|_| !records.is_empty())
            {
                let rows = export(format, &registry, &records).await;
                for ((row, Case { read, fits, .. }), record) in
                    rows.iter().zip(&cases).zip(&records)
                {
                    let is_refused = !fits && row.is_set("decode_error") && !row.is_set("f");
                    let is_excused =
                        is_refused || lacks_only_precision(row, schema.columns(0)[0].kind, read);
                    let has_value = row.has("f", read) || (is_excused && row.keeps(record));
                    if !has_value || !row.has("key_json", &document(read)) {
                        let cells = ["f", "key_json"].map(|column| row.0.get(column));
                        faults.push(format!("{name}: {read} is {cells:?} in {format:?}"));
                    }
                }
            }
        }

        assert!(taken >= 5, "{name} takes only {taken} values: {faults:?}");
        faults.truncate(before + 3);
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[tokio::test]
async fn avro_values_survive_or_are_refused() {
    check(Language::Avro).await;
}

#[tokio::test]
async fn protobuf_values_survive_or_are_refused() {
    check(Language::Protobuf).await;
}

#[tokio::test]
async fn json_values_survive_or_are_refused() {
    check(Language::Json).await;
}

#[tokio::test]
async fn a_record_keeps_its_bytes_if_a_wider_column_rounds_it() {
    let schemas =
        [r#""double""#, r#""long""#].map(|type_name| Nest::Plain.schema(Language::Avro, type_name));
    let values = [
        (0, "0.5"),
        (1, "9007199254740992"),
        (1, "9007199254740993"),
        (1, "9223372036854775807"),
    ];
    let records = values.map(|(id, value): (u8, _)| {
        SchemaId::Id(id.into())
            .prepend_to(&write(&schemas[usize::from(id)], &document(value)).unwrap())
    });
    let rows = export(PARQUET, &Registry(schemas.into()), &records).await;
    let kept = Vec::from_iter(
        rows.iter()
            .zip(&records)
            .map(|(row, record)| row.keeps(record)),
    );
    assert_eq!(kept, [false, false, true, true]);
}

#[tokio::test]
async fn a_record_keeps_its_bytes_if_no_column_shows_a_part_of_it() {
    let record = r#"{"type":"record","name":"R","fields":[{"name":"f","type":["null","int"]}]}"#;
    let extended =
        "message M { optional int32 f = 1; extensions 2; } extend M { optional int32 e = 2; }";
    for (language, text, values) in [
        (
            Language::Avro,
            &*format!(r#"["null",{record}]"#),
            [r#"{"f":null}"#, "null"],
        ),
        (
            Language::Protobuf,
            extended,
            [r#"{"f":1}"#, r#"{"f":1,"[e]":2}"#],
        ),
    ] {
        let schema = Arc::new(Schema::parse(language, text, &[]).unwrap());
        let records =
            values.map(|value| SchemaId::Id(0).prepend_to(&write(&schema, value).unwrap()));
        let rows = export(Format::Ndjson, &Registry(vec![schema]), &records).await;
        assert_eq!(
            [0, 1].map(|index| rows[index].keeps(&records[index])),
            [false, true],
            "{language}"
        );
    }
}

#[test]
fn a_writer_refuses_two_values_under_one_name() {
    for (language, name, field) in [
        (Language::Avro, r#""int""#, r#"{"g":1,"g":2}"#),
        (Language::Json, "{}", r#"{"g":1,"\u0067":2}"#),
        (Language::Protobuf, "int32", r#"{"g":1,"g":2}"#),
    ] {
        let schema = Nest::Map.schema(language, name);
        assert!(
            write(&schema, &document(r#"{"g":1,"\":":2}"#)).is_ok(),
            "{language}"
        );
        assert!(write(&schema, &document(field)).is_err(), "{language}");
    }

    let text = r#"syntax = "proto3"; message M { map<int32, bool> f = 1; }"#;
    let schema = Schema::parse(Language::Protobuf, text, &[]).unwrap();
    assert!(write(&schema, r#"{"f":{"1":true,"01":false}}"#).is_err());
}

#[test]
fn a_reader_refuses_a_protobuf_value_that_its_json_would_change() {
    let not_a_number = [&[0, 10, 9, 17][..], &f64::NAN.to_le_bytes()].concat();
    for (name, payload) in [
        ("google.protobuf.Value", &*not_a_number),
        ("google.protobuf.FieldMask", b"\0\x0a\x05\x0a\x03a,b"),
        ("google.protobuf.FieldMask", b"\0\x0a\x02\x0a\0"),
    ] {
        let decoded = Nest::Plain.schema(Language::Protobuf, name).decode(payload);
        assert!(decoded.is_err(), "{name}: {decoded:?}");
    }
}
