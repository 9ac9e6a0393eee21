//! Answers the requests of JetStream's API at the client's node, with the client's permissions.
//!
//! The metadata has the streams, and their leaders have everything else.

use std::sync::Arc;

use broker::TopicId;
use broker::access::{Action, Resource};
use broker::security::random_text;
use broker::streams::StreamDeclaration;
use bytes::Bytes;
use env::clock::{Deadline, sleep};
use gateway::{Error, Kind};
use serde_json::Value;
use streams::errors::{BAD_REQUEST, DENIED, STREAM_CONFIG, STREAM_NOT_FOUND, UNAVAILABLE};
use streams::{ApiError, Endpoint, StreamOperation};
use subjects::{Message, OwnedMessage};

use crate::agent::NatsAgent;
use crate::driver::jetstream::requests::{Manage, Managed, response_body};
use crate::driver::signal::Identity;
use crate::driver::sink::DeliveryBatch;
use crate::limits::{API_RETRY_PAUSE, API_TIMEOUT};

pub(super) type ApiResult<T> = Result<T, ApiError>;

/// One request of a client.
pub(super) struct ApiRequest {
    pub agent: NatsAgent,
    pub identity: Arc<Identity>,
    pub message: OwnedMessage,
}

/// Converts an error of the gateway.
pub(super) fn to_api_error(error: Error) -> ApiError {
    match error.kind {
        Kind::Denied => DENIED.because(error),
        Kind::NoTopic | Kind::NotFound => STREAM_NOT_FOUND.error(),
        Kind::Invalid | Kind::Conflict => STREAM_CONFIG.because(error),
        _ => UNAVAILABLE.with_detail(error),
    }
}

impl ApiRequest {
    /// Carries out the request, and sends its answer.
    pub async fn answer(self) {
        let Some(endpoint) = Endpoint::parse(&self.message.subject) else {
            return;
        };
        let (kind, outcome) = match endpoint {
            Endpoint::DirectGet(stream, subject) => {
                return self.answer_direct_get(stream, subject).await;
            }
            Endpoint::Get(stream) => ("stream_msg_get", self.get(stream).await),
            Endpoint::Stream(stream, operation) => {
                let kind = operation.response_type();
                match Box::pin(self.manage_stream(stream, operation))
                    .await
                    .transpose()
                {
                    Some(outcome) => (kind, outcome),
                    None => return,
                }
            }
            Endpoint::AccountInfo => ("account_info", Box::pin(self.account_info()).await),
            Endpoint::StreamNames => ("stream_names", self.stream_names()),
            Endpoint::StreamList => ("stream_list", Box::pin(self.stream_list()).await),
            Endpoint::CreateStream(name) => {
                ("stream_create", Box::pin(self.create_stream(name)).await)
            }
            Endpoint::UpdateStream(name) => {
                ("stream_update", Box::pin(self.update_stream(name)).await)
            }
            Endpoint::DeleteStream(name) => {
                ("stream_delete", Box::pin(self.delete_stream(name)).await)
            }
            Endpoint::Consumer(..) | Endpoint::Unsupported => {
                let subject = &self.message.subject;
                (
                    "system",
                    Err(BAD_REQUEST.because(format_args!("Walser does not support {subject}"))),
                )
            }
        };
        self.reply(&[], response_body(kind, outcome).as_bytes());
    }

    pub(super) fn reply(&self, headers: &[u8], payload: &[u8]) {
        let reply = Message {
            subject: &self.message.reply,
            reply: "",
            headers,
            payload,
        };
        self.agent
            .router
            .send_broker_reply(reply, &mut DeliveryBatch::default());
    }

    /// Whether the ACLs allow an action on the subjects of a filter. `topic` stores them, or is
    /// empty.
    pub(super) fn permits(&self, action: Action, filter: &str, topic: &str) -> bool {
        let Identity { principal, address } = &*self.identity;
        self.agent.gateway().guard().permits_nats_subject(
            (principal, *address),
            action,
            (filter, topic),
        )
    }

    /// Whether the client may know a stream: it may describe its topic, or read or write one of its
    /// subjects.
    pub(super) fn may_see(&self, name: &str, stream: &StreamDeclaration) -> bool {
        let may_use = |subject: &String| {
            self.permits(Action::Read, subject, name) || self.permits(Action::Write, subject, name)
        };
        self.agent
            .is_allowed(Action::Describe, Resource::topic(name))
            || stream.subjects.iter().any(may_use)
    }

    /// A stream that the client may know.
    pub(super) fn visible_stream(&self, name: &str) -> ApiResult<Arc<StreamDeclaration>> {
        let image = self.agent.gateway().image();
        let stream = image
            .streams()
            .get(name)
            .ok_or_else(|| STREAM_NOT_FOUND.error())?;
        if !self.may_see(name, stream) {
            self.agent
                .require(Action::Describe, Resource::topic(name))
                .map_err(to_api_error)?;
        }
        Ok(stream.clone())
    }

    /// Returns `None` if the stream's leader has answered the client.
    async fn manage_stream(
        &self,
        name: &str,
        operation: StreamOperation,
    ) -> ApiResult<Option<Value>> {
        let topic = self.visible_stream(name)?.topic;
        let audited_as = match operation {
            StreamOperation::Purge => "PurgeStream",
            StreamOperation::DeleteMessage => "DeleteStreamMessage",
            _ => {
                return self
                    .call_leader(name, topic, operation, self.message.payload.clone())
                    .await;
            }
        };

        self.agent
            .require(Action::Delete, Resource::topic(name))
            .map_err(to_api_error)?;
        let outcome = self
            .call_leader(name, topic, operation, self.message.payload.clone())
            .await;
        let result = outcome
            .as_ref()
            .map(drop)
            .map_err(|error| Kind::Failed.error(error));
        let _ = self
            .agent
            .audit(audited_as, &format!("stream {name}"), result);
        outcome
    }

    /// The description of a stream.
    pub(super) async fn stream_info(&self, name: &str, topic: TopicId) -> ApiResult<Value> {
        let info = self
            .call_leader(name, topic, StreamOperation::Info, Bytes::new())
            .await?;
        Ok(info.unwrap_or_default())
    }

    /// Sends an operation to the leader of a stream, and follows a failover as far as that
    /// repeats no effect.
    async fn call_leader(
        &self,
        name: &str,
        topic: TopicId,
        operation: StreamOperation,
        body: Bytes,
    ) -> ApiResult<Option<Value>> {
        let request = Manage {
            topic,
            operation,
            body,
            identity: self.identity.clone(),
            random_name: random_text(self.agent.gateway().env())[..16].to_owned(),
            reply: self.message.reply.clone(),
        };
        let link = &self.agent.router.internal_client.router;
        let partition = (name.into(), 0);
        let deadlines = link.deadlines_after(API_TIMEOUT);
        let end = Deadline::after(API_TIMEOUT);
        loop {
            match link
                .call_leader(&partition, &request, deadlines)
                .await
                .map_err(to_api_error)?
            {
                Managed::Replied => return Ok(None),
                Managed::Answer(answer) => return Ok(serde_json::from_str(&answer?).ok()),
                Managed::NotHosted if end.has_passed() => return Err(UNAVAILABLE.error()),
                Managed::NotHosted => sleep(API_RETRY_PAUSE).await,
            }
            STREAM_NOT_FOUND.ensure(self.agent.gateway().image().topic_by_id(topic).is_some())?;
        }
    }
}
