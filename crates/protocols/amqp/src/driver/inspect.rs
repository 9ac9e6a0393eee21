//! Queues and exchanges in the views of `insight`. A node reports the partitions of queues that it leads.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use broker::access::{Action, Resource};
use broker::queues::progress_names;
use broker::read::Isolation;
use broker::topology::{
    Binding, DEFAULT_HOST, Exchange, Kind as ExchangeKind, Name, Queue, Target, Topology,
};
use broker::{Image, TopicImage};
use env::clock::timeout;
use fields::{Properties, TableBuilder, Value};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use gateway::{Agent, Gateway, Kind, PartitionId, Result};
use insight::permission::{PermissionQuery, Verdict};
use insight::{
    DeliveryStatus, Inspect, Inspector, MessageLocation, Need, Pending, Progress, Question, Reader,
    RoutePlan, Selector, State, Step,
};
use records::Offset;
use records::delivery::QueueId;

use crate::agent::AmqpAgent;
use crate::driver::capacity;
use crate::driver::round::{check_keys, route};
use crate::driver::routing::Routing;
use crate::driver::rpc::{ConsumerView, Depth, QueueReply, QueueRequest};
use crate::driver::slots::Slot;
use crate::message::{DispatchInfo, Jms};
use crate::naming::{exchange_resource, topic_of};

/// How long a view waits for the dispatchers.
const COUNT_WAIT: Duration = Duration::from_secs(3);
const COUNTS_AT_ONCE: usize = 256;
/// The most dead-letter target queues that are reported for a queue, and the most bindings that the explanation of a route lists.
const LETTER_QUEUES_MAX: usize = 8;
const BINDINGS_MAX: usize = 200;

pub(crate) struct QueueInspector(pub Arc<Routing>);

impl Inspect for QueueInspector {
    fn readers<'a>(&'a self, _: &'a Inspector, _: bool) -> BoxFuture<'a, Vec<Reader>> {
        Box::pin(async move {
            let node = self.0.node();
            let until = self.0.now() + COUNT_WAIT;
            let image = node.image();
            let mut counting = Vec::new();

            // The first live node reports the partitions that have no leader.
            let first = image.brokers().find(|it| !it.fenced).map(|it| it.id);
            // A stream queue has no backlog, because its consumers remove no message.
            let queues = image.topology().queues().filter(|it| !it.rules.is_stream());
            for (queue, topic) in queues.filter_map(|it| Some((it, image.topic_by_id(it.topic)?))) {
                let own = (0..)
                    .zip(&topic.partitions)
                    .filter(|it| it.1.leader.or(first) == Some(node.id));
                counting.extend(own.map(|(number, it)| {
                    self.count(&image, queue, topic, number, it.leader.map(|_| until))
                }));
            }
            stream::iter(counting).buffer_unordered(COUNTS_AT_ONCE).collect().await
        })
    }

    fn standings<'a>(
        &'a self,
        here: &'a Inspector,
        spot: &'a MessageLocation,
    ) -> BoxFuture<'a, Vec<DeliveryStatus>> {
        Box::pin(async move { Vec::from_iter(self.standing(here, spot).await) })
    }

    fn pending<'a>(&'a self, here: &'a Inspector, name: &'a str) -> BoxFuture<'a, Vec<Pending>> {
        let image = self.0.node().image();
        let mut all = Vec::new();
        let named = image.topology().queues().filter(|it| {
            name.ends_with(&*it.declared.name.local) && shown(&it.declared.name) == name
        });

        for (queue, topic) in named.filter_map(|it| Some((it, image.topic_by_id(it.topic)?))) {
            let partitions = self.0.partitions_of(queue).map(|it| PartitionId::of(topic, it));
            for partition in partitions.filter(|it| here.led(*it).is_some()) {
                all.extend(progress_names(queue).enumerate().map(|(level, progress)| Pending {
                    reader: Reader::new("queue", name, Some(&topic.name), Need::Topic),
                    partition,
                    progress: Progress::Queue(progress.to_string()),
                    selector: vec![level.to_string()],
                }));
            }
        }
        Box::pin(async { all })
    }

    /// A test for the records of the priority level that `pending` names. `None` if its reader is no known queue, or it names no level.
    fn selects<'a>(&self, pending: &'a Pending) -> Option<Selector<'a>> {
        if pending.reader.backlog.kind != "queue" {
            return None;
        }

        let level: u8 = pending.selector.first()?.parse().ok()?;
        let queue =
            self.0.node().image().topology().queue_of(pending.partition.topic_id())?.clone();
        Some(Box::new(move |record| {
            queue.rules.level_of(DispatchInfo::of(record).priority) == level
        }))
    }

    fn authorize(&self, gateway: &Gateway, query: &PermissionQuery) -> Option<Verdict> {
        crate::permissions::test(gateway, query)
    }

    fn route(&self, agent: &Agent, question: &Question) -> Option<Result<RoutePlan>> {
        matches!(&*question.protocol, "amqp" | "stomp").then(|| explain(agent, question))
    }
}

impl QueueInspector {
    /// Asks the dispatcher of a partition for its counts. `None` without an answer by `until`.
    async fn ask(
        &self,
        queue: &Queue,
        number: i32,
        ask: QueueRequest,
        until: Duration,
    ) -> Option<Depth> {
        let left = until.checked_sub(self.0.now())?;
        match timeout(left, Box::pin(self.0.ask(queue, number, ask))).await? {
            Ok(QueueReply::Counted(depth)) => Some(depth),
            _ => None,
        }
    }

    /// Reports the backlog of one partition of a queue. The counts are missing without an answer by `until`, or if that is `None`.
    async fn count(
        &self,
        image: &Image,
        queue: &Queue,
        topic: &TopicImage,
        number: i32,
        until: Option<Duration>,
    ) -> Reader {
        let mut reader =
            Reader::new("queue", &shown(&queue.declared.name), Some(&topic.name), Need::Topic);
        reader.letter_topics = letter_topics(image.topology(), queue);
        let depth = self
            .ask(queue, number, QueueRequest::Count { is_use: false }, until.unwrap_or_default())
            .await;
        reader.backlog.waiting = depth.as_ref().map(|it| it.ready);
        reader.backlog.in_flight = depth.as_ref().map(|it| it.unacknowledged);

        // Each consumer is a member at every partition, so only the first partition counts the consumers.
        reader.backlog.consumers =
            if number == 0 { depth.as_ref().map(|it| it.consumers.len()) } else { None };
        if depth.is_some_and(|it| it.ready + it.unacknowledged > 0) {
            reader.heads.push((PartitionId::of(topic, number), self.start(queue, number).0));
        }
        reader
    }

    /// The first offset of a partition that the queue has not finished with.
    fn start(&self, queue: &Queue, partition: i32) -> Offset {
        if let Some(Slot::Idle(summary)) =
            self.0.dispatchers.lock().get(&(queue.topic, queue.id, partition))
        {
            return summary.start;
        }
        let id = QueueId { topic: queue.topic.0.into_bytes(), partition };
        let queues = &self.0.remote.drivers.queues;
        let levels = progress_names(queue)
            .filter_map(|name| queues.open_excerpt(&name, id, Offset::ZERO, 1));
        levels.map(|it| it.start()).min().unwrap_or_default()
    }

    /// Finds the state of one message in the queue of its topic, and the consumer that holds it. `None` if the topic has no queue, or this
    /// node does not lead the partition.
    async fn standing(
        &self,
        here: &Inspector,
        location: &MessageLocation,
    ) -> Option<DeliveryStatus> {
        let image = self.0.node().image();
        let number = location.partition.number;
        let until = self.0.now() + COUNT_WAIT;
        let topic = image.topic_by_id(location.partition.topic_id())?;
        let queue = image.topology().queue_of(topic.id)?;
        let partition = here.led(location.partition)?;
        let reader = self.count(&image, queue, topic, number, Some(until)).await;

        let mut level = 0;
        if location.offset.is_none()
            && capacity::rejects_at_limit(queue)
            && let Some(Ok(depth)) =
                timeout(COUNT_WAIT, self.0.depth(queue, QueueRequest::Count { is_use: false }))
                    .await
            && capacity::is_full(queue, &depth)
        {
            return Some(DeliveryStatus::new(
                reader,
                State::Skipped,
                "it is full, and refuses messages",
            ));
        }

        // Each priority has its own progress.
        let has_priorities = queue.rules.level_of(u8::MAX) > 0;
        if has_priorities && let Some(offset) = location.offset.map(Offset) {
            let window = self
                .0
                .remote
                .replicas
                .read_entries(&partition, offset, Isolation::Committed)
                .await
                .ok()?;
            level =
                queue.rules.level_of(DispatchInfo::of(&window.since(offset)?.record()).priority);
        }

        let mut standing =
            here.in_queue(reader, &progress_names(queue).nth(level.into())?, location).await;
        if let Some(holder) = standing.holder.take() {
            let Ok(member) = holder.parse() else {
                return Some(DeliveryStatus::new(
                    standing.reader,
                    State::Waiting,
                    "to become a dead letter",
                ));
            };
            let who = self
                .ask(queue, number, QueueRequest::Describe(member), until)
                .await
                .and_then(|mut it| it.consumers.pop());
            standing.holder = who.map(|ConsumerView { tag, user, address, .. }| {
                format!("{tag} ({user} at {address})")
            });
        }
        Some(standing)
    }
}

/// A queue's name for operators: with its virtual host in front, unless that is the default one.
fn shown(Name { host, local }: &Name) -> String {
    if **host == *DEFAULT_HOST { local.to_string() } else { format!("{host}/{local}") }
}

/// The topics of the queues that a queue's dead-letter exchange routes to directly.
fn letter_topics(topology: &Topology, Queue { declared, rules, .. }: &Queue) -> Vec<String> {
    let host = &declared.name.host;
    let Some(exchange) =
        rules.dead_letter_exchange.as_ref().and_then(|it| topology.exchange(host, it))
    else {
        return Vec::new();
    };

    let names: BTreeSet<&str> = match rules.dead_letter_key.as_deref() {
        Some(key) => {
            let queues = route(topology, exchange, &[key], &Properties::default(), Jms::default());
            queues.into_iter().take(LETTER_QUEUES_MAX).map(|it| &*it.declared.name.local).collect()
        }
        None => {
            let bound = topology.bindings_from(&exchange.name, "").take(LETTER_QUEUES_MAX);
            bound
                .filter_map(
                    |it| if let Target::Queue(name) = &it.target { Some(&**name) } else { None },
                )
                .collect()
        }
    };
    names.into_iter().map(|it| topic_of(host, it)).collect()
}

/// Explains how a message would be routed: one step for each binding on its way, and the topics that it reaches. Steps are left out if the
/// caller may not describe their exchange or queue.
fn explain(agent: &Agent, question: &Question) -> Result<RoutePlan> {
    let host = question.vhost.as_deref().unwrap_or(DEFAULT_HOST);
    let image = agent.gateway().image();
    let key = question.key.as_deref().or(question.to.as_deref()).unwrap_or_default();
    let name = question.exchange.as_deref().unwrap_or_default();
    #[cfg(feature = "stomp")]
    let destination = if question.protocol == "stomp" {
        crate::stomp::destination::Destination::parse(key).ok()
    } else {
        None
    };
    #[cfg(feature = "stomp")]
    let (name, key) = destination.as_ref().map_or((name, key), |it| it.route());
    check_keys(&[key])?;

    let connection = AmqpAgent::new(agent.clone()).operate(host)?;
    let first = match image.topology().exchange(host, name) {
        // The default exchange needs the permission on the queue that the key names, as it does for a publisher.
        Some(default) if name.is_empty() => {
            connection.require_on_queue(Action::Describe, key).map(|()| default.clone())?
        }
        _ => connection.exchange(name, Action::Describe)?,
    };

    Kind::Invalid.unless(
        question.headers.keys().all(|it| it.len() < 256),
        "The name of a header has at most 255 bytes.",
    )?;
    if first.is_internal {
        let gets_message = false;
        let steps = vec![Step::new(
            "exchange",
            &first.name.local,
            gets_message,
            "it is internal, so only exchanges can send to it",
        )];
        return Ok(RoutePlan { steps, topics: Vec::new() });
    }

    let topology = image.topology();
    let mut headers = TableBuilder::default();
    question.headers.iter().for_each(|(name, value)| _ = headers.put(name, Value::text(value)));
    let properties = Properties { headers: Some(headers.table()), ..Properties::default() };
    let matched = std::cell::RefCell::new(BTreeSet::new());
    let envelope = broker::topology::Envelope { keys: &[key], properties: &properties };
    topology.route(&first, envelope, &|hop| {
        if let broker::topology::Hop::Binding(binding) = hop {
            matched.borrow_mut().insert(std::ptr::from_ref(binding));
        }
        true
    });

    let matched = matched.into_inner();
    let queues = route(topology, &first, &[key], &properties, Jms::default());
    let may_describe = |resource: String| agent.may(Action::Describe, Resource::topic(&resource));
    let mut steps = Vec::new();
    let mut reached = vec![&*first];
    for at in 0.. {
        let Some(&exchange) = reached.get(at) else { break };
        let name = &exchange.name.local;
        let mut next = Vec::new();
        let (hits, misses): (Vec<&Binding>, _) = topology
            .bindings_from(&exchange.name, "")
            .map(|it| &**it)
            .partition(|it| matched.contains(&std::ptr::from_ref(*it)));
        let alternate = if hits.is_empty() { exchange.alternate() } else { None };
        let mut exchange_steps = Vec::from_iter(alternate.map(|it| {
            let exists = topology.exchange(host, it).is_some();
            (
                exchange_resource(host, it),
                Step::new(
                    "exchange",
                    it,
                    exists,
                    format!(
                        "it is the alternate of '{name}'{}",
                        if exists { "" } else { ", but does not exist" }
                    ),
                ),
            )
        }));

        next.extend(alternate);

        for (binding, is_hit) in hits
            .iter()
            .map(|it| (it, true))
            .chain(misses.iter().map(|it| (it, false)))
            .take(BINDINGS_MAX)
        {
            let why = reason(exchange, binding, is_hit);
            exchange_steps.push(match &binding.target {
                Target::Exchange(target) => {
                    next.extend(is_hit.then_some(&**target));
                    (exchange_resource(host, target), Step::new("exchange", target, is_hit, why))
                }
                Target::Queue(target) => {
                    let gets_message =
                        is_hit && queues.iter().any(|it| it.declared.name.local == *target);
                    let why = if is_hit && !gets_message {
                        format!("{why}, but its selector does not")
                    } else {
                        why
                    };
                    (
                        topic_of(host, target),
                        Step::new(
                            "queue",
                            &shown(&Name::new(host, target.clone())),
                            gets_message,
                            why,
                        ),
                    )
                }
            });
        }

        if name.is_empty() {
            let gets_message = !queues.is_empty();
            let name = shown(&Name::new(host, key));
            let why = if gets_message {
                "the default exchange sends to the queue that the key names"
            } else {
                "there is no such queue"
            };
            exchange_steps
                .push((topic_of(host, key), Step::new("queue", &name, gets_message, why)));
        } else if hits.len() + misses.len() == 0 {
            let gets_message = false;
            exchange_steps.insert(
                0,
                (
                    exchange_resource(host, name),
                    Step::new("exchange", name, gets_message, "it has no binding"),
                ),
            );
        }

        if name.is_empty() || may_describe(exchange_resource(host, name)) {
            steps.extend(
                exchange_steps
                    .into_iter()
                    .filter_map(|(resource, step)| may_describe(resource).then_some(step)),
            );
        }

        for further in next.into_iter().filter_map(|it| topology.exchange(host, it)) {
            if reached.len() < BINDINGS_MAX && reached.iter().all(|it| it.name != further.name) {
                reached.push(further);
            }
        }
    }

    let topics = queues
        .iter()
        .filter_map(|it| Some((image.topic_by_id(it.topic)?.name.clone(), Some(key.into()))));
    let config = agent.gateway().config();
    let is_shared_with_mqtt = (host, name) == (DEFAULT_HOST, broker::topology::SHARED_EXCHANGE);
    let mqtt_name = if is_shared_with_mqtt { config.mqtt.name_of_key(key) } else { None };
    let mqtt_topic = mqtt_name.map(|name| {
        let rule = config.mqtt.rule_for(&name);
        (rule.topic.clone(), name.strip_prefix(&*rule.prefix).map(Into::into))
    });
    Ok(RoutePlan { steps, topics: topics.chain(mqtt_topic).collect() })
}

/// Says why a binding of an exchange matches a message, or why it does not.
fn reason(exchange: &Exchange, binding: &Binding, is_hit: bool) -> String {
    let name = &exchange.name.local;
    match (exchange.routing(), is_hit) {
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
