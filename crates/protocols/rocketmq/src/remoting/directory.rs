//! What the connections of a node share: a directory of them, through which news and checks of transactions reach clients.
//!
//! Lock order: the state of a client, then the directory.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use broker::access::{Action, Resource};
use broker::security::Pool;
use futures_util::future::BoxFuture;
use gateway::{Gateway, Stored};
use listeners::{Counts, Limits};
use messages::{PRODUCER_GROUP_HEADER, is_owned_by, owner_of, text};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::client::Client;
use super::limits::READ_AHEAD_BYTES_MAX;
use super::outgoing::check_of;
use crate::driver::rpc::{Audience, Checker, Word};

pub(crate) struct Directory {
    pub gateway: Arc<Gateway>,
    /// Room for what the node remembers of its clients.
    pub items: Pool,
    pub connections: Arc<Counts>,
    /// The bytes left for messages that are read ahead.
    pub read_ahead_room: Arc<Semaphore>,
    listed: Mutex<HashMap<Role, HashMap<u64, Weak<Client>>>>,
}

/// Why a connection is in the directory.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Role {
    /// It has sent a request that wants a reply.
    Requester(u64),
    /// It has sent a heartbeat for a group.
    Consumer(Arc<str>),
    /// It pulls or commits for a group, perhaps before its first heartbeat.
    Reader(Arc<str>),
    Producer(Arc<str>),
}

/// An entry of the directory, until it is dropped.
pub(crate) struct Listing(Arc<Directory>, Role, u64);

impl Drop for Listing {
    fn drop(&mut self) {
        let mut listed = self.0.listed.lock();
        if let Some(clients) = listed.get_mut(&self.1) {
            clients.remove(&self.2);
            if clients.is_empty() {
                listed.remove(&self.1);
            }
        }
    }
}

impl Directory {
    pub(crate) fn new(gateway: Arc<Gateway>) -> Directory {
        let read_ahead_bytes =
            READ_AHEAD_BYTES_MAX.min(usize::try_from(gateway.budget().total() / 8).unwrap_or(0));
        Directory {
            gateway: gateway.clone(),
            items: Pool::default(),
            connections: Counts::new("remoting", move |_| Limits::of(&gateway.config()), None),
            read_ahead_room: Arc::new(Semaphore::new(read_ahead_bytes)),
            listed: Mutex::default(),
        }
    }

    pub(crate) fn now(&self) -> Duration {
        self.gateway.env().clock.monotonic()
    }

    /// A client must not be listed twice in one role.
    pub(crate) fn list(self: &Arc<Directory>, client: &Arc<Client>, role: Role) -> Listing {
        self.listed
            .lock()
            .entry(role.clone())
            .or_default()
            .insert(client.number, Arc::downgrade(client));
        Listing(self.clone(), role, client.number)
    }

    fn clients(&self, role: &Role) -> Vec<Arc<Client>> {
        self.listed
            .lock()
            .get(role)
            .into_iter()
            .flat_map(HashMap::values)
            .filter_map(Weak::upgrade)
            .collect()
    }

    /// Sends a half message to a producer of its group. That answers with the end of the transaction, at any node.
    fn ask_producer(&self, topic: &str, half: &Stored, only_proven: bool) -> Option<()> {
        let (entry, guard) = (half.entry(), self.gateway.guard());
        let record = entry.record();
        let group: Arc<str> = text(&record, PRODUCER_GROUP_HEADER)?.into();
        let mut producers = self.clients(&Role::Producer(group.clone()));
        producers.retain(|client| {
            client.state.lock().producers.get(&group).is_some_and(|it| {
                let caller = it.agent.caller();
                (it.is_proven || !only_proven)
                    && guard.is_current(caller)
                    && (guard.is_open() || is_owned_by(&record, &owner_of(caller)))
                    && guard.permits(caller, Action::Write, Resource::topic(topic))
            })
        });
        let roll = usize::try_from(self.gateway.env().random.next_u64() >> 32).ok()?;
        let producer = producers.get(roll.checked_rem(producers.len())?)?;
        producer.notify(check_of(half, topic, producer.door.host).notice()).then_some(())
    }
}

impl Checker for Directory {
    fn ask<'a>(
        &'a self,
        topic: &'a str,
        half: &'a Stored,
        only_proven: bool,
    ) -> BoxFuture<'a, bool> {
        Box::pin(std::future::ready(self.ask_producer(topic, half, only_proven).is_some()))
    }
}

impl Audience for Directory {
    fn hear(&self, word: Word) -> bool {
        let clients = self.clients(&match &word {
            Word::Changed(group, _) => Role::Consumer(group.clone()),
            Word::Moved(group, _) => Role::Reader(group.clone()),
            Word::Reply(number, _) => Role::Requester(*number),
        });
        let mut is_heard = !clients.is_empty();
        for client in clients {
            match &word {
                Word::Changed(group, fingerprint) => client.members_are(group, *fingerprint),
                Word::Moved(group, offsets) => client.move_to(group, offsets),
                Word::Reply(_, bytes) => is_heard = client.pass_reply(bytes),
            }
        }
        is_heard
    }
}
