//! A connection and its subscriptions, as the router holds them.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use env::clock::Deadline;
use parking_lot::Mutex;

use super::signal::Identity;
use super::sink::Sink;

/// A permission to answer to an inbox lasts for one to two times `GRANT_TIME`, or for one to two times `GRANTS_MAX` later requests.
const GRANT_TIME: Duration = Duration::from_secs(120);
const GRANTS_MAX: usize = 65_536;

/// Why a client's message or subscription is not taken. The connection can go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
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
    pub sink: Arc<dyn Sink>,
    pub who: Arc<Identity>,
    pub caller: broker::security::Caller,
    /// Whether it gets its own messages.
    pub has_echo: bool,
    /// Shards may know it as a worker or a session, so they have to hear of its end.
    pub is_known: AtomicBool,
    /// Its subscriptions, by their `sid`. They change only under the table's write lock.
    pub subscriptions: Mutex<HashMap<Box<[u8]>, Arc<Subscription>>>,
    pub grants: Mutex<Option<Box<Grants>>>,
}

pub(crate) struct Subscription {
    pub id: u64,
    pub client: Arc<ClientState>,
    pub sid: Box<[u8]>,
    pub filter: Arc<str>,
    pub queue: Option<Arc<str>>,
    pub delivered: AtomicU64,
    /// The subscription ends once it has delivered this many messages.
    pub most: AtomicU64,
    /// Counts the subscription's size against the node's limit for as long as it exists.
    pub _share: broker::security::Portion,
}

/// The inboxes that a connection may answer to, as hashes in two generations.
pub(crate) struct Grants {
    hasher: RandomState,
    newer: HashSet<u64>,
    older: HashSet<u64>,
    /// When `newer` becomes `older`, and when its entries expire.
    until: [Deadline; 2],
}

impl Subscription {
    pub(crate) fn is_spent(&self) -> bool {
        self.delivered.load(Relaxed) >= self.most.load(Relaxed)
    }
}

impl ClientState {
    /// Allows the connection to publish to a subject for a while.
    pub(crate) fn grant(&self, subject: &str) {
        let mut grants = self.grants.lock();
        let grants = grants.get_or_insert_with(|| {
            Box::new(Grants {
                hasher: Default::default(),
                newer: Default::default(),
                older: Default::default(),
                until: Grants::terms(),
            })
        });
        grants.age();
        grants.newer.insert(grants.hasher.hash_one(subject));
    }

    pub(crate) fn is_granted(&self, subject: &str) -> bool {
        self.grants.lock().as_mut().is_some_and(|grants| {
            grants.age();
            let hash = grants.hasher.hash_one(subject);
            grants.newer.contains(&hash) || grants.older.contains(&hash)
        })
    }
}

impl Grants {
    fn terms() -> [Deadline; 2] {
        [GRANT_TIME, 2 * GRANT_TIME].map(Deadline::after)
    }

    /// Starts a new generation if `newer` is full or old enough. That forgets the grants in `older`.
    fn age(&mut self) {
        if self.newer.len() >= GRANTS_MAX || self.until[0].has_passed() {
            let newer = std::mem::take(&mut self.newer);
            let has_expired = self.until[1].has_passed();
            self.older = if has_expired { HashSet::new() } else { newer };
            self.until = Grants::terms();
        }
    }
}
