//! `walser cluster recover` and `walser topic recover`, and how the command line asks a node that may have no majority.

pub(super) mod cluster;
pub(super) mod topic;

use std::io::ErrorKind;
use std::time::Duration;

use broker::questions::{CLIENT_ID, Question, read_answer};
use broker::{Condition, NodeId};
use client::{ClientError, Connection};
use gateway::Kind;
use gateway::admin::{self, AdminRequest};
use serde::de::DeserializeOwned;

use crate::cli::remote::Remote;
use crate::failure::{ExitMeaning, Failure};

/// What a recovery may lose before the offsets that it names.
const OPEN_TRANSACTIONS: &str = "A transaction whose marker is lost also loses its earlier records in that partition, even if it was committed.";

/// What to do if a node does not know a request.
const OTHER_RELEASE: &str = "if the node runs another release, use the walser command of that release; 'walser cluster status' shows it";

/// How long a node may take to ask all others and answer.
pub(super) const ANSWER_WITHIN: Duration = Duration::from_secs(90);

/// How long a node may take to report its condition, which it has in memory.
const CONDITION_WITHIN: Duration = Duration::from_secs(5);

/// A connection to one node, for requests outside Kafka's protocol. The node may still wait for its cluster.
pub(super) struct Node(Connection);

impl From<Connection> for Node {
    fn from(connection: Connection) -> Node {
        Node(connection)
    }
}

impl Node {
    /// Connects to the first node of `--bootstrap-server` that answers.
    pub(super) async fn reach(remote: &Remote) -> Result<Node, Failure> {
        Node::reach_among(remote, &remote.bootstrap_server).await
    }

    /// Connects to the first node that answers among `addresses`, which are separated by commas.
    pub(super) async fn reach_among(remote: &Remote, addresses: &str) -> Result<Node, Failure> {
        let (env, options) = super::dial(remote, CLIENT_ID)?;
        let as_node = super::credentials::as_node(&remote.credentials)?;
        let mut failure = Failure::usage("--bootstrap-server names no broker");
        for item in addresses.split(',').map(str::trim).filter(|it| !it.is_empty()) {
            let address = item.split_once("://").map_or(item, |(_, address)| address);
            // A node refuses the handshake at once if the certificate is not that of a node.
            if let Some(env) = &as_node
                && let Ok(connection) = Connection::connect(env, address, &options).await
            {
                return Ok(Node(connection));
            }
            match Connection::connect(&env, address, &options).await {
                Ok(connection) => return Ok(Node(connection)),
                Err(error) => {
                    let may_wait = options.login.is_some()
                        && matches!(error, ClientError::Connect { kind: ErrorKind::TimedOut, .. });
                    failure = super::connection_failure(remote, error);
                    failure.lines.extend(may_wait.then(|| {
                        "a node that waits for its cluster knows no users yet; leave out --user and WALSER_USER, and give --cert \
                         DATA_DIR/security/node.pem"
                            .to_owned()
                    }));
                }
            }
        }
        Err(failure)
    }

    /// Asks for the node's view of the cluster's health. `None` if the broker does not tell, or is not Walser.
    pub(super) async fn condition(&self) -> Option<Condition> {
        read_answer(&self.0.ask_node(Question::Condition.encode(), CONDITION_WITHIN).await.ok()?)
            .ok()
    }

    /// Sends an admin request to the node's gateway, and decodes the answer.
    pub(super) async fn administer<T: DeserializeOwned>(
        &self,
        request: impl AdminRequest,
    ) -> Result<T, Failure> {
        self.administer_within(request, Duration::ZERO).await
    }

    /// Sends a request that itself waits for up to `wait`, and allows that much longer for its answer.
    pub(super) async fn administer_within<T: DeserializeOwned>(
        &self,
        request: impl AdminRequest,
        wait: Duration,
    ) -> Result<T, Failure> {
        let answer = self.0.ask_node(request.encode(), ANSWER_WITHIN.saturating_add(wait)).await?;
        admin::read(&answer).map_err(|error| {
            let advice = (error.kind == Kind::Unsupported).then(|| OTHER_RELEASE.to_owned());
            let mut failure = failure_of(error);
            failure.lines.extend(advice);
            failure
        })
    }

    /// Like [`Self::administer`], but returns `None` if the broker is not Walser.
    pub(super) async fn administer_if_walser<T: DeserializeOwned>(
        &self,
        request: impl AdminRequest,
    ) -> Result<Option<T>, Failure> {
        if !self.is_walser() {
            return Ok(None);
        }
        self.administer(request).await.map(Some)
    }

    /// Whether the broker is Walser, and so understands the requests outside Kafka's protocol.
    pub(super) fn is_walser(&self) -> bool {
        self.0.versions().feature(wire::WALSER).is_some()
    }

    /// Sends a question about recovery or balancing to the broker itself, and decodes the answer.
    pub(super) async fn ask<T: DeserializeOwned>(&self, question: &Question) -> Result<T, Failure> {
        read_answer(&self.0.ask_node(question.encode(), ANSWER_WITHIN).await?)
            .map_err(Failure::failed)
    }
}

/// Converts an error of the gateway to a failure with the matching exit code.
pub(super) fn failure_of(error: gateway::Error) -> Failure {
    match error.kind {
        Kind::Denied => Failure::new(ExitMeaning::Denied, error.message),
        Kind::NotFound => Failure::not_found(error.message),
        Kind::Invalid => Failure::usage(error.message),
        _ => Failure::failed(error.message),
    }
}

/// Extends `loss`, which names the end of a log, to the delayed records that can be lost with that end. Retention moves waiting records
/// there, so the offset that their producer was told does not show whether they are safe.
fn with_delayed_records(loss: String, delays_delivery: bool) -> String {
    if delays_delivery { loss + "; also waiting delayed records at any offset" } else { loss }
}

/// Formats node ids as "node 1", "nodes 1, 2" or "no node".
fn named(nodes: &[NodeId]) -> String {
    match nodes {
        [] => "no node".to_owned(),
        [only] => format!("node {only}"),
        _ => format!(
            "nodes {}",
            nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
        ),
    }
}
