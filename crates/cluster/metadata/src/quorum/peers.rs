//! Sends the quorum's messages over the link, and remembers what the replies show about each node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use env::Env;
use link::{CallError, Cause, Link, Members, Rejection, Validity};
use parking_lot::Mutex;

use super::addresses::Addresses;
use super::folder::{ClusterMatch, DataDirectory, Stamp};
use super::messages::{Envelope, Message, Reply, Response};
use super::status::Reach;
use super::types::StoredMembership;
use crate::ids::NodeId;
use crate::level::Level;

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
    /// The link has not passed the message on.
    #[error(transparent)]
    Rejected(Rejection),
    /// The node may have acted on the message.
    #[error("{0}")]
    Unanswered(String),
}

impl From<CallError> for AskError {
    fn from(error: CallError) -> AskError {
        match error {
            CallError::NotSent(Cause::NoListener(reason)) => AskError::Absent(reason),
            CallError::NotSent(Cause::OldRelease(_)) => AskError::Refused(error.to_string()),
            CallError::NotSent(cause) => AskError::Failed(cause.to_string()),
            CallError::Rejected(rejection) => AskError::Rejected(rejection),
            CallError::OutcomeUnknown(cause) => AskError::Unanswered(cause.to_string()),
        }
    }
}

/// The other nodes. The lock on `known` is held for a look-up.
#[derive(Debug)]
pub(super) struct Peers {
    env: Env,
    pub(super) link: Arc<Link>,
    pub(super) addresses: Arc<Addresses>,
    /// `None` while the node looks for its cluster.
    folder: Option<Arc<DataDirectory>>,
    known: Mutex<BTreeMap<NodeId, PeerState>>,
}

/// What this node knows of another one.
#[derive(Clone, Debug, Default)]
struct PeerState {
    /// What its last message or reply has shown, and when that arrived.
    reach: Option<(Reach, Duration)>,
    /// The highest level that it knew in its last reply.
    level: Option<Level>,
}

/// A node that has no leader asks all others more often than this.
const HEARD_WITHIN: Duration = Duration::from_secs(3);

impl Peers {
    pub(super) fn new(env: Env, addresses: Addresses, folder: Option<Arc<DataDirectory>>) -> Peers {
        let addresses = Arc::new(addresses);
        let link = Link::new(env.clone(), addresses.sender.node, addresses.clone());
        Peers { env, link, addresses, folder, known: Mutex::default() }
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
        if self.addresses.hear(node, address) {
            self.link.follow_address(node);
        }
    }

    /// Notes who the members of the quorum are, and where they were when they joined.
    pub(super) fn joined(&self, members: &StoredMembership) {
        if let Some(folder) = &self.folder {
            let is_other = |node: &NodeId| Some(*node) != self.addresses.sender.node;
            let mut witnesses: BTreeSet<NodeId> = members.voter_ids().filter(is_other).collect();
            if witnesses.is_empty() {
                witnesses = members.nodes().map(|(node, _)| *node).filter(is_other).collect();
            }
            folder.set_witnesses(witnesses);
        }
        self.addresses.set_joined(members);
    }

    /// Where a node is, as far as this one knows.
    pub(super) fn address(&self, node: NodeId) -> Option<String> {
        self.addresses.of(node)
    }

    /// Where other nodes reach this one. Empty if it has no listener for them.
    pub(super) fn own_address(&self) -> &str {
        &self.addresses.sender.address
    }

    /// Sends a message and waits for the reply.
    pub(super) async fn ask(
        &self,
        node: NodeId,
        message: Message,
        within: Duration,
    ) -> Result<Reply, AskError> {
        self.ask_with(node, message, self.link.validity(within)).await
    }

    /// Like [`Peers::ask`], for a message that has its validity already.
    pub(super) async fn ask_with(
        &self,
        node: NodeId,
        message: Message,
        validity: Validity,
    ) -> Result<Reply, AskError> {
        let response =
            self.link.call_with(node, &self.envelope(Some(node), message), validity).await;
        if let Err(CallError::NotSent(Cause::OldRelease(_))) = response {
            self.note(node, Reach::RunsOldRelease);
        }
        self.interpret(Some(node), response?, || self.address(node).unwrap_or_default())
    }

    /// Asks the node that listens at an address.
    pub(super) async fn ask_at(
        &self,
        address: &str,
        message: Message,
        within: Duration,
    ) -> Result<Reply, AskError> {
        let response = self.link.call_at(address, &self.envelope(None, message), within).await?;
        self.interpret(None, response, || address.to_owned())
    }

    /// Records what a response shows about its node. Turns a refusal, or a response from another
    /// cluster, into an error.
    fn interpret(
        &self,
        node: Option<NodeId>,
        Response { reply, stamp, levels }: Response,
        address: impl FnOnce() -> String,
    ) -> Result<Reply, AskError> {
        if let Reply::Failed { reason } = reply {
            return Err(AskError::Failed(reason));
        }

        // A node of another cluster refuses without a stamp.
        let is_member =
            stamp.is_some() || !matches!(reply, Reply::Refused { .. } | Reply::Stopping);
        if is_member
            && let Some(folder) = &self.folder
            && folder.observe_peer(node, stamp.as_ref()) != ClusterMatch::Same
        {
            return Err(AskError::Refused(format!("{} belongs to another cluster", address())));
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
            Reply::Stopping => Err(AskError::Absent(format!("{} is stopping", address()))),
            reply => Ok(reply),
        }
    }

    fn envelope(&self, to: Option<NodeId>, message: Message) -> Envelope {
        Envelope {
            cluster_id: self.addresses.cluster_id(),
            from: self.addresses.sender.node,
            address: self.own_address().to_owned(),
            to,
            stamp: self.folder.as_ref().map_or_else(Stamp::default, |folder| folder.stamp()),
            message,
        }
    }
}
