//! One call: who makes it, until when, and which topics and groups it may use.
//!
//! Invariant: a handler gets the name of a topic or a group only from here, after the caller's right was checked.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use broker::access::{Action, QuotaKind, Resource};
use broker::security::Caller;
use broker::{TopicImage, check_topic_name, is_internal};
use hyper::HeaderMap;

use crate::limits::{CALL_TIME_MAX, ID_BYTES_MAX, NAME_BYTES_MAX};
use crate::listener::{Peer, Shared};
use crate::message::owner_of;
use crate::proto::Name;
use crate::status::{Code, Result};
use crate::tasks::{Done, Place, Task};

/// What RocketMQ puts before a group to name its dead-letter topic.
pub(crate) const DEAD_LETTER_PREFIX: &str = "%DLQ%";

/// With a topic behind it, this stands for the group whose dead letters are that topic's unresolved transactions.
pub(crate) const UNRESOLVED: &str = "unresolved.";

/// A call ends this much before its deadline, so that the answer still arrives.
const MARGIN_MAX: Duration = Duration::from_millis(500);

pub(crate) struct Call {
    pub shared: Arc<Shared>,
    pub caller: Caller,
    headers: HeaderMap,
    until: Duration,
}

/// Empty if it is missing.
pub(crate) fn header<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| str::from_utf8(value.as_bytes()).ok()).unwrap_or_default()
}

impl Call {
    pub(crate) async fn begin(peer: &Peer, headers: HeaderMap) -> Result<Call> {
        let time = parse_timeout(header(&headers, "grpc-timeout"))
            .unwrap_or(CALL_TIME_MAX)
            .min(CALL_TIME_MAX);
        let until = peer.shared.now() + time - MARGIN_MAX.min(time / 10);
        let call = Call {
            caller: peer.identify(&headers).await?,
            shared: peer.shared.clone(),
            headers,
            until,
        };
        Code::NoClientId.unless(
            (1..=ID_BYTES_MAX).contains(&call.client().len()),
            "x-mq-client-id is missing or too long",
        )?;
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

    /// Node's client, which calls itself HTTP, ignores a retry policy with a list of delays. Its lite consumer would
    /// then give a message up after one failure.
    pub(crate) fn reads_listed_delays(&self) -> bool {
        header(&self.headers, "x-mq-language") != "HTTP"
    }

    pub(crate) fn time_left(&self) -> Duration {
        self.until.saturating_sub(self.shared.now())
    }

    /// Has the leader of a partition perform a task.
    pub(crate) async fn at_leader(&self, place: Place, task: Task) -> Result<Done> {
        self.shared.at_leader(&place, &task, self.time_left()).await
    }

    /// The caller, on a broker with a login.
    pub(crate) fn sender(&self) -> Option<&Caller> {
        Some(&self.caller).filter(|_| !self.shared.broker.guard().is_open())
    }

    /// Limits a task to the caller's own hidden messages. Nodes of release 4ae1dc5 do not know how.
    pub(crate) fn as_owner(&self, task: Task) -> Task {
        match self.sender().filter(|_| self.shared.broker.image().is_upgraded()) {
            Some(caller) => Task::Owned { owner: owner_of(caller), task: Box::new(task) },
            None => task,
        }
    }

    pub(crate) fn require(&self, action: Action, resource: Resource<'_>, name: &str) -> Result<()> {
        let is_allowed = self.shared.broker.guard().allows(&self.caller, action, resource);
        Code::Forbidden.unless(
            is_allowed,
            format_args!("{} lacks the right {action:?} on {name}", self.caller.principal()),
        )
    }

    /// Walser's name of a topic, which need not exist.
    pub(crate) fn topic_name(&self, asked: &Name, action: Action) -> Result<String> {
        let name = match asked.name.strip_prefix(DEAD_LETTER_PREFIX) {
            Some(group) => self.shared.broker.config().dead_letter_topic_of(&self.translate(
                asked,
                group,
                Code::BadTopic,
            )?),
            None => self.translate(asked, &asked.name, Code::BadTopic)?,
        };
        Code::BadTopic.unless(!is_internal(&name), "this topic belongs to the broker")?;
        self.require(action, Resource::topic(&name), &name)?;
        Ok(name)
    }

    pub(crate) fn topic(&self, asked: &Name, action: Action) -> Result<Arc<TopicImage>> {
        self.shared.topic(&self.topic_name(asked, action)?)
    }

    /// Walser's name of a group that the caller may read as.
    pub(crate) fn group(&self, asked: &Name) -> Result<Arc<str>> {
        let name = self.translate(asked, &asked.name, Code::BadGroup)?;
        Code::BadGroup.unless(!name.starts_with(UNRESOLVED), "this name belongs to the broker")?;
        self.require(Action::Read, Resource::group(&name), &name)?;
        Ok(name.into())
    }

    /// Counts bytes against the caller's quota. Returns how long the caller has to pause.
    pub(crate) fn charge(&self, kind: QuotaKind, bytes: usize) -> Duration {
        self.shared.broker.guard().charge(&self.caller, self.client(), kind, bytes as f64)
    }

    /// Waits until the caller is within its quota.
    pub(crate) async fn throttle(&self, kind: QuotaKind) -> Result<()> {
        let pause = self.charge(kind, 0);
        if !pause.is_zero() {
            Code::Busy
                .unless(pause < self.time_left() / 2, "the quota of this client is used up")?;
            env::clock::sleep(pause).await;
        }
        Ok(())
    }

    /// RocketMQ's clients refuse a dot, and Kafka refuses a percent sign. So one stands for the other.
    fn translate(&self, asked: &Name, name: &str, code: Code) -> Result<String> {
        let namespace = if asked.namespace.is_empty() {
            header(&self.headers, "x-mq-namespace")
        } else {
            &asked.namespace
        };
        code.unless(
            !name.is_empty() && namespace.len() + name.len() <= NAME_BYTES_MAX,
            format_args!("a name has 1 to {NAME_BYTES_MAX} characters"),
        )?;
        let name = [namespace, if namespace.is_empty() { "" } else { "." }, name]
            .concat()
            .replace('%', ".");
        check_topic_name(&name).map_err(|refusal| code.because(refusal))?;
        Ok(name)
    }
}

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
