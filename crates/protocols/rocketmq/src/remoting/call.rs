//! One request: who makes it, its deadline, its fields, and which topics and groups it may use.
//!
//! A handler gets the name of a topic or a group only from here. A caller without the permission
//! learns nothing else about it.

use crate::agent::RocketAgent;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use broker::access::{Action, Resource};
use broker::{TopicImage, is_internal};
use gateway::{Gateway, TopicAndPartition};
use messages::UNRESOLVED_GROUP_PREFIX;
use serde::de::DeserializeOwned;

use super::client::Client;
use super::error::{Code, Result};
use super::frame::Request;
use super::limits::{GROUP_BYTES_MAX, JSON_BYTES_MAX, TOPIC_BYTES_MAX};
use crate::names::{DEAD_LETTER_PREFIX, to_broker_name};
use crate::pulling::retries::retry_topic_of;

/// What RocketMQ puts before a group to name its retry topic.
pub(crate) const RETRY_PREFIX: &str = "%RETRY%";

pub(crate) struct Call {
    pub client: Arc<Client>,
    pub agent: Arc<RocketAgent>,
    pub request: Request,
    pub deadline: Duration,
}

/// A topic that a caller may use.
pub(crate) struct AuthorizedTopic {
    /// Walser's name.
    pub name: Arc<str>,
    /// `None` if it does not exist.
    pub image: Option<Arc<TopicImage>>,
    /// Clients see a retry topic before it exists: it has one empty queue.
    pub is_retry: bool,
}

impl AuthorizedTopic {
    pub(crate) fn require_image(&self) -> Result<&Arc<TopicImage>> {
        self.image.as_ref().ok_or_else(|| {
            Code::NoTopic.with_message(format_args!("there is no topic {}", self.name))
        })
    }

    /// The number of queues (partitions) that clients see. A retry topic always has one, even
    /// before it exists.
    pub(crate) fn queue_count(&self) -> Result<usize> {
        if self.is_retry {
            Ok(1)
        } else {
            Ok(self
                .require_image()?
                .partitions
                .len()
                .min(super::limits::QUEUES_MAX))
        }
    }

    /// Converts a queue id, RocketMQ's partition index, to a topic and partition. Fails if the
    /// topic has no such queue.
    pub(crate) fn partition(&self, queue_id: i32) -> Result<TopicAndPartition> {
        let count = self.queue_count()?;
        Code::Failed.ensure(
            usize::try_from(queue_id).is_ok_and(|index| index < count),
            "the topic has no such queue",
        )?;
        Ok((self.name.clone(), queue_id))
    }

    pub(crate) fn partitions(&self) -> Result<Vec<TopicAndPartition>> {
        Ok((0..)
            .take(self.queue_count()?)
            .map(|queue| (self.name.clone(), queue))
            .collect())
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
        self.deadline.saturating_sub(self.client.registry.now())
    }

    pub(crate) fn required_field(&self, name: &str) -> Result<&str> {
        self.request
            .fields
            .get(name)
            .ok_or_else(|| Code::Illegal.with_message(format_args!("the field {name} is missing")))
    }

    /// Parses a field of the request. `None` if it is missing or empty.
    pub(crate) fn parse_optional_field<T: FromStr>(&self, name: &str) -> Result<Option<T>> {
        let value = self
            .request
            .fields
            .get(name)
            .filter(|value| !value.is_empty())
            .map(str::parse)
            .transpose();
        value.map_err(|_| Code::Illegal.with_message(format_args!("the field {name} is malformed")))
    }

    pub(crate) fn parse_field<T: FromStr>(&self, name: &str) -> Result<T> {
        self.parse_optional_field(name)?
            .ok_or_else(|| Code::Illegal.with_message(format_args!("the field {name} is missing")))
    }

    pub(crate) fn parse_json_body<T: DeserializeOwned>(&self) -> Result<T> {
        let body = &self.request.body;
        Code::Illegal.ensure_within_limit(
            body.len() <= JSON_BYTES_MAX,
            format_args!("this request can have {JSON_BYTES_MAX} bytes"),
        )?;
        serde_json::from_slice(body).map_err(|error| {
            Code::Illegal.with_message(format_args!("the body is malformed: {error}"))
        })
    }

    /// Translates a client's group name to the broker's, and checks the caller's permission for
    /// `action`.
    pub(crate) fn authorized_group(&self, client_name: &str, action: Action) -> Result<Arc<str>> {
        let name = to_broker_group_name(client_name)?;
        self.authorize(action, Resource::group(&name))?;
        Ok(name.into())
    }

    /// Looks up a topic by the client's name of it, and checks the caller's permission for
    /// `action`. The topic need not exist. For a group's retry topic, the permission on that group
    /// counts.
    pub(crate) fn authorized_topic(
        &self,
        client_name: &str,
        action: Action,
    ) -> Result<AuthorizedTopic> {
        let name = to_broker_topic_name(self.gateway(), client_name)?;
        let group = name.strip_prefix(crate::pulling::retries::RETRY_PREFIX);
        match group {
            // Consumers write their failed messages to the retry topic, so reading as the group
            // suffices.
            Some(group) if action == Action::Write => {
                self.authorize(Action::Read, Resource::group(group))?;
            }
            Some(group) => self.authorize(action, Resource::group(group))?,
            None => self.authorize(action, Resource::topic(&name))?,
        }

        let image = self.gateway().image().topic(&name).cloned();
        let is_retry = group.is_some();
        Ok(AuthorizedTopic {
            name: image
                .as_ref()
                .map_or_else(|| name.into(), |image| image.name.clone()),
            image,
            is_retry,
        })
    }

    /// Resolves the request's fields `topic` and `queueId` to a partition, and checks the caller's
    /// permission for `action`.
    pub(crate) fn authorized_partition(
        &self,
        action: Action,
    ) -> Result<(AuthorizedTopic, TopicAndPartition)> {
        let topic = self.authorized_topic(self.required_field("topic")?, action)?;
        let topic_partition = topic.partition(self.parse_field("queueId")?)?;
        Ok((topic, topic_partition))
    }

    fn authorize(&self, action: Action, resource: Resource<'_>) -> Result<()> {
        Ok(self.agent.require(action, resource)?)
    }
}

/// Validates a client's group name, and translates it to the broker's. It checks no permission.
pub(crate) fn to_broker_group_name(client_name: &str) -> Result<String> {
    Code::Illegal.ensure_within_limit(
        client_name.len() <= GROUP_BYTES_MAX,
        format_args!("the name of a group has at most {GROUP_BYTES_MAX} bytes"),
    )?;
    let name =
        to_broker_name("", client_name).map_err(|reason| Code::Illegal.with_message(reason))?;
    Code::Illegal.ensure(
        !name.starts_with(UNRESOLVED_GROUP_PREFIX),
        "this name belongs to the broker",
    )?;
    Ok(name)
}

/// Validates a client's topic name, and translates it to the broker's. `%RETRY%<group>` and
/// `%DLQ%<group>` stand for a group's retry and dead-letter topics. It checks no permission.
pub(crate) fn to_broker_topic_name(gateway: &Gateway, client_name: &str) -> Result<String> {
    Code::Illegal.ensure_within_limit(
        client_name.len() <= TOPIC_BYTES_MAX,
        format_args!("the name of a topic has at most {TOPIC_BYTES_MAX} bytes"),
    )?;
    if let Some(group) = client_name.strip_prefix(RETRY_PREFIX) {
        return Ok(retry_topic_of(&to_broker_group_name(group)?));
    }

    let group = client_name.strip_prefix(DEAD_LETTER_PREFIX);
    let name = to_broker_name("", group.unwrap_or(client_name))
        .map_err(|reason| Code::Illegal.with_message(reason))?;
    let name = if group.is_some() {
        gateway.config().dead_letter_topic_of(&name)
    } else {
        name
    };
    let is_reserved = is_internal(&name) || name.starts_with(crate::pulling::retries::RETRY_PREFIX);
    Code::Illegal.ensure(!is_reserved, "this topic belongs to the broker")?;
    Ok(name)
}

/// Converts the broker's name of a topic to the one that RocketMQ clients use, with `%RETRY%` or
/// `%DLQ%` for a group's retry or dead-letter topic.
pub(crate) fn to_client_topic_name(gateway: &Gateway, name: &str) -> String {
    let prefixes = [
        (
            crate::pulling::retries::RETRY_PREFIX.to_owned(),
            RETRY_PREFIX,
        ),
        (
            gateway.config().dead_letter_topic_of(""),
            DEAD_LETTER_PREFIX,
        ),
    ];
    let prefixed = prefixes.iter().find_map(|(broker_prefix, client_prefix)| {
        // An empty dead-letter prefix would match every topic.
        if broker_prefix.is_empty() {
            return None;
        }
        Some((*client_prefix, name.strip_prefix(broker_prefix)?))
    });
    let (prefix, rest) = prefixed.unwrap_or(("", name));
    [prefix, &crate::names::to_client_name(rest)].concat()
}
