//! What the arguments of a queue mean, and when two declarations agree. The texts are RabbitMQ's.

use std::sync::Arc;

use fields::{Table, TableBuilder, Value};

use super::error::TopologyError;
use super::model::{Exchange, Name, QueueDeclaration, QueueType, parse_table};
use super::stream::{Retention, parse_age_ms};

/// RabbitMQ's limit for times: ten years.
const MILLISECONDS_MAX: i64 = 315_360_000_000;
/// The highest priority of a queue without [`ALL_PRIORITIES`]. The format of its stored progress
/// has no room for higher ones.
const LEGACY_PRIORITY_MAX: u8 = 31;
/// RabbitMQ's default for quorum queues.
const QUORUM_DELIVERY_LIMIT: i64 = 20;
/// The highest priority that is normal in a quorum queue.
const NORMAL_PRIORITY_MAX: u8 = 4;
/// The controller adds this argument to a new quorum queue. Those of release 4a70d7a have stored
/// progress for one priority only.
const PRIORITY_CLASSES: &str = "walser-priority-classes";
/// The controller adds this one to a new queue with priorities above [`LEGACY_PRIORITY_MAX`].
const ALL_PRIORITIES: &str = "walser-all-priorities";
/// The arguments that only the controller sets. Clients do not see them.
pub const INTERNAL_ARGUMENTS: [&str; 2] = [PRIORITY_CLASSES, ALL_PRIORITIES];
/// A stream queue refuses these.
const NOT_FOR_STREAMS: [&str; 11] = [
    "x-dead-letter-exchange",
    "x-dead-letter-routing-key",
    "x-dead-letter-strategy",
    "x-delivery-limit",
    "x-expires",
    "x-max-length",
    "x-max-priority",
    "x-message-ttl",
    "x-overflow",
    "x-queue-mode",
    "x-single-active-consumer",
];
/// The declarations of a stream queue also have to agree on these.
const STREAM_EQUIVALENCE_KEYS: [&str; 2] = ["x-max-age", "x-stream-max-segment-size-bytes"];
/// Declarations have to agree on these. Others are stored, and have no effect.
const EQUIVALENCE_KEYS: [&str; 11] = [
    "x-dead-letter-exchange",
    "x-dead-letter-routing-key",
    "x-delivery-limit",
    "x-expires",
    "x-max-length",
    "x-max-length-bytes",
    "x-max-priority",
    "x-message-ttl",
    "x-overflow",
    "x-queue-mode",
    "x-single-active-consumer",
];

/// What a full queue does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Overflow {
    /// It discards its oldest messages.
    #[default]
    DropHead,
    /// It refuses new ones.
    Reject,
    /// It refuses new ones, and makes dead letters of them.
    RejectAndDeadLetter,
}

/// The arguments of a queue that have an effect.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueArguments {
    /// `x-message-ttl`.
    pub message_ttl_ms: Option<i64>,
    /// `x-expires`.
    pub expires_ms: Option<i64>,
    /// `x-max-length`.
    pub length_max: Option<i64>,
    /// `x-max-length-bytes`.
    pub bytes_max: Option<i64>,
    /// `x-overflow`.
    pub overflow: Overflow,
    /// `x-dead-letter-exchange`.
    pub dead_letter_exchange: Option<Arc<str>>,
    /// `x-dead-letter-routing-key`.
    pub dead_letter_key: Option<Arc<str>>,
    /// `x-dead-letter-strategy` is `at-least-once`: a dead letter waits until a queue is bound for
    /// it.
    pub keeps_unroutable_dead_letters: bool,
    /// `x-consumer-timeout`.
    pub consumer_timeout_ms: Option<i64>,
    /// `x-delivery-limit`: how often a message may come back.
    pub delivery_limit: Option<i64>,
    /// `x-max-priority`.
    pub priority_max: u8,
    /// It is a quorum queue without that argument, and tells high priorities from normal ones.
    pub has_priority_classes: bool,
    /// `x-single-active-consumer`.
    pub has_single_consumer: bool,
    /// `x-queue-type`.
    pub kind: QueueType,
    /// The retention of a stream queue.
    pub retention: Retention,
}

struct ArgumentReader<'a>(&'a QueueDeclaration);

impl<'a> ArgumentReader<'a> {
    fn invalid(&self, key: &str, why: impl std::fmt::Display) -> TopologyError {
        TopologyError::PreconditionFailed(format!(
            "invalid arg '{key}' for queue {}: {why}",
            self.0.name
        ))
    }

    /// Reads the argument `key` with `convert`. Fails if `convert` rejects its type.
    fn read_as<T>(
        &self,
        key: &str,
        convert: impl Fn(Value<'a>) -> Option<T>,
    ) -> Result<Option<T>, TopologyError> {
        let type_error = |value: Value<'_>| {
            self.invalid(
                key,
                format_args!("{{unacceptable_type,{}}}", value.type_name()),
            )
        };
        parse_table(&self.0.arguments)
            .get(key)
            .map(|value| convert(value).ok_or_else(|| type_error(value)))
            .transpose()
    }

    /// Reads the integer argument `key` of an AMQP queue. Fails, with RabbitMQ's wording, unless it
    /// is between `min` and `max`, both included.
    fn read_integer(&self, key: &str, min: i64, max: i64) -> Result<Option<i64>, TopologyError> {
        if let Some(value) = parse_table(&self.0.arguments).get(key)
            && value.as_integer().is_none()
        {
            return Err(self.invalid(
                key,
                format_args!("\"expected integer, got {}\"", value.type_name()),
            ));
        }

        match self.read_as(key, Value::as_integer)? {
            Some(integer @ ..0) if integer < min => {
                Err(self.invalid(key, format_args!("{{value_negative,{integer}}}")))
            }
            Some(integer) if integer < min => {
                Err(self.invalid(key, format_args!("{{value_zero,{integer}}}")))
            }
            Some(integer) if integer > max => {
                Err(self.invalid(key, format_args!("{{value_too_large,{integer}}}")))
            }
            valid => Ok(valid),
        }
    }

    /// Reads the text argument `key`, which may have up to 255 bytes.
    fn read_short_string(&self, key: &str) -> Result<Option<&'a str>, TopologyError> {
        self.read_as(key, |value| {
            value.as_text().filter(|text| text.len() <= u8::MAX.into())
        })
    }

    fn has(&self, key: &str) -> bool {
        parse_table(&self.0.arguments).get(key).is_some()
    }

    /// Reads and checks the arguments of a stream queue.
    fn read_stream_arguments(&self) -> Result<QueueArguments, TopologyError> {
        if let Some(key) = NOT_FOR_STREAMS.into_iter().find(|key| self.has(key)) {
            return Err(TopologyError::PreconditionFailed(format!(
                "invalid arg '{key}' for queue {} of queue type rabbit_stream_queue",
                self.0.name
            )));
        }

        let read_age = |text| {
            let age = parse_age_ms(text).filter(|ms| *ms > 0);
            age.ok_or_else(|| self.invalid("x-max-age", "invalid_max_age"))
        };
        let retention = Retention {
            age_ms: self
                .read_short_string("x-max-age")?
                .map(read_age)
                .transpose()?,
            bytes: self.read_integer("x-max-length-bytes", 0, i64::MAX)?,
            segment_bytes: self.read_integer("x-stream-max-segment-size-bytes", 0, i64::MAX)?,
        };
        Ok(QueueArguments {
            kind: QueueType::Stream,
            retention,
            consumer_timeout_ms: self.read_integer("x-consumer-timeout", 1, MILLISECONDS_MAX)?,
            ..QueueArguments::default()
        })
    }
}

impl QueueArguments {
    /// Reads and checks the `x-` arguments of an AMQP queue declaration. The errors have RabbitMQ's
    /// wording.
    pub fn read(queue: &QueueDeclaration) -> Result<QueueArguments, TopologyError> {
        let reader = ArgumentReader(queue);
        let kind = match reader.read_short_string("x-queue-type")? {
            None | Some("classic") => QueueType::Classic,
            Some("quorum") => QueueType::Quorum,
            Some("stream") => QueueType::Stream,
            Some(other) => {
                return Err(reader.invalid(
                    "x-queue-type",
                    format_args!("unsupported queue type '{other}'"),
                ));
            }
        };
        let classic_only = [
            ("exclusive-owner", queue.owner.is_some()),
            ("auto-delete", queue.is_auto_delete),
            ("non-durable", !queue.is_durable),
        ];
        if let Some((property, _)) = classic_only
            .iter()
            .find(|(_, is_set)| *is_set && kind != QueueType::Classic)
        {
            return Err(TopologyError::PreconditionFailed(format!(
                "invalid property '{property}' for queue {}",
                queue.name
            )));
        }
        if kind == QueueType::Stream {
            return reader.read_stream_arguments();
        }

        let priority_cap = if reader.has(ALL_PRIORITIES) {
            u8::MAX
        } else {
            LEGACY_PRIORITY_MAX
        };
        let priority_max = reader
            .read_integer("x-max-priority", 0, u8::MAX.into())?
            .unwrap_or(0);
        let delivery_limit = reader.read_integer("x-delivery-limit", i64::MIN, i64::MAX)?;
        let arguments = QueueArguments {
            message_ttl_ms: reader.read_integer("x-message-ttl", 0, MILLISECONDS_MAX)?,
            expires_ms: reader.read_integer("x-expires", 1, MILLISECONDS_MAX)?,
            length_max: reader.read_integer("x-max-length", 0, i64::MAX)?,
            bytes_max: reader.read_integer("x-max-length-bytes", 0, i64::MAX)?,
            overflow: match reader.read_short_string("x-overflow")? {
                None | Some("drop-head") => Overflow::DropHead,
                Some("reject-publish") => Overflow::Reject,
                Some("reject-publish-dlx") => Overflow::RejectAndDeadLetter,
                Some(_) => return Err(reader.invalid("x-overflow", "invalid_overflow")),
            },
            dead_letter_exchange: reader
                .read_short_string("x-dead-letter-exchange")?
                .map(Into::into),
            dead_letter_key: reader
                .read_short_string("x-dead-letter-routing-key")?
                .map(Into::into),
            keeps_unroutable_dead_letters: match reader
                .read_short_string("x-dead-letter-strategy")?
            {
                None | Some("at-most-once") => false,
                Some("at-least-once") => true,
                Some(_) => {
                    return Err(reader.invalid("x-dead-letter-strategy", "invalid_dlx_strategy"));
                }
            },
            consumer_timeout_ms: reader.read_integer("x-consumer-timeout", 1, MILLISECONDS_MAX)?,
            delivery_limit: delivery_limit
                .or((kind == QueueType::Quorum).then_some(QUORUM_DELIVERY_LIMIT))
                .filter(|limit| *limit >= 0),
            priority_max: u8::try_from(priority_max).unwrap_or(0).min(priority_cap),
            has_priority_classes: reader.has(PRIORITY_CLASSES),
            has_single_consumer: reader
                .read_as("x-single-active-consumer", |value| {
                    if let Value::Bool(value) = value {
                        Some(value)
                    } else {
                        None
                    }
                })?
                .unwrap_or(false),
            kind,
            retention: Retention::default(),
        };
        match (&arguments.dead_letter_exchange, &arguments.dead_letter_key) {
            (None, Some(_)) => Err(reader.invalid(
                "x-dead-letter-routing-key",
                "routing_key_but_no_dlx_defined",
            )),
            _ => Ok(arguments),
        }
    }

    /// The level in which a message with this priority waits. Higher levels go first.
    #[must_use]
    pub fn priority_level(&self, priority: u8) -> u8 {
        if self.has_priority_classes {
            u8::from(priority > NORMAL_PRIORITY_MAX)
        } else {
            priority.min(self.priority_max)
        }
    }

    /// Whether it is a stream queue.
    #[must_use]
    pub fn is_stream(&self) -> bool {
        self.kind == QueueType::Stream
    }

    /// Whether the queue dead-letters at least once, which needs both the strategy and an exchange.
    #[must_use]
    pub fn is_at_least_once(&self) -> bool {
        self.keeps_unroutable_dead_letters && self.dead_letter_exchange.is_some()
    }

    /// Whether the queue has a limit on its length.
    #[must_use]
    pub fn is_limited(&self) -> bool {
        self.length_max.or(self.bytes_max).is_some()
    }
}

/// Compares a received declaration with the current one. Its fields, `queue` or `exchange` and the
/// name, are for error messages.
struct EquivalenceCheck<'a>(&'static str, &'a Name);

impl EquivalenceCheck<'_> {
    fn mismatch_error(
        &self,
        key: &str,
        received: &str,
        current: &str,
    ) -> Result<(), TopologyError> {
        let EquivalenceCheck(object_kind, name) = self;
        Err(TopologyError::PreconditionFailed(format!(
            "inequivalent arg '{key}' for {object_kind} {name}: received {received} but current is {current}"
        )))
    }

    /// Fails, with RabbitMQ's wording, if the property `key` of a repeated declaration differs from
    /// the current one.
    fn check_property<T: PartialEq + std::fmt::Display + Copy>(
        &self,
        key: &str,
        received: T,
        current: T,
    ) -> Result<(), TopologyError> {
        if received == current {
            Ok(())
        } else {
            self.mismatch_error(key, &format!("'{received}'"), &format!("'{current}'"))
        }
    }

    /// Fails, with RabbitMQ's wording, if the argument `key` of a repeated declaration differs from
    /// the current one.
    fn check_argument(
        &self,
        key: &str,
        received: Table<'_>,
        current: Table<'_>,
    ) -> Result<(), TopologyError> {
        let quoted = |value: Value<'_>| {
            format!(
                "'{}'",
                String::from_utf8_lossy(&value.to_untyped_bytes().unwrap_or_default())
            )
        };
        let with_type = |value: Option<Value<'_>>| {
            value.map_or_else(
                || "none".to_owned(),
                |value| {
                    format!(
                        "the value {} of type '{}'",
                        quoted(value),
                        value.type_name()
                    )
                },
            )
        };
        match (received.get(key), current.get(key)) {
            (received_value, current_value) if received_value == current_value => Ok(()),
            (Some(received_value), Some(current_value))
                if received_value.type_name() == current_value.type_name() =>
            {
                self.mismatch_error(key, &quoted(received_value), &quoted(current_value))
            }
            (received_value, current_value) => {
                self.mismatch_error(key, &with_type(received_value), &with_type(current_value))
            }
        }
    }
}

impl QueueDeclaration {
    /// The queue declaration as it is stored. Internal arguments that the client sent are dropped.
    ///
    /// An internal argument is added for a quorum queue without `x-max-priority`, and for a queue
    /// with more priorities than earlier releases had. Queues of those releases lack it, and so
    /// keep their stored format.
    pub(crate) fn into_stored(self) -> QueueDeclaration {
        let is_internal = |name: &[u8]| {
            INTERNAL_ARGUMENTS
                .iter()
                .any(|internal_key| internal_key.as_bytes() == name)
        };
        let client_arguments = parse_table(&self.arguments).filter(|(key, _)| !is_internal(key));
        let mut arguments: TableBuilder = client_arguments.collect();

        let is_quorum =
            QueueArguments::read(&self).is_ok_and(|parsed| parsed.kind == QueueType::Quorum);
        let internal_key = match parse_table(&self.arguments)
            .get("x-max-priority")
            .and_then(Value::as_integer)
        {
            None if is_quorum => Some(PRIORITY_CLASSES),
            Some(priority_max) if priority_max > LEGACY_PRIORITY_MAX.into() => Some(ALL_PRIORITIES),
            _ => None,
        };
        if let Some(internal_key) = internal_key {
            arguments.put(internal_key, Value::Bool(true));
        }
        QueueDeclaration {
            arguments: arguments.table().encoded().to_vec(),
            ..self
        }
    }

    /// Whether it asks for a stream queue.
    #[must_use]
    pub fn is_stream(&self) -> bool {
        parse_table(&self.arguments).get("x-queue-type") == Some(Value::text("stream"))
    }

    /// Fails unless this declaration is equivalent to the `current` one of the existing queue.
    pub(super) fn check_equivalent(&self, current: &QueueDeclaration) -> Result<(), TopologyError> {
        if self.owner != current.owner {
            return Err(TopologyError::locked(&self.name));
        }

        let check = EquivalenceCheck("queue", &self.name);
        // RabbitMQ makes every exclusive queue transient.
        check.check_property(
            "durable",
            self.is_durable || self.owner.is_some(),
            current.is_durable || self.owner.is_some(),
        )?;
        check.check_property("auto_delete", self.is_auto_delete, current.is_auto_delete)?;

        let received = parse_table(&self.arguments);
        let current = parse_table(&current.arguments);
        let [received_type, current_type] = [received, current].map(|arguments| {
            arguments
                .get("x-queue-type")
                .and_then(Value::as_text)
                .unwrap_or("classic")
        });
        check.check_property("x-queue-type", received_type, current_type)?;

        let stream_keys = STREAM_EQUIVALENCE_KEYS.iter().filter(|_| self.is_stream());
        EQUIVALENCE_KEYS
            .iter()
            .chain(stream_keys)
            .try_for_each(|key| check.check_argument(key, received, current))
    }
}

impl Exchange {
    /// Fails unless this declaration is equivalent to the `current` one of the existing exchange.
    pub(super) fn check_equivalent(&self, current: &Exchange) -> Result<(), TopologyError> {
        let check = EquivalenceCheck("exchange", &self.name);
        check.check_property("type", self.kind.name(), current.kind.name())?;
        check.check_property("durable", self.is_durable, current.is_durable)?;
        check.check_property("auto_delete", self.is_auto_delete, current.is_auto_delete)?;
        check.check_property("internal", self.is_internal, current.is_internal)?;
        check.check_argument(
            "alternate-exchange",
            parse_table(&self.arguments),
            parse_table(&current.arguments),
        )
    }
}
