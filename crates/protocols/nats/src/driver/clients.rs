//! A connection and its subscriptions, as the router holds them.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::time::Duration;

use env::clock::Deadline;
use parking_lot::Mutex;

use super::signal::Identity;
use super::sink::MessageSink;

/// A permission to reply to an inbox lasts for one to two times `GRANT_TIME`, or for one to two
/// times `GRANTS_MAX` later requests.
const GRANT_TIME: Duration = Duration::from_secs(120);
const GRANTS_MAX: usize = 65_536;

/// Why a client's message or subscription is rejected. The connection can continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperationError {
    /// The text is no subject or no filter.
    Invalid,
    /// The client lacks the permission.
    Denied,
    /// The reply or the callback would go where the client must not send it.
    DeniedReply,
    /// There are too many subscriptions or timers.
    TooMany,
}

pub(crate) struct ClientState {
    pub id: u64,
    pub sink: Arc<dyn MessageSink>,
    pub identity: Arc<Identity>,
    pub caller: broker::security::Caller,
    /// Whether it gets its own messages.
    pub has_echo: bool,
    /// Shards may know it as a worker or a session, so they have to hear of its end.
    pub is_tracked_by_shards: AtomicBool,
    /// Its subscriptions, by their `sid`. They change only under the table's write lock.
    pub subscriptions: Mutex<HashMap<Box<[u8]>, Arc<Subscription>>>,
    pub reply_grants: Mutex<Option<Box<ReplyGrants>>>,
}

pub(crate) struct Subscription {
    pub id: u64,
    pub client: Arc<ClientState>,
    pub sid: Box<[u8]>,
    pub filter: Arc<str>,
    pub queue: Option<Arc<str>>,
    pub delivered: AtomicU64,
    /// The subscription ends once it has delivered this many messages.
    pub max_messages: AtomicU64,
    pub turns: Turns,
    /// Counts the subscription's size against the node's limit for as long as it exists.
    pub _memory: broker::security::PoolReservation,
}

/// How many turns the members of a queue group have had. The first member counts for all, so the
/// services that share a group's name do not share a count.
#[derive(Default)]
pub(crate) struct Turns {
    /// For the messages that enter the cluster at this node.
    pub of_all_members: AtomicUsize,
    /// For the messages that other nodes forward.
    pub of_local_members: AtomicUsize,
}

/// The inboxes that a connection may reply to, as hashes in two generations.
pub(crate) struct ReplyGrants {
    hasher: RandomState,
    newer: HashSet<u64>,
    older: HashSet<u64>,
    /// When `newer` becomes `older`.
    rotates_at: Deadline,
    /// When the entries of `newer` expire.
    expires_at: Deadline,
}

impl Subscription {
    pub(crate) fn is_exhausted(&self) -> bool {
        self.delivered.load(Relaxed) >= self.max_messages.load(Relaxed)
    }
}

impl ClientState {
    /// Allows the connection to publish to a reply subject for a while, because it has received a
    /// request that names it.
    pub(crate) fn grant_reply(&self, subject: &str) {
        let mut grants = self.reply_grants.lock();
        let grants = grants.get_or_insert_with(|| {
            Box::new(ReplyGrants {
                hasher: Default::default(),
                newer: Default::default(),
                older: Default::default(),
                rotates_at: Deadline::after(GRANT_TIME),
                expires_at: Deadline::after(2 * GRANT_TIME),
            })
        });
        grants.rotate_if_due();
        grants.newer.insert(grants.hasher.hash_one(subject));
    }

    pub(crate) fn has_reply_grant(&self, subject: &str) -> bool {
        self.reply_grants.lock().as_mut().is_some_and(|grants| {
            grants.rotate_if_due();
            let hash = grants.hasher.hash_one(subject);
            grants.newer.contains(&hash) || grants.older.contains(&hash)
        })
    }
}

impl ReplyGrants {
    /// Expires old permissions to publish to reply subjects. They are kept in two generations: once
    /// `newer` is full or old enough, it replaces `older`.
    fn rotate_if_due(&mut self) {
        if self.newer.len() >= GRANTS_MAX || self.rotates_at.has_passed() {
            let newer = std::mem::take(&mut self.newer);
            // This runs only on use. After a long idle time, `newer` has expired as well.
            let has_expired = self.expires_at.has_passed();
            self.older = if has_expired { HashSet::new() } else { newer };
            self.rotates_at = Deadline::after(GRANT_TIME);
            self.expires_at = Deadline::after(2 * GRANT_TIME);
        }
    }
}
