//! How a node with an empty data directory finds its cluster, or founds it. It writes nothing meanwhile.
//!
//! A node that is not on its own join list only ever joins. One that is may found the cluster:
//!
//! - With others on the list, all of them have to answer that they are empty too. Each then names the one with the
//!   lowest address as the founder, and a node founds only if all name it. So one list never gives two clusters.
//! - Alone on the list, it first listens for [`LISTEN_FOR`].
//!
//! A call from a member shows that the cluster exists. The node then joins through the caller, and never founds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use env::Env;
use parking_lot::Mutex;

use super::addresses::{Addresses, Sender};
use super::error::QuorumError;
use super::messages::{Envelope, Message, Reply, Response};
use super::peers::{AskError, Peers};
use super::published::PublishedImage;
use crate::ids::NodeId;
use crate::level::Levels;
use crate::safety::Identity;

/// How long a node asks if it is refused, or if a list without the node itself gives no answer at all.
const ASK_FOR: Duration = Duration::from_secs(15);

/// The pause between two rounds.
const RETRY: Duration = Duration::from_millis(100);

/// How long a member may take to answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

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
pub enum SeekOutcome {
    /// A cluster that it may join.
    Cluster(Admission),
    /// No cluster. This node founds it.
    Nothing,
}

/// A node that looks for its cluster.
#[derive(Debug)]
pub struct Seeker {
    env: Env,
    peers: Peers,
    members: Vec<String>,
    wanted: Option<NodeId>,
    /// Tells this process from others, under whatever name the list has it.
    process: u128,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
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
    Refusal(String),
    Silence(String),
}

impl Seeker {
    /// A node that others reach at `address`. `members` is its join list without itself, and `is_listed` says whether
    /// it was on that list. `wanted` is the id that the operator chose.
    #[must_use]
    pub fn new(
        env: &Env,
        address: String,
        members: Vec<String>,
        is_listed: bool,
        wanted: Option<NodeId>,
    ) -> Arc<Seeker> {
        let sender = Sender { node: None, address, cluster_id: String::new() };
        let addresses = Addresses::new(sender, Arc::new(PublishedImage::default()), String::new());
        let seeker = Arc::new(Seeker {
            env: env.clone(),
            peers: Peers::new(env.clone(), addresses, None),
            members,
            wanted,
            process: u128::from_be_bytes(env.random.id()),
            state: Mutex::new(State { is_listed, ..State::default() }),
        });
        seeker
            .link()
            .serve(&seeker, async |seeker: Arc<Seeker>, envelope, _| seeker.answer(envelope));
        seeker
    }

    /// The link on which the node answers while it looks for its cluster.
    #[must_use]
    pub fn link(&self) -> &Arc<link::Link> {
        &self.peers.link
    }

    /// Answers a message of another node.
    fn answer(&self, envelope: Envelope) -> Response {
        let mut state = self.state.lock();
        let reply = match envelope.message {
            Message::Seek { .. } => {
                let address = self.peers.own_address().to_owned();
                Reply::Empty { address, process: self.process, founder: state.founder.clone() }
            }
            _ => {
                let is_new =
                    !envelope.address.is_empty() && !state.callers.contains(&envelope.address);
                if envelope.from.is_some() && is_new && state.callers.len() < CALLERS_MAX {
                    state.callers.push(envelope.address);
                }
                // The node that the caller means is gone.
                Reply::Stopping
            }
        };
        reply.unstamped()
    }

    /// The addresses that the node waits for, each with the reason.
    #[must_use]
    pub fn obstacles(&self) -> BTreeMap<String, String> {
        self.state.lock().obstacles.clone()
    }

    /// Asks until there is a cluster to join, or it is certain that there is none.
    pub async fn seek(&self) -> Result<SeekOutcome, QuorumError> {
        let begun = self.env.clock.monotonic();
        let mut hopeful_at = begun;
        loop {
            let seen = match self.ask_all().await {
                Ok(admission) => return Ok(SeekOutcome::Cluster(admission)),
                Err(seen) => seen,
            };
            let now = self.env.clock.monotonic();
            if self.founds(&seen, now - begun) {
                return Ok(SeekOutcome::Nothing);
            }

            let refusal = seen.iter().find(|(_, seen)| matches!(seen, AddressStatus::Refusal(_)));
            let is_silent = seen.values().all(|seen| matches!(seen, AddressStatus::Silence(_)));
            let last_silent = if is_silent && !self.state.lock().is_listed {
                seen.iter().next_back()
            } else {
                None
            };
            match refusal.or(last_silent) {
                Some((address, seen)) if now - hopeful_at >= ASK_FOR => {
                    return Err(QuorumError::Join {
                        reason: format!("{address}: {}", seen.obstacle()),
                    });
                }
                Some(_) => {}
                None => hopeful_at = now,
            }
            env::clock::sleep(RETRY).await;
        }
    }

    /// Records the answers of one round, and returns whether this node founds the cluster: all others are empty too, and name it
    /// as the founder.
    fn founds(&self, seen: &BTreeMap<String, AddressStatus>, waited: Duration) -> bool {
        let own_address = &self.peers.addresses.sender.address;
        let mut state = self.state.lock();
        state.is_listed |= seen.values().any(|seen| matches!(seen, AddressStatus::Itself));
        let others = || seen.iter().filter(|(_, seen)| !matches!(seen, AddressStatus::Itself));
        state.obstacles =
            others().map(|(address, seen)| (address.clone(), seen.obstacle())).collect();

        let empty = others().map(|(_, seen)| match seen {
            AddressStatus::Empty { address, founder } => Some((address, founder)),
            _ => None,
        });
        let Some(empty) = empty.collect::<Option<Vec<_>>>().filter(|_| state.callers.is_empty())
        else {
            state.founder = None;
            return false;
        };

        let addresses = empty.iter().map(|(address, _)| *address);
        state.founder = addresses.chain(state.is_listed.then_some(own_address)).min().cloned();
        let is_named = |founder: &Option<String>| founder.as_ref() == Some(own_address);
        is_named(&state.founder)
            && empty.iter().all(|(_, founder)| is_named(founder))
            && (!empty.is_empty() || waited >= LISTEN_FOR)
    }

    /// Asks the join list, the callers, and the leaders that they name. Returns the first admission, or else what each address
    /// has shown.
    async fn ask_all(&self) -> Result<Admission, BTreeMap<String, AddressStatus>> {
        let mut addresses = self.members.clone();
        {
            let state = self.state.lock();
            if state.is_listed {
                addresses.extend(state.callers.iter().cloned());
            }
        }

        addresses.reverse();
        let mut all = BTreeMap::new();
        while let Some(address) = addresses.pop() {
            if all.contains_key(&address) {
                continue;
            }
            let seen = match self.ask(&address).await {
                Ok(Reply::Enrolled { cluster_id, node, identity }) => {
                    return Ok(Admission { cluster_id, node, identity, leader: address });
                }
                Ok(Reply::Empty { process, .. }) if process == self.process => {
                    AddressStatus::Itself
                }
                Ok(Reply::Empty { address, founder, .. }) => {
                    AddressStatus::Empty { address, founder }
                }
                Ok(Reply::Leader(Some((_, leader)))) => {
                    addresses.push(leader.clone());
                    AddressStatus::Follows(leader)
                }
                Ok(_) => AddressStatus::Leaderless,
                Err(AskError::Refused(reason)) => AddressStatus::Refusal(reason),
                Err(error) => AddressStatus::Silence(error.to_string()),
            };
            all.insert(address, seen);
        }
        Err(all)
    }

    async fn ask(&self, address: &str) -> Result<Reply, AskError> {
        self.peers
            .ask_at(
                address,
                Message::Seek { node: self.wanted, levels: Levels::OWN },
                ANSWER_WITHIN,
            )
            .await
    }
}

impl AddressStatus {
    fn obstacle(&self) -> String {
        match self {
            AddressStatus::Itself | AddressStatus::Empty { .. } => {
                "its data directory is empty too".to_owned()
            }
            AddressStatus::Leaderless => {
                "it knows no leader; a majority of the voters must run".to_owned()
            }
            AddressStatus::Follows(leader) => format!("its leader is {leader}"),
            AddressStatus::Refusal(reason) | AddressStatus::Silence(reason) => reason.clone(),
        }
    }
}

/// How long a node that believes to be alone listens for members of a cluster, if it has reason to doubt. They call at
/// least once in 1.3 s.
pub(super) const LISTEN_FOR: Duration = Duration::from_secs(2);
