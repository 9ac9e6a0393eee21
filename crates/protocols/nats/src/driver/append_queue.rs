//! Appends the stored events of one connection and its messages for streams in their order, and
//! confirms them.
//!
//! One batch of events is in flight at a time. What arrives meanwhile shares the next, with one
//! record batch for each partition.
//!
//! Events that were waiting when the cluster fenced this node are not stored. Their connection then
//! ends, with all it has sent.

mod to_streams;

use crate::agent::NatsAgent;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};

use broker::TopicImage;
use broker::budget::ResponseAccount;
use futures_util::future::join_all;
use gateway::limits::PACKED_BYTES_MAX;
use gateway::{Kind, Result, WriteFlow};
use parking_lot::Mutex;
use records::{BatchBuilder, Codec, Timestamp};
use serde_json::json;
use subjects::{Message, OwnedMessage, headers};
use tokio::sync::Notify;

use super::jetstream::routes::StreamRoute;
use super::router::SubjectRouter;
use super::sink::{DeliveryBatch, MessageSink, NodeEvent};
use crate::metrics::DropReason;
use crate::record::{self, Spelling};

/// About what an event takes beside its bytes.
const EVENT_OVERHEAD_BYTES: usize = 192;

/// The events of a connection that are not stored yet. It outlives the connection until they are.
pub(crate) struct AppendQueue {
    agent: NatsAgent,
    sink: Weak<dyn MessageSink>,
    state: Mutex<State>,
    drained: Notify,
}

struct State {
    waiting: VecDeque<PendingEvent>,
    /// The size of the waiting events and of those in flight. A task runs while this is not zero.
    bytes: usize,
    memory: ResponseAccount,
    /// Set once the cluster has fenced this node during a flow, an ordered sequence of writes. All
    /// later events use that flow too, and so fail.
    fenced_flow: Option<WriteFlow>,
}

/// A published message that a service or a stream stores.
pub(crate) struct PendingEvent {
    pub destination: Destination,
    pub message: OwnedMessage,
}

pub(crate) enum Destination {
    Service { pattern: Arc<str>, topic: Arc<str> },
    Stream(Arc<StreamRoute>),
}

impl Destination {
    pub fn topic(&self) -> &Arc<str> {
        match self {
            Destination::Service { topic, .. } => topic,
            Destination::Stream(stream) => &stream.name,
        }
    }
}

impl PendingEvent {
    fn size(&self) -> usize {
        EVENT_OVERHEAD_BYTES + self.message.view().size()
    }

    /// Rejects a message with one of JetStream's `Nats-Expected-*` headers, which make a publish
    /// conditional. The broker does not check such conditions, and the client would believe that
    /// they hold.
    ///
    /// The exception is `Nats-Expected-Stream` with the name of the topic that stores the message.
    fn check_conditions(&self) -> Result<()> {
        const CONDITION_PREFIX: &[u8] = b"Nats-Expected-";
        let is_condition = |name: &[u8]| {
            name.get(..CONDITION_PREFIX.len())
                .is_some_and(|prefix| prefix.eq_ignore_ascii_case(CONDITION_PREFIX))
        };
        let mut conditions =
            headers::entries(&self.message.headers).filter(|(name, _)| is_condition(name));
        Kind::Invalid.ensure(
            conditions.all(|(name, value)| {
                name.eq_ignore_ascii_case(b"Nats-Expected-Stream")
                    && value == self.destination.topic().as_bytes()
            }),
            format_args!(
                "The only condition that a stored event can have is Nats-Expected-Stream: {}.",
                self.destination.topic()
            ),
        )
    }

    /// Whether a later message can be stored together with this one. A stored event with an id goes
    /// alone, because the id becomes the producer id of its batch.
    fn can_join(&self, later: &PendingEvent) -> bool {
        match (&self.destination, &later.destination) {
            (Destination::Stream(_), Destination::Stream(_)) => true,
            (
                Destination::Service { topic, .. },
                Destination::Service {
                    topic: later_topic, ..
                },
            ) => {
                topic == later_topic && self.message_id().is_none() && later.message_id().is_none()
            }
            _ => false,
        }
    }

    fn message_id(&self) -> Option<&[u8]> {
        headers::values(&self.message.headers, headers::MESSAGE_ID)
            .next()
            .filter(|id| !id.is_empty())
    }
}

impl AppendQueue {
    /// Creates the empty queue of one connection's messages that wait to be appended to topics.
    pub(crate) fn new(agent: NatsAgent, sink: Weak<dyn MessageSink>) -> AppendQueue {
        let state = State {
            waiting: VecDeque::new(),
            bytes: 0,
            memory: agent.gateway().budget().response_account(),
            fenced_flow: None,
        };
        AppendQueue {
            agent,
            sink,
            state: Mutex::new(state),
            drained: Notify::new(),
        }
    }

    /// Queues a message that the connection may publish, and starts the task that appends the queue
    /// if none runs.
    pub(crate) fn push(self: &Arc<AppendQueue>, event: PendingEvent) {
        let mut state = self.state.lock();
        if state.bytes == 0 {
            let flow = state
                .fenced_flow
                .clone()
                .unwrap_or_else(|| self.agent.new_write_flow());
            self.router()
                .internal_client()
                .spawn(self.clone().run(flow));
        }
        state.bytes += event.size();
        state.waiting.push_back(event);
    }

    pub(crate) fn bytes(&self) -> usize {
        self.state.lock().bytes
    }

    /// Waits until the queue has at most `bytes`. It never returns if the connection has to close.
    /// Only one task may wait at a time.
    pub(crate) async fn wait_until_at_most(self: Arc<AppendQueue>, bytes: usize) {
        let must_wait = |state: &State| state.bytes > bytes || state.fenced_flow.is_some();
        while must_wait(&self.state.lock()) {
            self.drained.notified().await;
        }
    }

    fn router(&self) -> &Arc<SubjectRouter> {
        &self.agent.router
    }

    /// Appends a connection's queued messages batch by batch, until none is left. `flow` keeps the
    /// writes in order, and fails them once the cluster has fenced this node. Then the connection
    /// is closed.
    async fn run(self: Arc<AppendQueue>, flow: WriteFlow) {
        loop {
            let events = self.take_next_batch();
            self.store_batch(&flow, &events).await;
            if flow.require_not_fenced().is_err() {
                self.state.lock().fenced_flow = Some(flow.clone());
                if let Some(sink) = self.sink.upgrade() {
                    sink.notify(NodeEvent::Close);
                }
            }

            let mut state = self.state.lock();
            let bytes = state.bytes - events.iter().map(PendingEvent::size).sum::<usize>();
            state.bytes = bytes;
            state.memory.set_bytes(bytes);
            self.drained.notify_one();
            if bytes == 0 {
                return state.waiting.shrink_to_fit();
            }
        }
    }

    /// Takes the next queued messages that can be stored together: up to `PACKED_BYTES_MAX`.
    fn take_next_batch(&self) -> Vec<PendingEvent> {
        let mut state = self.state.lock();
        let mut events = Vec::<PendingEvent>::new();
        let mut bytes = 0;
        // Charge the node's memory budget for what was queued since the last batch.
        let total_bytes = state.bytes;
        state.memory.set_bytes(total_bytes);

        while let Some(next) = state.waiting.pop_front_if(|next| {
            let fits = bytes + next.size() <= PACKED_BYTES_MAX;
            events
                .first()
                .is_none_or(|first| fits && first.can_join(next))
        }) {
            bytes += next.size();
            events.push(next);
        }
        events
    }

    /// Appends messages of one topic to the partitions that their subjects hash to, and replies to
    /// each. `flow` keeps the connection's writes in order.
    async fn store_batch(&self, flow: &WriteFlow, batch: &[PendingEvent]) {
        let Some(first) = batch.first() else { return };
        let Destination::Service { topic, .. } = &first.destination else {
            return self.store_in_streams(flow, batch).await;
        };
        let topic = match self.agent.gateway().topic(topic) {
            Ok(topic) => topic,
            // With an error, the partition is not used.
            Err(error) => return self.acknowledge(&Vec::from_iter(batch), 0, &Err(error)),
        };

        let mut partitions = BTreeMap::<i32, Vec<&PendingEvent>>::new();
        for event in batch {
            if let Err(error) = event.check_conditions() {
                self.acknowledge(&[event], 0, &Err(error));
                continue;
            }
            let partition_index =
                client::partition_for_key(event.message.subject.as_bytes(), topic.partitions.len());
            partitions.entry(partition_index).or_default().push(event);
        }

        let store_partition = |(partition_index, events): (i32, Vec<_>)| {
            self.store_in_partition(flow, (&topic, partition_index), events)
        };
        join_all(Vec::from_iter(partitions.into_iter().map(store_partition))).await;
    }

    /// Appends messages to one partition, and replies to each. If the batch is rejected as invalid
    /// or too large, it tries them one by one. `flow` keeps the connection's writes in order.
    async fn store_in_partition(
        &self,
        flow: &WriteFlow,
        partition: (&TopicImage, i32),
        events: Vec<&PendingEvent>,
    ) {
        match self.append(flow, partition, &events).await {
            // The cause may be one message, or their total size.
            Err(error)
                if events.len() > 1 && matches!(error.kind, Kind::TooLarge | Kind::Invalid) =>
            {
                for event in events.chunks(1) {
                    self.acknowledge(
                        event,
                        partition.1,
                        &self.append(flow, partition, event).await,
                    );
                }
            }
            outcome => self.acknowledge(&events, partition.1, &outcome),
        }
    }

    /// Appends messages to a partition as one batch, and returns the first offset. A message with a
    /// `Nats-Msg-Id` is written idempotently. `flow` keeps the connection's writes in order.
    async fn append(
        &self,
        flow: &WriteFlow,
        partition: (&TopicImage, i32),
        events: &[&PendingEvent],
    ) -> Result<i64> {
        let gateway = self.agent.gateway();
        let mut batch = BatchBuilder::new(Codec::None);
        let now = Timestamp(gateway.env().clock.latest_ms());
        for event in events {
            record::append_message(&mut batch, now, &event.message.view(), Spelling::Normalized);
        }

        let batch = batch.build().map_err(|error| Kind::TooLarge.error(error))?;
        let appended = match events.first().and_then(|event| event.message_id()) {
            // The prefix keeps these ids apart from the idempotency keys of HTTP, whose records
            // have another content.
            Some(id) => {
                let key = self.agent.idempotency_key(&[b"nats\n", id].concat(), 0);
                let write = |deadlines| {
                    self.agent
                        .append_with_idempotency_key(partition, batch, &key, 0, deadlines)
                };
                flow.write((&partition.0.name, partition.1), write).await
            }
            None => {
                flow.append(
                    &self.agent.router.internal_client.producer,
                    partition,
                    batch,
                    gateway::Delivery::Immediate,
                )
                .await
            }
        };
        Ok(appended?.offset)
    }

    /// Counts the outcome of an append, and sends each message with a reply subject an
    /// acknowledgement or an error in JetStream's format. `outcome` has the first offset.
    fn acknowledge(&self, events: &[&PendingEvent], partition: i32, outcome: &Result<i64>) {
        let mut batch = DeliveryBatch::default();
        let count = events.len() as u64;
        if let Some(Destination::Service { pattern, .. }) =
            events.first().map(|first| &first.destination)
        {
            let errors = if outcome.is_ok() { 0 } else { count };
            self.router().record_calls(pattern, count, errors);
        }

        for (
            delta,
            PendingEvent {
                destination,
                message,
            },
        ) in (0..).zip(events)
        {
            let topic = destination.topic();
            if outcome.is_err() {
                DropReason::NotStored.record();
            }
            if message.reply.is_empty() {
                continue;
            }

            let (headers, payload) = match outcome.as_ref().map(|first| first + delta) {
                // The name of a topic needs no escapes.
                Ok(offset) => (
                    Vec::new(),
                    format!(
                        // JetStream's sequence numbers begin at 1, and offsets at 0.
                        r#"{{"stream":"{topic}","seq":{},"partition":{partition},"offset":{offset}}}"#,
                        offset + 1
                    ),
                ),
                Err(error) => {
                    error.record_if_limit_exceeded("nats");
                    let code = match error.kind {
                        Kind::TooLarge => 413,
                        Kind::NoTopic => 503,
                        Kind::Invalid | Kind::BadTime => 400,
                        _ => 504,
                    };
                    // 10077 is JetStream's code for a message that could not be stored.
                    let body = json!({"error": {"code": code, "err_code": 10077, "description": error.message}});
                    (headers::error_block(code, &error.message), body.to_string())
                }
            };

            let reply = Message {
                subject: &message.reply,
                reply: "",
                headers: &headers,
                payload: payload.as_bytes(),
            };
            self.router().send_broker_reply(reply, &mut batch);
        }
    }
}
