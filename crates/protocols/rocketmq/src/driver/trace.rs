//! Writes what happens to each message to a topic, if `rocketmq.trace.enable` is on.
//!
//! No call waits for its event. Events are lost in a crash, and when the topic cannot keep up.

use gateway::Remote;
use std::sync::Arc;

use broker::{CreateTopic, Node};
use gateway::limits::{CALL_TIME_MAX, ID_BYTES_MAX};
use gateway::{Result, unavailable};
use records::{BatchBuilder, Codec, Timestamp};
use serde::Serialize;
use tokio::sync::mpsc;

use crate::limits::TRACE_EVENTS_MAX;

use broker::access::TRACE_TOPIC;

const EVENTS_PER_BATCH: usize = 1_024;

/// An encoded event that waits to be written.
pub(crate) struct EncodedEvent {
    time: Timestamp,
    key: String,
    value: Vec<u8>,
}

pub(crate) struct Trace {
    node: Arc<Node>,
    lines: mpsc::Sender<EncodedEvent>,
}

/// What has happened to a message.
#[derive(Serialize)]
pub struct Event<'a> {
    /// The name of the event, such as `delivered`.
    pub event: &'static str,
    /// The id of the message.
    pub id: &'a str,
    /// Its topic.
    pub topic: &'a str,
    /// Its partition.
    pub partition: i32,
    /// Its offset.
    pub offset: i64,
    /// The client that did it.
    pub client: Option<&'a str>,
    /// The group of that client.
    pub group: Option<&'a str>,
    /// The number of the delivery.
    pub attempt: Option<i16>,
}

impl<'a> Event<'a> {
    /// An event without a client.
    #[must_use]
    pub fn new(
        event: &'static str,
        id: &'a str,
        topic: &'a str,
        partition: i32,
        offset: i64,
    ) -> Event<'a> {
        Event { event, id, topic, partition, offset, client: None, group: None, attempt: None }
    }
}

impl Trace {
    pub(crate) fn new(node: Arc<Node>) -> (Trace, mpsc::Receiver<EncodedEvent>) {
        let (lines, receiver) = mpsc::channel(TRACE_EVENTS_MAX);
        (Trace { node, lines }, receiver)
    }

    /// Queues an event if tracing is on. Drops it if the queue is full.
    pub(crate) fn record(&self, event: &Event<'_>) {
        if self.node.config().rocketmq.traces
            && event.topic != TRACE_TOPIC
            && event.id.len() <= ID_BYTES_MAX
            && let Ok(value) = serde_json::to_vec(event)
        {
            let time = Timestamp(self.node.env.clock.wall_ms());
            let _ = self.lines.try_send(EncodedEvent { time, key: event.id.to_owned(), value });
        }
    }
}

/// Appends the queued events to the trace topic in batches. Warns once for each run of failures.
pub(crate) async fn write(remote: Arc<Remote>, mut events: mpsc::Receiver<EncodedEvent>) {
    let mut lines = Vec::new();
    let mut is_failing = false;
    while events.recv_many(&mut lines, EVENTS_PER_BATCH).await > 0 {
        let mut batch = BatchBuilder::new(Codec::Lz4);
        for EncodedEvent { time, key, value } in lines.drain(..) {
            batch.push(time, Some(key.as_bytes()), Some(&value), &[]);
        }

        let outcome = append(&remote, &batch).await;
        if let Err(error) = &outcome
            && !is_failing
        {
            tracing::warn!(error = error.message, "trace events are being dropped");
        }
        is_failing = outcome.is_err();
    }
}

/// Appends a batch to this node's partition of the trace topic. Creates the topic if necessary.
async fn append(remote: &Remote, batch: &BatchBuilder) -> Result<()> {
    let node = remote.node();
    if remote.topic(TRACE_TOPIC).is_err() {
        let configs = [("retention.ms".to_owned(), (3 * 24 * 3_600_000).to_string())].into();
        let topic = CreateTopic { name: TRACE_TOPIC.to_owned(), configs, ..CreateTopic::default() };
        remote.replicas.create_topics(vec![topic], &broker::Intent::Apply).await;
    }
    let topic = remote.topic(TRACE_TOPIC)?;
    let partition = (&*topic, node.id.0 % topic.partitions.len().try_into().unwrap_or(1).max(1));
    let batch = batch.build().map_err(unavailable)?;
    let is_delayed = false;
    remote
        .producer
        .append(partition, batch, is_delayed, remote.router.within(CALL_TIME_MAX))
        .await
        .map(drop)
}
