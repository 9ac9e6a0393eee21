//! Sends calls to the registry inside a broker, in the Kafka protocol.

use std::time::Duration;

use client::Cluster;
use futures_util::future::BoxFuture;
use gateway::{Kind, admin};
use registry::{Call, Code};
use serde_json::Value;
use tokio::sync::OnceCell;

use crate::failure::Failure;
use crate::rest::Answer;

/// Longer than a node waits for the registry's leader.
const ANSWER_WITHIN: Duration = Duration::from_secs(90);

pub(crate) type Connect =
    Box<dyn Fn() -> BoxFuture<'static, Result<Cluster, Failure>> + Send + Sync>;

/// A cluster. The first call connects.
pub(crate) struct Nodes {
    connect: Connect,
    cluster: OnceCell<Cluster>,
}

impl Nodes {
    pub(crate) fn new(connect: Connect) -> Nodes {
        Nodes { connect, cluster: OnceCell::new() }
    }

    /// Sends a call to any node. `None` if the broker has no registry: it is not Walser, or was built without one.
    pub(crate) async fn send(&self, call: &Call) -> Result<Option<Answer<Value>>, Failure> {
        let cluster = self.cluster.get_or_try_init(&self.connect).await?;
        let connection = cluster.any().await?;
        if connection.versions().feature(wire::WALSER).is_none() {
            return Ok(None);
        }

        let answer = connection.ask_node(admin::encode(Call::NAME, call), ANSWER_WITHIN).await?;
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
