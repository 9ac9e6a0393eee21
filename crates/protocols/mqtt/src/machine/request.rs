//! The requests to a shard, and its replies. They travel between nodes by position, so new variants
//! go to the end.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::index::Backlog;
use super::kept::RetainedMessage;
use super::message::{Epochs, PartitionOffsets};
use super::retained::{Branch, Page};
use super::session::{Membership, Peer, Progress, SessionHolder, Subscription, Will};
use super::shares::{Generation, MemberLogin};

/// One shard's part of the cluster's limits.
#[derive(Clone, Copy, Debug, Default)]
pub struct Limits {
    /// The most sessions.
    pub sessions: usize,
    /// The most memory for retained messages.
    pub retained_bytes: usize,
    /// Whether the broker authenticates clients. If so, no `Scopes` entry may take all the memory
    /// for retained messages.
    pub has_authentication: bool,
}

/// A request. Repeating one does no harm.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    /// Gives the session of a client id to a connection.
    Claim(Arc<str>, Box<Claim>),
    /// Stores the progress and the subscriptions of a client's session.
    Save(Arc<str>, Box<Save>),
    /// Saves a session a last time, and detaches its connection.
    Release(Arc<str>, Box<Save>, Release),
    /// Ends a session that has no connection, for an operator.
    Delete(Arc<str>),
    /// Looks at one session.
    Describe(Arc<str>),
    /// Lists sessions in the order of their client ids.
    List {
        /// What the ids begin with.
        prefix: String,
        /// The last id of the page before.
        after: String,
        /// The most sessions.
        count: usize,
    },
    /// Adds a member to a shared subscription. If it is the first one, the subscription begins at
    /// these offsets. It then counts against the limit of the principal, on a broker with
    /// authentication.
    Join(Membership, Option<MemberLogin>, PartitionOffsets),
    /// Removes a member from a shared subscription.
    Leave(Membership),
    /// Asks where a shared subscription begins.
    Starts(Arc<str>),
    /// Lists retained messages in the order of their names.
    Retained {
        /// Selects the names.
        filter: Box<str>,
        /// The last name of the page before.
        after: String,
        /// The reply has the effect of all records below these offsets.
        barrier: PartitionOffsets,
    },
    /// Lists the levels that follow a prefix in the names of retained messages.
    Branches(String),
    /// Asks whether there is capacity for a retained message.
    ReserveRetained {
        /// Its name.
        name: Box<str>,
        /// A partition of its topic.
        partition: gateway::PartitionId,
        /// The size of its payload and its properties.
        bytes: usize,
    },
    /// Counts sessions, shared subscriptions and retained messages.
    Stats,
    /// A claim, a save or a release, with [`Progress::epochs`], which the stored form leaves out.
    WithEpochs(Epochs, Box<Request>),
    /// Asks for the members of a shared subscription.
    Members(Arc<str>),
}

impl Request {
    /// Wraps a request that acquires, saves or releases a session in [`Request::WithEpochs`]. That
    /// carries the leader epochs of the session's offsets, which the serialized progress omits.
    /// Other requests stay as they are.
    #[must_use]
    pub fn with_epochs(self) -> Request {
        let epochs = match &self {
            // A claim has no offsets. The wrapper asks the shard to put the epochs into its reply.
            Request::Claim(..) => Epochs::new(),
            Request::Save(_, save) | Request::Release(_, save, _) => save
                .progress
                .as_ref()
                .map(|progress| progress.epochs.clone())
                .unwrap_or_default(),
            _ => return self,
        };
        Request::WithEpochs(epochs, Box::new(self))
    }

    /// What it asks for, without its epochs.
    #[must_use]
    pub fn without_epochs(&self) -> &Request {
        if let Request::WithEpochs(_, request) = self {
            request
        } else {
            self
        }
    }

    /// A request that selects nothing, and so only waits until the shard has scanned all records
    /// below `barrier`, and has committed its copies of their retained messages.
    #[must_use]
    pub fn wait_for_scan(barrier: PartitionOffsets) -> Request {
        Request::Retained {
            filter: "".into(),
            after: String::new(),
            barrier,
        }
    }
}

/// What a new connection asks for.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Claim {
    /// The connection.
    pub holder: SessionHolder,
    /// Its client.
    pub peer: Peer,
    /// Whether the broker authenticates clients, so that a session belongs to its principal.
    pub has_authentication: bool,
    /// Whether an earlier session ends.
    pub is_clean: bool,
    /// How long the session outlives the connection.
    pub expiry_seconds: u32,
    /// Its will.
    pub will: Option<Box<Will>>,
    /// An earlier holder that was asked to leave. It loses the session now.
    pub replaces: Option<SessionHolder>,
}

/// The state of a session at its holder.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Save {
    /// The holder's token.
    pub token: u64,
    /// Counts its saves, so that a late one is ignored.
    pub number: u64,
    /// `None` if they have not changed.
    pub subscriptions: Option<Vec<Subscription>>,
    /// `None` for a connection that never began.
    pub progress: Option<Progress>,
}

/// How a connection has ended.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Release {
    /// Whether the will is to be published.
    pub keeps_will: bool,
    /// How long the session lasts from now.
    pub expiry_seconds: u32,
}

/// A reply.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Reply {
    /// It is done.
    Done,
    /// The shard cannot answer at the moment, or the session has tasks.
    Later,
    /// The session is the caller's. It is new unless this has its state.
    Claimed(Option<Box<Resumed>>),
    /// This connection has the session.
    InUseBy(SessionHolder),
    /// The session belongs to another principal.
    OwnedByOtherUser,
    /// A limit is reached.
    Full,
    /// There is no such session or shared subscription, or the caller no longer holds it.
    Gone,
    /// The shard has not seen all records below the barrier yet.
    Behind,
    /// For [`Request::Describe`].
    Described(Box<Summary>, Vec<Subscription>),
    /// For [`Request::List`].
    Listed(Vec<Summary>),
    /// For [`Request::Join`] and [`Request::Starts`].
    Joined(Generation),
    /// For [`Request::Retained`].
    Page(Page),
    /// For [`Request::Branches`], with whether more follow.
    Branches(Vec<Branch>, bool),
    /// For [`Request::ReserveRetained`], unless the shard is full.
    Reserved {
        /// The asking node may retain so many further bytes without asking.
        allowance: usize,
    },
    /// For [`Request::Stats`].
    Stats(ShardStats),
    /// For a [`Request::WithEpochs`]: a claimed session that goes on, with [`Progress::epochs`].
    ClaimedWithEpochs(Epochs, Box<Resumed>),
    /// For [`Request::Members`].
    Members(Vec<(u64, Option<MemberLogin>)>),
    /// From a node instead of a shard: its members of a shared subscription, and an entry for each
    /// MQTT topic that it was asked about. An entry is `None` if no member may read the topic.
    /// Otherwise it says whether a member that may read it takes messages.
    MemberReadiness(Vec<u64>, Vec<Option<bool>>),
    /// A reply with retained messages, and the [`RetainedMessage::topic`] of each, which the stored
    /// form leaves out.
    WithSourceTopics(Vec<Option<Arc<str>>>, Box<Reply>),
}

impl Reply {
    /// The retained messages in this reply, which is a page of them or one level of the topic tree.
    fn retained(&mut self) -> Vec<&mut RetainedMessage> {
        match self {
            Reply::Page(page) => page.found.iter_mut().collect(),
            Reply::Branches(branches, _) => branches
                .iter_mut()
                .flat_map(|branch| &mut branch.kept)
                .map(|(retained, _)| retained)
                .collect(),
            _ => Vec::new(),
        }
    }

    /// Wraps a reply with retained messages in [`Reply::WithSourceTopics`], which carries the
    /// source topics that serde skips.
    #[must_use]
    pub fn with_source_topics(mut self) -> Reply {
        let topics = Vec::from_iter(
            self.retained()
                .into_iter()
                .map(|retained| retained.topic.take()),
        );
        if topics.is_empty() {
            self
        } else {
            Reply::WithSourceTopics(topics, Box::new(self))
        }
    }

    /// Restores the fields that serde skips, which travel in a wrapper around the reply: the leader
    /// epochs of a resumed session's offsets, or the Kafka topic of each retained message. Returns
    /// the reply without the wrapper.
    #[must_use]
    pub fn unwrap_envelope(self) -> Reply {
        match self {
            Reply::ClaimedWithEpochs(epochs, mut resumed) => {
                resumed.progress.epochs = epochs;
                Reply::Claimed(Some(resumed))
            }
            Reply::WithSourceTopics(topics, mut reply) => {
                reply
                    .retained()
                    .into_iter()
                    .zip(topics)
                    .for_each(|(retained, topic)| retained.topic = topic);
                *reply
            }
            _ => self,
        }
    }
}

/// A session that goes on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Resumed {
    /// The token of its first holder.
    pub first_holder_token: u64,
    /// Whether more may have been sent than `progress` says.
    pub is_stale: bool,
    /// Its subscriptions.
    pub subscriptions: Vec<Subscription>,
    /// How far it has come.
    pub progress: Progress,
    /// Where messages wait for it, sorted by partition.
    pub backlog: Vec<Backlog>,
}

/// A session for an operator.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Summary {
    /// Its client id.
    pub client: Arc<str>,
    /// Its current or last client.
    pub peer: Peer,
    /// Its connection.
    pub holder: Option<SessionHolder>,
    /// When that began or ended.
    pub since_ms: i64,
    /// How long it outlives a connection.
    pub expiry_seconds: u32,
    /// The number of its subscriptions.
    pub subscriptions: usize,
    /// Messages that were not acknowledged at its last save.
    pub unacknowledged: usize,
    /// The name of its will.
    pub will: Option<String>,
}

/// The numbers of sessions, shared subscriptions and retained messages in shards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardStats {
    /// Sessions.
    pub sessions: usize,
    /// Those with a connection.
    pub connected: usize,
    /// Shared subscriptions.
    pub shares: usize,
    /// Retained messages.
    pub retained: usize,
    /// Their memory.
    pub retained_bytes: usize,
}

impl std::iter::Sum for ShardStats {
    fn sum<I: Iterator<Item = ShardStats>>(shard_stats: I) -> ShardStats {
        shard_stats.fold(ShardStats::default(), |sum, stats| ShardStats {
            sessions: sum.sessions + stats.sessions,
            connected: sum.connected + stats.connected,
            shares: sum.shares + stats.shares,
            retained: sum.retained + stats.retained,
            retained_bytes: sum.retained_bytes + stats.retained_bytes,
        })
    }
}
