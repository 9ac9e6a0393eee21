//! The handlers, one file for each subject. `dispatch.rs` has their request codes.

pub(crate) mod filters;
pub(crate) mod groups;
pub(crate) mod locks;
pub(crate) mod members;
pub(crate) mod messages;
pub(crate) mod offsets;
pub(crate) mod pending;
pub(crate) mod pull;
pub(crate) mod reply;
pub(crate) mod retry;
pub(crate) mod topics;

use futures_util::{StreamExt, TryStreamExt, stream};
use gateway::TopicAndPartition;
use serde_json::{Value, json};

use super::call::{Call, to_client_topic_name};
use super::error::Result;
use super::limits::PARALLEL_MAX;
use crate::names::BROKER_NAME;

/// The JSON object by which clients name a queue (a partition).
fn queue_json(call: &Call, topic_partition: &TopicAndPartition) -> Value {
    let (topic, queue_id) = topic_partition;
    json!({"brokerName": BROKER_NAME, "queueId": queue_id, "topic": to_client_topic_name(call.gateway(), topic)})
}

/// Builds an `offsetTable` response body with a value for each partition. Its keys are objects,
/// which only Java's JSON library reads, so it is put together as text.
fn offset_table(call: &Call, rows: impl IntoIterator<Item = (TopicAndPartition, Value)>) -> String {
    let rows: Vec<_> = rows
        .into_iter()
        .map(|(topic_partition, value)| format!("{}:{value}", queue_json(call, &topic_partition)))
        .collect();
    format!(r#"{{"offsetTable":{{{}}}}}"#, rows.join(","))
}

/// Runs the futures, up to `PARALLEL_MAX` at a time, and returns their results in order. Stops at
/// the first failure.
async fn run_concurrently<T>(
    futures: impl IntoIterator<Item = impl Future<Output = Result<T>>>,
) -> Result<Vec<T>> {
    stream::iter(futures)
        .buffered(PARALLEL_MAX)
        .try_collect()
        .await
}
