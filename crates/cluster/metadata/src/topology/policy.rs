//! RabbitMQ's policies: arguments that an operator gives to all queues or exchanges whose names match.
//!
//! A policy is not part of a declaration, so programs declare their queues as before. Only one policy applies to each.

use fields::{TableBuilder, Value};

use super::arguments::Rules;
use super::model::{ALTERNATE, Declaration, Name, Policy, Scope, table};
use super::objection::Objection;

/// Which value counts if a queue has both an argument and a policy's key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Winner {
    Argument,
    /// A negative number means no limit.
    Lower,
    /// The policy in a quorum queue, and otherwise the argument.
    ByType,
}

/// The keys for queues. Each stands for the argument with `x-` before it.
const KEYS: [(&str, Winner); 10] = [
    ("consumer-timeout", Winner::Lower),
    ("dead-letter-exchange", Winner::Argument),
    ("dead-letter-routing-key", Winner::Argument),
    ("dead-letter-strategy", Winner::Argument),
    ("delivery-limit", Winner::Lower),
    ("expires", Winner::Lower),
    ("max-length", Winner::Lower),
    ("max-length-bytes", Winner::Lower),
    ("message-ttl", Winner::Lower),
    ("overflow", Winner::ByType),
];

/// The beginnings of keys that say how RabbitMQ stores and places a queue.
const NEEDLESS: [&str; 9] = [
    "ha-",
    "initial-cluster-size",
    "max-in-memory-",
    "queue-leader-locator",
    "queue-master-locator",
    "queue-mode",
    "queue-version",
    "stream-",
    "target-group-size",
];
/// The beginnings of keys for which Walser has no feature.
const UNSERVED: [&str; 5] =
    ["federation-", "max-age", "max-priority", "shards-per-node", "routing-key"];

/// RabbitMQ passes over a policy with a key that the queue's type lacks, and takes the next one.
const NOT_CLASSIC: [&str; 4] =
    ["dead-letter-strategy", "delivery-limit", "max-in-memory-", "target-group-size"];
const NOT_QUORUM: [&str; 4] = ["ha-", "max-priority", "queue-master-locator", "queue-mode"];
const ONLY_STREAMS: [&str; 3] =
    ["initial-cluster-size", "max-age", "stream-max-segment-size-bytes"];

impl Scope {
    const ALL: [Scope; 6] = [
        Scope::All,
        Scope::Queues,
        Scope::ClassicQueues,
        Scope::QuorumQueues,
        Scope::Streams,
        Scope::Exchanges,
    ];

    /// Its value of `apply-to`.
    #[must_use]
    pub fn name(self) -> &'static str {
        ["all", "queues", "classic_queues", "quorum_queues", "streams", "exchanges"][self as usize]
    }

    /// The scope with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Scope> {
        Scope::ALL.into_iter().find(|it| it.name() == name)
    }
}

fn is_among(key: &[u8], beginnings: &[&str]) -> bool {
    beginnings.iter().any(|it| key.starts_with(it.as_bytes()))
}

impl Policy {
    /// Its keys that do something in RabbitMQ, and nothing here.
    pub fn unserved(&self) -> impl Iterator<Item = String> {
        let keys = self.keys().filter(|it| is_among(it.0, &UNSERVED));
        keys.map(|it| String::from_utf8_lossy(it.0).into_owned())
    }

    /// Fails for an unknown key, which may be a typing error, and for an invalid value.
    pub(super) fn check(&self) -> Result<(), Objection> {
        let refuse = |why: &dyn std::fmt::Display| {
            Objection::Refused(format!("invalid policy {}: {why}", self.name))
        };
        self.pattern.check().map_err(|it| refuse(&it))?;
        self.keys().next().ok_or_else(|| refuse(&"its definition is empty"))?;
        for (key, value) in
            self.keys().filter(|it| !is_among(it.0, &NEEDLESS) && !is_among(it.0, &UNSERVED))
        {
            let key = String::from_utf8_lossy(key);
            let is_valid = if key == ALTERNATE {
                value.as_text().is_some()
            } else if KEYS.iter().any(|it| it.0 == key) {
                let mut arguments = TableBuilder::default();
                arguments
                    .put(format!("x-{key}"), value)
                    .put("x-dead-letter-exchange", Value::text(""));
                let (name, arguments) = (self.name.clone(), arguments.table().encoded().to_vec());
                Rules::read(&Declaration {
                    name,
                    is_durable: true,
                    is_auto_delete: false,
                    owner: None,
                    arguments,
                })
                .is_ok()
            } else {
                return Err(refuse(&format_args!("the key '{key}' is unknown")));
            };
            let wanted = match &*key {
                "overflow" => "drop-head, reject-publish or reject-publish-dlx",
                "dead-letter-strategy" => "at-most-once or at-least-once",
                ALTERNATE | "dead-letter-exchange" | "dead-letter-routing-key" => {
                    "a text, so a number needs double quotes"
                }
                _ => "a whole number within its range, and times are in milliseconds",
            };
            is_valid
                .then_some(())
                .ok_or_else(|| refuse(&format_args!("the value of '{key}' is {wanted}")))?;
        }
        Ok(())
    }

    fn covers(&self, is_quorum: bool) -> bool {
        let own = if is_quorum { Scope::QuorumQueues } else { Scope::ClassicQueues };
        [Scope::All, Scope::Queues, own].contains(&self.scope)
    }

    /// The key that this type of queue does not support, if the policy's scope includes the type.
    #[must_use]
    pub fn lacked_key(&self, is_quorum: bool) -> Option<String> {
        let lacking = if is_quorum { NOT_QUORUM } else { NOT_CLASSIC };
        let key = self.keys().find(|it| is_among(it.0, &lacking) || is_among(it.0, &ONLY_STREAMS));
        key.filter(|_| self.covers(is_quorum)).map(|it| String::from_utf8_lossy(it.0).into_owned())
    }

    pub(super) fn is_for_queue(&self, name: &Name, is_quorum: bool) -> bool {
        self.covers(is_quorum) && self.matches(name) && self.lacked_key(is_quorum).is_none()
    }

    pub(super) fn is_for_exchange(&self, name: &Name) -> bool {
        [Scope::All, Scope::Exchanges].contains(&self.scope)
            && !name.local.is_empty()
            && self.matches(name)
    }

    /// Whether its virtual host and its pattern fit a name.
    #[must_use]
    pub fn matches(&self, name: &Name) -> bool {
        name.host == self.name.host && self.pattern.is_match(&name.local)
    }

    /// The rules of a queue under this policy.
    pub(super) fn rules_of(&self, queue: &Declaration, is_quorum: bool) -> Option<Rules> {
        let (own, mut merged) = (table(&queue.arguments), TableBuilder::default());
        let has_exchange =
            own.get("x-dead-letter-exchange").or(self.keys().get("dead-letter-exchange")).is_some();
        for (key, winner) in
            KEYS.into_iter().filter(|it| has_exchange || it.0 != "dead-letter-routing-key")
        {
            let (name, limit) =
                (format!("x-{key}"), |it: Value<'_>| it.as_integer().map(i64::cast_unsigned));
            let wins = |value: &Value<'_>| match (own.get(&name), winner) {
                (None, _) => true,
                (Some(_), Winner::Argument) => false,
                (Some(_), Winner::ByType) => is_quorum,
                (Some(argument), Winner::Lower) => limit(*value) < limit(argument),
            };
            if let Some(value) = self.keys().get(key).filter(wins) {
                merged.put(&name, value);
            }
        }
        // The first entry of a name counts.
        let arguments = [merged.table().encoded(), own.encoded()].concat();
        Rules::read(&Declaration { arguments, ..queue.clone() }).ok()
    }
}
