//! What every node keeps for the protocol, and what nodes ask of each other.

use std::sync::Arc;

use futures_util::future::join_all;
use gateway::limits::NODE_TIMEOUT;
use gateway::link::{self};
use gateway::{InternalClient, Result};
use serde::{Deserialize, Serialize};

/// Counts this node's authenticated clients: each holds a clone of the `Arc` inside.
#[derive(Default)]
pub(crate) struct ClientCounter(pub Arc<()>);

/// Asks a node for the number of its clients.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct CountRequest;

#[derive(Serialize, Deserialize)]
pub(crate) struct CountResponse(usize);

link::request!(CountRequest, "lines.count", Read, Background => Result<CountResponse>);

impl ClientCounter {
    pub(crate) async fn count_local(
        self: Arc<ClientCounter>,
        _: CountRequest,
    ) -> Result<CountResponse> {
        Ok(CountResponse(Arc::strong_count(&self.0) - 1))
    }
}

/// Counts the clients of all live nodes.
pub(crate) async fn count_all(remote: &InternalClient) -> Result<usize> {
    let image = remote.node().image();
    let request_count = |node| remote.router.call_node(node, &CountRequest, NODE_TIMEOUT);
    let responses = join_all(Vec::from_iter(
        image
            .brokers()
            .filter(|broker| !broker.fenced)
            .map(|broker| request_count(broker.id)),
    ));
    responses
        .await
        .into_iter()
        .map(|response| Ok(response?.0))
        .sum()
}
