//! One call: who makes it, its deadline, and which topics and groups it may use.
//!
//! A handler gets the name of a topic or a group only from here. A caller without the permission learns nothing else about it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use broker::access::{Action, Resource};
use broker::{TopicImage, is_internal};
use bytes::Bytes;
use gateway::Agent;
use hyper::HeaderMap;
use messages::UNRESOLVED;
use prost::Message;

use crate::agent::RocketAgent;
use crate::limits::{CALL_TIME_MAX, ID_BYTES_MAX};
use crate::names::{DEAD_LETTER_PREFIX, translate};
use crate::peer::Peer;
use crate::proto::Name;
use crate::shared::Shared;
use crate::status::{Code, Result};

/// A call ends this much before its deadline, so that the answer still arrives.
const MARGIN_MAX: Duration = Duration::from_millis(500);

pub(crate) struct Call {
    pub shared: Arc<Shared>,
    pub agent: RocketAgent,
    headers: HeaderMap,
    until: Duration,
}

/// The value of a header, or an empty string if it is missing.
pub(crate) fn header<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| str::from_utf8(value.as_bytes()).ok()).unwrap_or_default()
}

impl Call {
    /// Authenticates a call, and reads its deadline and client id from the headers.
    pub(crate) async fn begin(peer: &Peer, headers: HeaderMap) -> Result<Call> {
        let time = parse_timeout(header(&headers, "grpc-timeout"))
            .unwrap_or(CALL_TIME_MAX)
            .min(CALL_TIME_MAX);
        let until = peer.shared.now() + time - MARGIN_MAX.min(time / 10);

        let caller = peer.identify(&headers).await?;
        let client = header(&headers, "x-mq-client-id");
        Code::NoClientId.unless(
            (1..=ID_BYTES_MAX).contains(&client.len()),
            "x-mq-client-id is missing or too long",
        )?;

        let agent =
            RocketAgent::new(Agent::new(peer.shared.gateway.clone(), caller, client.into()));
        let call = Call { agent, shared: peer.shared.clone(), headers, until };
        if !peer.is_active.swap(true, Ordering::Relaxed) {
            peer.stranger.lock().take();
        }
        Ok(call)
    }

    pub(crate) fn client(&self) -> &str {
        header(&self.headers, "x-mq-client-id")
    }

    /// Whether the caller's push consumer can process a batch in order. Go's goes on past a failed message, and
    /// Node's hardly waits before a retry. So the broker keeps the order for all that are not known to do it.
    pub(crate) fn keeps_order(&self) -> bool {
        matches!(header(&self.headers, "x-mq-language"), "JAVA" | "PYTHON")
    }

    /// Whether the client understands a retry policy with a list of delays. The Node.js client, which calls itself HTTP, ignores one, and
    /// its lite consumer would then dead-letter a message after one failure.
    pub(crate) fn reads_listed_delays(&self) -> bool {
        header(&self.headers, "x-mq-language") != "HTTP"
    }

    pub(crate) fn time_left(&self) -> Duration {
        self.until.saturating_sub(self.shared.now())
    }

    pub(crate) fn require(&self, action: Action, resource: Resource<'_>, name: &str) -> Result<()> {
        let user = self.agent.caller().principal();
        let refusal = |_| {
            Code::Forbidden
                .because(format_args!("{user} lacks the permission {action:?} on {name}"))
        };
        self.agent.require(action, resource).map_err(refusal)
    }

    /// Translates a client's name of a topic to Walser's, and checks the caller's permission for `action`. The topic need not exist.
    pub(crate) fn topic_name(&self, asked: &Name, action: Action) -> Result<String> {
        let name = match asked.name.strip_prefix(DEAD_LETTER_PREFIX) {
            Some(group) => {
                let config = self.shared.gateway.config();
                config.dead_letter_topic_of(&self.translate(asked, group, Code::BadTopic)?)
            }
            None => self.translate(asked, &asked.name, Code::BadTopic)?,
        };
        Code::BadTopic.unless(!is_internal(&name), "this topic belongs to the broker")?;
        self.require(action, Resource::topic(&name), &name)?;
        Ok(name)
    }

    pub(crate) fn topic(&self, asked: &Name, action: Action) -> Result<Arc<TopicImage>> {
        self.shared.topic(&self.topic_name(asked, action)?)
    }

    /// Translates a client's name of a group to Walser's, and checks that the caller may consume as that group.
    pub(crate) fn group(&self, asked: &Name) -> Result<Arc<str>> {
        let name = self.translate(asked, &asked.name, Code::BadGroup)?;
        Code::BadGroup.unless(!name.starts_with(UNRESOLVED), "this name belongs to the broker")?;
        self.require(Action::Read, Resource::group(&name), &name)?;
        Ok(name.into())
    }

    /// Translates `name` within the namespace of `asked`, or else that of the call. Fails with `code` if it is invalid.
    fn translate(&self, asked: &Name, name: &str, code: Code) -> Result<String> {
        let namespace = if asked.namespace.is_empty() {
            header(&self.headers, "x-mq-namespace")
        } else {
            &asked.namespace
        };
        translate(namespace, name).map_err(|why| code.because(why))
    }
}

/// Parses the header `grpc-timeout`.
fn parse_timeout(text: &str) -> Option<Duration> {
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit = match unit {
        "n" => Duration::from_nanos(1),
        "u" => Duration::from_micros(1),
        "m" => Duration::from_millis(1),
        "S" => Duration::from_secs(1),
        // Minutes and hours are beyond the limit anyway.
        _ => return None,
    };
    unit.checked_mul(number.parse().ok()?)
}

pub(crate) fn decode<M: Message + Default>(bytes: Bytes) -> Result<M> {
    M::decode(bytes).map_err(|error| Code::BadRequest.because(error))
}
