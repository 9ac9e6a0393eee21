//! Appends the stored events of one connection in their order, and confirms them.
//!
//! One round is under way at a time. What arrives meanwhile shares the next round, with one batch for each partition.
//!
//! Events that were waiting when the cluster fenced this node are not stored. Their connection then ends, with all it has sent.

use crate::agent::NatsAgent;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};

use broker::TopicImage;
use broker::budget::Tally;
use futures_util::future::join_all;
use gateway::limits::PACKED_BYTES_MAX;
use gateway::{Flow, Kind, Result};
use parking_lot::Mutex;
use records::{BatchBuilder, Codec, Timestamp};
use serde_json::json;
use subjects::{Message, Owned, headers};
use tokio::sync::Notify;

use super::router::SubjectRouter;
use super::sink::{Notice, Round, Sink};
use crate::metrics::Dropped;
use crate::record;

/// About what an event takes beside its bytes.
const EVENT_BYTES: usize = 192;

/// The events of a connection that are not stored yet. It outlives the connection until they are.
pub(crate) struct Backlog {
    agent: NatsAgent,
    sink: Weak<dyn Sink>,
    state: Mutex<State>,
    shrunk: Notify,
}

struct State {
    waiting: VecDeque<Event>,
    /// The size of the waiting events and of those in the running round. A task runs while this is not zero.
    bytes: usize,
    tally: Tally,
    /// Set once the cluster has fenced this node during a flow. All later events use that flow too, and so fail.
    lost: Option<Flow>,
}

pub(crate) struct Event {
    pub pattern: Arc<str>,
    pub topic: Arc<str>,
    pub message: Owned,
}

impl Event {
    fn size(&self) -> usize {
        EVENT_BYTES + self.message.view().size()
    }

    /// Refuses an event with a `Nats-Expected-*` header, except for its own topic as the stream. These conditions are not checked, and a
    /// JetStream client would believe that they hold.
    fn check_conditions(&self) -> Result<()> {
        let is_condition = |name: &[u8]| {
            name.get(..14).is_some_and(|it| it.eq_ignore_ascii_case(b"Nats-Expected-"))
        };
        let mut conditions = headers::all(&self.message.headers).filter(|it| is_condition(it.0));
        Kind::Invalid.unless(
            conditions.all(|(name, value)| {
                name.eq_ignore_ascii_case(b"Nats-Expected-Stream") && value == self.topic.as_bytes()
            }),
            format_args!(
                "The only condition that a stored event can have is Nats-Expected-Stream: {}.",
                self.topic
            ),
        )
    }

    fn id(&self) -> Option<&[u8]> {
        headers::values(&self.message.headers, headers::MESSAGE_ID)
            .next()
            .filter(|it| !it.is_empty())
    }
}

impl Backlog {
    pub(crate) fn new(agent: NatsAgent, sink: Weak<dyn Sink>) -> Backlog {
        let state = State {
            waiting: VecDeque::new(),
            bytes: 0,
            tally: agent.gateway().budget().tally(),
            lost: None,
        };
        Backlog { agent, sink, state: Mutex::new(state), shrunk: Notify::new() }
    }

    /// Adds an event that the connection may publish.
    pub(crate) fn push(self: &Arc<Backlog>, event: Event) {
        let mut state = self.state.lock();
        if state.bytes == 0 {
            let flow = state.lost.clone().unwrap_or_else(|| self.agent.flow());
            self.router().remote().spawn(self.clone().run(flow));
        }
        state.bytes += event.size();
        state.waiting.push_back(event);
    }

    pub(crate) fn bytes(&self) -> usize {
        self.state.lock().bytes
    }

    /// Waits until the backlog has at most `bytes`. It never returns if the connection has to end. Only one task may wait at a time.
    pub(crate) async fn until_at_most(self: Arc<Backlog>, bytes: usize) {
        let must_wait = |state: &State| state.bytes > bytes || state.lost.is_some();
        while must_wait(&self.state.lock()) {
            self.shrunk.notified().await;
        }
    }

    fn router(&self) -> &Arc<SubjectRouter> {
        &self.agent.router
    }

    /// Stores the waiting events round by round, until none is left.
    async fn run(self: Arc<Backlog>, flow: Flow) {
        loop {
            let round = self.next_round();
            self.store_round(&flow, &round).await;
            if flow.require_epoch().is_err() {
                self.state.lock().lost = Some(flow.clone());
                if let Some(sink) = self.sink.upgrade() {
                    sink.notify(Notice::End);
                }
            }

            let mut state = self.state.lock();
            let bytes = state.bytes - round.iter().map(Event::size).sum::<usize>();
            state.bytes = bytes;
            state.tally.count(bytes);
            self.shrunk.notify_one();
            if bytes == 0 {
                return state.waiting.shrink_to_fit();
            }
        }
    }

    /// Takes the next events that can be stored together: those of one topic, up to `PACKED_BYTES_MAX`.
    ///
    /// An event with an id goes alone, because the id becomes the producer of its batch.
    fn next_round(&self) -> Vec<Event> {
        let mut state = self.state.lock();
        let mut round = Vec::<Event>::new();
        let mut bytes = 0;
        let all = state.bytes;
        state.tally.count(all);

        while let Some(next) = state.waiting.pop_front_if(|next| {
            let fits = bytes + next.size() <= PACKED_BYTES_MAX && next.id().is_none();
            round
                .first()
                .is_none_or(|first| fits && first.id().is_none() && first.topic == next.topic)
        }) {
            bytes += next.size();
            round.push(next);
        }
        round
    }

    /// Appends the events of one round to the partitions of their subjects, and replies to each.
    async fn store_round(&self, flow: &Flow, round: &[Event]) {
        let Some(first) = round.first() else { return };
        let topic = match self.agent.gateway().topic(&first.topic) {
            Ok(topic) => topic,
            Err(error) => return self.confirm(&Vec::from_iter(round), 0, &Err(error)),
        };

        let mut partitions = BTreeMap::<i32, Vec<&Event>>::new();
        for event in round {
            if let Err(error) = event.check_conditions() {
                self.confirm(&[event], 0, &Err(error));
                continue;
            }
            let number =
                client::partition_for_key(event.message.subject.as_bytes(), topic.partitions.len());
            partitions.entry(number).or_default().push(event);
        }

        let store = |(number, events): (i32, Vec<_>)| self.store(flow, (&topic, number), events);
        join_all(Vec::from_iter(partitions.into_iter().map(store))).await;
    }

    /// Appends events to one partition, and replies to each. If the batch is refused as invalid or too large, it tries them one by one.
    async fn store(&self, flow: &Flow, partition: (&TopicImage, i32), events: Vec<&Event>) {
        match self.append(flow, partition, &events).await {
            // A refusal may be the fault of one event, or of their sum.
            Err(error)
                if events.len() > 1 && matches!(error.kind, Kind::TooLarge | Kind::Invalid) =>
            {
                for event in events.chunks(1) {
                    self.confirm(event, partition.1, &self.append(flow, partition, event).await);
                }
            }
            outcome => self.confirm(&events, partition.1, &outcome),
        }
    }

    /// Appends events to a partition as one batch. Returns the first offset.
    async fn append(
        &self,
        flow: &Flow,
        partition: (&TopicImage, i32),
        events: &[&Event],
    ) -> Result<i64> {
        let gateway = self.agent.gateway();
        let mut batch = BatchBuilder::new(Codec::None);
        let now = Timestamp(gateway.env().clock.latest_ms());
        for event in events {
            record::push(&mut batch, now, &event.message.view());
        }

        let batch = batch.build().map_err(|it| Kind::TooLarge.because(it))?;
        let done = match events.first().and_then(|it| it.id()) {
            // The prefix keeps these ids apart from the idempotency keys of HTTP, whose records have another content.
            Some(id) => {
                let key = self.agent.idempotency_key(&[b"nats\n", id].concat(), 0);
                let write =
                    |deadlines| self.agent.append_keyed(partition, batch, &key, 0, deadlines);
                flow.write((&partition.0.name, partition.1), write).await
            }
            None => {
                let is_delayed = false;
                flow.append(&self.agent.router.remote.producer, partition, batch, is_delayed).await
            }
        };
        Ok(done?.offset)
    }

    /// Counts the outcome of an append, and sends each event with a reply subject an acknowledgement or an error in JetStream's format.
    fn confirm(&self, events: &[&Event], partition: i32, outcome: &Result<i64>) {
        let mut round = Round::default();
        let count = events.len() as u64;
        if let Some(first) = events.first() {
            let errors = if outcome.is_ok() { 0 } else { count };
            self.router().count(&first.pattern, count, errors);
        }

        for (delta, Event { topic, message, .. }) in (0..).zip(events) {
            if outcome.is_err() {
                Dropped::NotStored.count();
            }
            if message.reply.is_empty() {
                continue;
            }

            let (headers, payload) = match outcome.as_ref().map(|first| first + delta) {
                // The name of a topic needs no escapes.
                Ok(offset) => (
                    Vec::new(),
                    format!(
                        r#"{{"stream":"{topic}","seq":{},"partition":{partition},"offset":{offset}}}"#,
                        offset + 1
                    ),
                ),
                Err(error) => {
                    error.note_limit("nats");
                    let code = match error.kind {
                        Kind::TooLarge => 413,
                        Kind::NoTopic => 503,
                        Kind::Invalid | Kind::BadTime => 400,
                        _ => 504,
                    };
                    let body = json!({"error": {"code": code, "err_code": 10077, "description": error.message}});
                    (headers::error(code, &error.message), body.to_string())
                }
            };

            let reply = Message {
                subject: &message.reply,
                reply: "",
                headers: &headers,
                payload: payload.as_bytes(),
            };
            self.router().reply(reply, &mut round);
        }
    }
}
