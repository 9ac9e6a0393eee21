//! The requests of the API that the leader of a stream answers.
//!
//! An answer waits until all earlier decisions of clients are stored, so it shows nothing that a
//! failover could undo. Only deliveries and plain acknowledgements may be lost.

use std::sync::Arc;

use broker::entries::Entry;
use broker::{Image, NodeId, TopicId};
use bytes::Bytes;
use gateway::link::{Effect, Request};
use gateway::{Result, link, unavailable};
use records::Offset;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use streams::{
    ApiError, GetRequest, RequestContext, Sequence, Storage, StreamOperation, format_time,
};

use super::access::StreamUser;
use super::hosted::HostedStream;
use super::offsets::offset_of;
use crate::driver::router::SubjectRouter;
use crate::driver::signal::Identity;
use crate::record::StreamRecord;

/// Reads one message.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Get {
    pub topic: TopicId,
    pub request: GetRequest,
    pub is_direct: bool,
}

link::request!(Get, "jetstream.get", Read, Data => Result<GetOutcome>);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum GetOutcome {
    Found(StoredMessage),
    Missing,
    /// The stream does not allow direct gets.
    NotServed,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StoredMessage {
    pub subject: Arc<str>,
    pub sequence: Sequence,
    pub time_ms: i64,
    pub headers: Bytes,
    pub payload: Bytes,
}

/// Carries out an operation for a user.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Manage {
    pub topic: TopicId,
    pub operation: StreamOperation,
    pub body: Bytes,
    pub identity: Arc<Identity>,
    /// The sender draws it, so that a repetition creates no second consumer.
    pub random_name: String,
    pub reply: String,
}

impl Request for Manage {
    const NAME: &'static str = "jetstream.manage";
    type Response = Result<Managed>;

    fn effect(&self) -> Effect {
        match &self.operation {
            operation if operation.is_read() => Effect::Read,
            operation if operation.may_repeat() => Effect::IdempotentWrite,
            _ => Effect::Write,
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Managed {
    /// Nothing has happened, because the node does not serve the stream now.
    NotHosted,
    /// The answer as JSON, without its type.
    Answer(std::result::Result<String, ApiError>),
    /// The leader sends the answer itself.
    Replied,
}

/// Asks a node what those of some streams use that it leads.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CountUsage(pub Vec<TopicId>);

link::request!(CountUsage, "jetstream.usage", Read, Data => Result<Usage>);

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Usage {
    pub memory_bytes: u64,
    pub file_bytes: u64,
    pub consumers: usize,
}

/// Completes the JSON of a response. `kind` is the middle of its type, such as `stream_info`.
pub(crate) fn response_body(kind: &str, outcome: std::result::Result<Value, ApiError>) -> String {
    let mut response = outcome.unwrap_or_else(|error| json!({"error": error}));
    response["type"] = format!("io.nats.jetstream.api.v1.{kind}_response").into();
    response.to_string()
}

/// The name of a node in `INFO` and in JetStream's answers.
pub(crate) fn server_name(node: NodeId) -> String {
    format!("walser-{node}")
}

/// The replicas that a stream has, which an operator may have changed. `None` while they move.
pub(crate) fn replica_count(image: &Image, topic: TopicId) -> Option<i64> {
    let topic = image.topic_by_id(topic)?;
    let count = topic.partition(0)?.replicas.len().try_into().ok();
    count.filter(|_| topic.reassignments.is_empty())
}

impl SubjectRouter {
    pub(super) async fn serve_get(self: Arc<Self>, get: Get) -> Result<GetOutcome> {
        let hosted = self.loaded_stream(get.topic).await?;
        let (is_served, found, revision) = hosted.update(|state, _| {
            let stream = &state.stream;
            let is_served = !get.is_direct || stream.config().allow_direct;
            (
                is_served,
                stream.find(&get.request),
                stream.required_revision(),
            )
        })?;
        hosted.wait_until_stored(revision).await?;
        hosted.confirm_leadership()?;
        let found = match found {
            _ if !is_served => return Ok(GetOutcome::NotServed),
            None => return Ok(GetOutcome::Missing),
            Some(found) => found,
        };

        let cached = hosted.get_cache.lock().get(offset_of(found.sequence));
        let entry = match cached {
            Some(entry) => entry,
            None => Box::pin(self.read_for_get(&hosted, found.sequence)).await?,
        };

        let record = StreamRecord::new(hosted.name(), &entry.record());
        Ok(GetOutcome::Found(StoredMessage {
            subject: found.subject,
            sequence: found.sequence,
            time_ms: found.time_ms,
            payload: entry.bytes.slice_ref(record.payload),
            headers: record.headers.into(),
        }))
    }

    /// Reads a message from the log, and keeps the rest of its batch for later gets.
    async fn read_for_get(&self, hosted: &HostedStream, sequence: Sequence) -> Result<Entry> {
        let offset = offset_of(sequence);
        let replicas = &self.internal_client.replicas;
        let window = replicas
            .read_stored_entries(&hosted.partition, offset..Offset(i64::MAX), 1)
            .await?;
        let Some(entry) = window
            .entries
            .first()
            .filter(|entry| entry.offset == offset)
            .cloned()
        else {
            // A trim or damage has taken it.
            if window.offsets.contains(&offset) {
                hosted.update(|state, _| state.stream.remove(sequence))?;
            }
            return Err(unavailable("the message was removed meanwhile"));
        };

        let mut cache = hosted.get_cache.lock();
        if cache.is_empty() {
            // The task that delivers also clears an unused cache.
            hosted.has_work.notify_one();
        }
        cache.insert(window);
        Ok(entry)
    }

    pub(super) async fn serve_management(self: Arc<Self>, request: Manage) -> Result<Managed> {
        let Ok(hosted) = self.loaded_stream(request.topic).await else {
            return Ok(Managed::NotHosted);
        };
        hosted.follow_declaration();
        let executed = hosted
            .confirm_leadership()
            .and_then(|()| self.execute(&hosted, &request));
        let Ok((outcome, revision)) = executed else {
            return Ok(Managed::NotHosted);
        };
        hosted.wait_until_stored(revision).await?;

        let outcome = outcome.map(|mut answer| {
            if request.operation == StreamOperation::Info
                && let Some(count) = replica_count(&self.node().image(), request.topic)
            {
                answer["config"]["num_replicas"] = count.into();
            }
            // The descriptions of a stream and of a consumer have a configuration.
            if let Some(config) = answer.get("config") {
                let is_replicated = config["num_replicas"] != 1;
                answer["cluster"] = self.placement(&hosted, is_replicated);
            }
            answer
        });
        match (&request.operation, outcome) {
            // A watcher takes "nothing pending" for the end, so the deliveries have to come first.
            (operation @ StreamOperation::ConsumerInfo(_), outcome @ Ok(_)) => {
                let body = response_body(operation.response_type(), outcome);
                hosted.update(|state, _| state.stream.reply_in_order(request.reply, body))?;
                Ok(Managed::Replied)
            }
            (StreamOperation::Info, Ok(mut info)) => {
                let created_ms = hosted.declaration().map_or(0, |stream| stream.created_ms);
                info["created"] = format_time(created_ms).into();
                Ok(Managed::Answer(Ok(info.to_string())))
            }
            (_, outcome) => Ok(Managed::Answer(outcome.map(|answer| answer.to_string()))),
        }
    }

    /// Returns the answer, and the revision that it waits for.
    fn execute(
        &self,
        hosted: &HostedStream,
        request: &Manage,
    ) -> Result<(std::result::Result<Value, ApiError>, u64)> {
        let user = StreamUser {
            router: self,
            identity: &request.identity,
            stream: hosted.name(),
        };
        hosted.update(|state, now| {
            let context = RequestContext {
                caller: &user,
                audience: self,
                random_name: &request.random_name,
                lacks_memory: hosted.consumers_lack_memory(),
                now,
            };
            let outcome = state
                .stream
                .execute(&request.operation, &request.body, context);
            (outcome, state.stream.required_revision())
        })
    }

    /// The nodes of a stream, or only its leader.
    fn placement(&self, hosted: &HostedStream, is_replicated: bool) -> Value {
        let image = self.node().image();
        let partition = image
            .topic_by_id(hosted.topic())
            .and_then(|topic| topic.partition(0))
            .filter(|_| is_replicated);
        let followers = partition.into_iter().flat_map(|partition| {
            let others = partition
                .replicas
                .iter()
                .filter(|node| **node != self.node().id);
            others.map(|node| {
                json!({
                    "name": server_name(*node),
                    "current": partition.isr.contains(node),
                    "offline": !image.is_alive(*node),
                    "active": 0,
                })
            })
        });

        json!({
            "name": image.cluster_id(),
            "leader": server_name(self.node().id),
            "replicas": Vec::from_iter(followers),
        })
    }

    pub(super) async fn serve_usage(
        self: Arc<Self>,
        CountUsage(topics): CountUsage,
    ) -> Result<Usage> {
        let mut usage = Usage::default();
        for hosted in topics
            .into_iter()
            .filter_map(|topic| self.host_stream(topic))
        {
            // A stream that is being loaded counts as empty.
            let _ = hosted.update(|state, _| {
                let stream = &state.stream;
                match stream.config().storage {
                    Storage::Memory => usage.memory_bytes += stream.bytes(),
                    Storage::File => usage.file_bytes += stream.bytes(),
                }
                usage.consumers += stream.consumer_count();
            });
        }
        Ok(usage)
    }
}
