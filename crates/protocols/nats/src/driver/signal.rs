//! What the routers of two nodes tell each other.
//!
//! Signals go one way, and arrive in order or not at all. They travel by position, so new variants go to the end.

use std::net::IpAddr;
use std::sync::Arc;

use actors::{Call, Figures};
use serde::{Deserialize, Serialize};
use subjects::Message;

/// The name of signals on the link.
pub(crate) const SIGNAL: &str = "subjects";

impl gateway::link::Signal for Signal<'_> {
    const NAME: &'static str = SIGNAL;
}

/// A user at an address, for checking the ACLs on subjects.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Identity {
    pub principal: Arc<str>,
    pub address: IpAddr,
}

/// A member of a queue group, or all other subscriptions of one node with one filter.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Interest {
    pub id: u64,
    pub filter: Arc<str>,
    pub queue: Option<Arc<str>>,
    /// The connection of the member, or of the first subscriber.
    pub client: u64,
    pub who: Arc<Identity>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Signal<'a> {
    /// Asks for a `Table`.
    Resend,
    /// All interests of the sender with their version, and its address for clients.
    Table(u64, Vec<Arc<Interest>>, Option<String>),
    /// One change, which leads to this version.
    Add(u64, Arc<Interest>),
    Remove(u64, u64),
    /// The current version, which shows whether changes were lost.
    Beat(u64),
    /// A message for the receiver's subscribers outside of groups if `is_plain`, and for one member of each group.
    Message {
        #[serde(borrow)]
        message: Message<'a>,
        is_plain: bool,
        groups: Vec<&'a str>,
        /// It was passed on once, because a group had no member left.
        is_passed_on: bool,
    },
    /// The result of a tick.
    Push(Message<'a>),
    /// An earlier result, for a node that has none.
    Last(Message<'a>),
    /// A call for the leader of this partition.
    Call(i32, Call),
    /// A call or a tick for this connection of the receiver.
    Work(u64, Message<'a>),
    /// A notice for this connection of the receiver.
    Notice(u64, Message<'a>),
    /// The answer of this connection of the sender.
    Answer(u64, Message<'a>),
    /// This connection of the sender has not received the work with this reply subject.
    Declined(u64, &'a str),
    /// This connection of the sender has ended.
    Gone(u64),
    Ask(u64, Question),
    Tell(u64, NodeAnswer),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Question {
    /// Whether the receiver knows the sender's interests up to this version.
    Knows(u64),
    /// Waits until the receiver acts on this version of the metadata.
    Follows(u64),
    Figures,
    /// So many live actors of a service.
    Actors(String, usize),
    /// Deletes what a service has stored in this partition.
    Purge(String, i32),
}

/// A node's answer to a [`Question`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum NodeAnswer {
    Whether(bool),
    /// A purge is committed. Whether it has found anything.
    Purged(bool),
    /// By pattern, with the calls and errors in a second.
    Figures(Vec<(Arc<str>, Figures, [f64; 2])>),
    /// The key, the worker, and the calls that wait or run.
    Actors(Vec<(String, subjects::Peer, usize)>),
}
