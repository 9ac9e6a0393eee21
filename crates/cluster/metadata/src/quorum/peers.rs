//! Sends the quorum's messages over the link, and remembers what the replies show about each node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use env::Env;
use link::{CallError, ClusterMembership, FailureCause, Link, Rejection, Validity};
use parking_lot::Mutex;

use super::addresses::Addresses;
use super::data_directory::{ClusterMatch, DataDirectory, SenderState};
use super::messages::{Envelope, Message, Reply, Response};
use super::status::Reachability;
use super::types::StoredMembership;
use crate::ids::NodeId;
use crate::level::Level;

/// Why there is no reply.
#[derive(Debug, thiserror::Error)]
pub(super) enum PeerError {
    /// No process listens there. Nothing was sent.
    #[error("{0}")]
    NoListener(String),
    /// There is no connection, or the node could not act on the message.
    #[error("{0}")]
    Failed(String),
    /// The node has said why it does not act on the message.
    #[error("{0}")]
    RejectedByPeer(String),
    /// The link has not passed the message on.
    #[error(transparent)]
    Rejected(Rejection),
    /// The node may have acted on the message.
    #[error("{0}")]
    OutcomeUnknown(String),
}

impl From<CallError> for PeerError {
    fn from(error: CallError) -> PeerError {
        match error {
            CallError::NotSent(FailureCause::NoListener(reason)) => PeerError::NoListener(reason),
            CallError::NotSent(FailureCause::OldRelease(_)) => {
                PeerError::RejectedByPeer(error.to_string())
            }
            CallError::NotSent(cause) => PeerError::Failed(cause.to_string()),
            CallError::Rejected(rejection) => PeerError::Rejected(rejection),
            CallError::OutcomeUnknown(cause) => PeerError::OutcomeUnknown(cause.to_string()),
        }
    }
}

/// The other nodes. The lock on `states` is held for a look-up.
#[derive(Debug)]
pub(super) struct Peers {
    env: Env,
    pub(super) link: Arc<Link>,
    pub(super) addresses: Arc<Addresses>,
    /// `None` while the node looks for its cluster.
    data_dir: Option<Arc<DataDirectory>>,
    states: Mutex<BTreeMap<NodeId, PeerState>>,
}

/// What this node knows of another one.
#[derive(Clone, Debug, Default)]
struct PeerState {
    /// What its last message or reply has shown, and when that arrived.
    reach: Option<(Reachability, Duration)>,
    /// The highest level that it knew in its last reply.
    level: Option<Level>,
}

/// A node that has no leader asks all others more often than this.
const REACHABILITY_TTL: Duration = Duration::from_secs(3);

impl Peers {
    pub(super) fn new(
        env: Env,
        addresses: Addresses,
        data_dir: Option<Arc<DataDirectory>>,
    ) -> Peers {
        let addresses = Arc::new(addresses);
        let link = Link::new(env.clone(), addresses.local.node, addresses.clone());
        Peers {
            env,
            link,
            addresses,
            data_dir,
            states: Mutex::default(),
        }
    }

    /// Notes what a message or a reply of a node has shown.
    pub(super) fn record_reachability(&self, node: NodeId, reach: Reachability) {
        self.states.lock().entry(node).or_default().reach =
            Some((reach, self.env.clock.monotonic()));
    }

    /// What this node has lately heard from another.
    pub(super) fn reachability(&self, node: NodeId) -> Reachability {
        let last = self
            .states
            .lock()
            .get(&node)
            .and_then(|state| state.reach.clone());
        let is_recent = |(_, recorded_at): &(Reachability, Duration)| {
            self.env.clock.monotonic() < *recorded_at + REACHABILITY_TTL
        };
        last.filter(is_recent)
            .map_or(Reachability::Silent, |(reach, _)| reach)
    }

    /// The highest level that a node knew in its last reply.
    pub(super) fn level(&self, node: NodeId) -> Level {
        self.states
            .lock()
            .get(&node)
            .and_then(|state| state.level)
            .unwrap_or(Level::OLDEST)
    }

    /// The nodes that have lately called or answered.
    pub(super) fn recently_reachable(&self) -> BTreeSet<NodeId> {
        let nodes: Vec<NodeId> = self.states.lock().keys().copied().collect();
        nodes
            .into_iter()
            .filter(|node| {
                matches!(
                    self.reachability(*node),
                    Reachability::Answers | Reachability::CatchesUp
                )
            })
            .collect()
    }

    /// Notes the address that a node gives itself.
    pub(super) fn record_address(&self, node: NodeId, address: &str) {
        if self.addresses.record_advertised(node, address) {
            self.link.close_stale_connections(node);
        }
    }

    /// Records the addresses of the quorum's members. Also names the nodes that must respond before
    /// a copied data directory is trusted, because they can tell whether it is old. Those are the
    /// other voters, or else all other members.
    pub(super) fn record_membership(&self, members: &StoredMembership) {
        if let Some(data_dir) = &self.data_dir {
            let is_other = |node: &NodeId| Some(*node) != self.addresses.local.node;
            let mut verifiers: BTreeSet<NodeId> = members.voter_ids().filter(is_other).collect();
            if verifiers.is_empty() {
                verifiers = members
                    .nodes()
                    .map(|(node, _)| *node)
                    .filter(is_other)
                    .collect();
            }
            data_dir.set_copy_verifiers(verifiers);
        }
        self.addresses.set_joined(members);
    }

    /// Where a node is, as far as this one knows.
    pub(super) fn address(&self, node: NodeId) -> Option<String> {
        self.addresses.address_of(node)
    }

    /// Where other nodes reach this one. Empty if it has no listener for them.
    pub(super) fn local_address(&self) -> &str {
        &self.addresses.local.address
    }

    /// Sends a message and waits for the reply.
    pub(super) async fn call(
        &self,
        node: NodeId,
        message: Message,
        timeout: Duration,
    ) -> Result<Reply, PeerError> {
        self.call_with(node, message, self.link.validity(timeout))
            .await
    }

    /// Sends a quorum message to `node` and waits for the reply. `validity` limits how late the
    /// message may still take effect.
    pub(super) async fn call_with(
        &self,
        node: NodeId,
        message: Message,
        validity: Validity,
    ) -> Result<Reply, PeerError> {
        let response = self
            .link
            .call_with(node, &self.envelope(Some(node), message), validity)
            .await;
        if let Err(CallError::NotSent(FailureCause::OldRelease(_))) = response {
            self.record_reachability(node, Reachability::RunsOldRelease);
        }
        self.process_response(Some(node), response?, || {
            self.address(node).unwrap_or_default()
        })
    }

    /// Sends a quorum message to whichever node listens at `address`, and waits for the reply.
    pub(super) async fn call_at(
        &self,
        address: &str,
        message: Message,
        timeout: Duration,
    ) -> Result<Reply, PeerError> {
        let response = self
            .link
            .call_address(address, &self.envelope(None, message), timeout)
            .await?;
        self.process_response(None, response, || address.to_owned())
    }

    /// Records what a response shows about its node: its reachability, and the metadata version
    /// level that it supports. Turns a rejection, or a response from another cluster, into an
    /// error.
    fn process_response(
        &self,
        node: Option<NodeId>,
        Response {
            reply,
            sender_state,
            levels,
        }: Response,
        address: impl FnOnce() -> String,
    ) -> Result<Reply, PeerError> {
        if let Reply::Failed { reason } = reply {
            return Err(PeerError::Failed(reason));
        }

        // A node of another cluster rejects without sending its state.
        let is_member =
            sender_state.is_some() || !matches!(reply, Reply::Rejected { .. } | Reply::Stopping);
        if is_member
            && let Some(data_dir) = &self.data_dir
            && data_dir.observe_peer(node, sender_state.as_ref()) != ClusterMatch::Same
        {
            return Err(PeerError::RejectedByPeer(format!(
                "{} belongs to another cluster",
                address()
            )));
        }

        if let Some(node) = node {
            let reachability = match &reply {
                Reply::Stopping => Reachability::Silent,
                Reply::Rejected { reason } if !is_member => Reachability::Refuses(reason.clone()),
                _ => Reachability::of(sender_state.as_ref()),
            };
            self.record_reachability(node, reachability);
            self.states.lock().entry(node).or_default().level = Some(levels.newest);
        }

        match reply {
            Reply::Rejected { reason } => Err(PeerError::RejectedByPeer(reason)),
            Reply::Stopping => Err(PeerError::NoListener(format!("{} is stopping", address()))),
            reply => Ok(reply),
        }
    }

    /// Wraps a message with its sender and its receiver, which is `None` if only the address is
    /// known. The sender's state lets the receiver recognize another cluster or an old copy of a
    /// data directory.
    fn envelope(&self, to: Option<NodeId>, message: Message) -> Envelope {
        Envelope {
            cluster_id: self.addresses.cluster_id(),
            from: self.addresses.local.node,
            address: self.local_address().to_owned(),
            to,
            sender_state: self
                .data_dir
                .as_ref()
                .map_or_else(SenderState::default, |data_dir| data_dir.sender_state()),
            message,
        }
    }
}
