//! Takes calls to the registry inside a broker, in the Kafka protocol.

use std::time::Duration;

use client::Cluster;
use gateway::Kind;
use gateway::admin::{self, AdminRequest};
use registry::{Call, Code};
use schema_registry::RegistryRequest;
use serde_json::Value;
use tokio::sync::OnceCell;

use super::rest::Answer;
use crate::cli::remote::Remote;
use crate::failure::Failure;
use crate::verbs::connect;

/// Longer than a node waits for the registry's leader.
const ANSWER_WITHIN: Duration = Duration::from_secs(90);

/// The cluster of `--bootstrap-server`. The first call connects.
pub(super) struct Nodes {
    remote: Remote,
    cluster: OnceCell<Cluster>,
}

impl Nodes {
    pub(super) fn new(remote: &Remote) -> Nodes {
        Nodes { remote: remote.clone(), cluster: OnceCell::new() }
    }

    /// `None` if the broker has no registry: it is no Walser, an older one, or built without it.
    pub(super) async fn send(&self, call: &Call) -> Result<Option<Answer<Value>>, Failure> {
        let cluster = self.cluster.get_or_try_init(|| Box::pin(connect(&self.remote))).await?;
        let connection = cluster.any().await?;
        if connection.versions().feature(wire::WALSER).is_none() {
            return Ok(None);
        }
        let answer =
            connection.ask_node(RegistryRequest(call.clone()).encode(), ANSWER_WITHIN).await?;
        let answer = match admin::read(&answer) {
            Ok(answer) => answer,
            Err(error) => Err(match error.kind {
                Kind::Invalid => return Ok(None),
                Kind::Denied => Code::DENIED,
                Kind::Unavailable => Code::NO_LEADER,
                Kind::TimedOut => Code::TIMED_OUT,
                _ => Code::FAILED,
            }
            .because(error.message)),
        };
        Ok(Some(answer))
    }
}
