//! RabbitMQ's policies: arguments that an operator gives to all queues or exchanges whose names match.
//!
//! A policy is not part of a declaration, so programs declare their queues as before. Only one policy applies to each.
//! One operator policy can lower its limits further.

use fields::{Table, TableBuilder, Value};

use super::arguments::QueueArguments;
use super::model::{ALTERNATE, Declaration, Name, Policy, QueueType, Scope, table};
use super::objection::TopologyRefusal;
use super::stream::age_ms;

/// Which value counts if a queue has both an argument and a policy's key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Winner {
    Argument,
    /// A negative number means no limit.
    Lower,
    /// The policy in a quorum queue, and otherwise the argument.
    ByType,
    Policy,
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

/// The keys for stream queues.
const STREAM_KEYS: [(&str, Winner); 4] = [
    ("consumer-timeout", Winner::Lower),
    ("max-age", Winner::Policy),
    ("max-length-bytes", Winner::Policy),
    ("stream-max-segment-size-bytes", Winner::Policy),
];

/// The prefixes of the keys that an operator policy may have.
const OPERATOR_KEYS: [&str; 9] = [
    "delivery-limit",
    "expires",
    "ha-",
    "max-in-memory-",
    "max-length",
    "message-ttl",
    "overflow",
    "queue-version",
    "target-group-size",
];

/// The prefixes of keys that say how RabbitMQ stores and places a queue. They are accepted and ignored.
const NEEDLESS: [&str; 9] = [
    "ha-",
    "initial-cluster-size",
    "max-in-memory-",
    "queue-leader-locator",
    "queue-master-locator",
    "queue-mode",
    "queue-version",
    "stream-filter-",
    "target-group-size",
];
/// The prefixes of keys for which Walser has no feature.
const UNSERVED: [&str; 4] = ["federation-", "max-priority", "shards-per-node", "routing-key"];

/// RabbitMQ passes over a policy with a key that the queue's type lacks, and takes the next one.
const NOT_CLASSIC: [&str; 4] =
    ["dead-letter-strategy", "delivery-limit", "max-in-memory-", "target-group-size"];
const NOT_QUORUM: [&str; 4] = ["ha-", "max-priority", "queue-master-locator", "queue-mode"];
const ONLY_STREAMS: [&str; 3] =
    ["initial-cluster-size", "max-age", "stream-max-segment-size-bytes"];
const NOT_STREAM: [&str; 11] = [
    "dead-letter-",
    "delivery-limit",
    "expires",
    "ha-",
    "max-in-memory-",
    "max-priority",
    "message-ttl",
    "overflow",
    "queue-master-locator",
    "queue-mode",
    "target-group-size",
];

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

/// Whether `key` starts with one of the `prefixes`.
fn is_among(key: &[u8], prefixes: &[&str]) -> bool {
    prefixes.iter().any(|it| key.starts_with(it.as_bytes()))
}

impl Policy {
    /// Its keys that do something in RabbitMQ, and nothing here.
    pub fn unserved(&self) -> impl Iterator<Item = String> {
        let keys = self.keys().filter(|it| is_among(it.0, &UNSERVED));
        keys.map(|it| String::from_utf8_lossy(it.0).into_owned())
    }

    /// Fails for an unknown key, which may be a typing error, and for an invalid value.
    pub(super) fn check(&self) -> Result<(), TopologyRefusal> {
        let refuse = |why: &dyn std::fmt::Display| {
            TopologyRefusal::Refused(format!("invalid policy {}: {why}", self.name))
        };
        self.pattern.check().map_err(|it| refuse(&it))?;
        self.keys().next().ok_or_else(|| refuse(&"its definition is empty"))?;

        for (key, value) in
            self.keys().filter(|it| !is_among(it.0, &NEEDLESS) && !is_among(it.0, &UNSERVED))
        {
            let key = String::from_utf8_lossy(key);
            let is_valid = if key == ALTERNATE {
                value.as_text().is_some()
            } else if key == "max-age" {
                value.as_text().and_then(age_ms).is_some_and(|ms| ms > 0)
            } else if key.starts_with("stream-") {
                value.as_integer().is_some_and(|bytes| bytes >= 0)
            } else if KEYS.iter().any(|it| it.0 == key) {
                let mut arguments = TableBuilder::default();
                arguments
                    .put(format!("x-{key}"), value)
                    .put("x-dead-letter-exchange", Value::text(""));

                let name = self.name.clone();
                let arguments = arguments.table().encoded().to_vec();
                QueueArguments::read(&Declaration {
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
                "max-age" => "a number with one of the units Y, M, D, h, m and s",
                "dead-letter-strategy" => "at-most-once or at-least-once",
                ALTERNATE | "dead-letter-exchange" | "dead-letter-routing-key" => {
                    "a text, so a number needs double quotes"
                }
                _ => "a whole number within its range, and times are in milliseconds",
            };
            if !is_valid {
                return Err(refuse(&format_args!("the value of '{key}' is {wanted}")));
            }
        }
        Ok(())
    }

    /// Like [`Self::check`], but also fails for a key that only an ordinary policy may have.
    pub(super) fn check_as_operator_policy(&self) -> Result<(), TopologyRefusal> {
        self.check()?;
        match self.keys().find(|it| !is_among(it.0, &OPERATOR_KEYS)) {
            None => Ok(()),
            Some((key, _)) => Err(TopologyRefusal::Refused(format!(
                "invalid policy {}: an operator policy cannot have the key '{}'",
                self.name,
                String::from_utf8_lossy(key)
            ))),
        }
    }

    /// Whether the policy's scope includes queues of this type.
    fn covers(&self, kind: QueueType) -> bool {
        let own = match kind {
            QueueType::Classic => Scope::ClassicQueues,
            QueueType::Quorum => Scope::QuorumQueues,
            QueueType::Stream => Scope::Streams,
        };
        [Scope::All, Scope::Queues, own].contains(&self.scope)
    }

    /// The key that this type of queue does not support, if the policy's scope includes the type.
    #[must_use]
    pub fn lacked_key(&self, kind: QueueType) -> Option<String> {
        let is_lacked = |key: &[u8]| match kind {
            QueueType::Classic => is_among(key, &NOT_CLASSIC) || is_among(key, &ONLY_STREAMS),
            QueueType::Quorum => is_among(key, &NOT_QUORUM) || is_among(key, &ONLY_STREAMS),
            QueueType::Stream => is_among(key, &NOT_STREAM) || key == b"max-length",
        };
        let key = self.keys().find(|it| is_lacked(it.0));
        if !self.covers(kind) {
            return None;
        }
        key.map(|it| String::from_utf8_lossy(it.0).into_owned())
    }

    pub(super) fn is_for_queue(&self, name: &Name, kind: QueueType) -> bool {
        self.covers(kind) && self.matches(name) && self.lacked_key(kind).is_none()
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
}

/// An integer value as a limit that can be compared. A negative number becomes the highest, because it means no limit.
fn limit(value: Value<'_>) -> Option<u64> {
    value.as_integer().map(i64::cast_unsigned)
}

/// The keys of both policies, as a table. Of two numbers the lower one counts, and otherwise the operator's value.
pub(super) fn effective_definition(policy: Option<&Policy>, operator: Option<&Policy>) -> Vec<u8> {
    let usual = policy.map(Policy::keys).unwrap_or_default();
    let imposed = operator.map(Policy::keys).unwrap_or_default();
    let value_in =
        |mut keys: Table<'_>, key: &[u8]| keys.find(|it| it.0 == key).map(|it| limit(it.1));

    let is_kept = |(key, value): &(&[u8], Value<'_>)| match value_in(imposed, key) {
        Some(other) => limit(*value) < other,
        None => true,
    };
    let kept: TableBuilder = usual.filter(is_kept).collect();
    let rest = imposed.filter(|(key, _)| value_in(kept.table(), key).is_none());

    kept.table().chain(rest).collect::<TableBuilder>().table().normalized()
}

/// The effective arguments of a queue, once the `keys` of its policies are merged into its own. `None` if the result is invalid.
pub(super) fn rules_under(
    keys: Table<'_>,
    queue: &Declaration,
    kind: QueueType,
) -> Option<QueueArguments> {
    let declared = table(&queue.arguments);
    let known = if kind == QueueType::Stream { &STREAM_KEYS[..] } else { &KEYS };
    let has_exchange =
        declared.get("x-dead-letter-exchange").or(keys.get("dead-letter-exchange")).is_some();

    let mut merged = TableBuilder::default();
    for (key, winner) in known.iter().filter(|it| has_exchange || it.0 != "dead-letter-routing-key")
    {
        let name = format!("x-{key}");
        let wins = |value: &Value<'_>| match (declared.get(&name), winner) {
            (None, _) | (Some(_), Winner::Policy) => true,
            (Some(_), Winner::Argument) => false,
            (Some(_), Winner::ByType) => kind == QueueType::Quorum,
            (Some(argument), Winner::Lower) => limit(*value) < limit(argument),
        };
        if let Some(value) = keys.get(key).filter(wins) {
            merged.put(&name, value);
        }
    }

    // Of two entries with one name, the first counts. So the policy's winning values come first.
    let arguments = [merged.table().encoded(), declared.encoded()].concat();
    QueueArguments::read(&Declaration { arguments, ..queue.clone() }).ok()
}
