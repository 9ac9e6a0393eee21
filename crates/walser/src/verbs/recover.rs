//! `walser cluster recover` and `walser topic recover`, and how the command line calls a node that
//! may have no majority.

pub(super) mod cluster;
pub(super) mod topic;

use std::io::ErrorKind;
use std::time::Duration;

use broker::questions::{OPERATOR_CLIENT_ID, OperatorRequest, decode_response};
use broker::{ClusterHealth, NodeId};
use client::{ClientError, Connection};
use gateway::Kind;
use gateway::admin::{self, AdminRequest};
use serde::de::DeserializeOwned;

use crate::cli::connection::ConnectionArgs;
use crate::failure::{Failure, FailureKind};

/// What a recovery may lose before the offsets that it names.
const TRANSACTION_WARNING: &str = "A transaction whose marker is lost also loses its earlier records in that partition, even if it was committed.";

/// Follows a loss that names the end of a log, if the topic delays delivery. Retention moves
/// waiting records to that end, so the offset that their producer was told does not show whether
/// they are safe.
const DELAYED_RECORDS_WARNING: &str = "; also waiting delayed records at any offset";

/// What to do if a node does not know a request.
const VERSION_MISMATCH_ADVICE: &str = "if the node runs another release, use the walser command of that release; 'walser cluster status' shows it";

/// How long a node may take to query all others and respond.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(90);

/// How long a node may take to report its health, which it has in memory.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection to one node, for Walser's admin requests outside Kafka's protocol. The node may
/// still wait for its cluster.
pub(super) struct NodeClient(Connection);

impl From<Connection> for NodeClient {
    fn from(connection: Connection) -> NodeClient {
        NodeClient(connection)
    }
}

impl NodeClient {
    /// Connects to the first node of `--bootstrap-server` that responds.
    pub(super) async fn connect(connection: &ConnectionArgs) -> Result<NodeClient, Failure> {
        NodeClient::connect_to_any(connection, &connection.bootstrap_server).await
    }

    /// Connects to the first node that responds among the comma-separated `addresses`. With
    /// `--cert` alone, it first tries to authenticate as a cluster node, because a node that waits
    /// for its cluster knows no users yet.
    pub(super) async fn connect_to_any(
        connection: &ConnectionArgs,
        addresses: &str,
    ) -> Result<NodeClient, Failure> {
        let (env, options) = super::client_settings(connection, OPERATOR_CLIENT_ID)?;
        let node_env = super::credentials::node_certificate_env(&connection.credentials)?;
        let mut failure = Failure::usage("--bootstrap-server names no broker");
        for item in addresses
            .split(',')
            .map(str::trim)
            .filter(|item| !item.is_empty())
        {
            let address = item.split_once("://").map_or(item, |(_, address)| address);
            // A node rejects the handshake at once if the certificate is not that of a node.
            if let Some(env) = &node_env
                && let Ok(link) = Connection::connect(env, address, &options).await
            {
                return Ok(NodeClient(link));
            }
            match Connection::connect(&env, address, &options).await {
                Ok(link) => return Ok(NodeClient(link)),
                Err(error) => {
                    let may_be_starting = options.login.is_some()
                        && matches!(
                            error,
                            ClientError::Connect {
                                kind: ErrorKind::TimedOut,
                                ..
                            }
                        );
                    failure = super::connection_failure(connection, error);
                    failure.messages.extend(may_be_starting.then(|| {
                        "a node that waits for its cluster knows no users yet; leave out --user and WALSER_USER, and give --cert \
                         DATA_DIR/security/node.pem"
                            .to_owned()
                    }));
                }
            }
        }
        Err(failure)
    }

    /// Fetches the node's view of the cluster's health. `None` if the broker does not tell, or is
    /// not Walser.
    pub(super) async fn fetch_health(&self) -> Option<ClusterHealth> {
        decode_response(
            &self
                .0
                .send_node_request(OperatorRequest::Condition.encode(), HEALTH_TIMEOUT)
                .await
                .ok()?,
        )
        .ok()
    }

    /// Sends an admin request to the node, and decodes the response.
    pub(super) async fn call_admin<T: DeserializeOwned>(
        &self,
        request: impl AdminRequest,
    ) -> Result<T, Failure> {
        self.call_admin_with_wait(request, Duration::ZERO).await
    }

    /// Sends an admin request that itself waits for up to `wait`, and allows that much longer for
    /// its response. If the node does not know the request, the failure points to a version
    /// mismatch.
    pub(super) async fn call_admin_with_wait<T: DeserializeOwned>(
        &self,
        request: impl AdminRequest,
        wait: Duration,
    ) -> Result<T, Failure> {
        let response = self
            .0
            .send_node_request(request.encode(), RESPONSE_TIMEOUT.saturating_add(wait))
            .await?;
        admin::decode_response(&response).map_err(|error| {
            let advice =
                (error.kind == Kind::Unsupported).then(|| VERSION_MISMATCH_ADVICE.to_owned());
            let mut failure = admin_failure(error);
            failure.messages.extend(advice);
            failure
        })
    }

    /// Like [`Self::call_admin`], but returns `None` if the broker is not Walser.
    pub(super) async fn call_admin_if_walser<T: DeserializeOwned>(
        &self,
        request: impl AdminRequest,
    ) -> Result<Option<T>, Failure> {
        if !self.is_walser() {
            return Ok(None);
        }
        self.call_admin(request).await.map(Some)
    }

    /// Whether the broker is Walser, and so understands the requests outside Kafka's protocol.
    pub(super) fn is_walser(&self) -> bool {
        self.0.versions().feature(wire::WALSER).is_some()
    }

    /// Sends a request about recovery or balancing to the broker itself, past the gateway, and
    /// decodes the response.
    pub(super) async fn call_broker<T: DeserializeOwned>(
        &self,
        request: &OperatorRequest,
    ) -> Result<T, Failure> {
        decode_response(
            &self
                .0
                .send_node_request(request.encode(), RESPONSE_TIMEOUT)
                .await?,
        )
        .map_err(Failure::failed)
    }
}

/// Converts the error of an admin request to a failure with the matching exit code.
pub(super) fn admin_failure(error: gateway::Error) -> Failure {
    match error.kind {
        Kind::Denied => Failure::new(FailureKind::Denied, error.message),
        Kind::NotFound => Failure::not_found(error.message),
        Kind::Invalid => Failure::usage(error.message),
        _ => Failure::failed(error.message),
    }
}

/// Formats node ids as "node 1", "nodes 1, 2" or "no node".
fn format_nodes(nodes: &[NodeId]) -> String {
    match nodes {
        [] => "no node".to_owned(),
        [only] => format!("node {only}"),
        _ => format!(
            "nodes {}",
            nodes
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join(", ")
        ),
    }
}
