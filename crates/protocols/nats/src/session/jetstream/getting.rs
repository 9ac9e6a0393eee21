//! Reads single messages of a stream. A key-value store reads its keys this way.

use base64::prelude::{BASE64_STANDARD, Engine};
use broker::access::{Action, Resource};
use serde_json::{Value, json};
use streams::errors::{DENIED, MESSAGE_NOT_FOUND, STREAM_NOT_FOUND};
use streams::{GetRequest, format_time, status};
use subjects::headers::{HeaderBlockBuilder, NO_RESPONDERS};

use super::request::{ApiRequest, ApiResult, to_api_error};
use crate::driver::jetstream::requests::{Get, GetOutcome, StoredMessage};
use crate::limits::API_TIMEOUT;

/// The headers that say where a direct get has found its message.
const ORIGIN_HEADERS: [&str; 4] = [
    "Nats-Stream",
    "Nats-Subject",
    "Nats-Sequence",
    "Nats-Time-Stamp",
];

impl ApiRequest {
    pub(super) async fn get(&self, name: &str) -> ApiResult<Value> {
        let request = GetRequest::parse(&self.message.payload)?;
        let GetOutcome::Found(found) = self.find(name, request, false).await? else {
            return Err(MESSAGE_NOT_FOUND.error());
        };

        let mut message = json!({"subject": found.subject, "seq": found.sequence, "time": format_time(found.time_ms)});
        for (field, bytes) in [("hdrs", &found.headers), ("data", &found.payload)] {
            if !bytes.is_empty() {
                message[field] = BASE64_STANDARD.encode(bytes).into();
            }
        }
        Ok(json!({"message": message}))
    }

    /// Answers with the message itself, or with a status.
    pub(super) async fn answer_direct_get(&self, name: &str, subject: Option<&str>) {
        let request = match (subject, &self.message.payload[..]) {
            (Some(subject), []) => GetRequest::Last(subject.to_owned()),
            (None, [] | b"{}") => return self.reply(&status("408 Empty Request", &[]), &[]),
            (Some(_), _) => return self.reply(&status("408 Bad Request", &[]), &[]),
            (None, body) => match GetRequest::parse(body) {
                Ok(request) => request,
                Err(error) => {
                    return self
                        .reply(&status(format_args!("408 Bad Request - {error}"), &[]), &[]);
                }
            },
        };

        match self.find(name, request, true).await {
            Ok(GetOutcome::Found(found)) => {
                self.reply(&direct_headers(name, &found), &found.payload);
            }
            Ok(GetOutcome::Missing) => self.reply(&status("404 Message Not Found", &[]), &[]),
            Ok(GetOutcome::NotServed) => self.reply(NO_RESPONDERS, &[]),
            Err(error) if error == STREAM_NOT_FOUND.error() => self.reply(NO_RESPONDERS, &[]),
            Err(error) => self.reply(&status(format_args!("{} {error}", error.code), &[]), &[]),
        }
    }

    /// Asks the stream's leader. Only the answer shows which subject the client has to be able to
    /// read.
    async fn find(
        &self,
        name: &str,
        request: GetRequest,
        is_direct: bool,
    ) -> ApiResult<GetOutcome> {
        let get = Get {
            topic: self.visible_stream(name)?.topic,
            request,
            is_direct,
        };
        let link = &self.agent.router.internal_client.router;
        let partition = (name.into(), 0);
        let outcome = link
            .call_leader(&partition, &get, link.deadlines_after(API_TIMEOUT))
            .await;
        let outcome = outcome.map_err(to_api_error)?;

        if let GetOutcome::Found(found) = &outcome
            && !self.permits(Action::Read, &found.subject, name)
        {
            // This audits the denial, unless an ACL on the subject is its cause.
            self.agent
                .require(Action::Read, Resource::topic(name))
                .map_err(to_api_error)?;
            return Err(DENIED.error());
        }
        Ok(outcome)
    }
}

/// The headers of a message with its origin. Those that its publisher has set under these names go.
fn direct_headers(stream: &str, message: &StoredMessage) -> Vec<u8> {
    let is_own = |name: &[u8]| {
        !ORIGIN_HEADERS
            .iter()
            .any(|origin| origin.as_bytes().eq_ignore_ascii_case(name))
    };
    let sequence = message.sequence.to_string();
    let time = format_time(message.time_ms);
    let origin = ORIGIN_HEADERS
        .into_iter()
        .zip([stream, &message.subject, &sequence, &time]);
    let own = HeaderBlockBuilder::default().with_matching(&message.headers, is_own);
    origin
        .fold(own, |block, (name, value)| block.with(name, value))
        .finish()
}
