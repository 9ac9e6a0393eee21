//! Finds the one message that a get asks for.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::state::Stream;
use crate::errors::{ApiError, BAD_REQUEST};
use crate::filters::Filters;
use crate::json;
use crate::sequence::Sequence;
use crate::time::parse_time;

/// Which message a client wants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GetRequest {
    /// The one with this sequence.
    Exact(Sequence),
    /// The newest one that this filter selects.
    Last(String),
    /// The first one that a filter selects, from a sequence and a time of day on.
    Next(String, Sequence, Option<i64>),
}

/// A message, without its headers and its payload.
#[derive(Clone, Debug)]
pub struct FoundMessage {
    /// Its sequence.
    pub sequence: Sequence,
    /// Its subject.
    pub subject: Arc<str>,
    /// When it was stored.
    pub time_ms: i64,
}

impl GetRequest {
    /// Reads the body of a request.
    pub fn parse(body: &[u8]) -> Result<GetRequest, ApiError> {
        #[derive(Default, Deserialize)]
        #[serde(default, deny_unknown_fields)]
        struct Fields {
            seq: Sequence,
            last_by_subj: Option<String>,
            next_by_subj: Option<String>,
            start_time: Option<String>,
        }

        let fields: Fields = json::parse(body)?;
        let start_time = fields.start_time.as_deref().map(parse_time).transpose()?;
        let start_ms = start_time.map(|time| time.as_millisecond());
        match (
            fields.seq,
            fields.last_by_subj,
            fields.next_by_subj,
            start_ms,
        ) {
            (sequence @ 1.., None, None, None) => Ok(GetRequest::Exact(sequence)),
            (0, Some(filter), None, None) => Ok(GetRequest::Last(filter)),
            (sequence, None, Some(filter), None) => Ok(GetRequest::Next(filter, sequence, None)),
            (0, None, filter, Some(_)) => {
                Ok(GetRequest::Next(filter.unwrap_or_default(), 0, start_ms))
            }
            _ => Err(BAD_REQUEST.error()),
        }
    }
}

impl Stream {
    /// The committed message that a request asks for.
    #[must_use]
    pub fn find(&self, request: &GetRequest) -> Option<FoundMessage> {
        let sequence = match request {
            GetRequest::Exact(sequence) => *sequence,
            GetRequest::Last(filter) => match self.index.sequences_of(filter) {
                Some(sequences) => *sequences.back()?,
                None => self.index.last_matching(&Filters::new([filter.as_str()]))?,
            },
            GetRequest::Next(filter, sequence, start_ms) => {
                let from = start_ms.map_or(*sequence, |time_ms| self.index.sequence_at(time_ms));
                *self
                    .index
                    .next_matching(&Filters::new([filter.as_str()]), from, 1)
                    .first()?
            }
        };

        let message = self.index.get(sequence)?;
        if self.expiry.awaiting_marker.contains_key(message.subject) {
            return None;
        }
        Some(FoundMessage {
            sequence,
            subject: message.subject.clone(),
            time_ms: message.facts.time_ms,
        })
    }
}
