//! Writes what happens to each message to a topic, if `rocketmq.trace.enable` is on.
//!
//! No call waits for its event. Events are lost in a crash, and when the topic cannot keep up.

use std::sync::Arc;

use broker::CreateTopic;
use records::{BatchBuilder, Codec, Timestamp};
use serde::Serialize;
use tokio::sync::mpsc;

use crate::call::Call;
use crate::limits::{CALL_TIME_MAX, ID_BYTES_MAX, TRACE_EVENTS_MAX};
use crate::listener::Shared;
use crate::status::{Result, unavailable};
use crate::tasks::Task;

/// The topic with the events. The key of a record is a message id, and its value is JSON.
pub const TRACE_TOPIC: &str = "walser-trace";

const EVENTS_PER_BATCH: usize = 1_024;

/// Time, key and value.
type Line = (Timestamp, String, Vec<u8>);

pub(crate) struct Trace(mpsc::Sender<Line>);

#[derive(Serialize)]
pub(crate) struct Event<'a> {
    pub event: &'static str,
    pub id: &'a str,
    pub topic: &'a str,
    pub partition: i32,
    pub offset: i64,
    pub client: Option<&'a str>,
    pub group: Option<&'a str>,
    pub attempt: Option<i16>,
}

impl<'a> Event<'a> {
    pub(crate) fn new(
        event: &'static str,
        id: &'a str,
        (topic, partition): (&'a str, i32),
        offset: i64,
    ) -> Event<'a> {
        Event { event, id, topic, partition, offset, client: None, group: None, attempt: None }
    }
}

impl Trace {
    pub(crate) fn new() -> (Trace, mpsc::Receiver<Line>) {
        let (sender, receiver) = mpsc::channel(TRACE_EVENTS_MAX);
        (Trace(sender), receiver)
    }
}

impl Call {
    pub(crate) fn record(&self, event: &Event<'_>) {
        self.shared.record(&Event { client: Some(self.client()), ..*event });
    }
}

impl Shared {
    pub(crate) fn record(&self, event: &Event<'_>) {
        if self.broker.config().rocketmq.traces
            && event.topic != TRACE_TOPIC
            && event.id.len() <= ID_BYTES_MAX
            && let Ok(value) = serde_json::to_vec(event)
        {
            let _ = self.trace.0.try_send((Timestamp(self.wall_ms()), event.id.to_owned(), value));
        }
    }
}

pub(crate) async fn write(shared: Arc<Shared>, mut events: mpsc::Receiver<Line>) {
    let (mut lines, mut is_failing) = (Vec::new(), false);
    while events.recv_many(&mut lines, EVENTS_PER_BATCH).await > 0 {
        let mut batch = BatchBuilder::new(Codec::Lz4);
        for (time, key, value) in lines.drain(..) {
            batch.push(time, Some(key.as_bytes()), Some(&value), &[]);
        }
        let failure = append(&shared, &batch).await.err();
        if let (false, Some(status)) =
            (std::mem::replace(&mut is_failing, failure.is_some()), failure)
        {
            tracing::warn!(error = status.message, "trace events are being dropped");
        }
    }
}

async fn append(shared: &Arc<Shared>, batch: &BatchBuilder) -> Result<()> {
    if shared.topic(TRACE_TOPIC).is_err() {
        let configs = [("retention.ms".to_owned(), (3 * 24 * 3_600_000).to_string())].into();
        let topic = CreateTopic { name: TRACE_TOPIC.to_owned(), configs, ..CreateTopic::default() };
        Box::pin(shared.broker.replicas().create_topics(vec![topic], false)).await;
    }
    let count = shared.topic(TRACE_TOPIC)?.partitions.len().try_into().unwrap_or(1).max(1);
    let place = (Arc::from(TRACE_TOPIC), shared.broker.node().0 % count);
    let task = Task::Append {
        place: place.clone(),
        batch: batch.build().map_err(unavailable)?,
        is_delayed: false,
    };
    shared.at_leader(&place, &task, CALL_TIME_MAX).await.map(drop)
}
