//! Decodes the keys and values of records that name a schema.
//!
//! A *mark* is the schema id or GUID in a record. Other bytes can look like one, so a key or value stays as it is if it has no schema or
//! does not fit it.

use std::collections::HashSet;
use std::io::IsTerminal;

use client::ConsumedRecord;
use registry::{Mark, Side};
use serde_json::json;

use super::source::Source;
use crate::cli::DecodeArgs;
use crate::cli::remote::Remote;
use crate::failure::{ExitMeaning, Failure};
use crate::output::harmless;
use crate::verbs::decoded::parts::{Decoded, Part};

/// The most schemas that get a warning.
const WARNINGS_MAX: usize = 10;
/// After so many failed look-ups, a terminal shows all records as they are.
const FAILURES_MAX: usize = 100;

pub(in crate::verbs) struct Decoder {
    /// `None` if nothing is decoded.
    source: Option<Source>,
    /// With `--decode`, a failed look-up ends the command. By default it must not keep anybody from reading.
    is_demanded: bool,
    failed: HashSet<Mark>,
    warned: HashSet<Mark>,
}

impl Decoder {
    pub(in crate::verbs) fn new(remote: &Remote, args: &DecodeArgs) -> Result<Decoder, Failure> {
        let is_wanted = args.decode || (!args.raw && std::io::stdout().is_terminal());
        let source = is_wanted.then(|| Source::open(remote, &args.registry)).transpose()?;
        Ok(Decoder {
            source,
            is_demanded: args.decode,
            failed: Default::default(),
            warned: Default::default(),
        })
    }

    pub(in crate::verbs) async fn decode(
        &mut self,
        record: &ConsumedRecord,
    ) -> Result<Decoded, Failure> {
        if self.source.is_none() {
            return Ok(Decoded::default());
        }
        let key = self.part(record, Side::Key, record.key.as_deref()).await?;
        Ok(Decoded { key, value: self.part(record, Side::Value, record.value.as_deref()).await? })
    }

    /// Decodes the key or the value of `record`, whose content is `bytes`. `None` if it names no schema or cannot be decoded. Warns once
    /// for each schema.
    async fn part(
        &mut self,
        record: &ConsumedRecord,
        side: Side,
        bytes: Option<&[u8]>,
    ) -> Result<Option<Part>, Failure> {
        let header = record.headers.iter().rfind(|it| it.name == side.header());
        let marked = bytes.and_then(|it| Mark::of(it, header.and_then(|it| it.value.as_deref())));
        let (Some(source), Some((mark, payload))) = (&self.source, marked) else { return Ok(None) };
        if self.failed.contains(&mark) {
            return Ok(None);
        }

        let why = match source.find(mark).await {
            Ok(Some((id, schema))) => match schema.decode_to_text(&payload) {
                Ok(json) => {
                    let id = id.map_or_else(|| json!(mark.to_string()), |id| json!(id));
                    return Ok(Some(Part { id, json }));
                }
                Err(misfit) => format!("it does not fit schema {mark}: {misfit}"),
            },
            Ok(None) if !self.is_demanded => return Ok(None),
            Ok(None) if source.is_absent() => {
                return Err(Failure::failed(
                    "the broker has no schema registry; name one with --registry URL",
                ));
            }
            Ok(None) => format!("the registry has no schema {mark}"),
            Err(failure) if self.is_demanded => return Err(failure),
            Err(failure) => {
                self.failed.insert(mark);
                if failure.meaning == ExitMeaning::Unreachable || self.failed.len() >= FAILURES_MAX
                {
                    self.source = None;
                }
                failure.lines.join("; ")
            }
        };

        if self.warned.len() < WARNINGS_MAX && self.warned.insert(mark) {
            let side = side.name();
            let offset = record.offset.0;
            let partition = record.partition;
            eprintln!(
                "the {side} at offset {offset} of partition {partition} is not decoded: {}",
                harmless(&why)
            );
        }
        Ok(None)
    }
}
