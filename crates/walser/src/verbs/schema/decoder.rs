//! Decodes the keys and values of records that name a schema.
//!
//! A record names its schema by an id or a GUID. Other bytes can look like one, so a key or value
//! stays as it is if it has no schema or does not match it.

use std::collections::HashSet;
use std::io::IsTerminal;

use client::ConsumedRecord;
use registry::{RecordSide, SchemaId};
use serde_json::json;

use super::cache::SchemaCache;
use crate::cli::DecodeArgs;
use crate::cli::connection::ConnectionArgs;
use crate::failure::{Failure, FailureKind};
use crate::output::escape_control_chars;
use crate::verbs::decoded::parts::{DecodedField, DecodedRecord};

/// The most schemas that get a warning.
const WARNINGS_MAX: usize = 10;
/// After so many failed look-ups, a terminal shows all records as they are.
const FAILURES_MAX: usize = 100;

pub(in crate::verbs) struct Decoder {
    /// `None` if nothing is decoded.
    schemas: Option<SchemaCache>,
    /// With `--decode`, a failed look-up ends the command. By default it must not keep anybody from
    /// reading.
    is_required: bool,
    failed_ids: HashSet<SchemaId>,
    warned_ids: HashSet<SchemaId>,
}

impl Decoder {
    /// Creates a decoder for keys and values with schemas. It decodes with `--decode`, and by
    /// default on a terminal. Otherwise it leaves all records as they are.
    pub(in crate::verbs) fn new(
        connection: &ConnectionArgs,
        args: &DecodeArgs,
    ) -> Result<Decoder, Failure> {
        let is_enabled = args.decode || (!args.raw && std::io::stdout().is_terminal());
        let schemas = is_enabled
            .then(|| SchemaCache::open(connection, &args.registry))
            .transpose()?;
        Ok(Decoder {
            schemas,
            is_required: args.decode,
            failed_ids: Default::default(),
            warned_ids: Default::default(),
        })
    }

    /// Decodes the key and the value of `record` with the schemas that they name. Returns nothing
    /// for either if decoding is off.
    pub(in crate::verbs) async fn decode(
        &mut self,
        record: &ConsumedRecord,
    ) -> Result<DecodedRecord, Failure> {
        if self.schemas.is_none() {
            return Ok(DecodedRecord::default());
        }
        let key = self
            .decode_field(record, RecordSide::Key, record.key.as_deref())
            .await?;
        Ok(DecodedRecord {
            key,
            value: self
                .decode_field(record, RecordSide::Value, record.value.as_deref())
                .await?,
        })
    }

    /// Decodes the key or the value of `record`, whose content is `bytes`. The schema id is in a
    /// header or at the start of `bytes`. Returns `None` if there is no id or decoding fails, and
    /// warns once for each schema. A failed registry look-up is an error only with `--decode`.
    async fn decode_field(
        &mut self,
        record: &ConsumedRecord,
        side: RecordSide,
        bytes: Option<&[u8]>,
    ) -> Result<Option<DecodedField>, Failure> {
        let header = record
            .headers
            .iter()
            .rfind(|header| header.name == side.schema_id_header());
        let id_and_payload = bytes.and_then(|bytes| {
            SchemaId::from_record(bytes, header.and_then(|header| header.value.as_deref()))
        });
        let (Some(schemas), Some((schema_id, payload))) = (&self.schemas, id_and_payload) else {
            return Ok(None);
        };
        if self.failed_ids.contains(&schema_id) {
            return Ok(None);
        }

        let reason = match schemas.get_or_fetch(schema_id).await {
            Ok(Some((id, schema))) => match schema.decode_to_text(&payload) {
                Ok(json) => {
                    let id = id.map_or_else(|| json!(schema_id.to_string()), |id| json!(id));
                    return Ok(Some(DecodedField {
                        schema_id: id,
                        json,
                    }));
                }
                Err(error) => format!("it does not fit schema {schema_id}: {error}"),
            },
            // Binary data can look as if it began with a schema id, so an unknown id is worth a
            // warning only with `--decode`.
            Ok(None) if !self.is_required => return Ok(None),
            Ok(None) if schemas.lacks_registry() => {
                return Err(Failure::failed(
                    "the broker has no schema registry; name one with --registry URL",
                ));
            }
            Ok(None) => format!("the registry has no schema {schema_id}"),
            Err(failure) if self.is_required => return Err(failure),
            Err(failure) => {
                self.failed_ids.insert(schema_id);
                // Decoding stops altogether, so that a failing registry does not slow down every
                // record.
                if failure.kind == FailureKind::Unreachable || self.failed_ids.len() >= FAILURES_MAX
                {
                    self.schemas = None;
                }
                failure.messages.join("; ")
            }
        };

        if self.warned_ids.len() < WARNINGS_MAX && self.warned_ids.insert(schema_id) {
            let side = side.name();
            let offset = record.offset.0;
            let partition = record.partition;
            eprintln!(
                "the {side} at offset {offset} of partition {partition} is not decoded: {}",
                escape_control_chars(&reason)
            );
        }
        Ok(None)
    }
}
