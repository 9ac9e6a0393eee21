//! How a node with an empty data directory finds its cluster, or founds it. It writes nothing
//! meanwhile.
//!
//! A node that is not on its own join list only ever joins. One that is may found the cluster:
//!
//! - With others on the list, all of them have to answer that they are empty too. Each then names
//!   the one with the lowest address as the founder, and a node founds only if all name it. So one
//!   list never gives two clusters.
//! - Alone on the list, it first listens for [`LISTEN_DURATION`].
//!
//! A call from a member shows that the cluster exists. The node then joins through the caller, and
//! never founds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use env::Env;
use parking_lot::Mutex;

use super::addresses::{Addresses, LocalIdentity};
use super::error::QuorumError;
use super::messages::{Envelope, Message, Reply, Response};
use super::peers::{PeerError, Peers};
use super::published::PublishedImage;
use crate::ids::NodeId;
use crate::level::LevelRange;
use crate::safety::Identity;

/// How long a node asks if it is refused, or if a list without the node itself gives no answer at
/// all.
const JOIN_TIMEOUT: Duration = Duration::from_secs(15);

/// The pause between two rounds.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// How long a member may take to answer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Callers that are remembered. One is enough to find the cluster.
const CALLERS_MAX: usize = 8;

/// The cluster that a node may join, and the id that it gets there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Admission {
    /// The cluster's id.
    pub cluster_id: String,
    /// The node's id.
    pub node: NodeId,
    /// The cluster's identity, if it has one.
    pub identity: Option<Identity>,
    /// The address of the leader that has admitted the node.
    pub leader: String,
}

/// The result of an empty node's search for its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiscoveryOutcome {
    /// A cluster that it may join.
    Cluster(Admission),
    /// No cluster. This node founds it.
    NoCluster,
}

/// A node that looks for its cluster.
#[derive(Debug)]
pub struct ClusterDiscovery {
    env: Env,
    peers: Peers,
    join_addresses: Vec<String>,
    requested_id: Option<NodeId>,
    /// Tells this process from others, under whatever name the list has it.
    process_id: u128,
    state: Mutex<DiscoveryState>,
}

#[derive(Debug, Default)]
struct DiscoveryState {
    is_listed: bool,
    founder: Option<String>,
    /// Members that took this node for one of them.
    callers: Vec<String>,
    /// Each address that was asked in the last round, with what is missing there.
    obstacles: BTreeMap<String, String>,
}

/// What one round of asking has shown about the node at an address.
enum AddressStatus {
    Itself,
    Empty {
        address: String,
        founder: Option<String>,
    },
    /// A member whose cluster has no leader.
    Leaderless,
    /// A member whose leader has this address.
    Follows(String),
    Rejected(String),
    Unreachable(String),
}

impl ClusterDiscovery {
    /// Prepares a node with an empty data directory to search for its cluster, and starts to serve
    /// other nodes' messages.
    ///
    /// Others reach it at `address`. `join_addresses` is the configured list of nodes without
    /// itself. `is_listed` says whether it was on that list, in which case it may found the
    /// cluster. `requested_id` is the node id that the operator chose.
    #[must_use]
    pub fn new(
        env: &Env,
        address: String,
        join_addresses: Vec<String>,
        is_listed: bool,
        requested_id: Option<NodeId>,
    ) -> Arc<ClusterDiscovery> {
        let sender = LocalIdentity {
            node: None,
            address,
            cluster_id: String::new(),
        };
        let addresses = Addresses::new(sender, Arc::new(PublishedImage::default()), String::new());
        let discovery = Arc::new(ClusterDiscovery {
            env: env.clone(),
            peers: Peers::new(env.clone(), addresses, None),
            join_addresses,
            requested_id,
            process_id: u128::from_be_bytes(env.random.id()),
            state: Mutex::new(DiscoveryState {
                is_listed,
                ..DiscoveryState::default()
            }),
        });
        discovery.link().serve(
            &discovery,
            async |discovery: Arc<ClusterDiscovery>, envelope, _| {
                discovery.handle_message(envelope)
            },
        );
        discovery
    }

    /// The link on which the node answers while it looks for its cluster.
    #[must_use]
    pub fn link(&self) -> &Arc<link::Link> {
        &self.peers.link
    }

    /// Handles a message while this empty node searches for its cluster. Another empty node learns
    /// whom this one expects to found the cluster. A call from a member shows that a cluster
    /// exists, so its address is remembered.
    fn handle_message(&self, envelope: Envelope) -> Response {
        let mut state = self.state.lock();
        let reply = match envelope.message {
            Message::JoinRequest { .. } => {
                let address = self.peers.local_address().to_owned();
                Reply::Empty {
                    address,
                    process: self.process_id,
                    founder: state.founder.clone(),
                }
            }
            _ => {
                let is_new =
                    !envelope.address.is_empty() && !state.callers.contains(&envelope.address);
                if envelope.from.is_some() && is_new && state.callers.len() < CALLERS_MAX {
                    state.callers.push(envelope.address);
                }
                // The caller takes this node for an earlier member at its address. `Stopping` tells
                // it that this member is gone.
                Reply::Stopping
            }
        };
        reply.without_sender_state()
    }

    /// The addresses that the node waits for, each with the reason.
    #[must_use]
    pub fn obstacles(&self) -> BTreeMap<String, String> {
        self.state.lock().obstacles.clone()
    }

    /// Polls the join addresses until there is a cluster to join, or this node has to found one.
    /// Fails after being rejected for too long, or if no address responds and this node may not
    /// found a cluster.
    pub async fn discover(&self) -> Result<DiscoveryOutcome, QuorumError> {
        let started_at = self.env.clock.monotonic();
        let mut last_progress_at = started_at;
        loop {
            let statuses = match self.poll_addresses().await {
                Ok(admission) => return Ok(DiscoveryOutcome::Cluster(admission)),
                Err(statuses) => statuses,
            };
            let now = self.env.clock.monotonic();
            if self.should_found_cluster(&statuses, now - started_at) {
                return Ok(DiscoveryOutcome::NoCluster);
            }

            let rejection = statuses
                .iter()
                .find(|(_, status)| matches!(status, AddressStatus::Rejected(_)));
            let is_silent = statuses
                .values()
                .all(|status| matches!(status, AddressStatus::Unreachable(_)));
            let last_silent = if is_silent && !self.state.lock().is_listed {
                statuses.iter().next_back()
            } else {
                None
            };
            match rejection.or(last_silent) {
                Some((address, status)) if now - last_progress_at >= JOIN_TIMEOUT => {
                    return Err(QuorumError::Join {
                        reason: format!("{address}: {}", status.describe_obstacle()),
                    });
                }
                Some(_) => {}
                None => last_progress_at = now,
            }
            env::clock::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Records the responses of one poll of the join addresses, and returns whether this node
    /// founds the cluster: all others are empty too, and name it as the founder. The founder is the
    /// node with the lowest address.
    ///
    /// A node that is alone on its list first waits for calls from existing members.
    fn should_found_cluster(
        &self,
        statuses: &BTreeMap<String, AddressStatus>,
        waited: Duration,
    ) -> bool {
        let local_address = &self.peers.addresses.local.address;
        let mut state = self.state.lock();
        // The list may have this node under another name, which shows when it reaches itself.
        state.is_listed |= statuses
            .values()
            .any(|status| matches!(status, AddressStatus::Itself));
        let others = || {
            statuses
                .iter()
                .filter(|(_, status)| !matches!(status, AddressStatus::Itself))
        };
        state.obstacles = others()
            .map(|(address, status)| (address.clone(), status.describe_obstacle()))
            .collect();

        let empty_nodes = others().map(|(_, status)| match status {
            AddressStatus::Empty { address, founder } => Some((address, founder)),
            _ => None,
        });
        // A node that is not empty, or a call from a member, means that a cluster may exist.
        let Some(empty_nodes) = empty_nodes
            .collect::<Option<Vec<_>>>()
            .filter(|_| state.callers.is_empty())
        else {
            state.founder = None;
            return false;
        };

        let addresses = empty_nodes.iter().map(|(address, _)| *address);
        state.founder = addresses
            .chain(state.is_listed.then_some(local_address))
            .min()
            .cloned();
        let is_named = |founder: &Option<String>| founder.as_ref() == Some(local_address);
        is_named(&state.founder)
            && empty_nodes.iter().all(|(_, founder)| is_named(founder))
            && (!empty_nodes.is_empty() || waited >= LISTEN_DURATION)
    }

    /// Sends a join request to the join list, to members that have called, and to the leaders that
    /// they name. Returns the first admission, or else the status of each address.
    async fn poll_addresses(&self) -> Result<Admission, BTreeMap<String, AddressStatus>> {
        let mut addresses = self.join_addresses.clone();
        {
            let state = self.state.lock();
            // Only a node on its own join list could found a second cluster, so only that one
            // follows callers.
            if state.is_listed {
                addresses.extend(state.callers.iter().cloned());
            }
        }

        // Reversed, so that `pop` takes the addresses in their order.
        addresses.reverse();
        let mut statuses = BTreeMap::new();
        while let Some(address) = addresses.pop() {
            if statuses.contains_key(&address) {
                continue;
            }
            let status = match self.request_join(&address).await {
                Ok(Reply::Admitted {
                    cluster_id,
                    node,
                    identity,
                }) => {
                    return Ok(Admission {
                        cluster_id,
                        node,
                        identity,
                        leader: address,
                    });
                }
                Ok(Reply::Empty { process, .. }) if process == self.process_id => {
                    AddressStatus::Itself
                }
                Ok(Reply::Empty {
                    address, founder, ..
                }) => AddressStatus::Empty { address, founder },
                Ok(Reply::Leader(Some((_, leader)))) => {
                    addresses.push(leader.clone());
                    AddressStatus::Follows(leader)
                }
                Ok(_) => AddressStatus::Leaderless,
                Err(PeerError::RejectedByPeer(reason)) => AddressStatus::Rejected(reason),
                Err(error) => AddressStatus::Unreachable(error.to_string()),
            };
            statuses.insert(address, status);
        }
        Err(statuses)
    }

    async fn request_join(&self, address: &str) -> Result<Reply, PeerError> {
        self.peers
            .call_at(
                address,
                Message::JoinRequest {
                    node: self.requested_id,
                    levels: LevelRange::SUPPORTED,
                },
                REQUEST_TIMEOUT,
            )
            .await
    }
}

impl AddressStatus {
    fn describe_obstacle(&self) -> String {
        match self {
            AddressStatus::Itself | AddressStatus::Empty { .. } => {
                "its data directory is empty too".to_owned()
            }
            AddressStatus::Leaderless => {
                "it knows no leader; a majority of the voters must run".to_owned()
            }
            AddressStatus::Follows(leader) => format!("its leader is {leader}"),
            AddressStatus::Rejected(reason) | AddressStatus::Unreachable(reason) => reason.clone(),
        }
    }
}

/// How long a node that believes to be alone listens for members of a cluster, if it has reason to
/// doubt. They call at least once in 1.3 s.
pub(super) const LISTEN_DURATION: Duration = Duration::from_secs(2);
