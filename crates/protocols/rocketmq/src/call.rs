//! One call: who makes it, its deadline, and which topics and groups it may use.
//!
//! A handler gets the name of a topic or a group only from here. A caller without the permission
//! learns nothing else about it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use broker::access::{Action, Resource};
use broker::{TopicImage, is_internal};
use bytes::Bytes;
use gateway::Agent;
use hyper::HeaderMap;
use messages::UNRESOLVED_GROUP_PREFIX;
use prost::Message;

use crate::agent::RocketAgent;
use crate::limits::{CALL_TIME_MAX, ID_BYTES_MAX};
use crate::names::{DEAD_LETTER_PREFIX, to_broker_name};
use crate::peer::GrpcConnection;
use crate::proto::Name;
use crate::shared::GrpcServerState;
use crate::status::{Code, Result};

/// A call ends up to this much before the client's deadline, so that the response still arrives.
const DEADLINE_MARGIN_MAX: Duration = Duration::from_millis(500);

pub(crate) struct Call {
    pub server: Arc<GrpcServerState>,
    pub agent: RocketAgent,
    headers: HeaderMap,
    deadline: Duration,
}

/// The value of a header, or an empty string if it is missing.
pub(crate) fn header<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers
        .get(name)
        .and_then(|value| str::from_utf8(value.as_bytes()).ok())
        .unwrap_or_default()
}

impl Call {
    /// Authenticates a gRPC call, and reads its deadline and client id from the headers.
    pub(crate) async fn begin(connection: &GrpcConnection, headers: HeaderMap) -> Result<Call> {
        let timeout = parse_timeout(header(&headers, "grpc-timeout"))
            .unwrap_or(CALL_TIME_MAX)
            .min(CALL_TIME_MAX);
        // Finish a little early, so that the response reaches the client before its own deadline.
        let deadline = connection.server.now() + timeout - DEADLINE_MARGIN_MAX.min(timeout / 10);

        let caller = connection.authenticate(&headers).await?;
        let client_id = header(&headers, "x-mq-client-id");
        Code::NoClientId.ensure(
            (1..=ID_BYTES_MAX).contains(&client_id.len()),
            "x-mq-client-id is missing or too long",
        )?;

        let agent = RocketAgent::new(Agent::new(
            connection.server.gateway.clone(),
            caller,
            client_id.into(),
        ));
        let call = Call {
            agent,
            server: connection.server.clone(),
            headers,
            deadline,
        };
        // The first valid call removes the connection from the count of unauthenticated
        // connections.
        if !connection.is_active.swap(true, Ordering::Relaxed) {
            connection.unauthenticated_slot.lock().take();
        }
        Ok(call)
    }

    pub(crate) fn client_id(&self) -> &str {
        header(&self.headers, "x-mq-client-id")
    }

    /// Whether the client's push consumer processes a batch in order. Go's continues past a failed
    /// message, and Node's hardly waits before a retry. So the broker enforces the order for all
    /// clients that are not known to do it.
    pub(crate) fn client_preserves_order(&self) -> bool {
        matches!(header(&self.headers, "x-mq-language"), "JAVA" | "PYTHON")
    }

    /// Whether the client understands a retry policy with a list of delays. The Node.js client,
    /// which calls itself HTTP, ignores one, and its lite consumer would then dead-letter a message
    /// after one failure.
    pub(crate) fn client_supports_delay_list(&self) -> bool {
        header(&self.headers, "x-mq-language") != "HTTP"
    }

    pub(crate) fn time_left(&self) -> Duration {
        self.deadline.saturating_sub(self.server.now())
    }

    /// Fails with `Forbidden` unless the ACLs allow `action` on `resource`. `name` is the
    /// resource's name for the error message.
    pub(crate) fn authorize(
        &self,
        action: Action,
        resource: Resource<'_>,
        name: &str,
    ) -> Result<()> {
        let user = self.agent.caller().principal();
        let forbidden = |_| {
            Code::Forbidden.with_message(format_args!(
                "{user} lacks the permission {action:?} on {name}"
            ))
        };
        self.agent.require(action, resource).map_err(forbidden)
    }

    /// Translates a client's topic name to the broker's, and checks the caller's permission for
    /// `action`. `%DLQ%<group>` stands for the group's dead-letter topic. The topic need not exist.
    pub(crate) fn authorized_topic_name(&self, requested: &Name, action: Action) -> Result<String> {
        let name = match requested.name.strip_prefix(DEAD_LETTER_PREFIX) {
            Some(group) => {
                let config = self.server.gateway.config();
                config.dead_letter_topic_of(&self.to_broker_name(
                    requested,
                    group,
                    Code::BadTopic,
                )?)
            }
            None => self.to_broker_name(requested, &requested.name, Code::BadTopic)?,
        };
        Code::BadTopic.ensure(!is_internal(&name), "this topic belongs to the broker")?;
        self.authorize(action, Resource::topic(&name), &name)?;
        Ok(name)
    }

    pub(crate) fn authorized_topic(
        &self,
        requested: &Name,
        action: Action,
    ) -> Result<Arc<TopicImage>> {
        self.server
            .topic(&self.authorized_topic_name(requested, action)?)
    }

    /// Translates a client's group name to the broker's, and checks that the caller may consume as
    /// that group.
    pub(crate) fn authorized_group(&self, requested: &Name) -> Result<Arc<str>> {
        let name = self.to_broker_name(requested, &requested.name, Code::BadGroup)?;
        Code::BadGroup.ensure(
            !name.starts_with(UNRESOLVED_GROUP_PREFIX),
            "this name belongs to the broker",
        )?;
        self.authorize(Action::Read, Resource::group(&name), &name)?;
        Ok(name.into())
    }

    /// Converts a topic or group `name` to the broker's form. Its namespace is that of `resource`,
    /// or else that of the call's header. Fails with `code` if the name is invalid.
    fn to_broker_name(&self, resource: &Name, name: &str, code: Code) -> Result<String> {
        let namespace = if resource.namespace.is_empty() {
            header(&self.headers, "x-mq-namespace")
        } else {
            &resource.namespace
        };
        to_broker_name(namespace, name).map_err(|reason| code.with_message(reason))
    }
}

/// Parses the header `grpc-timeout`.
fn parse_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit = match unit {
        "n" => Duration::from_nanos(1),
        "u" => Duration::from_micros(1),
        "m" => Duration::from_millis(1),
        "S" => Duration::from_secs(1),
        // Minutes and hours are beyond the limit anyway.
        _ => return None,
    };
    unit.checked_mul(digits.parse().ok()?)
}

pub(crate) fn decode<M: Message + Default>(bytes: Bytes) -> Result<M> {
    M::decode(bytes).map_err(|error| Code::BadRequest.with_message(error))
}
