//! Our verdicts on pairs of Avro schemas. It answers each line of JSON on stdin with one on stdout.
//!
//! A question has the texts `reader` and `writer`, their `imports`, and perhaps a `payload` of the writer in base64.

use std::error::Error;
use std::io::{self, BufRead, Write};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use registry::{Format, Import};
use serde_json::{Value, json};
use walser_schemas::{Budget, Schema};

fn answer(question: &Value) -> Result<Value, Box<dyn Error>> {
    let texts = question["imports"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let imports = Vec::from_iter(texts.map(|it| Import { name: "import".into(), text: it.into() }));
    let [reader, writer] = ["reader", "writer"]
        .map(|key| Schema::parse(Format::Avro, question[key].as_str().unwrap_or(""), &imports));
    let text = |it: &Result<Schema, _>| it.as_ref().ok().map(Schema::text);
    let refusals =
        Vec::from_iter([&reader, &writer].map(|it| it.as_ref().err().map(ToString::to_string)));
    let mut answer =
        json!({"reader": text(&reader), "writer": text(&writer), "refusals": refusals});
    if let (Ok(reader), Ok(writer)) = (&reader, &writer) {
        let breaks = reader.breaks(writer, &mut Budget::default())?;
        answer["rules"] = breaks.iter().map(|it| it.rule).collect();
    }

    if let (Ok(writer), Some(payload)) = (&writer, question["payload"].as_str()) {
        let payload = STANDARD.decode(payload)?;
        let both = writer.row(&payload).and_then(|_| writer.decode(&payload));
        match both.and_then(|value| Ok((writer.encode(&value, None)?, value))) {
            Ok((encoded, value)) => {
                answer["again"] = writer.decode(&encoded)?;
                answer["payload"] = STANDARD.encode(encoded).into();
                answer["value"] = value;
            }
            Err(misfit) => answer["misfit"] = misfit.to_string().into(),
        }
    }
    Ok(answer)
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut out = io::BufWriter::new(io::stdout().lock());
    for line in io::stdin().lock().lines() {
        writeln!(out, "{}", answer(&serde_json::from_str(&line?)?)?)?;
    }
    Ok(out.flush()?)
}
