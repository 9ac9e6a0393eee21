//! Random schemas and payloads: decoding and encoding again gives the same bytes.

use serde_json::{Value, json};

use super::schema::Schema;
use crate::digits::RoundedNumbers;

struct Rng(u64);

impl Rng {
    fn next(&mut self) -> u64 {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        self.0.rotate_left(29) ^ self.0 >> 17
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[usize::try_from(self.next() % all.len() as u64).unwrap()]
    }

    /// A random Avro schema of at most `depth` levels. It uses few field names, so that union
    /// branches look alike.
    fn random_schema(&mut self, depth: u32, type_count: &mut u32) -> Value {
        let logical = |kind: &str, name: &str| json!({"type": kind, "logicalType": name});
        *type_count += 1;
        let name = format!("N{type_count}");
        match self.next() % if depth == 0 { 7 } else { 13 } {
            0 | 1 => json!(self.pick(&["null", "boolean", "int", "long", "float", "double"])),
            2 => json!(self.pick(&["string", "bytes"])),
            3 => logical(
                "long",
                self.pick(&["timestamp-millis", "local-timestamp-micros"]),
            ),
            4 => logical("int", self.pick(&["date", "time-millis"])),
            5 => json!({"type": "enum", "name": name, "symbols": ["OPEN", "NaN"]}),
            6 => {
                json!({"type": "fixed", "name": name, "size": 16, "logicalType": "decimal", "precision": 38, "scale": 2})
            }
            7 => json!({"type": "array", "items": self.random_schema(depth - 1, type_count)}),
            8 => json!({"type": "map", "values": self.random_schema(depth - 1, type_count)}),
            9 | 10 => {
                let field = self.pick(&["a", "string", "N3"]);
                let fields =
                    json!([{"name": field, "type": self.random_schema(depth - 1, type_count)}]);
                json!({"type": "record", "name": name, "fields": fields})
            }
            _ => Value::from_iter((0..4).map(|_| self.random_schema(depth - 1, type_count))),
        }
    }

    /// Appends a random Avro value of `schema` to `out`, chosen among edge cases.
    fn write_random_value(&mut self, schema: &Value, out: &mut Vec<u8>) {
        if let Some(branches) = schema.as_array() {
            let branch_index = self.pick(&[0_u8, 1, 2, 3]);
            write_long(branch_index.into(), out);
            return self.write_random_value(&branches[usize::from(branch_index)], out);
        }
        // 9999-12-31, in days since 1970.
        let last_day = 2_932_896;
        match schema.as_str().or(schema["type"].as_str()).unwrap() {
            "null" => {}
            "boolean" => out.push(self.pick(&[0, 1])),
            "enum" => write_long(self.pick(&[0, 1]), out),
            "int" => write_long(self.pick(&[0, -1, last_day, i32::MAX.into()]), out),
            "long" => {
                write_long(
                    self.pick(&[0, -1, (last_day + 1) * 86_400_000 - 1, i64::MIN]),
                    out,
                );
            }
            "float" => out.extend(self.pick(&[0.1, 5.0, f32::MAX, f32::NAN]).to_le_bytes()),
            "double" => out.extend(self.pick(&[0.1, 5.0, 5e-324, f64::INFINITY]).to_le_bytes()),
            "string" | "bytes" => write_string(self.pick(&["", "OPEN", "1.50", "1970-01-01"]), out),
            "fixed" => out.extend(self.pick(&[150, -1, 10_i128.pow(38) - 1]).to_be_bytes()),
            "record" => self.write_random_value(&schema["fields"][0]["type"], out),
            kind => {
                write_long(1, out);
                if kind == "map" {
                    write_string(self.pick(&["a", "string", "bytes", "map", "N3", "N4"]), out);
                }
                self.write_random_value(
                    &schema[if kind == "map" { "values" } else { "items" }],
                    out,
                );
                write_long(0, out);
            }
        }
    }
}

fn write_long(number: i64, out: &mut Vec<u8>) {
    prost::encoding::encode_varint(((number << 1) ^ (number >> 63)).cast_unsigned(), out);
}

fn write_string(text: &str, out: &mut Vec<u8>) {
    write_long(text.len().try_into().unwrap(), out);
    out.extend(text.bytes());
}

#[test]
fn every_value_survives_decoding_and_encoding() {
    let mut rng = Rng(1);
    let mut unions = 0;
    for _ in 0..4_000 {
        let json = json!({"type": "array", "items": rng.random_schema(3, &mut 0)});
        // A union with two branches of one type is invalid.
        let Ok(schema) = Schema::parse(&json.to_string(), &[]) else {
            continue;
        };
        unions += usize::from(json["items"].is_array());
        for _ in 0..12 {
            let mut payload = Vec::new();
            rng.write_random_value(&json, &mut payload);
            let text = schema.decode(&payload).unwrap().to_string();
            let reencoded = schema.encode(
                &serde_json::from_str(&text).unwrap(),
                &RoundedNumbers::from_json(&text),
            );
            assert_eq!(reencoded.as_ref(), Ok(&payload), "{text} with {json}");
        }
    }
    assert!(unions > 50, "only {unions} unions were tried");
}
