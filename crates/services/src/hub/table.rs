//! The hub's connections and subscriptions, and the delivery of a message to them.
//!
//! Invariant: `router`, `subscriptions` and the `sids` of the connections hold the same subscriptions.

use std::cell::Cell;
use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::Arc;

use serde::Deserialize;
use subjects::{Message, Peer, Router, codec};

use crate::limits::SUBSCRIPTION_BYTES_MAX;
use crate::wire::Outbox;

#[derive(Default)]
pub(super) struct Table {
    pub router: Router<Route>,
    connections: HashMap<u64, Connection>,
    subscriptions: HashMap<u64, Subscription>,
    bytes: usize,
    last_id: u64,
    /// Counts the choices among the members of a group.
    choices: Cell<u64>,
}

/// A subscription, and its connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Route {
    id: u64,
    pub connection: u64,
}

/// What a client says in its `CONNECT`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct ClientCapabilities {
    pub verbose: bool,
    echo: Option<bool>,
    headers: bool,
    no_responders: bool,
}

struct Connection {
    outbox: Arc<Outbox>,
    abilities: ClientCapabilities,
    sids: HashMap<Box<[u8]>, u64>,
}

struct Subscription {
    connection: u64,
    sid: Box<[u8]>,
    filter: Box<str>,
    group: Option<Box<str>>,
    delivered: u64,
    /// It ends after this many messages.
    delivered_max: u64,
}

/// A connection or a subscription, as the router and the actors name it.
pub(super) fn peer(id: u64) -> Peer {
    Peer { node: 0, id }
}

pub(super) fn hash(value: impl Hash) -> usize {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(value) as usize
}

impl Table {
    pub(super) fn join(&mut self, outbox: Arc<Outbox>) -> u64 {
        self.last_id += 1;
        let new =
            Connection { outbox, abilities: ClientCapabilities::default(), sids: HashMap::new() };
        self.connections.insert(self.last_id, new);
        self.last_id
    }

    pub(super) fn describe(&mut self, connection: u64, abilities: ClientCapabilities) {
        self.connections.entry(connection).and_modify(|it| it.abilities = abilities);
    }

    pub(super) fn leave(&mut self, connection: u64) {
        let sids = self.connections.remove(&connection).map(|it| it.sids).unwrap_or_default();
        sids.into_values().for_each(|id| self.remove(id));
    }

    /// Ends each connection after its unsent bytes. Returns whether all have left.
    pub(super) fn close(&self) -> bool {
        self.connections.values().for_each(|it| it.outbox.close());
        self.connections.is_empty()
    }

    /// Adds a subscription. Returns `None` if the connection uses this sid already. An error has the words of nats-server.
    pub(super) fn subscribe(
        &mut self,
        connection: u64,
        sid: &[u8],
        filter: &str,
        group: Option<&str>,
    ) -> Result<Option<Route>, &'static str> {
        if !subjects::is_filter(filter) {
            return Err("Invalid Subject");
        }

        let owner = self.connections.get_mut(&connection);
        let Some(owner) = owner.filter(|it| !it.sids.contains_key(sid)) else { return Ok(None) };
        let new = Subscription {
            connection,
            sid: sid.into(),
            filter: filter.into(),
            group: group.map(Box::from),
            delivered: 0,
            delivered_max: u64::MAX,
        };
        if self.bytes + new.size() > SUBSCRIPTION_BYTES_MAX {
            return Err("Maximum Subscriptions Exceeded");
        }

        self.bytes += new.size();
        self.last_id += 1;
        let route = Route { id: self.last_id, connection };
        owner.sids.insert(sid.into(), route.id);
        self.router.insert(filter, group, peer(route.id), route);
        self.subscriptions.insert(route.id, new);
        Ok(Some(route))
    }

    /// Ends a subscription once it has had `max` messages.
    pub(super) fn unsubscribe(&mut self, connection: u64, sid: &[u8], max: u64) {
        let Some(&id) = self.connections.get(&connection).and_then(|it| it.sids.get(sid)) else {
            return;
        };
        match self.subscriptions.get_mut(&id) {
            Some(it) if it.delivered < max => it.delivered_max = max,
            _ => self.remove(id),
        }
    }

    fn remove(&mut self, id: u64) {
        let Some(old) = self.subscriptions.remove(&id) else { return };
        self.bytes -= old.size();
        self.router.remove(&old.filter, old.group.as_deref(), peer(id));
        self.connections.get_mut(&old.connection).map(|it| it.sids.remove(&old.sid));
    }

    /// The filters within a pattern that have a subscriber outside of a group.
    pub(super) fn plain_filters(&self, pattern: &str) -> Vec<Box<str>> {
        let plain = self.subscriptions.values().filter(|it| it.group.is_none());
        plain
            .filter(|it| subjects::covers(pattern, &it.filter))
            .map(|it| it.filter.clone())
            .collect()
    }

    /// A number that chooses a member of a group. It is hashed, because a plain counter would always choose the same member if as many
    /// other messages lay between.
    pub(super) fn next_turn(&self) -> usize {
        hash(self.choices.replace(self.choices.get() + 1))
    }

    /// The members of all queue groups of a subject. Each call begins with another member.
    pub(super) fn workers(&self, subject: &str) -> impl Iterator<Item = Route> {
        self.router.select(subject).members(None, None, self.next_turn()).copied()
    }

    /// Sends a message to the plain subscribers, and to the member of each group that `turn` chooses. Returns whether
    /// anybody got it.
    pub(super) fn broadcast(
        &mut self,
        from: Option<u64>,
        message: &Message<'_>,
        turn: usize,
    ) -> bool {
        let has_no_echo =
            |id: &u64| self.connections.get(id).is_some_and(|it| it.abilities.echo == Some(false));
        let deaf = from.filter(has_no_echo);
        let listens = |it: &&Route| Some(it.connection) != deaf;
        let selection = self.router.select(message.subject);
        let members = selection.groups().into_iter();
        let members =
            members.filter_map(|it| selection.members(Some(it), None, turn).find(listens));
        let routes = Vec::from_iter(selection.plain().filter(listens).chain(members).copied());
        drop(selection);
        routes.iter().for_each(|it| self.deliver(*it, message));
        !routes.is_empty()
    }

    /// Sends a message to the plain subscribers of one connection, or of all.
    pub(super) fn notify(&mut self, connection: Option<u64>, message: &Message<'_>) {
        let mut routes = Vec::from_iter(self.router.select(message.subject).plain().copied());
        routes.retain(|it| connection.is_none_or(|id| id == it.connection));
        routes.into_iter().for_each(|it| self.deliver(it, message));
    }

    /// Sends the hub's own reply to a request, if that wants one.
    pub(super) fn reply(&mut self, subject: &str, headers: &[u8], payload: &[u8]) {
        if subjects::is_subject(subject) {
            self.broadcast(None, &Message { subject, reply: "", headers, payload }, 0);
        }
    }

    /// Tells a connection that nobody has received its request, if it has asked for that.
    pub(super) fn no_responders(&mut self, connection: u64, subject: &str) {
        if subjects::is_subject(subject)
            && self.connections.get(&connection).is_some_and(|it| it.abilities.no_responders)
        {
            let headers = subjects::headers::NO_RESPONDERS;
            self.notify(Some(connection), &Message { subject, headers, ..Message::default() });
        }
    }

    /// Writes a message to the connection of a subscription, and removes the subscription after its last message.
    pub(super) fn deliver(&mut self, route: Route, message: &Message<'_>) {
        let connection = self.connections.get(&route.connection);
        let Some((connection, subscription)) =
            connection.zip(self.subscriptions.get_mut(&route.id))
        else {
            return;
        };

        let headers = if connection.abilities.headers { message.headers } else { &[] };
        let message = Message { headers, ..*message };
        connection.outbox.put(|out| codec::put_message(out, Some(&subscription.sid), &message));
        subscription.delivered += 1;
        if subscription.delivered >= subscription.delivered_max {
            self.remove(route.id);
        }
    }
}

impl Subscription {
    fn size(&self) -> usize {
        64 + self.sid.len() + self.filter.len() + self.group.as_deref().map_or(0, str::len)
    }
}
