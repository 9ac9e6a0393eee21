//! Names, exchanges, bindings and the declarations of queues, as the metadata stores them.

use std::cmp::Ordering;
use std::net::IpAddr;
use std::sync::Arc;

use access::Regex;
use fields::{Table, TableBuilder};
use serde::{Deserialize, Serialize};

use crate::ids::NodeId;

/// The exchange at which MQTT meets AMQP and STOMP.
pub const SHARED_EXCHANGE: &str = "amq.topic";
pub(super) const ALTERNATE_EXCHANGE_KEY: &str = "alternate-exchange";
/// The virtual host that always exists.
pub const DEFAULT_HOST: &str = "/";

/// The exchanges of every virtual host. The one without a name routes to the queue that the key
/// names.
pub(super) const PREDECLARED: [(&str, ExchangeType); 6] = [
    ("", ExchangeType::Direct),
    ("amq.direct", ExchangeType::Direct),
    ("amq.fanout", ExchangeType::Fanout),
    ("amq.headers", ExchangeType::Headers),
    ("amq.match", ExchangeType::Headers),
    ("amq.topic", ExchangeType::Topic),
];

/// The name of an exchange or a queue.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Name {
    /// Its virtual host.
    pub host: Arc<str>,
    /// Its name there.
    pub local: Arc<str>,
}

/// How an exchange chooses among its bindings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExchangeType {
    /// Those with the message's key.
    Direct,
    /// All.
    Fanout,
    /// Those whose pattern matches the key.
    Topic,
    /// Those whose arguments match the headers.
    Headers,
    /// Routes like the kind in `x-delayed-type`, and delays messages by their header `x-delay`.
    Delayed,
    /// One of them, by a hash. The key of a binding is its weight.
    ConsistentHash,
}

/// An exchange.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exchange {
    /// Its name.
    pub name: Name,
    /// Its kind.
    pub kind: ExchangeType,
    /// Declarations have to agree on this. Every exchange outlives a restart.
    pub is_durable: bool,
    /// It is deleted with its last binding.
    pub is_auto_delete: bool,
    /// Only other exchanges send to it.
    pub is_internal: bool,
    /// Its arguments, as an encoded AMQP table.
    pub arguments: Vec<u8>,
    /// The policy that applies to it.
    #[serde(skip)]
    pub policy: Option<Arc<Policy>>,
}

/// The connection that has an exclusive queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    /// Its node.
    pub node: NodeId,
    /// The epoch of that node's registration.
    pub epoch: i64,
    /// A random number.
    pub token: u64,
}

/// A queue as a client declares it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueDeclaration {
    /// Its name.
    pub name: Name,
    /// Declarations have to agree on this. Every queue without an owner outlives a restart.
    pub is_durable: bool,
    /// It is deleted when its last consumer leaves.
    pub is_auto_delete: bool,
    /// The connection of an exclusive queue. The queue is deleted when that closes, and no other
    /// may use it.
    pub owner: Option<Owner>,
    /// Its arguments, as an encoded AMQP table.
    pub arguments: Vec<u8>,
}

/// The value of `x-queue-type`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum QueueType {
    /// The default.
    #[default]
    Classic,
    /// It has a delivery limit, and counts deliveries in a header.
    Quorum,
    /// Its consumers do not remove messages, and each chooses where it begins.
    Stream,
}

impl QueueType {
    /// Its name for clients.
    #[must_use]
    pub fn name(self) -> &'static str {
        ["classic", "quorum", "stream"][self as usize]
    }
}

/// Where a binding leads, within its virtual host.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Target {
    /// To a queue.
    Queue(Arc<str>),
    /// To another exchange.
    Exchange(Arc<str>),
}

/// A binding. Two are the same if their arguments differ only in the widths of integers.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Binding {
    /// Its exchange.
    pub source: Name,
    /// A key or a pattern.
    pub key: Arc<str>,
    /// Where it leads.
    pub target: Target,
    /// Its arguments, as an encoded AMQP table. See [`Binding::encode_arguments`].
    pub arguments: Arc<[u8]>,
}

impl Binding {
    /// Encodes arguments in the order of their names, with the first value of each name. Integers
    /// keep their width, because RabbitMQ's Java client finds a binding by comparing typed values.
    #[must_use]
    pub fn encode_arguments(arguments: Table<'_>) -> Arc<[u8]> {
        let mut entries = Vec::from_iter(arguments);
        entries.sort_by_key(|(name, _)| *name);
        entries.dedup_by_key(|(name, _)| *name);

        let mut table = TableBuilder::default();
        for (name, value) in entries {
            table.put(name, value);
        }
        table.table().encoded().into()
    }
}

impl Ord for Binding {
    fn cmp(&self, other: &Binding) -> Ordering {
        let compare_arguments = || {
            // Most comparisons that get here find the same binding, and need no allocation.
            if self.arguments == other.arguments {
                return Ordering::Equal;
            }
            let normalized = |binding: &Binding| parse_table(&binding.arguments).normalized();
            normalized(self).cmp(&normalized(other))
        };
        (&self.source, &self.key, &self.target)
            .cmp(&(&other.source, &other.key, &other.target))
            .then_with(compare_arguments)
    }
}

impl PartialOrd for Binding {
    fn partial_cmp(&self, other: &Binding) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Binding {
    fn eq(&self, other: &Binding) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Binding {}

/// A standing instruction by which the broker passes messages on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Route {
    /// The dead-letter arguments of a queue.
    Queue(Name),
    /// The alternate exchange of an exchange.
    Exchange(Name),
    /// A binding.
    Binding(Binding),
    /// The dead-letter or alternate exchange of a policy.
    Policy(Name),
}

/// The user who has set up a [`Route`]. The ACLs that deny that user something apply whenever the
/// broker follows the route.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Author {
    /// `User:NAME`.
    pub principal: Arc<str>,
    /// Where the user has connected from.
    pub address: IpAddr,
}

impl Author {
    /// The principal and the address, as authorization checks take them.
    #[must_use]
    pub fn principal_and_address(&self) -> (&str, IpAddr) {
        (&self.principal, self.address)
    }
}

impl Name {
    /// A name in a virtual host.
    pub fn new(host: impl Into<Arc<str>>, local: impl Into<Arc<str>>) -> Name {
        Name {
            host: host.into(),
            local: local.into(),
        }
    }

    pub(super) fn parts(&self) -> (&str, &str) {
        (&self.host, &self.local)
    }
}

/// As in RabbitMQ's texts, after `queue` or `exchange`.
impl std::fmt::Display for Name {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "'{}' in vhost '{}'", self.local, self.host)
    }
}

/// What a policy is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PolicyScope {
    /// Queues and exchanges.
    All,
    /// Queues of any type.
    Queues,
    /// Classic queues.
    ClassicQueues,
    /// Quorum queues.
    QuorumQueues,
    /// Stream queues.
    Streams,
    /// Exchanges.
    Exchanges,
}

/// A policy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// Its virtual host and its name.
    pub name: Name,
    /// Matches the names of the queues or exchanges that it applies to.
    pub pattern: Regex,
    /// The kinds of queues or exchanges that it applies to.
    pub scope: PolicyScope,
    /// Of several matching policies, the one with the highest priority applies.
    pub priority: i64,
    /// Its keys and values, as an encoded AMQP table.
    pub definition: Vec<u8>,
}

impl Policy {
    /// Its keys with their values.
    #[must_use]
    pub fn keys(&self) -> Table<'_> {
        parse_table(&self.definition)
    }
}

impl ExchangeType {
    /// Its name for clients.
    #[must_use]
    pub fn name(self) -> &'static str {
        [
            "direct",
            "fanout",
            "topic",
            "headers",
            "x-delayed-message",
            "x-consistent-hash",
        ][self as usize]
    }

    /// The kind with this name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<ExchangeType> {
        [
            ExchangeType::Direct,
            ExchangeType::Fanout,
            ExchangeType::Topic,
            ExchangeType::Headers,
            ExchangeType::Delayed,
            ExchangeType::ConsistentHash,
        ]
        .into_iter()
        .find(|kind| kind.name() == name)
    }
}

impl Exchange {
    /// The exchange that gets what this one cannot route.
    #[must_use]
    pub fn alternate(&self) -> Option<&str> {
        parse_table(&self.arguments)
            .get(ALTERNATE_EXCHANGE_KEY)
            .or_else(|| self.policy.as_ref()?.keys().get(ALTERNATE_EXCHANGE_KEY))?
            .as_text()
    }

    /// The kind by which it chooses among its bindings. It stays [`ExchangeType::Delayed`] only for
    /// an invalid declaration.
    #[must_use]
    pub fn routing_type(&self) -> ExchangeType {
        let inner = || {
            ExchangeType::from_name(
                parse_table(&self.arguments)
                    .get("x-delayed-type")?
                    .as_text()?,
            )
        };
        if self.kind == ExchangeType::Delayed {
            inner().unwrap_or(self.kind)
        } else {
            self.kind
        }
    }

    pub(super) fn is_predeclared(&self) -> bool {
        PREDECLARED
            .iter()
            .any(|(name, _)| *name == &*self.name.local)
    }
}

/// Parses stored arguments as an AMQP table. Invalid bytes give an empty one.
#[must_use]
pub fn parse_table(arguments: &[u8]) -> Table<'_> {
    Table::parse(arguments).unwrap_or_default()
}
