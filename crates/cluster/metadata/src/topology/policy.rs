//! RabbitMQ's policies: arguments that an operator gives to all queues or exchanges whose names
//! match.
//!
//! A policy is not part of a declaration, so programs declare their queues as before. Only one
//! policy applies to each. One operator policy can lower its limits further.

use fields::{Table, TableBuilder, Value};

use super::arguments::QueueArguments;
use super::error::TopologyError;
use super::model::{
    ALTERNATE_EXCHANGE_KEY, Name, Policy, PolicyScope, QueueDeclaration, QueueType, parse_table,
};
use super::stream::parse_age_ms;

/// Which value counts if a queue has both an argument and a policy's key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Precedence {
    Argument,
    /// A negative number means no limit.
    Lower,
    /// The policy in a quorum queue, and otherwise the argument.
    ByType,
    Policy,
}

/// The keys for queues. Each stands for the argument with `x-` before it.
const QUEUE_KEYS: [(&str, Precedence); 10] = [
    ("consumer-timeout", Precedence::Lower),
    ("dead-letter-exchange", Precedence::Argument),
    ("dead-letter-routing-key", Precedence::Argument),
    ("dead-letter-strategy", Precedence::Argument),
    ("delivery-limit", Precedence::Lower),
    ("expires", Precedence::Lower),
    ("max-length", Precedence::Lower),
    ("max-length-bytes", Precedence::Lower),
    ("message-ttl", Precedence::Lower),
    ("overflow", Precedence::ByType),
];

/// The keys for stream queues.
const STREAM_KEYS: [(&str, Precedence); 4] = [
    ("consumer-timeout", Precedence::Lower),
    ("max-age", Precedence::Policy),
    ("max-length-bytes", Precedence::Policy),
    ("stream-max-segment-size-bytes", Precedence::Policy),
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

/// The prefixes of keys that say how RabbitMQ stores and places a queue. They are accepted and
/// ignored.
const IGNORED_KEYS: [&str; 9] = [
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
const UNSUPPORTED_KEYS: [&str; 4] = [
    "federation-",
    "max-priority",
    "shards-per-node",
    "routing-key",
];

/// RabbitMQ passes over a policy with a key that the queue's type lacks, and takes the next one.
const NON_CLASSIC_KEYS: [&str; 4] = [
    "dead-letter-strategy",
    "delivery-limit",
    "max-in-memory-",
    "target-group-size",
];
const NON_QUORUM_KEYS: [&str; 4] = ["ha-", "max-priority", "queue-master-locator", "queue-mode"];
const STREAM_ONLY_KEYS: [&str; 3] = [
    "initial-cluster-size",
    "max-age",
    "stream-max-segment-size-bytes",
];
const NON_STREAM_KEYS: [&str; 11] = [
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

impl PolicyScope {
    const ALL: [PolicyScope; 6] = [
        PolicyScope::All,
        PolicyScope::Queues,
        PolicyScope::ClassicQueues,
        PolicyScope::QuorumQueues,
        PolicyScope::Streams,
        PolicyScope::Exchanges,
    ];

    /// Its value of `apply-to`.
    #[must_use]
    pub fn name(self) -> &'static str {
        [
            "all",
            "queues",
            "classic_queues",
            "quorum_queues",
            "streams",
            "exchanges",
        ][self as usize]
    }

    /// The scope with this name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<PolicyScope> {
        PolicyScope::ALL
            .into_iter()
            .find(|scope| scope.name() == name)
    }
}

/// Whether `key` starts with one of the `prefixes`.
fn has_any_prefix(key: &[u8], prefixes: &[&str]) -> bool {
    prefixes
        .iter()
        .any(|prefix| key.starts_with(prefix.as_bytes()))
}

impl Policy {
    /// Its keys that do something in RabbitMQ, and nothing here.
    pub fn unsupported_keys(&self) -> impl Iterator<Item = String> {
        let keys = self
            .keys()
            .filter(|(key, _)| has_any_prefix(key, &UNSUPPORTED_KEYS));
        keys.map(|(key, _)| String::from_utf8_lossy(key).into_owned())
    }

    /// Validates a RabbitMQ policy. Fails for an unknown key, which may be a typing error, and for
    /// an invalid value.
    pub(super) fn check(&self) -> Result<(), TopologyError> {
        let invalid = |why: &dyn std::fmt::Display| {
            TopologyError::PreconditionFailed(format!("invalid policy {}: {why}", self.name))
        };
        self.pattern.check().map_err(|error| invalid(&error))?;
        self.keys()
            .next()
            .ok_or_else(|| invalid(&"its definition is empty"))?;

        for (key, value) in self.keys().filter(|(key, _)| {
            !has_any_prefix(key, &IGNORED_KEYS) && !has_any_prefix(key, &UNSUPPORTED_KEYS)
        }) {
            let key = String::from_utf8_lossy(key);
            let is_valid = if key == ALTERNATE_EXCHANGE_KEY {
                value.as_text().is_some()
            } else if key == "max-age" {
                value
                    .as_text()
                    .and_then(parse_age_ms)
                    .is_some_and(|ms| ms > 0)
            } else if key.starts_with("stream-") {
                value.as_integer().is_some_and(|bytes| bytes >= 0)
            } else if QUEUE_KEYS.iter().any(|(queue_key, _)| *queue_key == key) {
                // Validate the value as the argument of a made-up queue. A dead-letter routing key
                // needs an exchange.
                let mut arguments = TableBuilder::default();
                arguments
                    .put(format!("x-{key}"), value)
                    .put("x-dead-letter-exchange", Value::text(""));

                let name = self.name.clone();
                let arguments = arguments.table().encoded().to_vec();
                QueueArguments::read(&QueueDeclaration {
                    name,
                    is_durable: true,
                    is_auto_delete: false,
                    owner: None,
                    arguments,
                })
                .is_ok()
            } else {
                return Err(invalid(&format_args!("the key '{key}' is unknown")));
            };

            let expected = match &*key {
                "overflow" => "drop-head, reject-publish or reject-publish-dlx",
                "max-age" => "a number with one of the units Y, M, D, h, m and s",
                "dead-letter-strategy" => "at-most-once or at-least-once",
                ALTERNATE_EXCHANGE_KEY | "dead-letter-exchange" | "dead-letter-routing-key" => {
                    "a text, so a number needs double quotes"
                }
                _ => "a whole number within its range, and times are in milliseconds",
            };
            if !is_valid {
                return Err(invalid(&format_args!("the value of '{key}' is {expected}")));
            }
        }
        Ok(())
    }

    /// Like [`Self::check`], but also fails for a key that only an ordinary policy may have.
    pub(super) fn check_as_operator_policy(&self) -> Result<(), TopologyError> {
        self.check()?;
        match self
            .keys()
            .find(|(key, _)| !has_any_prefix(key, &OPERATOR_KEYS))
        {
            None => Ok(()),
            Some((key, _)) => Err(TopologyError::PreconditionFailed(format!(
                "invalid policy {}: an operator policy cannot have the key '{}'",
                self.name,
                String::from_utf8_lossy(key)
            ))),
        }
    }

    /// Whether the policy's scope includes queues of this type.
    fn covers(&self, kind: QueueType) -> bool {
        let type_scope = match kind {
            QueueType::Classic => PolicyScope::ClassicQueues,
            QueueType::Quorum => PolicyScope::QuorumQueues,
            QueueType::Stream => PolicyScope::Streams,
        };
        [PolicyScope::All, PolicyScope::Queues, type_scope].contains(&self.scope)
    }

    /// The first key of the policy that this type of queue does not support. `None` if there is
    /// none, or the policy's scope excludes the type.
    #[must_use]
    pub fn inapplicable_key(&self, kind: QueueType) -> Option<String> {
        let is_inapplicable = |key: &[u8]| match kind {
            QueueType::Classic => {
                has_any_prefix(key, &NON_CLASSIC_KEYS) || has_any_prefix(key, &STREAM_ONLY_KEYS)
            }
            QueueType::Quorum => {
                has_any_prefix(key, &NON_QUORUM_KEYS) || has_any_prefix(key, &STREAM_ONLY_KEYS)
            }
            QueueType::Stream => has_any_prefix(key, &NON_STREAM_KEYS) || key == b"max-length",
        };
        let key = self.keys().find(|(key, _)| is_inapplicable(key));
        if !self.covers(kind) {
            return None;
        }
        key.map(|(key, _)| String::from_utf8_lossy(key).into_owned())
    }

    pub(super) fn is_for_queue(&self, name: &Name, kind: QueueType) -> bool {
        self.covers(kind) && self.matches(name) && self.inapplicable_key(kind).is_none()
    }

    pub(super) fn is_for_exchange(&self, name: &Name) -> bool {
        [PolicyScope::All, PolicyScope::Exchanges].contains(&self.scope)
            && !name.local.is_empty()
            && self.matches(name)
    }

    /// Whether its virtual host and its pattern fit a name.
    #[must_use]
    pub fn matches(&self, name: &Name) -> bool {
        name.host == self.name.host && self.pattern.is_match(&name.local)
    }
}

/// An integer value as a limit that can be compared. A negative number becomes the highest, because
/// it means no limit.
fn comparable_limit(value: Value<'_>) -> Option<u64> {
    value.as_integer().map(i64::cast_unsigned)
}

/// Merges the keys of a RabbitMQ policy and an operator policy into one encoded table. Of two
/// numbers the lower one counts, and otherwise the operator's value.
pub(super) fn effective_definition(policy: Option<&Policy>, operator: Option<&Policy>) -> Vec<u8> {
    let policy_keys = policy.map(Policy::keys).unwrap_or_default();
    let operator_keys = operator.map(Policy::keys).unwrap_or_default();
    // The outer `None` means that the table lacks the key, and the inner one that its value is no
    // number.
    let limit_in = |mut keys: Table<'_>, key: &[u8]| {
        keys.find(|(name, _)| *name == key)
            .map(|(_, value)| comparable_limit(value))
    };

    let is_retained = |(key, value): &(&[u8], Value<'_>)| match limit_in(operator_keys, key) {
        Some(operator_limit) => comparable_limit(*value) < operator_limit,
        None => true,
    };
    let retained: TableBuilder = policy_keys.filter(is_retained).collect();
    let rest = operator_keys.filter(|(key, _)| limit_in(retained.table(), key).is_none());

    retained
        .table()
        .chain(rest)
        .collect::<TableBuilder>()
        .table()
        .normalized()
}

/// The effective arguments of a queue, once the `policy_keys` are merged into those of its
/// declaration. `None` if the result is invalid.
pub(super) fn effective_arguments(
    policy_keys: Table<'_>,
    queue: &QueueDeclaration,
    kind: QueueType,
) -> Option<QueueArguments> {
    let declared = parse_table(&queue.arguments);
    let supported_keys = if kind == QueueType::Stream {
        &STREAM_KEYS[..]
    } else {
        &QUEUE_KEYS
    };
    let has_dead_letter_exchange = declared
        .get("x-dead-letter-exchange")
        .or(policy_keys.get("dead-letter-exchange"))
        .is_some();

    let mut merged = TableBuilder::default();
    // A dead-letter routing key without an exchange would make all arguments invalid.
    for (key, precedence) in supported_keys
        .iter()
        .filter(|(key, _)| has_dead_letter_exchange || *key != "dead-letter-routing-key")
    {
        let name = format!("x-{key}");
        let policy_wins = |value: &Value<'_>| match (declared.get(&name), precedence) {
            (None, _) | (Some(_), Precedence::Policy) => true,
            (Some(_), Precedence::Argument) => false,
            (Some(_), Precedence::ByType) => kind == QueueType::Quorum,
            (Some(argument), Precedence::Lower) => {
                comparable_limit(*value) < comparable_limit(argument)
            }
        };
        if let Some(value) = policy_keys.get(key).filter(policy_wins) {
            merged.put(&name, value);
        }
    }

    // Of two entries with one name, the first counts. So the policy's winning values come first.
    let arguments = [merged.table().encoded(), declared.encoded()].concat();
    QueueArguments::read(&QueueDeclaration {
        arguments,
        ..queue.clone()
    })
    .ok()
}
