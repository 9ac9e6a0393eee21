//! What operators see of the topology and of queues, and the requests of the command line for that.

pub mod accounts;
pub mod activity;
mod consuming;
pub mod definitions;
mod export;
pub mod import;
mod letter_queues;
pub(crate) mod parameters;
pub mod policies;
pub mod publishing;
pub mod request;
#[cfg(feature = "http")]
pub(crate) mod routes;

use self::letter_queues::Content;
use crate::agent::AmqpAgent;
use broker::TopicImage;
use broker::queues::SHARE_STATE_TOPIC;
use dead_letters::Consumed;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use broker::access::{Action, Resource};
use broker::topology::{Name, Queue, Target, TopologyRequest};
use env::clock::timeout;
use futures_util::{StreamExt, stream};
use gateway::Result;
use serde::{Deserialize, Serialize};

use self::definitions::{BindingDefinition, ExchangeDefinition, QueueDefinition};
use crate::driver::rpc::{Depth, QueueRequest};
use crate::naming::topic_of;
use crate::permissions::Protected;
use crate::session::connection::HostConnection;

/// The most queues in one answer. It also bounds how many queues are counted concurrently.
pub const LISTED_MAX: usize = 500;
/// How long a list waits for the leader of a queue.
const COUNT_WAIT: Duration = Duration::from_secs(3);

/// A queue with its current state.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "http", derive(schemars::JsonSchema))]
pub struct QueueView {
    /// The queue as it was declared.
    pub definition: QueueDefinition,
    /// Whether the queue is exclusive to one connection.
    pub is_exclusive: bool,
    /// The topic that stores the queue's messages.
    pub topic: String,
    /// Whether the topic was created for the queue, and is deleted with the queue.
    pub owns_topic: bool,
    /// The name of the policy that applies to the queue.
    #[serde(default)]
    pub policy: Option<String>,
    /// Null if the queue's leader does not respond.
    pub depth: Option<Depth>,
}

/// Parses a virtual host's default queue type, and returns whether it is `quorum`.
pub(crate) fn is_quorum(default_type: &str) -> Result<bool> {
    let is_known = ["classic", "quorum", "undefined"].contains(&default_type);
    gateway::Kind::Invalid.unless(is_known, "the default type of queues is classic or quorum")?;
    Ok(default_type == "quorum")
}

pub(crate) fn type_name(is_quorum: bool) -> &'static str {
    if is_quorum { "quorum" } else { "classic" }
}

/// The lists leave out the virtual hosts, exchanges, bindings and queues that the caller may not describe.
impl AmqpAgent {
    /// Opens a connection to a virtual host for an operator's request.
    pub(crate) fn operate(&self, host: &str) -> Result<HostConnection> {
        let is_operator = true;
        self.clone().connect_as(host, is_operator)
    }

    pub(crate) fn sees_queue(&self, host: &str, name: &str) -> bool {
        self.may_use(Action::Describe, &Protected::queue(host, name))
    }

    pub(crate) fn sees_exchange(&self, host: &str, name: &str) -> bool {
        self.may_use(Action::Describe, &Protected::exchange(host, name))
    }

    pub(crate) fn require_host(&self, host: Option<&str>) -> Result<()> {
        let exists = host.is_none_or(|it| self.gateway().image().topology().has_host(it));
        gateway::Kind::NotFound
            .unless(exists, format_args!("vhost {} not found", host.unwrap_or_default()))
    }

    /// The virtual hosts.
    #[must_use]
    pub fn hosts(&self) -> Vec<Arc<str>> {
        let image = self.gateway().image();
        let sees_all = self.may(Action::Describe, Resource::CLUSTER);
        image
            .topology()
            .hosts()
            .filter(|it| sees_all || self.sees_exchange(it, ""))
            .cloned()
            .collect()
    }

    /// Adds a virtual host. Returns whether it is new.
    pub async fn add_host(&self, host: &str) -> Result<bool> {
        if self.gateway().image().topology().has_host(host) {
            return Ok(false);
        }
        self.require(Action::Alter, Resource::CLUSTER)?;
        self.audit(
            "AddVirtualHost",
            host,
            self.routing.change_topology(TopologyRequest::AddHost(host.into())).await,
        )
    }

    /// Sets the type of a virtual host's new queues that name none. Returns whether that is a change.
    pub async fn set_default_type(&self, host: &str, kind: &str) -> Result<bool> {
        self.require(Action::Alter, Resource::CLUSTER)?;
        let requested = TopologyRequest::SetQuorumDefault(host.into(), is_quorum(kind)?);
        if !self.gateway().image().topology().is_changed_by(&requested)? {
            return Ok(false);
        }
        self.audit(
            "SetDefaultQueueType",
            &format!("{host}: {kind}"),
            self.routing.change_topology(requested).await,
        )
    }

    /// Deletes a virtual host that has no queues, with its exchanges.
    pub async fn delete_host(&self, host: &str) -> Result<bool> {
        self.require(Action::Alter, Resource::CLUSTER)?;
        self.require_host(Some(host))?;
        self.audit(
            "DeleteVirtualHost",
            host,
            self.routing.change_topology(TopologyRequest::DeleteHost(host.into())).await,
        )
    }

    /// The exchanges of a virtual host, or of all.
    pub fn exchanges(&self, host: Option<&str>) -> Result<Vec<ExchangeDefinition>> {
        self.require_host(host)?;
        let image = self.gateway().image();
        let is_shown = |it: &Name| {
            host.is_none_or(|host| *it.host == *host) && self.sees_exchange(&it.host, &it.local)
        };
        Ok(image
            .topology()
            .exchanges()
            .filter(|it| is_shown(&it.name))
            .map(|it| (&**it).into())
            .collect())
    }

    /// The bindings of a virtual host, or of all.
    pub fn bindings(&self, host: Option<&str>) -> Result<Vec<BindingDefinition>> {
        self.require_host(host)?;
        let image = self.gateway().image();
        let bindings = image
            .topology()
            .bindings()
            .filter(|it| host.is_none_or(|host| *it.source.host == *host));
        let shown = bindings.filter(|it| {
            self.sees_exchange(&it.source.host, &it.source.local)
                && match &it.target {
                    Target::Queue(name) => self.sees_queue(&it.source.host, name),
                    Target::Exchange(name) => self.sees_exchange(&it.source.host, name),
                }
        });
        Ok(shown.map(|it| (&**it).into()).collect())
    }

    /// Lists up to `count` queues whose names begin with `prefix`. `after` is the cursor: a virtual host and a queue name, which are
    /// exclusive.
    pub async fn queues(
        &self,
        host: Option<&str>,
        prefix: &str,
        after: (&str, &str),
        count: usize,
    ) -> Result<Vec<QueueView>> {
        self.require_host(host)?;
        let is_shown = |Name { host: its, local }: &Name| {
            host.is_none_or(|host| **its == *host)
                && local.starts_with(prefix)
                && (&**its, &**local) > after
                && self.sees_queue(its, local)
        };

        let image = self.gateway().image();
        let shown = image
            .topology()
            .queues()
            .filter(|it| is_shown(&it.declared.name))
            .take(count.min(LISTED_MAX + 1));
        let viewing: Vec<_> = shown.map(|it| self.view(it.clone())).collect();
        Ok(stream::iter(viewing).buffered(LISTED_MAX + 1).collect().await)
    }

    /// One queue.
    pub async fn queue(&self, host: &str, name: &str) -> Result<QueueView> {
        let queue = self.operate(host)?.queue(name, Action::Describe)?;
        Ok(self.view(queue).await)
    }

    /// Describes a queue. Its depth is `None` if its leaders do not answer within `COUNT_WAIT`.
    pub(crate) async fn view(&self, queue: Arc<Queue>) -> QueueView {
        let depth =
            timeout(COUNT_WAIT, self.routing.depth(&queue, QueueRequest::Count { is_use: false }))
                .await;
        let declared = &queue.declared;
        QueueView {
            definition: declared.into(),
            is_exclusive: declared.owner.is_some(),
            topic: topic_of(&declared.name.host, &declared.name.local),
            owns_topic: queue.owns_topic,
            policy: queue.policy.as_ref().map(|it| it.name.local.to_string()),
            depth: depth.and_then(Result::ok),
        }
    }

    /// Drops the messages of a queue that wait for a consumer. Returns their number.
    pub async fn purge_queue(&self, host: &str, name: &str) -> Result<i64> {
        self.operate(host)?.purge(name).await
    }

    /// Deletes a queue. Returns how many messages waited in it.
    pub async fn delete_queue(&self, host: &str, name: &str) -> Result<i64> {
        let connection = self.operate(host)?;
        connection.queue(name, Action::Delete)?;
        let if_unused = false;
        let if_empty = false;
        connection.delete_queue(name, if_unused, if_empty).await
    }

    /// Deletes an exchange with its bindings.
    pub async fn delete_exchange(&self, host: &str, name: &str) -> Result<()> {
        let connection = self.operate(host)?;
        connection.exchange(name, Action::Delete)?;
        connection.delete_exchange(name, false).await
    }

    /// Returns the offsets that the queue on `topic` has finished with. They are empty if the topic has no queue. The gateway has already
    /// checked the caller's permission.
    pub(crate) async fn finished_offsets(self, topic: Arc<TopicImage>) -> Result<Consumed> {
        let holds =
            |content| self.dead_letter_targets(|other| other == content).contains(&*topic.name);
        let mut consumed =
            Consumed { offsets: Vec::new(), includes_expired: holds(Content::Delayed) };
        if holds(Content::Retried) {
            let partitions = (0..).take(topic.partitions.len());
            consumed.offsets.extend(partitions.map(|partition| (partition, 0..i64::MAX)));
            return Ok(consumed);
        }

        let queue = self.gateway().image().topology().queue_of(topic.id).cloned();
        // A queue on the dead-letter topic of a consumer group only reads that topic, so its progress does not count.
        let queue = queue.filter(|it| {
            it.owns_topic || self.topics_with_any_dead_letters().contains(&*topic.name)
        });

        // Without the internal topic for the state of queues, no queue has stored any progress.
        let Some(queue) = queue else { return Ok(consumed) };
        if self.gateway().topic(SHARE_STATE_TOPIC).is_err() {
            return Ok(consumed);
        }

        self.routing.open(&queue).await?;
        for partition in (0..).take(topic.partitions.len()) {
            let done = self.routing.remote.drivers.queues.done_offsets(&queue, partition).await?;
            consumed.offsets.extend(done.into_iter().map(|it| (partition, it.start.0..it.end.0)));
        }
        Ok(consumed)
    }

    /// The topics of the queues whose dead letters an operator can redrive.
    #[must_use]
    pub fn topics_of_dead_letters(&self) -> BTreeSet<String> {
        self.dead_letter_targets(|content| matches!(content, Content::Expired | Content::Failed))
    }

    /// Like [`AmqpAgent::topics_of_dead_letters`], with the queues where dead letters can lie among delayed messages.
    pub(crate) fn topics_with_any_dead_letters(&self) -> BTreeSet<String> {
        self.dead_letter_targets(|content| content != Content::Retried)
    }

    /// The topics of the queues whose dead letters count as open.
    pub(crate) fn topics_of_failures(&self) -> BTreeSet<String> {
        self.dead_letter_targets(|content| content == Content::Failed)
    }

    /// The topics of the queues behind dead-letter exchanges that have the wanted content, as far as the caller may describe them.
    fn dead_letter_targets(&self, is_wanted: impl Fn(Content) -> bool) -> BTreeSet<String> {
        let image = self.gateway().image();
        let targets = letter_queues::classify(image.topology()).into_iter();
        let shown = targets
            .filter(|((host, name), content)| is_wanted(*content) && self.sees_queue(host, name));
        shown.map(|((host, name), _)| topic_of(host, name)).collect()
    }
}
