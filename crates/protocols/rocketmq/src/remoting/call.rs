//! One request: who makes it, its deadline, its fields, and which topics and groups it may use.
//!
//! A handler gets the name of a topic or a group only from here. A caller without the permission learns nothing else about it.

use crate::agent::RocketAgent;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use broker::access::{Action, Resource};
use broker::{TopicImage, is_internal};
use gateway::{Gateway, TopicAndPartition};
use messages::UNRESOLVED;
use serde::de::DeserializeOwned;

use super::client::Client;
use super::frame::Request;
use super::limits::{GROUP_BYTES_MAX, JSON_BYTES_MAX, TOPIC_BYTES_MAX};
use super::refusal::{Code, Result};
use crate::names::{DEAD_LETTER_PREFIX, translate};
use crate::pulling::retries::retry_topic_of;

/// What RocketMQ puts before a group to name its retry topic.
pub(crate) const RETRY_PREFIX: &str = "%RETRY%";

pub(crate) struct Call {
    pub client: Arc<Client>,
    pub agent: Arc<RocketAgent>,
    pub request: Request,
    pub until: Duration,
}

/// A topic that a caller may use.
pub(crate) struct Topic {
    /// Walser's name.
    pub name: Arc<str>,
    /// `None` if it does not exist.
    pub image: Option<Arc<TopicImage>>,
    /// Clients see a retry topic before it exists: it has one empty queue.
    pub is_retry: bool,
}

impl Topic {
    pub(crate) fn existing(&self) -> Result<&Arc<TopicImage>> {
        self.image
            .as_ref()
            .ok_or_else(|| Code::NoTopic.because(format_args!("there is no topic {}", self.name)))
    }

    pub(crate) fn queues(&self) -> Result<usize> {
        if self.is_retry {
            Ok(1)
        } else {
            Ok(self.existing()?.partitions.len().min(super::limits::QUEUES_MAX))
        }
    }

    /// The topic's name with the partition for a queue id. Fails if the topic has no such queue.
    pub(crate) fn place(&self, queue: i32) -> Result<TopicAndPartition> {
        let count = self.queues()?;
        Code::Failed.unless(
            usize::try_from(queue).is_ok_and(|it| it < count),
            "the topic has no such queue",
        )?;
        Ok((self.name.clone(), queue))
    }

    pub(crate) fn places(&self) -> Result<Vec<TopicAndPartition>> {
        Ok((0..).take(self.queues()?).map(|queue| (self.name.clone(), queue)).collect())
    }
}

impl Call {
    /// Whether a topic has the name of a dead-letter topic.
    pub(crate) fn is_dead_letter_topic(&self, topic: &str) -> bool {
        topic.starts_with(self.gateway().config().dead_letter_topic_prefix.as_str())
    }

    pub(crate) fn gateway(&self) -> &Gateway {
        self.agent.gateway()
    }

    pub(crate) fn time_left(&self) -> Duration {
        self.until.saturating_sub(self.client.directory.now())
    }

    pub(crate) fn text(&self, name: &str) -> Result<&str> {
        self.request
            .fields
            .get(name)
            .ok_or_else(|| Code::Illegal.because(format_args!("the field {name} is missing")))
    }

    /// Parses a field of the request. `None` if it is missing or empty.
    pub(crate) fn optional<T: FromStr>(&self, name: &str) -> Result<Option<T>> {
        let value =
            self.request.fields.get(name).filter(|it| !it.is_empty()).map(str::parse).transpose();
        value.map_err(|_| Code::Illegal.because(format_args!("the field {name} is malformed")))
    }

    pub(crate) fn number<T: FromStr>(&self, name: &str) -> Result<T> {
        self.optional(name)?
            .ok_or_else(|| Code::Illegal.because(format_args!("the field {name} is missing")))
    }

    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T> {
        let body = &self.request.body;
        Code::Illegal.limit(
            body.len() <= JSON_BYTES_MAX,
            format_args!("this request can have {JSON_BYTES_MAX} bytes"),
        )?;
        serde_json::from_slice(body)
            .map_err(|error| Code::Illegal.because(format_args!("the body is malformed: {error}")))
    }

    /// Translates a client's name of a group to Walser's, and checks the caller's permission for `action`.
    pub(crate) fn group(&self, asked: &str, action: Action) -> Result<Arc<str>> {
        let name = group_name(asked)?;
        self.require(action, Resource::group(&name))?;
        Ok(name.into())
    }

    /// Looks up a topic by a client's name, and checks the caller's permission for `action`. For a retry topic, the permission on its
    /// group counts.
    pub(crate) fn topic(&self, asked: &str, action: Action) -> Result<Topic> {
        let name = topic_name(self.gateway(), asked)?;
        let group = name.strip_prefix(crate::pulling::retries::RETRY_PREFIX);
        match group {
            Some(group) if action == Action::Write => {
                self.require(Action::Read, Resource::group(group))?;
            }
            Some(group) => self.require(action, Resource::group(group))?,
            None => self.require(action, Resource::topic(&name))?,
        }

        let image = self.gateway().image().topic(&name).cloned();
        let is_retry = group.is_some();
        Ok(Topic {
            name: image.as_ref().map_or_else(|| name.into(), |it| it.name.clone()),
            image,
            is_retry,
        })
    }

    /// The queue in the fields `topic` and `queueId`.
    pub(crate) fn queue(&self, action: Action) -> Result<(Topic, TopicAndPartition)> {
        let topic = self.topic(self.text("topic")?, action)?;
        let place = topic.place(self.number("queueId")?)?;
        Ok((topic, place))
    }

    fn require(&self, action: Action, resource: Resource<'_>) -> Result<()> {
        Ok(self.agent.require(action, resource)?)
    }
}

/// Translates a client's name of a group to Walser's. It checks no permission.
pub(crate) fn group_name(asked: &str) -> Result<String> {
    Code::Illegal.limit(
        asked.len() <= GROUP_BYTES_MAX,
        format_args!("the name of a group has at most {GROUP_BYTES_MAX} bytes"),
    )?;
    let name = translate("", asked).map_err(|why| Code::Illegal.because(why))?;
    Code::Illegal.unless(!name.starts_with(UNRESOLVED), "this name belongs to the broker")?;
    Ok(name)
}

/// Translates a client's name of a topic to Walser's. It checks no permission.
pub(crate) fn topic_name(gateway: &Gateway, asked: &str) -> Result<String> {
    Code::Illegal.limit(
        asked.len() <= TOPIC_BYTES_MAX,
        format_args!("the name of a topic has at most {TOPIC_BYTES_MAX} bytes"),
    )?;
    if let Some(group) = asked.strip_prefix(RETRY_PREFIX) {
        return Ok(retry_topic_of(&group_name(group)?));
    }

    let group = asked.strip_prefix(DEAD_LETTER_PREFIX);
    let name = translate("", group.unwrap_or(asked)).map_err(|why| Code::Illegal.because(why))?;
    let name = if group.is_some() { gateway.config().dead_letter_topic_of(&name) } else { name };
    let is_own = is_internal(&name) || name.starts_with(crate::pulling::retries::RETRY_PREFIX);
    Code::Illegal.unless(!is_own, "this topic belongs to the broker")?;
    Ok(name)
}

/// How clients spell one of Walser's topics.
pub(crate) fn spelled_topic(gateway: &Gateway, name: &str) -> String {
    let prefixes = [
        (crate::pulling::retries::RETRY_PREFIX.to_owned(), RETRY_PREFIX),
        (gateway.config().dead_letter_topic_of(""), DEAD_LETTER_PREFIX),
    ];
    let special = prefixes.iter().find_map(|(ours, theirs)| {
        if ours.is_empty() {
            return None;
        }
        Some((*theirs, name.strip_prefix(ours)?))
    });
    let (prefix, rest) = special.unwrap_or(("", name));
    [prefix, &crate::names::spelled(rest)].concat()
}
