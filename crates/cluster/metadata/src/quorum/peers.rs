//! The other nodes: where they are, and the connections to them.
//!
//! The address that a node last gave itself is used first, then the one in its broker's registration, then the one with which it
//! joined. There are several connections to a node ([`Lane`]), because a connection answers in order, and a heartbeat must not
//! wait for a disk.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::{ClientError, ClientOptions, Connection};
use env::Env;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::error::QuorumError;
use super::folder::{ClusterMatch, DataDirectory, Stamp};
use super::messages::{self, Envelope, Message, Reply};
use super::published::PublishedImage;
use super::status::Reach;
use super::types::{StoredMembership, Voter};
use crate::ids::NodeId;
use crate::level::{Level, Levels};

/// Connections have different purposes, so that quick messages do not wait for slow ones.
#[derive(Clone, Copy, Debug)]
pub(super) enum Lane {
    /// Answered at once. Also shows whether the other process still runs.
    Pulse,
    /// Entries, snapshots and votes, which wait for the receiver's disk.
    Log,
    /// Operations, which wait for a majority.
    Operations,
    /// Reports, whose round trips are timed.
    Latencies,
}

const LANES: usize = 4;

/// Why there is no reply.
#[derive(Debug, thiserror::Error)]
pub(super) enum AskError {
    /// No process listens there. Nothing was sent.
    #[error("{0}")]
    Absent(String),
    /// There is no connection, or the node could not act on the message.
    #[error("{0}")]
    Failed(String),
    /// The node has said why it does not act on the message.
    #[error("{0}")]
    Refused(String),
    /// The node may have acted on the message.
    #[error("{0}")]
    Unanswered(String),
}

/// What every message says of this node.
#[derive(Clone, Debug)]
pub(super) struct Sender {
    pub(super) node: Option<NodeId>,
    pub(super) address: String,
    /// The cluster's id, as long as the image does not have it.
    pub(super) cluster_id: String,
}

/// The other nodes. The lock on `known` is held for a look-up. A connection's own lock is held while it
/// is being opened.
#[derive(Debug)]
pub(super) struct Peers {
    env: Env,
    pub(super) sender: Sender,
    published: Arc<PublishedImage>,
    node_listener: String,
    /// `None` while the node looks for its cluster.
    folder: Option<Arc<DataDirectory>>,
    known: Mutex<BTreeMap<NodeId, PeerState>>,
}

/// What this node knows of another one, and its connections to it.
#[derive(Clone, Debug, Default)]
struct PeerState {
    /// Where the node says it is.
    heard: Option<String>,
    /// Where it was when it joined.
    joined: Option<String>,
    lanes: [Arc<LaneConnection>; LANES],
    /// What its last message or reply has shown, and when that arrived.
    reach: Option<(Reach, Duration)>,
    /// The highest level that it knew in its last reply.
    level: Option<Level>,
}

/// The connection of one lane, and the signal that abandons it.
#[derive(Debug, Default)]
struct LaneConnection {
    open: tokio::sync::Mutex<Option<Connection>>,
    given_up: Notify,
}

/// How long a node may take to accept a connection.
const CONNECT_WITHIN: Duration = Duration::from_secs(1);

/// A node that has no leader asks all others more often than this.
const HEARD_WITHIN: Duration = Duration::from_secs(3);

fn options() -> ClientOptions {
    ClientOptions { connect_timeout: CONNECT_WITHIN, ..ClientOptions::named("walser-node") }
}

/// Formats `host:port`, with brackets around an IPv6 address.
fn join(host: &str, port: u16) -> String {
    if host.contains(':') && !host.starts_with('[') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

/// Splits `host:port`.
pub(super) fn voter(address: &str) -> Voter {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    Voter { host: host.to_owned(), port: port.parse().unwrap_or(0) }
}

impl Peers {
    pub(super) fn new(
        env: Env,
        sender: Sender,
        published: Arc<PublishedImage>,
        node_listener: String,
        folder: Option<Arc<DataDirectory>>,
    ) -> Peers {
        Peers { env, sender, published, node_listener, folder, known: Mutex::default() }
    }

    /// Notes what a message or a reply of a node has shown.
    pub(super) fn note(&self, node: NodeId, reach: Reach) {
        self.known.lock().entry(node).or_default().reach =
            Some((reach, self.env.clock.monotonic()));
    }

    /// What this node has lately heard from another.
    pub(super) fn reach(&self, node: NodeId) -> Reach {
        let last = self.known.lock().get(&node).and_then(|known| known.reach.clone());
        let is_recent =
            |(_, at): &(Reach, Duration)| self.env.clock.monotonic() < *at + HEARD_WITHIN;
        last.filter(is_recent).map_or(Reach::Silent, |(reach, _)| reach)
    }

    /// The highest level that a node knew in its last reply.
    pub(super) fn level(&self, node: NodeId) -> Level {
        self.known.lock().get(&node).and_then(|known| known.level).unwrap_or(Level::OLDEST)
    }

    /// The nodes that have lately called or answered.
    pub(super) fn recent(&self) -> BTreeSet<NodeId> {
        let all: Vec<NodeId> = self.known.lock().keys().copied().collect();
        all.into_iter()
            .filter(|node| matches!(self.reach(*node), Reach::Answers | Reach::CatchesUp))
            .collect()
    }

    /// Notes the address that a node gives itself.
    pub(super) fn heard(&self, node: NodeId, address: &str) {
        if !address.is_empty() {
            let mut known = self.known.lock();
            let known = known.entry(node).or_default();
            if known.heard.as_deref() != Some(address) {
                known.heard = Some(address.to_owned());
            }
        }
    }

    /// Notes who the members of the quorum are, and where they were when they joined.
    pub(super) fn joined(&self, members: &StoredMembership) {
        if let Some(folder) = &self.folder {
            let is_other = |node: &NodeId| Some(*node) != self.sender.node;
            let mut witnesses: BTreeSet<NodeId> = members.voter_ids().filter(is_other).collect();
            if witnesses.is_empty() {
                witnesses = members.nodes().map(|(node, _)| *node).filter(is_other).collect();
            }
            folder.set_witnesses(witnesses);
        }
        let mut known = self.known.lock();
        for (node, voter) in members.nodes().filter(|(_, voter)| voter.port != 0) {
            known.entry(*node).or_default().joined = Some(join(&voter.host, voter.port));
        }
    }

    /// Where a node is, as far as this one knows.
    pub(super) fn address(&self, node: NodeId) -> Option<String> {
        if Some(node) == self.sender.node {
            return Some(self.sender.address.clone());
        }
        let (heard, joined) = {
            let known = self.known.lock();
            let known = known.get(&node);
            (
                known.and_then(|known| known.heard.clone()),
                known.and_then(|known| known.joined.clone()),
            )
        };
        heard.or_else(|| self.registered(node)).or(joined)
    }

    fn registered(&self, node: NodeId) -> Option<String> {
        let image = self.published.image();
        let endpoints = &image.broker(node)?.endpoints;
        let endpoint = endpoints.iter().find(|endpoint| endpoint.name == self.node_listener)?;
        Some(join(&endpoint.host, endpoint.port))
    }

    /// Sends a message and waits for the reply.
    pub(super) async fn ask(
        &self,
        node: NodeId,
        lane: Lane,
        message: Message,
        within: Duration,
    ) -> Result<Reply, AskError> {
        self.ask_with(node, lane, message, &[], within).await
    }

    /// Like [`Peers::ask`], with a body.
    pub(super) async fn ask_with(
        &self,
        node: NodeId,
        lane: Lane,
        message: Message,
        body: &[u8],
        within: Duration,
    ) -> Result<Reply, AskError> {
        let bytes = self.envelope(Some(node), message, body)?;
        let lane_connection = self.lane_connection(node, lane);
        let connecting = env::clock::timeout(within, self.connection(node, &lane_connection)).await;
        let connection = connecting.unwrap_or_else(|| {
            Err(AskError::Failed(format!("node {node} accepts no connection")))
        })?;
        tokio::select! {
            answer = self.exchange(Some(node), &connection, bytes, within) => answer,
            () = lane_connection.given_up.notified() => {
                Err(AskError::Unanswered(format!("the connection to node {node} was given up")))
            }
        }
    }

    /// Abandons a connection on which a request may have been lost, and fails the requests that wait on it. The next request
    /// opens another one.
    pub(super) fn give_up(&self, node: NodeId, lane: Lane) {
        let lane_connection = self.lane_connection(node, lane);
        // If it is locked, a new connection is being opened.
        if let Ok(mut open) = lane_connection.open.try_lock() {
            *open = None;
        }
        lane_connection.given_up.notify_waiters();
    }

    /// Asks the node that listens at an address. The body announces this node's levels.
    pub(super) async fn ask_at(
        &self,
        address: &str,
        message: Message,
        within: Duration,
    ) -> Result<Reply, AskError> {
        let bytes = self.envelope(None, message, &messages::body(&Levels::OWN))?;
        let connection = Connection::connect(&self.env, address, &options()).await;
        self.exchange(None, &connection.map_err(|error| not_sent(&error))?, bytes, within).await
    }

    /// Sends bytes that are no message of the quorum, on a connection of their own.
    pub(super) async fn ask_plainly(
        &self,
        node: NodeId,
        bytes: Vec<u8>,
        within: Duration,
    ) -> Result<Bytes, AskError> {
        let connection = self.connection(node, &LaneConnection::default()).await?;
        connection.ask_node(bytes, within).await.map_err(|error| not_answered(&error))
    }

    /// Sends an encoded message and decodes the reply. Records what the reply shows about the node, and turns a refusal or a
    /// reply from another cluster into an error.
    async fn exchange(
        &self,
        node: Option<NodeId>,
        connection: &Connection,
        bytes: Vec<u8>,
        within: Duration,
    ) -> Result<Reply, AskError> {
        let answer =
            connection.ask_node(bytes, within).await.map_err(|error| not_answered(&error))?;
        let unanswered = |error: QuorumError| AskError::Unanswered(error.to_string());
        let (reply, stamp, levels) = Reply::decode(&answer).map_err(unanswered)?;

        // A node of another cluster refuses without a stamp.
        let is_member =
            stamp.is_some() || !matches!(reply, Reply::Refused { .. } | Reply::Stopping);
        if is_member
            && self
                .folder
                .as_ref()
                .is_some_and(|it| it.observe_peer(node, stamp.as_ref()) != ClusterMatch::Same)
        {
            return Err(AskError::Refused(format!(
                "{} belongs to another cluster",
                connection.address()
            )));
        }

        if let Some(node) = node {
            let reach = match &reply {
                Reply::Stopping => Reach::Silent,
                Reply::Refused { reason } if !is_member => Reach::Refuses(reason.clone()),
                _ => Reach::of(stamp.as_ref()),
            };
            self.note(node, reach);
            self.known.lock().entry(node).or_default().level = Some(levels.newest);
        }

        match reply {
            Reply::Refused { reason } => Err(AskError::Refused(reason)),
            Reply::Stopping => {
                Err(AskError::Absent(format!("{} is stopping", connection.address())))
            }
            reply => Ok(reply),
        }
    }

    /// Encodes a message with this node's address, and with its stamp if the receiver can read one.
    fn envelope(
        &self,
        to: Option<NodeId>,
        message: Message,
        body: &[u8],
    ) -> Result<Vec<u8>, AskError> {
        let stamp = self.folder.as_ref().map_or_else(Stamp::default, |folder| folder.stamp());
        let stamp = Some(stamp).filter(|stamp| stamp.identity.is_some() || message.needs_stamp());
        let envelope = Envelope {
            cluster_id: self.cluster_id(),
            from: self.sender.node,
            address: self.sender.address.clone(),
            to,
            message,
        };
        envelope.encode(stamp.as_ref(), body).map_err(|error| AskError::Failed(error.to_string()))
    }

    /// The cluster's id, or nothing if this node does not know it yet.
    pub(super) fn cluster_id(&self) -> String {
        let image = self.published.image();
        let known = Some(image.cluster_id()).filter(|id| !id.is_empty());
        known.unwrap_or(&self.sender.cluster_id).to_owned()
    }

    fn lane_connection(&self, node: NodeId, lane: Lane) -> Arc<LaneConnection> {
        let mut known = self.known.lock();
        let [pulse, log, operations, latencies] = &known.entry(node).or_default().lanes;
        match lane {
            Lane::Pulse => pulse.clone(),
            Lane::Log => log.clone(),
            Lane::Operations => operations.clone(),
            Lane::Latencies => latencies.clone(),
        }
    }

    /// The connection to a node, opened if there is none.
    async fn connection(
        &self,
        node: NodeId,
        lane_connection: &LaneConnection,
    ) -> Result<Connection, AskError> {
        let address = self.address(node);
        let address =
            address.ok_or_else(|| AskError::Failed(format!("node {node} has no known address")))?;
        let mut slot = lane_connection.open.lock().await;
        let usable = |open: &&Connection| !open.is_lost() && open.address() == address;
        if let Some(open) = slot.as_ref().filter(usable) {
            return Ok(open.clone());
        }

        *slot = None;
        let opened = Connection::connect(&self.env, &address, &options())
            .await
            .map_err(|error| not_sent(&error))?;
        *slot = Some(opened.clone());
        Ok(opened)
    }

    /// Returns when the connection to a node is lost. Opens one if there is none, and returns at once if that
    /// fails.
    pub(super) async fn closed(&self, node: NodeId, lane: Lane) {
        if let Ok(connection) = self.connection(node, &self.lane_connection(node, lane)).await {
            connection.closed().await;
        }
    }
}

fn not_sent(error: &ClientError) -> AskError {
    match error {
        ClientError::Connect { kind: io::ErrorKind::ConnectionRefused, .. } => {
            AskError::Absent(error.to_string())
        }
        _ => AskError::Failed(error.to_string()),
    }
}

fn not_answered(error: &ClientError) -> AskError {
    match error {
        // The node reports an error only if it did not act on the message.
        ClientError::Broker { .. } => AskError::Failed(error.to_string()),
        _ => AskError::Unanswered(error.to_string()),
    }
}
