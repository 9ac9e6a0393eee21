//! Connections to leaders. A trait, so that tests connect nodes without sockets.

use std::fmt::Debug;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use client::{
    ClientError, ClientOptions, Connection, ReplicaFetch, ReplicaFetchError, ReplicaFetched,
};
use env::Env;
use env::net::Stream;
use metadata::{BoxFuture, NodeId};

/// Time limit for a connection. A node that is alive accepts at once.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Time limit for an answer, beyond the leader's own wait.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Connects to other nodes.
pub(crate) trait Network: Debug + Send + Sync {
    /// Opens a stream with its first message.
    fn open_stream(&self, address: String, hello: Vec<u8>) -> BoxFuture<'_, io::Result<Stream>>;

    /// Connects for Fetch.
    fn connect(&self, address: String) -> BoxFuture<'static, Result<Arc<dyn Link>, ClientError>>;
}

/// A connection to a leader.
pub(crate) trait Link: Debug + Send + Sync {
    /// Reads from the leader.
    fn fetch(
        &self,
        fetch: ReplicaFetch,
    ) -> BoxFuture<'static, Result<ReplicaFetched, ReplicaFetchError>>;
}

/// Ordinary connections to the listener for nodes.
#[derive(Debug)]
pub(super) struct Connections {
    env: Env,
    options: ClientOptions,
}

impl Connections {
    pub fn new(env: Env, node: NodeId) -> Connections {
        let options = ClientOptions {
            connect_timeout: CONNECT_TIMEOUT,
            ..ClientOptions::named(format!("walser-replica-{node}"))
        };
        Connections { env, options }
    }
}

impl Network for Connections {
    fn open_stream(&self, address: String, hello: Vec<u8>) -> BoxFuture<'_, io::Result<Stream>> {
        Box::pin(async move {
            let opening =
                client::open_node_stream(&self.env.net, &address, &self.options.client_id, hello);
            env::clock::timeout(CONNECT_TIMEOUT, opening).await.ok_or(io::ErrorKind::TimedOut)?
        })
    }

    fn connect(&self, address: String) -> BoxFuture<'static, Result<Arc<dyn Link>, ClientError>> {
        let env = self.env.clone();
        let options = self.options.clone();
        Box::pin(async move {
            let connection = Connection::connect(&env, &address, &options).await?;
            Ok(Arc::new(connection) as Arc<dyn Link>)
        })
    }
}

impl Link for Connection {
    fn fetch(
        &self,
        fetch: ReplicaFetch,
    ) -> BoxFuture<'static, Result<ReplicaFetched, ReplicaFetchError>> {
        let connection = self.clone();
        Box::pin(async move { connection.fetch_as_replica(&fetch, ANSWER_TIMEOUT).await })
    }
}
