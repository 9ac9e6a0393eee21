//! Writes what happens to each message to a topic, if `rocketmq.trace.enable` is on.
//!
//! No call waits for its event. Events are lost in a crash, and when the topic cannot keep up.

use gateway::InternalClient;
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
    queue: mpsc::Sender<EncodedEvent>,
}

/// What has happened to a message.
#[derive(Serialize)]
pub struct TraceEvent<'a> {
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

impl<'a> TraceEvent<'a> {
    /// An event without a client.
    #[must_use]
    pub fn new(
        event: &'static str,
        id: &'a str,
        topic: &'a str,
        partition: i32,
        offset: i64,
    ) -> TraceEvent<'a> {
        TraceEvent {
            event,
            id,
            topic,
            partition,
            offset,
            client: None,
            group: None,
            attempt: None,
        }
    }
}

impl Trace {
    pub(crate) fn new(node: Arc<Node>) -> (Trace, mpsc::Receiver<EncodedEvent>) {
        let (queue, receiver) = mpsc::channel(TRACE_EVENTS_MAX);
        (Trace { node, queue }, receiver)
    }

    /// Queues an event for RocketMQ's message trace, if tracing is on. Drops it if the queue is
    /// full, so that no request waits for tracing.
    pub(crate) fn record(&self, event: &TraceEvent<'_>) {
        // Events about the trace topic itself are left out, and so are those with an oversized id.
        if self.node.config().rocketmq.traces
            && event.topic != TRACE_TOPIC
            && event.id.len() <= ID_BYTES_MAX
            && let Ok(value) = serde_json::to_vec(event)
        {
            let time = Timestamp(self.node.env.clock.wall_ms());
            let _ = self.queue.try_send(EncodedEvent {
                time,
                key: event.id.to_owned(),
                value,
            });
        }
    }
}

/// Appends the queued events to the trace topic in batches. Warns once for each run of failures.
pub(crate) async fn write_trace_events(
    internal_client: Arc<InternalClient>,
    mut events: mpsc::Receiver<EncodedEvent>,
) {
    let mut pending_events = Vec::new();
    let mut is_failing = false;
    while events
        .recv_many(&mut pending_events, EVENTS_PER_BATCH)
        .await
        > 0
    {
        let mut batch = BatchBuilder::new(Codec::Lz4);
        for EncodedEvent { time, key, value } in pending_events.drain(..) {
            batch.push(time, Some(key.as_bytes()), Some(&value), &[]);
        }

        let outcome = append_trace_batch(&internal_client, &batch).await;
        if let Err(error) = &outcome
            && !is_failing
        {
            tracing::warn!(error = error.message, "trace events are being dropped");
        }
        is_failing = outcome.is_err();
    }
}

/// Appends a batch to the trace topic, in the partition that this node's id maps to. Creates the
/// topic, with three days of retention, if necessary.
async fn append_trace_batch(internal_client: &InternalClient, batch: &BatchBuilder) -> Result<()> {
    let node = internal_client.node();
    if internal_client.topic(TRACE_TOPIC).is_err() {
        let configs = [("retention.ms".to_owned(), (3 * 24 * 3_600_000).to_string())].into();
        let topic = CreateTopic {
            name: TRACE_TOPIC.to_owned(),
            configs,
            ..CreateTopic::default()
        };
        // If the creation fails, the lookup below reports the missing topic.
        internal_client
            .replicas
            .create_topics(vec![topic], &broker::SubmitMode::Apply)
            .await;
    }
    let topic = internal_client.topic(TRACE_TOPIC)?;
    let partition = (
        &*topic,
        node.id.0 % topic.partitions.len().try_into().unwrap_or(1).max(1),
    );
    let batch = batch.build().map_err(unavailable)?;
    internal_client
        .producer
        .append(
            partition,
            batch,
            gateway::Delivery::Immediate,
            internal_client.router.deadlines_after(CALL_TIME_MAX),
        )
        .await
        .map(drop)
}
