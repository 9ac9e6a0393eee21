//! Asks another node a question, in JSON inside an Envelope request. The layers above define the questions.

use std::time::Duration;

use metadata::{NodeId, Quorum};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A question begins with these bytes, and no message of the quorum does.
pub const PREFIX: &[u8] = b"\xff\xffask1";

/// The bytes for an Envelope request.
pub fn encode(question: &impl Serialize) -> Vec<u8> {
    // Questions always have a JSON form.
    [PREFIX, &serde_json::to_vec(question).unwrap_or_default()].concat()
}

/// Reads an answer, or the reason why there is none.
pub fn read_answer<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    serde_json::from_slice(bytes)
        .map_err(|error| format!("the node's answer cannot be read: {error}"))?
}

/// Asks another node.
pub async fn ask<T: DeserializeOwned>(
    quorum: &Quorum,
    node: NodeId,
    question: &(impl Serialize + Sync),
    within: Duration,
) -> Result<T, String> {
    read_answer(&quorum.ask(node, encode(question), within).await?)
}
