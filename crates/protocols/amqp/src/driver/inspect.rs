//! Queues and exchanges in the views of `insight`. A node reports the partitions of queues that it
//! leads.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use broker::access::{Action, Resource};
use broker::queues::progress_names;
use broker::read::Isolation;
use broker::topology::{
    Binding, DEFAULT_HOST, Exchange, ExchangeType as ExchangeKind, Name, Queue, Target, Topology,
};
use broker::{Image, TopicImage};
use env::clock::timeout;
use fields::{Properties, TableBuilder, Value};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use gateway::{Agent, Gateway, Kind, PartitionId, Result};
use insight::permission::{PermissionDecision, PermissionQuery};
use insight::{
    DeliveryState, DeliveryStatus, Inspect, Inspector, MessageLocation, Progress, Question,
    ReaderBacklog, ReaderProgress, RecordFilter, RequiredPermission, RouteOutcome, RoutePlan,
    RouteStep,
};
use records::Offset;
use records::delivery::QueueId;

use crate::agent::AmqpAgent;
use crate::driver::capacity;
use crate::driver::publish_batch::{route_message, validate_routing_keys};
use crate::driver::queue_manager::QueueManager;
use crate::driver::rpc::{ConsumerView, Depth, QueueRequest, QueueResponse};
use crate::driver::slots::DispatcherSlot;
use crate::message::{DispatchInfo, Jms};
use crate::naming::{exchange_resource, queue_topic_name};

/// How long a view waits for the dispatchers.
const QUEUE_STATS_TIMEOUT: Duration = Duration::from_secs(3);
const CONCURRENT_COUNTS_MAX: usize = 256;
/// The most dead-letter target queues that are reported for a queue, and the most bindings that the
/// explanation of a route lists.
const DEAD_LETTER_QUEUES_MAX: usize = 8;
const EXPLAINED_BINDINGS_MAX: usize = 200;

/// Shows queues and exchanges to the diagnostic commands.
pub(crate) struct QueueInspector {
    pub(crate) queue_manager: Arc<QueueManager>,
}

impl Inspect for QueueInspector {
    /// Reports the backlog of each queue partition that this node leads.
    fn reader_backlogs<'a>(
        &'a self,
        _: &'a Inspector,
        _: bool,
    ) -> BoxFuture<'a, Vec<ReaderBacklog>> {
        Box::pin(async move {
            let node = self.queue_manager.node();
            let deadline = self.queue_manager.now() + QUEUE_STATS_TIMEOUT;
            let image = node.image();
            let mut pending_counts = Vec::new();

            // The first live node reports the partitions that have no leader.
            let first_live_node = image
                .brokers()
                .find(|broker| !broker.fenced)
                .map(|broker| broker.id);
            // A stream queue has no backlog, because its consumers remove no message.
            let queues = image
                .topology()
                .queues()
                .filter(|queue| !queue.arguments.is_stream());
            for (queue, topic) in
                queues.filter_map(|queue| Some((queue, image.topic_by_id(queue.topic)?)))
            {
                let local_partitions = (0..)
                    .zip(&topic.partitions)
                    .filter(|(_, partition)| partition.leader.or(first_live_node) == Some(node.id));
                pending_counts.extend(local_partitions.map(|(partition_index, partition)| {
                    self.partition_backlog(
                        &image,
                        queue,
                        topic,
                        partition_index,
                        partition.leader.map(|_| deadline),
                    )
                }));
            }
            stream::iter(pending_counts)
                .buffer_unordered(CONCURRENT_COUNTS_MAX)
                .collect()
                .await
        })
    }

    /// Reports whether the queue on a message's topic has delivered that message.
    fn delivery_statuses<'a>(
        &'a self,
        inspector: &'a Inspector,
        location: &'a MessageLocation,
    ) -> BoxFuture<'a, Vec<DeliveryStatus>> {
        Box::pin(async move { Vec::from_iter(self.delivery_status(inspector, location).await) })
    }

    /// Lists where the undelivered messages of the queue `name` are: one entry for each priority
    /// level of each partition that this node leads.
    fn reader_progress<'a>(
        &'a self,
        inspector: &'a Inspector,
        name: &'a str,
    ) -> BoxFuture<'a, Vec<ReaderProgress>> {
        let image = self.queue_manager.node().image();
        let mut entries = Vec::new();
        let matching_queues = image.topology().queues().filter(|queue| {
            name.ends_with(&*queue.declaration.name.local)
                && display_name(&queue.declaration.name) == name
        });

        for (queue, topic) in
            matching_queues.filter_map(|queue| Some((queue, image.topic_by_id(queue.topic)?)))
        {
            let partitions = self
                .queue_manager
                .partition_indexes(queue)
                .map(|index| PartitionId::of(topic, index));
            for partition in
                partitions.filter(|partition| inspector.leader_partition(*partition).is_some())
            {
                entries.extend(progress_names(queue).enumerate().map(
                    |(priority_level, progress_name)| ReaderProgress {
                        reader: ReaderBacklog::new(
                            "queue",
                            name,
                            Some(&topic.name),
                            RequiredPermission::Topic,
                        ),
                        partition,
                        progress: Progress::Queue(progress_name.to_string()),
                        filter_terms: vec![priority_level.to_string()],
                    },
                ));
            }
        }
        Box::pin(async { entries })
    }

    /// Returns a filter for the records of the priority level that `pending` names. `None` if
    /// `pending` is not about a known queue, or names no level.
    fn record_filter<'a>(&self, pending: &'a ReaderProgress) -> Option<RecordFilter<'a>> {
        if pending.reader.backlog.kind != "queue" {
            return None;
        }

        let priority_level: u8 = pending.filter_terms.first()?.parse().ok()?;
        let queue = self
            .queue_manager
            .node()
            .image()
            .topology()
            .queue_of(pending.partition.topic_id())?
            .clone();
        Some(Box::new(move |record| {
            queue
                .arguments
                .priority_level(DispatchInfo::from_record(record).priority)
                == priority_level
        }))
    }

    fn authorize(&self, gateway: &Gateway, query: &PermissionQuery) -> Option<PermissionDecision> {
        crate::permissions::explain_permission(gateway, query)
    }

    fn plan_route(&self, agent: &Agent, query: &Question) -> Option<Result<RoutePlan>> {
        matches!(&*query.protocol, "amqp" | "stomp").then(|| explain_route(agent, query))
    }
}

impl QueueInspector {
    /// Sends a counting request to the dispatcher of a queue's partition. `None` if that fails, or
    /// there is no response by `deadline`.
    async fn request_depth(
        &self,
        queue: &Queue,
        partition_index: i32,
        request: QueueRequest,
        deadline: Duration,
    ) -> Option<Depth> {
        let time_left = deadline.checked_sub(self.queue_manager.now())?;
        match timeout(
            time_left,
            Box::pin(
                self.queue_manager
                    .call_dispatcher(queue, partition_index, request),
            ),
        )
        .await?
        {
            Ok(QueueResponse::Counted(depth)) => Some(depth),
            _ => None,
        }
    }

    /// Reports the backlog of one partition of a queue. The counts are missing if its dispatcher
    /// does not respond by `deadline`, or if that is `None` because the partition has no leader.
    async fn partition_backlog(
        &self,
        image: &Image,
        queue: &Queue,
        topic: &TopicImage,
        partition_index: i32,
        deadline: Option<Duration>,
    ) -> ReaderBacklog {
        let mut report = ReaderBacklog::new(
            "queue",
            &display_name(&queue.declaration.name),
            Some(&topic.name),
            RequiredPermission::Topic,
        );
        report.dead_letter_topics = dead_letter_topics(image.topology(), queue);
        let depth = self
            .request_depth(
                queue,
                partition_index,
                QueueRequest::Count {
                    is_client_use: false,
                },
                deadline.unwrap_or_default(),
            )
            .await;
        report.backlog.waiting = depth.as_ref().map(|depth| depth.ready);
        report.backlog.in_flight = depth.as_ref().map(|depth| depth.unacknowledged);

        // Each consumer is attached to every partition, so only the first partition counts the
        // consumers.
        report.backlog.consumers = if partition_index == 0 {
            depth.as_ref().map(|depth| depth.consumers.len())
        } else {
            None
        };
        if depth.is_some_and(|depth| depth.ready + depth.unacknowledged > 0) {
            report.first_unsettled_offsets.push((
                PartitionId::of(topic, partition_index),
                self.first_unfinished_offset(queue, partition_index).0,
            ));
        }
        report
    }

    /// Returns the first offset of a partition that the queue has not finished with. It comes from
    /// the summary of an idle dispatcher, or else from the progress of each priority level.
    fn first_unfinished_offset(&self, queue: &Queue, partition: i32) -> Offset {
        if let Some(DispatcherSlot::Idle(summary)) =
            self.queue_manager
                .dispatchers
                .lock()
                .get(&(queue.topic, queue.id, partition))
        {
            return summary.first_unfinished_offset;
        }
        let id = QueueId {
            topic: queue.topic.0.into_bytes(),
            partition,
        };
        let progress_store = &self.queue_manager.internal_client.drivers.queues;
        let priority_levels = progress_names(queue)
            .filter_map(|name| progress_store.describe_open_queue(&name, id, Offset::ZERO, 1));
        priority_levels
            .map(|progress| progress.start())
            .min()
            .unwrap_or_default()
    }

    /// Finds the delivery status of one message in the queue of its topic, and the consumer that
    /// holds it. A `location` without an offset stands for a message that would be published now.
    /// `None` if the topic has no queue, or this node does not lead the partition.
    async fn delivery_status(
        &self,
        inspector: &Inspector,
        location: &MessageLocation,
    ) -> Option<DeliveryStatus> {
        let image = self.queue_manager.node().image();
        let partition_index = location.partition.number;
        let deadline = self.queue_manager.now() + QUEUE_STATS_TIMEOUT;
        let topic = image.topic_by_id(location.partition.topic_id())?;
        let queue = image.topology().queue_of(topic.id)?;
        let partition = inspector.leader_partition(location.partition)?;
        let report = self
            .partition_backlog(&image, queue, topic, partition_index, Some(deadline))
            .await;

        let mut priority_level = 0;
        if location.offset.is_none()
            && capacity::rejects_at_limit(queue)
            && let Some(Ok(depth)) = timeout(
                QUEUE_STATS_TIMEOUT,
                self.queue_manager.sum_depth(
                    queue,
                    QueueRequest::Count {
                        is_client_use: false,
                    },
                ),
            )
            .await
            && capacity::is_full(queue, &depth)
        {
            return Some(DeliveryStatus::new(
                report,
                DeliveryState::Skipped,
                "it is full, and refuses messages",
            ));
        }

        // Each priority has its own progress.
        let has_priorities = queue.arguments.priority_level(u8::MAX) > 0;
        if has_priorities && let Some(offset) = location.offset.map(Offset) {
            let window = self
                .queue_manager
                .internal_client
                .replicas
                .read_entries(&partition, offset, Isolation::Committed)
                .await
                .ok()?;
            priority_level = queue.arguments.priority_level(
                DispatchInfo::from_record(&window.first_at_or_after(offset)?.record()).priority,
            );
        }

        let mut status = inspector
            .delivery_status_in_queue(
                report,
                &progress_names(queue).nth(priority_level.into())?,
                location,
            )
            .await;
        if let Some(holder) = status.holder.take() {
            // A consumer holds records under its numeric id. Any other holder is the dispatcher's
            // own, for dead letters.
            let Ok(consumer_id) = holder.parse() else {
                return Some(DeliveryStatus::new(
                    status.reader,
                    DeliveryState::Waiting,
                    "to become a dead letter",
                ));
            };
            let identity = self
                .request_depth(
                    queue,
                    partition_index,
                    QueueRequest::DescribeConsumer(consumer_id),
                    deadline,
                )
                .await
                .and_then(|mut depth| depth.consumers.pop());
            status.holder = identity.map(
                |ConsumerView {
                     tag, user, address, ..
                 }| { format!("{tag} ({user} at {address})") },
            );
        }
        Some(status)
    }
}

/// A queue's name for operators: with its virtual host in front, unless that is the default one.
fn display_name(Name { host: vhost, local }: &Name) -> String {
    if **vhost == *DEFAULT_HOST {
        local.to_string()
    } else {
        format!("{vhost}/{local}")
    }
}

/// Returns the topics of some queues that a queue's dead-letter exchange routes to. Without a fixed
/// dead-letter routing key, any queue that is bound to that exchange counts.
fn dead_letter_topics(
    topology: &Topology,
    Queue {
        declaration: declared,
        arguments: queue_arguments,
        ..
    }: &Queue,
) -> Vec<String> {
    let vhost = &declared.name.host;
    let Some(exchange) = queue_arguments
        .dead_letter_exchange
        .as_ref()
        .and_then(|exchange_name| topology.exchange(vhost, exchange_name))
    else {
        return Vec::new();
    };

    let names: BTreeSet<&str> = match queue_arguments.dead_letter_key.as_deref() {
        Some(key) => {
            let queues = route_message(
                topology,
                exchange,
                &[key],
                &Properties::default(),
                Jms::default(),
            );
            queues
                .into_iter()
                .take(DEAD_LETTER_QUEUES_MAX)
                .map(|queue| &*queue.declaration.name.local)
                .collect()
        }
        None => {
            let bindings = topology
                .bindings_from(&exchange.name, "")
                .take(DEAD_LETTER_QUEUES_MAX);
            bindings
                .filter_map(|binding| {
                    if let Target::Queue(name) = &binding.target {
                        Some(&**name)
                    } else {
                        None
                    }
                })
                .collect()
        }
    };
    names
        .into_iter()
        .map(|name| queue_topic_name(vhost, name))
        .collect()
}

/// Explains for `walser route` how a message would be routed: one step for each binding on its way,
/// and the topics that it reaches. Steps are left out if the caller may not describe their exchange
/// or queue.
fn explain_route(agent: &Agent, query: &Question) -> Result<RoutePlan> {
    let vhost = query.vhost.as_deref().unwrap_or(DEFAULT_HOST);
    let image = agent.gateway().image();
    let key = query
        .key
        .as_deref()
        .or(query.to.as_deref())
        .unwrap_or_default();
    let name = query.exchange.as_deref().unwrap_or_default();
    #[cfg(feature = "stomp")]
    let destination = if query.protocol == "stomp" {
        crate::stomp::destination::Destination::parse(key).ok()
    } else {
        None
    };
    #[cfg(feature = "stomp")]
    let (name, key) = destination
        .as_ref()
        .map_or((name, key), |destination| destination.route());
    validate_routing_keys(&[key])?;

    let connection = AmqpAgent::new(agent.clone()).connect_as_operator(vhost)?;
    let first_exchange = match image.topology().exchange(vhost, name) {
        // The default exchange needs the permission on the queue that the key names, as it does for
        // a publisher.
        Some(default_exchange) if name.is_empty() => connection
            .require_on_queue(Action::Describe, key)
            .map(|()| default_exchange.clone())?,
        _ => connection.authorized_exchange(name, Action::Describe)?,
    };

    Kind::Invalid.ensure(
        query.headers.keys().all(|name| name.len() < 256),
        "The name of a header has at most 255 bytes.",
    )?;
    if first_exchange.is_internal {
        let steps = vec![RouteStep::new(
            "exchange",
            &first_exchange.name.local,
            RouteOutcome::Misses,
            "it is internal, so only exchanges can send to it",
        )];
        return Ok(RoutePlan {
            steps,
            topics: Vec::new(),
        });
    }

    let topology = image.topology();
    let mut headers = TableBuilder::default();
    query
        .headers
        .iter()
        .for_each(|(name, value)| _ = headers.put(name, Value::text(value)));
    let properties = Properties {
        headers: Some(headers.table()),
        ..Properties::default()
    };
    // A first routing only collects the bindings that match.
    let matched_bindings = std::cell::RefCell::new(BTreeSet::new());
    let envelope = broker::topology::Envelope {
        keys: &[key],
        properties: &properties,
    };
    topology.route(&first_exchange, envelope, &|hop| {
        if let broker::topology::Hop::Binding(binding) = hop {
            matched_bindings
                .borrow_mut()
                .insert(std::ptr::from_ref(binding));
        }
        true
    });

    let matched_bindings = matched_bindings.into_inner();
    let queues = route_message(
        topology,
        &first_exchange,
        &[key],
        &properties,
        Jms::default(),
    );
    let may_describe =
        |resource: String| agent.is_allowed(Action::Describe, Resource::topic(&resource));
    let mut steps = Vec::new();
    let mut exchanges_to_visit = vec![&*first_exchange];
    // Visits the exchanges breadth first; the list grows on the way.
    for index in 0.. {
        let Some(&exchange) = exchanges_to_visit.get(index) else {
            break;
        };
        let name = &exchange.name.local;
        let mut next_exchange_names = Vec::new();
        let (matching, not_matching): (Vec<&Binding>, _) = topology
            .bindings_from(&exchange.name, "")
            .map(|binding| &**binding)
            .partition(|binding| matched_bindings.contains(&std::ptr::from_ref(*binding)));
        let alternate = if matching.is_empty() {
            exchange.alternate()
        } else {
            None
        };
        let mut exchange_steps = Vec::from_iter(alternate.map(|alternate| {
            let exists = topology.exchange(vhost, alternate).is_some();
            (
                exchange_resource(vhost, alternate),
                RouteStep::new(
                    "exchange",
                    alternate,
                    RouteOutcome::receives_if(exists),
                    format!(
                        "it is the alternate of '{name}'{}",
                        if exists { "" } else { ", but does not exist" }
                    ),
                ),
            )
        }));

        next_exchange_names.extend(alternate);

        for (binding, is_match) in matching
            .iter()
            .map(|binding| (binding, true))
            .chain(not_matching.iter().map(|binding| (binding, false)))
            .take(EXPLAINED_BINDINGS_MAX)
        {
            let explanation = explain_binding(exchange, binding, is_match);
            exchange_steps.push(match &binding.target {
                Target::Exchange(target) => {
                    next_exchange_names.extend(is_match.then_some(&**target));
                    (
                        exchange_resource(vhost, target),
                        RouteStep::new(
                            "exchange",
                            target,
                            RouteOutcome::receives_if(is_match),
                            explanation,
                        ),
                    )
                }
                Target::Queue(target) => {
                    let gets_message = is_match
                        && queues
                            .iter()
                            .any(|queue| queue.declaration.name.local == *target);
                    let explanation = if is_match && !gets_message {
                        format!("{explanation}, but its selector does not")
                    } else {
                        explanation
                    };
                    (
                        queue_topic_name(vhost, target),
                        RouteStep::new(
                            "queue",
                            &display_name(&Name::new(vhost, target.clone())),
                            RouteOutcome::receives_if(gets_message),
                            explanation,
                        ),
                    )
                }
            });
        }

        if name.is_empty() {
            let gets_message = !queues.is_empty();
            let name = display_name(&Name::new(vhost, key));
            let explanation = if gets_message {
                "the default exchange sends to the queue that the key names"
            } else {
                "there is no such queue"
            };
            exchange_steps.push((
                queue_topic_name(vhost, key),
                RouteStep::new(
                    "queue",
                    &name,
                    RouteOutcome::receives_if(gets_message),
                    explanation,
                ),
            ));
        } else if matching.len() + not_matching.len() == 0 {
            exchange_steps.insert(
                0,
                (
                    exchange_resource(vhost, name),
                    RouteStep::new("exchange", name, RouteOutcome::Misses, "it has no binding"),
                ),
            );
        }

        if name.is_empty() || may_describe(exchange_resource(vhost, name)) {
            steps.extend(
                exchange_steps
                    .into_iter()
                    .filter_map(|(resource, step)| may_describe(resource).then_some(step)),
            );
        }

        for next_exchange in next_exchange_names
            .into_iter()
            .filter_map(|name| topology.exchange(vhost, name))
        {
            if exchanges_to_visit.len() < EXPLAINED_BINDINGS_MAX
                && exchanges_to_visit
                    .iter()
                    .all(|visited| visited.name != next_exchange.name)
            {
                exchanges_to_visit.push(next_exchange);
            }
        }
    }

    let topics = queues.iter().filter_map(|queue| {
        Some((
            image.topic_by_id(queue.topic)?.name.clone(),
            Some(key.into()),
        ))
    });
    let config = agent.gateway().config();
    let is_shared_with_mqtt = (vhost, name) == (DEFAULT_HOST, broker::topology::SHARED_EXCHANGE);
    let mqtt_topic_name = if is_shared_with_mqtt {
        config.mqtt.mqtt_topic_of_routing_key(key)
    } else {
        None
    };
    let mqtt_log_topic = mqtt_topic_name.map(|name| {
        let mapping = config.mqtt.rule_for(&name);
        (
            mapping.topic.clone(),
            name.strip_prefix(&*mapping.prefix).map(Into::into),
        )
    });
    Ok(RoutePlan {
        steps,
        topics: topics.chain(mqtt_log_topic).collect(),
    })
}

/// Says why a binding of an exchange matches a message, or why it does not.
fn explain_binding(exchange: &Exchange, binding: &Binding, is_match: bool) -> String {
    let name = &exchange.name.local;
    match (exchange.routing_type(), is_match) {
        (ExchangeKind::ConsistentHash, true) => format!("the hash of '{name}' chooses it"),
        (ExchangeKind::ConsistentHash, false) => format!("the hash of '{name}' chooses another"),
        (ExchangeKind::Fanout, _) => format!("'{name}' is a fanout exchange"),
        (ExchangeKind::Headers, true) => format!("the headers of its binding to '{name}' match"),
        (ExchangeKind::Headers, false) => {
            format!("the headers of its binding to '{name}' do not match")
        }
        (_, true) => format!("its binding '{}' to '{name}' matches", binding.key),
        (_, false) => format!("its binding '{}' to '{name}' does not match", binding.key),
    }
}
