//! Encodes the JSON of keys and values with the schemas of subjects. It registers nothing.

use std::collections::HashMap;

use bytes::Bytes;
use client::NewRecord;
use registry::{Format, RecordSide, SchemaId};
use schemas::Schema;
use serde_json::Value;
use serde_json::value::RawValue;

use crate::cli::{ProduceArgs, SubjectVersion};
use crate::failure::Failure;

/// Encodes keys, values, both or neither, each by its schema.
pub(in crate::verbs) struct Encoder(Vec<FieldEncoder>);

/// Encodes either the keys or the values with one schema.
struct FieldEncoder {
    side: RecordSide,
    /// `SUBJECT:VERSION`
    name: String,
    schema_id: SchemaId,
    schema: Schema,
    protobuf_message: Option<String>,
}

impl Encoder {
    /// Fetches the schemas that `--key-schema` and `--value-schema` name. A subject defaults to
    /// `TOPIC-key` or `TOPIC-value`. Without these options, the encoder changes nothing.
    pub(in crate::verbs) async fn new(args: &ProduceArgs) -> Result<Encoder, Failure> {
        let options = &args.encode;
        if options.key_schema.is_some() && !args.json && args.key_separator.is_none() {
            return Err(Failure::usage(
                "--key-schema needs keys; give --json or --key-separator",
            ));
        }

        let mut encoders = Vec::new();
        for (side, selector, protobuf_message) in [
            (
                RecordSide::Key,
                &options.key_schema,
                options.key_message.clone(),
            ),
            (
                RecordSide::Value,
                &options.value_schema,
                options.message.clone(),
            ),
        ] {
            let Some(SubjectVersion { subject, version }) = selector else {
                continue;
            };
            let registry = super::server::open_registry(&args.connection, &options.registry)?;
            let subject = if subject.is_empty() {
                &side.subject(&args.topic)
            } else {
                subject
            };
            let registered = super::subjects::fetch_version(&registry, subject, *version).await?;
            let name = format!("{subject}:{}", registered.version);
            let definition = registered.definition;

            if protobuf_message.is_some() && definition.schema_type != Format::Protobuf {
                return Err(Failure::usage(format!(
                    "{name} is no Protobuf schema, so it has no messages"
                )));
            }

            let imports = registry.fetch_imports(&definition.references).await?;
            let schema = Schema::parse(definition.schema_type, &definition.schema, &imports)
                .map_err(|error| Failure::failed(format!("{name} cannot be read: {error}")))?;
            encoders.push(FieldEncoder {
                side,
                name,
                schema_id: SchemaId::Id(definition.id),
                schema,
                protobuf_message,
            });
        }
        Ok(Encoder(encoders))
    }

    /// Whether values are encoded with a schema, in which case every line of input holds JSON.
    pub(in crate::verbs) fn encodes_values(&self) -> bool {
        self.0
            .iter()
            .any(|encoder| encoder.side == RecordSide::Value)
    }

    /// Replaces the JSON in the record's key and value by their schema-encoded form, with the
    /// schema id in front. With `--json`, `json_line` is the line that the record was parsed from.
    /// Its fields `key_decoded` and `value_decoded`, as `topic consume --decode` prints them, win
    /// over the plain ones.
    pub(in crate::verbs) fn encode(
        &self,
        record: &mut NewRecord,
        json_line: Option<&str>,
    ) -> Result<(), String> {
        if self.0.is_empty() {
            return Ok(());
        }

        let fields: Option<HashMap<String, &RawValue>> = json_line
            .map(serde_json::from_str)
            .transpose()
            .map_err(|error| error.to_string())?;
        for encoder in &self.0 {
            let side = encoder.side.name();
            let bytes = if encoder.side == RecordSide::Key {
                &mut record.key
            } else {
                &mut record.value
            };
            // A record without a key or a value stays so.
            let Some(raw) = bytes.as_deref() else {
                continue;
            };
            let field = fields
                .as_ref()
                .and_then(|fields| fields.get(&format!("{side}_decoded")).or(fields.get(side)));
            let text = str::from_utf8(raw).map_err(|_| format!("its {side} is not UTF-8"));
            let payload = match field.map(|field| field.get()) {
                // A string can hold the JSON, as when it comes from a topic without a schema.
                Some(json) => encoder.encode_json(json).or_else(|error| {
                    let inner = serde_json::from_str::<String>(json).ok();
                    let inner =
                        inner.filter(|text| serde_json::from_str::<&RawValue>(text).is_ok());
                    encoder.encode_json(&inner.ok_or(error)?)
                }),
                None => {
                    let text = text?;
                    // A key is seldom typed with quotes.
                    encoder
                        .encode_json(text)
                        .or_else(|error| match encoder.side {
                            RecordSide::Key => encoder
                                .encode_json(&Value::from(text).to_string())
                                .map_err(|_| error),
                            RecordSide::Value => Err(error),
                        })
                }
            };
            *bytes = Some(Bytes::from(encoder.schema_id.prepend_to(&payload?)));
            // Removes an old schema id in a header, because consumers would prefer it to the new
            // one in the payload.
            record
                .headers
                .retain(|header| header.name != encoder.side.schema_id_header());
        }
        Ok(())
    }
}

impl FieldEncoder {
    /// Encodes JSON text with this schema, without the prefix that has the schema id.
    fn encode_json(&self, json: &str) -> Result<Vec<u8>, String> {
        let side = self.side.name();
        let value: Value = serde_json::from_str(json).map_err(|error| {
            format!(
                "its {side} is not JSON: {}",
                error.to_string().replace(" line 1 ", " ")
            )
        })?;
        let payload = self
            .schema
            .encode_parsed(&value, json, self.protobuf_message.as_deref());
        payload.map_err(|error| format!("its {side} does not fit {}: {error}", self.name))
    }
}
