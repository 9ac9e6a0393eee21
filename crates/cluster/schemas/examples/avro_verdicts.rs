//! Our verdicts on pairs of Avro schemas. It answers each line of JSON on stdin with one on stdout.
//!
//! A request has the texts `reader` and `writer`, their `imports`, and perhaps a `payload` of the
//! writer in base64.

use std::error::Error;
use std::io::{self, BufRead, Write};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use registry::{Format, Import};
use serde_json::{Value, json};
use walser_schemas::{Schema, WorkBudget};

/// Parses the request's two Avro schemas and lists the compatibility rules that they violate. If
/// the request has a payload, also decodes and re-encodes it with the writer's schema.
fn handle_request(request: &Value) -> Result<Value, Box<dyn Error>> {
    let texts = request["imports"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str);
    let imports = Vec::from_iter(texts.map(|text| Import {
        name: "import".into(),
        text: text.into(),
    }));
    let [reader, writer] = ["reader", "writer"]
        .map(|key| Schema::parse(Format::Avro, request[key].as_str().unwrap_or(""), &imports));
    let text = |parsed: &Result<Schema, _>| parsed.as_ref().ok().map(Schema::text);
    let parse_errors = Vec::from_iter(
        [&reader, &writer].map(|parsed| parsed.as_ref().err().map(ToString::to_string)),
    );
    let mut response =
        json!({"reader": text(&reader), "writer": text(&writer), "refusals": parse_errors});
    if let (Ok(reader), Ok(writer)) = (&reader, &writer) {
        let incompatibilities = reader.incompatibilities(writer, &mut WorkBudget::default())?;
        response["rules"] = incompatibilities
            .iter()
            .map(|incompatibility| incompatibility.rule)
            .collect();
    }

    if let (Ok(writer), Some(payload)) = (&writer, request["payload"].as_str()) {
        let payload = STANDARD.decode(payload)?;
        let decoded = writer
            .decode_row(&payload)
            .and_then(|_| writer.decode(&payload));
        match decoded.and_then(|value| Ok((writer.encode(&value, None)?, value))) {
            Ok((encoded, value)) => {
                response["again"] = writer.decode(&encoded)?;
                response["payload"] = STANDARD.encode(encoded).into();
                response["value"] = value;
            }
            Err(error) => response["misfit"] = error.to_string().into(),
        }
    }
    Ok(response)
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut out = io::BufWriter::new(io::stdout().lock());
    for line in io::stdin().lock().lines() {
        writeln!(out, "{}", handle_request(&serde_json::from_str(&line?)?)?)?;
    }
    Ok(out.flush()?)
}
