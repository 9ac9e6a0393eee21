//! What operators see of the topology and of queues, and the requests of the command line for that.

pub mod accounts;
pub mod activity;
mod consuming;
mod dead_letter_queues;
pub mod definitions;
mod export;
pub mod import;
mod operation;
pub(crate) mod parameters;
pub mod policies;
pub mod publishing;
pub mod request;
#[cfg(feature = "http")]
pub(crate) mod routes;

use self::dead_letter_queues::DeadLetterContent;
use crate::agent::AmqpAgent;
use broker::TopicImage;
use broker::queues::SHARE_STATE_TOPIC;
use dead_letters::ConsumedDeadLetters;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use broker::access::{Action, Resource};
use broker::topology::{Name, Queue, Target, Topology, TopologyRequest};
use env::clock::timeout;
use futures_util::{StreamExt, stream};
use gateway::Result;
use serde::{Deserialize, Serialize};

use self::definitions::{BindingDefinition, ExchangeDefinition, QueueDefinition};
use crate::driver::rpc::{Depth, QueueRequest};
use crate::naming::queue_topic_name;
use crate::permissions::AclTarget;
use crate::session::connection::{ConnectionKind, DeleteConditions, VhostConnection};

/// The most queues in one response. It also bounds how many queues are counted concurrently.
pub const LISTED_QUEUES_MAX: usize = 500;
/// How long a listing waits for the leader of a queue.
const QUEUE_STATS_TIMEOUT: Duration = Duration::from_secs(3);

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
pub(crate) fn parse_is_quorum(default_type: &str) -> Result<bool> {
    let is_valid = ["classic", "quorum", "undefined"].contains(&default_type);
    gateway::Kind::Invalid.ensure(is_valid, "the default type of queues is classic or quorum")?;
    Ok(default_type == "quorum")
}

/// Returns the name of the type that a virtual host gives to new queues which specify none.
pub(crate) fn default_queue_type_name(topology: &Topology, vhost: &str) -> &'static str {
    if topology.has_quorum_default(vhost) {
        "quorum"
    } else {
        "classic"
    }
}

/// The lists leave out the virtual hosts, exchanges, bindings and queues that the caller may not
/// describe.
impl AmqpAgent {
    /// Opens a connection to a virtual host for an operator's request.
    pub(crate) fn connect_as_operator(&self, vhost: &str) -> Result<VhostConnection> {
        self.clone().connect_as(vhost, ConnectionKind::Operator)
    }

    pub(crate) fn can_describe_queue(&self, vhost: &str, name: &str) -> bool {
        self.is_allowed_on(Action::Describe, &AclTarget::queue(vhost, name))
    }

    pub(crate) fn can_describe_exchange(&self, vhost: &str, name: &str) -> bool {
        self.is_allowed_on(Action::Describe, &AclTarget::exchange(vhost, name))
    }

    /// Fails if `vhost` names a virtual host that does not exist. `None` stands for all virtual
    /// hosts, and passes.
    pub(crate) fn require_vhost_exists(&self, vhost: Option<&str>) -> Result<()> {
        let exists = vhost.is_none_or(|name| self.gateway().image().topology().has_host(name));
        gateway::Kind::NotFound.ensure(
            exists,
            format_args!("vhost {} not found", vhost.unwrap_or_default()),
        )
    }

    /// Lists the virtual hosts that the caller may describe.
    #[must_use]
    pub fn list_vhosts(&self) -> Vec<Arc<str>> {
        let image = self.gateway().image();
        let can_describe_cluster = self.is_allowed(Action::Describe, Resource::CLUSTER);
        // The default exchange, whose name is empty, stands for its virtual host in ACLs.
        image
            .topology()
            .hosts()
            .filter(|name| can_describe_cluster || self.can_describe_exchange(name, ""))
            .cloned()
            .collect()
    }

    /// Adds a virtual host. Returns false if it exists already, in which case the caller needs no
    /// permission.
    pub async fn add_vhost(&self, vhost: &str) -> Result<bool> {
        if self.gateway().image().topology().has_host(vhost) {
            return Ok(false);
        }
        self.administer(TopologyRequest::AddHost(vhost.into()))
            .await
    }

    /// Sets the type that a virtual host gives to new queues which specify none. Returns whether
    /// the setting has changed.
    pub async fn set_default_queue_type(&self, vhost: &str, queue_type: &str) -> Result<bool> {
        let request = TopologyRequest::SetQuorumDefault(vhost.into(), parse_is_quorum(queue_type)?);
        self.administer(request).await
    }

    /// Deletes a virtual host that has no queues, with its exchanges. Returns whether the topology
    /// has changed.
    pub async fn delete_vhost(&self, vhost: &str) -> Result<bool> {
        let is_deleted = self
            .administer(TopologyRequest::DeleteHost(vhost.into()))
            .await?;
        if !is_deleted {
            self.require_vhost_exists(Some(vhost))?;
        }
        Ok(is_deleted)
    }

    /// Lists the exchanges that the caller may describe, in one virtual host or (with `None`) in
    /// all.
    pub fn list_exchanges(&self, vhost: Option<&str>) -> Result<Vec<ExchangeDefinition>> {
        self.require_vhost_exists(vhost)?;
        let image = self.gateway().image();
        let is_visible = |name: &Name| {
            vhost.is_none_or(|vhost| *name.host == *vhost)
                && self.can_describe_exchange(&name.host, &name.local)
        };
        Ok(image
            .topology()
            .exchanges()
            .filter(|exchange| is_visible(&exchange.name))
            .map(|exchange| (&**exchange).into())
            .collect())
    }

    /// Lists the bindings whose source and destination the caller may describe, in one virtual host
    /// or (with `None`) in all.
    pub fn list_bindings(&self, vhost: Option<&str>) -> Result<Vec<BindingDefinition>> {
        self.require_vhost_exists(vhost)?;
        let image = self.gateway().image();
        let bindings = image
            .topology()
            .bindings()
            .filter(|binding| vhost.is_none_or(|vhost| *binding.source.host == *vhost));
        let visible_bindings = bindings.filter(|binding| {
            self.can_describe_exchange(&binding.source.host, &binding.source.local)
                && match &binding.target {
                    Target::Queue(name) => self.can_describe_queue(&binding.source.host, name),
                    Target::Exchange(name) => {
                        self.can_describe_exchange(&binding.source.host, name)
                    }
                }
        });
        Ok(visible_bindings
            .map(|binding| (&**binding).into())
            .collect())
    }

    /// Lists up to `count` queues that the caller may describe and whose names begin with `prefix`,
    /// with their message counts. `after` is the paging cursor: the virtual host and the name of
    /// the last queue on the previous page.
    pub async fn list_queues(
        &self,
        vhost: Option<&str>,
        prefix: &str,
        after: (&str, &str),
        count: usize,
    ) -> Result<Vec<QueueView>> {
        self.require_vhost_exists(vhost)?;
        let is_listed = |Name {
                             host: queue_vhost,
                             local: queue_name,
                         }: &Name| {
            vhost.is_none_or(|vhost| **queue_vhost == *vhost)
                && queue_name.starts_with(prefix)
                && (&**queue_vhost, &**queue_name) > after
                && self.can_describe_queue(queue_vhost, queue_name)
        };

        let image = self.gateway().image();
        let page = image
            .topology()
            .queues()
            .filter(|queue| is_listed(&queue.declaration.name))
            // One more than a full page tells the caller that another page follows.
            .take(count.min(LISTED_QUEUES_MAX + 1));
        let pending_views: Vec<_> = page
            .map(|queue| self.build_queue_view(queue.clone()))
            .collect();
        Ok(stream::iter(pending_views)
            .buffered(LISTED_QUEUES_MAX + 1)
            .collect()
            .await)
    }

    /// Describes one queue with its message counts, if the caller has permission.
    pub async fn describe_queue(&self, vhost: &str, name: &str) -> Result<QueueView> {
        let queue = self
            .connect_as_operator(vhost)?
            .authorized_queue(name, Action::Describe)?;
        Ok(self.build_queue_view(queue).await)
    }

    /// Describes a queue with its message counts. The counts (`depth`) are `None` if its partition
    /// leaders fail or do not respond in time.
    pub(crate) async fn build_queue_view(&self, queue: Arc<Queue>) -> QueueView {
        let depth = timeout(
            QUEUE_STATS_TIMEOUT,
            self.queue_manager.sum_depth(
                &queue,
                QueueRequest::Count {
                    is_client_use: false,
                },
            ),
        )
        .await;
        let declaration = &queue.declaration;
        QueueView {
            definition: declaration.into(),
            is_exclusive: declaration.owner.is_some(),
            topic: queue_topic_name(&declaration.name.host, &declaration.name.local),
            owns_topic: queue.owns_topic,
            policy: queue
                .policy
                .as_ref()
                .map(|policy| policy.name.local.to_string()),
            depth: depth.and_then(Result::ok),
        }
    }

    /// Drops the messages of a queue that wait for a consumer. Returns their number.
    pub async fn purge_queue(&self, vhost: &str, name: &str) -> Result<i64> {
        self.connect_as_operator(vhost)?.purge_queue(name).await
    }

    /// Deletes a queue. Returns how many ready messages it had.
    pub async fn delete_queue(&self, vhost: &str, name: &str) -> Result<i64> {
        let connection = self.connect_as_operator(vhost)?;
        // The deletion itself accepts a missing queue, but an operator should get an error.
        connection.authorized_queue(name, Action::Delete)?;
        connection
            .delete_queue_with(name, DeleteConditions::NONE)
            .await
    }

    /// Deletes an exchange with its bindings.
    pub async fn delete_exchange(&self, vhost: &str, name: &str) -> Result<()> {
        let connection = self.connect_as_operator(vhost)?;
        // The deletion itself accepts a missing exchange, but an operator should get an error.
        connection.authorized_exchange(name, Action::Delete)?;
        connection
            .delete_exchange(name, DeleteConditions::NONE)
            .await
    }

    /// Returns the offset ranges of `topic` that its AMQP queue has finished consuming, so that the
    /// dead-letter tools do not treat those records as open. The result is empty if the topic has
    /// no queue. The gateway has already checked the caller's permission.
    pub(crate) async fn consumed_offsets(
        self,
        topic: Arc<TopicImage>,
    ) -> Result<ConsumedDeadLetters> {
        let topic_holds = |content| {
            self.topics_by_dead_letter_content(|other| other == content)
                .contains(&*topic.name)
        };
        let is_delayed = topic_holds(DeadLetterContent::Delayed);
        let mut consumed = ConsumedDeadLetters {
            offsets: Vec::new(),
            includes_expired: is_delayed,
            is_work_queue: is_delayed,
        };
        if topic_holds(DeadLetterContent::Retried) {
            // A retry queue sends all its messages back by itself, so none of them is an open dead
            // letter.
            let partitions = (0..).take(topic.partitions.len());
            consumed
                .offsets
                .extend(partitions.map(|partition| (partition, 0..i64::MAX)));
            return Ok(consumed);
        }

        let queue = self
            .gateway()
            .image()
            .topology()
            .queue_of(topic.id)
            .cloned();
        // A queue on the dead-letter topic of a consumer group only reads that topic, so its
        // progress does not count.
        let queue = queue.filter(|queue| {
            queue.owns_topic || self.all_dead_letter_topics().contains(&*topic.name)
        });

        // Without the internal topic for the state of queues, no queue has stored any progress.
        let Some(queue) = queue else {
            return Ok(consumed);
        };
        if self.gateway().topic(SHARE_STATE_TOPIC).is_err() {
            return Ok(consumed);
        }

        // This also opens the queue, which loads its progress.
        let count = QueueRequest::Count {
            is_client_use: false,
        };
        let depth = self.queue_manager.sum_depth(&queue, count).await?;
        // The topology cannot tell a delay before a work queue from a TTL before a dead-letter
        // queue. A consumer can.
        if !depth.consumers.is_empty() {
            // A message can have a TTL of its own, so any queue may have delayed it.
            consumed.includes_expired = true;
            consumed.is_work_queue |= topic_holds(DeadLetterContent::Expired);
        }
        for partition in (0..).take(topic.partitions.len()) {
            let done_ranges = self
                .queue_manager
                .internal_client
                .drivers
                .queues
                .done_offsets(&queue, partition)
                .await?;
            consumed.offsets.extend(
                done_ranges
                    .into_iter()
                    .map(|range| (partition, range.start.0..range.end.0)),
            );
        }
        Ok(consumed)
    }

    /// The topics of the queues whose dead letters an operator can redrive.
    #[must_use]
    pub fn redrivable_dead_letter_topics(&self) -> BTreeSet<String> {
        self.topics_by_dead_letter_content(|content| {
            !matches!(
                content,
                DeadLetterContent::Retried | DeadLetterContent::Delayed
            )
        })
    }

    /// Returns the topics of all queues that can hold dead letters: those that can be redriven, and
    /// those where dead letters can lie among delayed messages.
    pub(crate) fn all_dead_letter_topics(&self) -> BTreeSet<String> {
        self.topics_by_dead_letter_content(|content| content != DeadLetterContent::Retried)
    }

    /// Returns the topics of the queues whose dead letters can be failed messages, as opposed to
    /// delayed or retried ones.
    pub(crate) fn failed_message_topics(&self) -> BTreeSet<String> {
        self.topics_by_dead_letter_content(|content| {
            matches!(
                content,
                DeadLetterContent::Expired | DeadLetterContent::Failed
            )
        })
    }

    /// Returns the topics of the queues that a dead-letter exchange routes to, if `matches_content`
    /// accepts what they hold and the caller may describe them.
    fn topics_by_dead_letter_content(
        &self,
        matches_content: impl Fn(DeadLetterContent) -> bool,
    ) -> BTreeSet<String> {
        let image = self.gateway().image();
        let dead_letter_queues =
            dead_letter_queues::classify_dead_letter_queues(image.topology()).into_iter();
        let visible_queues = dead_letter_queues.filter(|((vhost, name), content)| {
            matches_content(*content) && self.can_describe_queue(vhost, name)
        });
        visible_queues
            .map(|((vhost, name), _)| queue_topic_name(vhost, name))
            .collect()
    }
}
