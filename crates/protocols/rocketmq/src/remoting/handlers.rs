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

use super::call::{Call, spelled_topic};
use super::limits::PARALLEL_MAX;
use super::refusal::Result;
use crate::names::BROKER;

/// A queue as clients name it in a body.
fn queue_json(call: &Call, place: &TopicAndPartition) -> Value {
    let (topic, queue) = place;
    json!({"brokerName": BROKER, "queueId": queue, "topic": spelled_topic(call.gateway(), topic)})
}

/// A body with a value for each queue. Its keys are objects, which only Java's JSON library reads.
fn offset_table(call: &Call, rows: impl IntoIterator<Item = (TopicAndPartition, Value)>) -> String {
    let rows: Vec<_> = rows
        .into_iter()
        .map(|(place, value)| format!("{}:{value}", queue_json(call, &place)))
        .collect();
    format!(r#"{{"offsetTable":{{{}}}}}"#, rows.join(","))
}

/// Runs the futures, up to `PARALLEL_MAX` at a time, and returns their results in order. Stops at the first failure.
async fn run_concurrently<T>(
    all: impl IntoIterator<Item = impl Future<Output = Result<T>>>,
) -> Result<Vec<T>> {
    stream::iter(all).buffered(PARALLEL_MAX).try_collect().await
}
