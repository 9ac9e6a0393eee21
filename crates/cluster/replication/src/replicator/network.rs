//! Connections to leaders. A trait, so that tests connect nodes without sockets.

use std::fmt::Debug;
use std::io;
use std::time::Duration;

use env::Env;
use env::net::Stream;
use metadata::{BoxFuture, NodeId};

/// Time limit for a connection. A node that is alive accepts at once.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Connects to other nodes.
pub(crate) trait Network: Debug + Send + Sync {
    /// Opens a stream with its first message.
    fn open_stream(&self, address: String, hello: Vec<u8>) -> BoxFuture<'_, io::Result<Stream>>;
}

/// Ordinary connections to the listener for nodes.
#[derive(Debug)]
pub(super) struct NodeConnector {
    env: Env,
    client_id: String,
}

impl NodeConnector {
    pub fn new(env: Env, node: NodeId) -> NodeConnector {
        NodeConnector {
            env,
            client_id: format!("walser-replica-{node}"),
        }
    }
}

impl Network for NodeConnector {
    fn open_stream(&self, address: String, hello: Vec<u8>) -> BoxFuture<'_, io::Result<Stream>> {
        Box::pin(async move {
            let connect = client::open_node_stream(&self.env.net, &address, &self.client_id, hello);
            let result = env::clock::timeout(CONNECT_TIMEOUT, connect).await;
            result
                .ok_or(io::ErrorKind::TimedOut)?
                .map_err(io::Error::other)
        })
    }
}
