//! What the subjects under `$JS.` ask for.

use serde::{Deserialize, Serialize};

use crate::sequence::Sequence;

/// The meaning of a subject of JetStream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Endpoint<'a> {
    /// Totals and limits.
    AccountInfo,
    /// A page of the streams' names.
    StreamNames,
    /// A page of the streams' descriptions.
    StreamList,
    /// Creates this stream.
    CreateStream(&'a str),
    /// Changes the configuration of this stream.
    UpdateStream(&'a str),
    /// Deletes this stream.
    DeleteStream(&'a str),
    /// Reads a message of this stream, and answers with JSON.
    Get(&'a str),
    /// Reads a message of this stream, perhaps the last one of a subject, and answers with it.
    DirectGet(&'a str, Option<&'a str>),
    /// An operation that the leader of this stream answers with JSON.
    Stream(&'a str, StreamOperation),
    /// An operation on a consumer of this stream that has no answer in JSON.
    Consumer(&'a str, &'a str, ConsumerOperation),
    /// A part of the API that Walser does not serve.
    Unsupported,
}

/// An operation at the leader of a stream. Those on a consumer have its name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StreamOperation {
    /// Describes the stream.
    Info,
    /// Removes many messages.
    Purge,
    /// Removes one message.
    DeleteMessage,
    /// A page of the consumers' names.
    ConsumerNames,
    /// A page of the consumers' descriptions.
    ConsumerList,
    /// Creates or updates a consumer. The subject may repeat its name and its filter.
    PutConsumer(Option<String>, Option<String>),
    /// Describes a consumer.
    ConsumerInfo(String),
    /// Deletes a consumer.
    DeleteConsumer(String),
    /// Pauses or resumes a consumer.
    PauseConsumer(String),
    /// Moves a consumer back or forward.
    ResetConsumer(String),
}

/// What a reader tells its consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConsumerOperation {
    /// Requests messages.
    Pull,
    /// Settles the message with this sequence.
    Acknowledge(Sequence),
    /// Answers the request of flow control with this number.
    ContinueFlow(u64),
}

impl Endpoint<'_> {
    /// `None` if the subject is an ordinary one.
    #[must_use]
    pub fn parse(subject: &str) -> Option<Endpoint<'_>> {
        let (kind, rest) = subject.strip_prefix("$JS.")?.split_once('.')?;
        let endpoint = match kind {
            "API" => parse_api(rest),
            "ACK" | "FC" => parse_reply(kind, rest),
            _ => return None,
        };
        Some(endpoint.unwrap_or(Endpoint::Unsupported))
    }
}

/// Parses `STREAM.CONSUMER.DELIVERIES.SEQUENCE…` of an acknowledgement, or `STREAM.CONSUMER.NUMBER`
/// of flow control.
fn parse_reply<'a>(kind: &str, rest: &'a str) -> Option<Endpoint<'a>> {
    let mut tokens = rest.split('.');
    let stream = tokens.next()?;
    let consumer = tokens.next()?;
    let operation = match kind {
        "ACK" => ConsumerOperation::Acknowledge(tokens.nth(1)?.parse().ok()?),
        _ => ConsumerOperation::ContinueFlow(tokens.next()?.parse().ok()?),
    };
    Some(Endpoint::Consumer(stream, consumer, operation))
}

fn parse_api(path: &str) -> Option<Endpoint<'_>> {
    if let Some(rest) = path.strip_prefix("DIRECT.GET.") {
        let (stream, subject) = split_first(rest);
        return Some(Endpoint::DirectGet(stream, subject));
    }
    if let Some(rest) = path.strip_prefix("CONSUMER.CREATE.") {
        let (stream, rest) = split_first(rest);
        let (name, filter) = rest.map(split_first).unzip();
        let operation =
            StreamOperation::PutConsumer(name.map(Into::into), filter.flatten().map(Into::into));
        return Some(Endpoint::Stream(stream, operation));
    }

    let tokens = Vec::from_iter(path.split('.'));
    let (stream, operation) = match tokens[..] {
        ["CONSUMER", "MSG", "NEXT", stream, name] => {
            return Some(Endpoint::Consumer(stream, name, ConsumerOperation::Pull));
        }
        ["INFO"] => return Some(Endpoint::AccountInfo),
        ["STREAM", "NAMES"] => return Some(Endpoint::StreamNames),
        ["STREAM", "LIST"] => return Some(Endpoint::StreamList),
        ["STREAM", "CREATE", stream] => return Some(Endpoint::CreateStream(stream)),
        ["STREAM", "UPDATE", stream] => return Some(Endpoint::UpdateStream(stream)),
        ["STREAM", "DELETE", stream] => return Some(Endpoint::DeleteStream(stream)),
        ["STREAM", "MSG", "GET", stream] => return Some(Endpoint::Get(stream)),
        ["STREAM", "INFO", stream] => (stream, StreamOperation::Info),
        ["STREAM", "PURGE", stream] => (stream, StreamOperation::Purge),
        ["STREAM", "MSG", "DELETE", stream] => (stream, StreamOperation::DeleteMessage),
        ["CONSUMER", "NAMES", stream] => (stream, StreamOperation::ConsumerNames),
        ["CONSUMER", "LIST", stream] => (stream, StreamOperation::ConsumerList),
        ["CONSUMER", "DURABLE", "CREATE", stream, name] => (
            stream,
            StreamOperation::PutConsumer(Some(name.into()), None),
        ),
        ["CONSUMER", "INFO", stream, name] => (stream, StreamOperation::ConsumerInfo(name.into())),
        ["CONSUMER", "DELETE", stream, name] => {
            (stream, StreamOperation::DeleteConsumer(name.into()))
        }
        ["CONSUMER", "PAUSE", stream, name] => {
            (stream, StreamOperation::PauseConsumer(name.into()))
        }
        ["CONSUMER", "RESET", stream, name] => {
            (stream, StreamOperation::ResetConsumer(name.into()))
        }
        _ => return None,
    };
    Some(Endpoint::Stream(stream, operation))
}

/// The first token, and the others if there are any.
fn split_first(text: &str) -> (&str, Option<&str>) {
    text.split_once('.')
        .map_or((text, None), |(first, rest)| (first, Some(rest)))
}

impl StreamOperation {
    /// Whether a repetition after an unknown outcome leads to the same state and answer.
    #[must_use]
    pub fn may_repeat(&self) -> bool {
        !matches!(
            self,
            StreamOperation::Purge
                | StreamOperation::DeleteMessage
                | StreamOperation::DeleteConsumer(_)
                | StreamOperation::ResetConsumer(_)
        )
    }

    /// Whether it changes nothing.
    #[must_use]
    pub fn is_read(&self) -> bool {
        matches!(
            self,
            StreamOperation::Info
                | StreamOperation::ConsumerNames
                | StreamOperation::ConsumerList
                | StreamOperation::ConsumerInfo(_)
        )
    }

    /// The end of the `type` of its response.
    #[must_use]
    pub fn response_type(&self) -> &'static str {
        match self {
            StreamOperation::Info => "stream_info",
            StreamOperation::Purge => "stream_purge",
            StreamOperation::DeleteMessage => "stream_msg_delete",
            StreamOperation::ConsumerNames => "consumer_names",
            StreamOperation::ConsumerList => "consumer_list",
            StreamOperation::PutConsumer(..) => "consumer_create",
            StreamOperation::ConsumerInfo(_) => "consumer_info",
            StreamOperation::DeleteConsumer(_) => "consumer_delete",
            StreamOperation::PauseConsumer(_) => "consumer_pause",
            StreamOperation::ResetConsumer(_) => "consumer_reset",
        }
    }
}
