//! The hub's connections and subscriptions, and the delivery of a message to them.
//!
//! Invariant: `router`, `subscriptions` and the `sids` of the connections hold the same
//! subscriptions.

use std::cell::Cell;
use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::Arc;

use serde::Deserialize;
use subjects::{Message, Peer, Router, codec};

use crate::limits::SUBSCRIPTION_BYTES_MAX;
use crate::wire::SendBuffer;

#[derive(Default)]
pub(super) struct RoutingTable {
    pub router: Router<Route>,
    connections: HashMap<u64, Connection>,
    subscriptions: HashMap<u64, Subscription>,
    subscription_bytes: usize,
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
    send_buffer: Arc<SendBuffer>,
    capabilities: ClientCapabilities,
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

impl RoutingTable {
    pub(super) fn add_connection(&mut self, send_buffer: Arc<SendBuffer>) -> u64 {
        self.last_id += 1;
        let connection = Connection {
            send_buffer,
            capabilities: ClientCapabilities::default(),
            sids: HashMap::new(),
        };
        self.connections.insert(self.last_id, connection);
        self.last_id
    }

    pub(super) fn set_capabilities(&mut self, connection: u64, capabilities: ClientCapabilities) {
        self.connections
            .entry(connection)
            .and_modify(|connection| connection.capabilities = capabilities);
    }

    pub(super) fn remove_connection(&mut self, connection: u64) {
        let sids = self
            .connections
            .remove(&connection)
            .map(|connection| connection.sids)
            .unwrap_or_default();
        sids.into_values()
            .for_each(|id| self.remove_subscription(id));
    }

    /// Ends each connection after its unsent bytes. Returns whether all have left.
    pub(super) fn close_all(&self) -> bool {
        self.connections
            .values()
            .for_each(|connection| connection.send_buffer.close());
        self.connections.is_empty()
    }

    /// Adds a NATS subscription. Returns `None` if the connection is gone, or uses this sid
    /// already. An error has the words of nats-server.
    pub(super) fn subscribe(
        &mut self,
        connection: u64,
        sid: &[u8],
        filter: &str,
        group: Option<&str>,
    ) -> Result<Option<Route>, &'static str> {
        if !subjects::is_valid_filter(filter) {
            return Err("Invalid Subject");
        }

        let owner = self.connections.get_mut(&connection);
        let Some(owner) = owner.filter(|connection| !connection.sids.contains_key(sid)) else {
            return Ok(None);
        };
        let subscription = Subscription {
            connection,
            sid: sid.into(),
            filter: filter.into(),
            group: group.map(Box::from),
            delivered: 0,
            delivered_max: u64::MAX,
        };
        if self.subscription_bytes + subscription.size() > SUBSCRIPTION_BYTES_MAX {
            return Err("Maximum Subscriptions Exceeded");
        }

        self.subscription_bytes += subscription.size();
        self.last_id += 1;
        let route = Route {
            id: self.last_id,
            connection,
        };
        owner.sids.insert(sid.into(), route.id);
        // The router identifies each subscription as a peer, by its id.
        self.router.insert(filter, group, peer(route.id), route);
        self.subscriptions.insert(route.id, subscription);
        Ok(Some(route))
    }

    /// Handles the NATS `UNSUB` of the subscription `sid`. It ends once it has delivered `max`
    /// messages in total, or at once if it already has.
    pub(super) fn unsubscribe(&mut self, connection: u64, sid: &[u8], max: u64) {
        let Some(&id) = self
            .connections
            .get(&connection)
            .and_then(|connection| connection.sids.get(sid))
        else {
            return;
        };
        match self.subscriptions.get_mut(&id) {
            Some(subscription) if subscription.delivered < max => subscription.delivered_max = max,
            _ => self.remove_subscription(id),
        }
    }

    fn remove_subscription(&mut self, id: u64) {
        let Some(subscription) = self.subscriptions.remove(&id) else {
            return;
        };
        self.subscription_bytes -= subscription.size();
        self.router.remove(
            &subscription.filter,
            subscription.group.as_deref(),
            peer(id),
        );
        self.connections
            .get_mut(&subscription.connection)
            .map(|connection| connection.sids.remove(&subscription.sid));
    }

    /// The filters within a pattern that have a subscriber outside of a group.
    pub(super) fn ungrouped_filters(&self, pattern: &str) -> Vec<Box<str>> {
        let plain = self
            .subscriptions
            .values()
            .filter(|subscription| subscription.group.is_none());
        plain
            .filter(|subscription| subjects::covers(pattern, &subscription.filter))
            .map(|subscription| subscription.filter.clone())
            .collect()
    }

    /// A number that chooses a member of a queue group. It is hashed, because a plain counter would
    /// always choose the same member if as many other messages lay between.
    pub(super) fn next_member_seed(&self) -> usize {
        hash(self.choices.replace(self.choices.get() + 1))
    }

    /// The members of all queue groups of a subject. Each call begins with another member.
    pub(super) fn workers(&self, subject: &str) -> impl Iterator<Item = Route> {
        self.router
            .select(subject)
            .members(None, None, self.next_member_seed())
            .copied()
    }

    /// Sends a message to all subscribers outside of queue groups, and to the member of each queue
    /// group that `member_seed` chooses. Skips the connection `from` if it has turned echo off.
    /// Returns whether anybody got it.
    pub(super) fn broadcast(
        &mut self,
        from: Option<u64>,
        message: &Message<'_>,
        member_seed: usize,
    ) -> bool {
        let has_no_echo = |id: &u64| {
            self.connections
                .get(id)
                .is_some_and(|connection| connection.capabilities.echo == Some(false))
        };
        let excluded_connection = from.filter(has_no_echo);
        let is_eligible = |route: &&Route| Some(route.connection) != excluded_connection;
        let selection = self.router.select(message.subject);
        let members = selection.queue_groups().into_iter();
        let members = members.filter_map(|group| {
            selection
                .members(Some(group), None, member_seed)
                .find(is_eligible)
        });
        let routes = Vec::from_iter(
            selection
                .ungrouped()
                .filter(is_eligible)
                .chain(members)
                .copied(),
        );
        drop(selection);
        routes
            .iter()
            .for_each(|route| self.deliver(*route, message));
        !routes.is_empty()
    }

    /// Sends a message to the subscribers outside of queue groups, on one connection or on all.
    pub(super) fn notify(&mut self, connection: Option<u64>, message: &Message<'_>) {
        let mut routes = Vec::from_iter(self.router.select(message.subject).ungrouped().copied());
        routes.retain(|route| connection.is_none_or(|id| id == route.connection));
        routes
            .into_iter()
            .for_each(|route| self.deliver(route, message));
    }

    /// Sends the hub's own reply to a request, if that wants one.
    pub(super) fn reply(&mut self, subject: &str, headers: &[u8], payload: &[u8]) {
        if subjects::is_valid_subject(subject) {
            self.broadcast(
                None,
                &Message {
                    subject,
                    reply: "",
                    headers,
                    payload,
                },
                0,
            );
        }
    }

    /// Tells a connection that nobody has received its request, if it has asked for that.
    pub(super) fn send_no_responders(&mut self, connection: u64, subject: &str) {
        if subjects::is_valid_subject(subject)
            && self
                .connections
                .get(&connection)
                .is_some_and(|connection| connection.capabilities.no_responders)
        {
            let headers = subjects::headers::NO_RESPONDERS;
            self.notify(
                Some(connection),
                &Message {
                    subject,
                    headers,
                    ..Message::default()
                },
            );
        }
    }

    /// Writes a message to the connection of a subscription, and removes the subscription after its
    /// last message.
    pub(super) fn deliver(&mut self, route: Route, message: &Message<'_>) {
        let connection = self.connections.get(&route.connection);
        let Some((connection, subscription)) =
            connection.zip(self.subscriptions.get_mut(&route.id))
        else {
            return;
        };

        let headers = if connection.capabilities.headers {
            message.headers
        } else {
            &[]
        };
        let message = Message {
            headers,
            ..*message
        };
        connection
            .send_buffer
            .put(|out| codec::put_message(out, Some(&subscription.sid), &message));
        subscription.delivered += 1;
        if subscription.delivered >= subscription.delivered_max {
            self.remove_subscription(route.id);
        }
    }
}

impl Subscription {
    fn size(&self) -> usize {
        64 + self.sid.len() + self.filter.len() + self.group.as_deref().map_or(0, str::len)
    }
}
