//! Encodes the JSON of keys and values with the schemas of subjects. It registers nothing.

use std::collections::HashMap;

use bytes::Bytes;
use client::NewRecord;
use registry::{Format, Mark, Side};
use schemas::Schema;
use serde_json::Value;
use serde_json::value::RawValue;

use crate::cli::{ProduceArgs, SubjectVersion};
use crate::failure::Failure;

/// Encodes keys, values, both or neither, each by its schema.
pub(in crate::verbs) struct Encoder(Vec<Writer>);

struct Writer {
    side: Side,
    /// `SUBJECT:VERSION`
    name: String,
    mark: Mark,
    schema: Schema,
    message: Option<String>,
}

impl Encoder {
    pub(in crate::verbs) async fn new(args: &ProduceArgs) -> Result<Encoder, Failure> {
        let given = &args.encode;
        if given.key_schema.is_some() && !args.json && args.key_separator.is_none() {
            return Err(Failure::usage("--key-schema needs keys; give --json or --key-separator"));
        }

        let mut writers = Vec::new();
        for (side, place, message) in [
            (Side::Key, &given.key_schema, given.key_message.clone()),
            (Side::Value, &given.value_schema, given.message.clone()),
        ] {
            let Some(SubjectVersion { subject, version }) = place else { continue };
            let server = super::server::open(&args.remote, &given.registry)?;
            let subject = if subject.is_empty() { &side.subject(&args.topic) } else { subject };
            let found = super::subjects::version(&server, subject, *version).await?;
            let name = format!("{subject}:{}", found.version);
            let it = found.definition;

            if message.is_some() && it.schema_type != Format::Protobuf {
                return Err(Failure::usage(format!(
                    "{name} is no Protobuf schema, so it has no messages"
                )));
            }

            let imports = server.imports(&it.references).await?;
            let schema = Schema::parse(it.schema_type, &it.schema, &imports)
                .map_err(|why| Failure::failed(format!("{name} cannot be read: {why}")))?;
            writers.push(Writer { side, name, mark: Mark::Id(it.id), schema, message });
        }
        Ok(Encoder(writers))
    }

    /// Whether values are encoded with a schema, in which case every line of input holds JSON.
    pub(in crate::verbs) fn has_values(&self) -> bool {
        self.0.iter().any(|it| it.side == Side::Value)
    }

    /// Replaces the JSON in the record's key and value by their encoded form. With `--json`, `object` is the line that the record was
    /// parsed from.
    pub(in crate::verbs) fn encode(
        &self,
        record: &mut NewRecord,
        object: Option<&str>,
    ) -> Result<(), String> {
        if self.0.is_empty() {
            return Ok(());
        }

        let object: Option<HashMap<String, &RawValue>> =
            object.map(serde_json::from_str).transpose().map_err(|it| it.to_string())?;
        for writer in &self.0 {
            let side = writer.side.name();
            let bytes = if writer.side == Side::Key { &mut record.key } else { &mut record.value };
            // A record without a key or a value stays so.
            let Some(given) = bytes.as_deref() else { continue };
            let field =
                object.as_ref().and_then(|it| it.get(&format!("{side}_decoded")).or(it.get(side)));
            let text = str::from_utf8(given).map_err(|_| format!("its {side} is not UTF-8"));
            let payload = match field.map(|it| it.get()) {
                // A string can hold the JSON, as when it comes from a topic without a schema.
                Some(json) => writer.payload(json).or_else(|why| {
                    let inner = serde_json::from_str::<String>(json).ok();
                    let inner = inner.filter(|it| serde_json::from_str::<&RawValue>(it).is_ok());
                    writer.payload(&inner.ok_or(why)?)
                }),
                None => {
                    let text = text?;
                    // A key is seldom typed with quotes.
                    writer.payload(text).or_else(|why| match writer.side {
                        Side::Key => {
                            writer.payload(&Value::from(text).to_string()).map_err(|_| why)
                        }
                        Side::Value => Err(why),
                    })
                }
            };
            *bytes = Some(Bytes::from(writer.mark.before(&payload?)));
            // Removes an old schema id in a header, because consumers would prefer it to the new one in the payload.
            record.headers.retain(|it| it.name != writer.side.header());
        }
        Ok(())
    }
}

impl Writer {
    /// Encodes JSON text with the writer's schema, without the prefix that names the schema.
    fn payload(&self, json: &str) -> Result<Vec<u8>, String> {
        let side = self.side.name();
        let value: Value = serde_json::from_str(json).map_err(|error| {
            format!("its {side} is not JSON: {}", error.to_string().replace(" line 1 ", " "))
        })?;
        let payload = self.schema.encode_parsed(&value, json, self.message.as_deref());
        payload.map_err(|misfit| format!("its {side} does not fit {}: {misfit}", self.name))
    }
}
