//! Declarations, which give the subjects of a pattern a further meaning.
//!
//! The order of fields and variants in these types is part of the metadata format.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::syntax::{covers, is_valid_filter, overlap};

/// The most declarations in a cluster. Each new one is compared with all others.
pub const DECLARATIONS_MAX: usize = 1_000;
/// The longest pattern, and the longest key.
pub const NAME_BYTES_MAX: usize = 256;
/// The longest time of an option, ten years. Sums of times then cannot overflow.
pub const MS_MAX: u64 = 10 * 366 * 86_400_000;
/// The shortest period of a timer.
pub const EVERY_MS_MIN: u64 = 10;

/// What a pattern means.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    /// Its messages are calls of actors.
    Keyed(Keyed),
    /// Its subscribers share the results of a worker.
    Timed {
        /// The period.
        every_ms: u64,
        /// Whether results without a payload are dropped.
        mutes_empty: bool,
    },
    /// Its messages are the records of this topic.
    Bound(Arc<str>),
}

/// The options of a service with actors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keyed {
    /// What an actor stands for.
    pub per: Per,
    /// Whether states, reminders and replies are stored.
    pub is_durable: bool,
    /// An actor without calls is deactivated after this time.
    pub idle_ms: u64,
    /// How long a call may wait, and how long it may run.
    pub timeout_ms: u64,
    /// The most calls that wait for one actor.
    pub mailbox: u32,
}

/// What an actor stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Per {
    /// The token at the pattern's first `*`.
    Key,
    /// The whole service.
    Service,
    /// A connection that calls.
    Session,
}

impl Default for Keyed {
    fn default() -> Keyed {
        Keyed {
            per: Per::Key,
            is_durable: false,
            idle_ms: 900_000,
            timeout_ms: 30_000,
            mailbox: 1_024,
        }
    }
}

impl Keyed {
    /// Creates the options of a service whose requests go to actors. `scope` says what one actor
    /// stands for: a key, the service or a session. A missing idle time, timeout or mailbox size
    /// gets its default.
    #[must_use]
    pub fn with(
        scope: Per,
        is_durable: bool,
        idle_ms: Option<u64>,
        timeout_ms: Option<u64>,
        mailbox: Option<u32>,
    ) -> Keyed {
        let defaults = Keyed::default();
        Keyed {
            per: scope,
            is_durable,
            idle_ms: idle_ms.unwrap_or(defaults.idle_ms),
            timeout_ms: timeout_ms.unwrap_or(defaults.timeout_ms),
            mailbox: mailbox.unwrap_or(defaults.mailbox),
        }
    }
}

/// The declarations of a cluster. No two patterns overlap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Services(BTreeMap<Arc<str>, Mode>);

impl Services {
    /// All declarations, by pattern.
    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &Mode)> {
        self.0.iter()
    }

    /// The declaration of this very pattern.
    #[must_use]
    pub fn get(&self, pattern: &str) -> Option<&Mode> {
        self.0.get(pattern)
    }

    /// Finds the declared service whose subject pattern covers a NATS subject, or all subjects of a
    /// filter. Returns its pattern and its mode.
    #[must_use]
    pub fn find_covering(&self, filter: &str) -> Option<(&Arc<str>, &Mode)> {
        if self.0.is_empty() {
            return None;
        }
        // No pattern begins with a wildcard, so only those with the same first token can match.
        let first_token = filter.split('.').next()?;
        self.0
            .range::<str, _>((Bound::Included(first_token), Bound::Unbounded))
            .take_while(|(pattern, _)| pattern.starts_with(first_token))
            .find(|(pattern, _)| covers(pattern, filter))
    }

    /// The topic in which all subjects of a filter are stored, or else the empty name.
    #[must_use]
    pub fn topic_of(&self, filter: &str) -> &str {
        if let Some((_, Mode::Bound(topic))) = self.find_covering(filter) {
            topic
        } else {
            ""
        }
    }

    /// Adds or changes a declaration that has passed [`Services::check`], or removes one.
    pub fn set(&mut self, pattern: &str, mode: Option<Mode>) {
        match mode {
            Some(mode) => self.0.insert(pattern.into(), mode),
            None => self.0.remove(pattern),
        };
    }

    /// Validates the declaration of a service, which gives the NATS subjects of `pattern` a mode:
    /// actors, a timer, or storage in a topic (`Bound`). Patterns must not overlap, and an existing
    /// service cannot change its kind or its topic.
    ///
    /// The error is a message for the user.
    pub fn check(&self, pattern: &str, mode: &Mode) -> Result<(), String> {
        ensure(
            is_valid_filter(pattern) && pattern.len() <= NAME_BYTES_MAX,
            "A pattern has at most 256 bytes, in tokens between dots. * and a final > are wildcards.",
        )?;
        ensure(
            !pattern.starts_with(['*', '>', '_', '$']),
            "A pattern cannot begin with a wildcard, an underscore or a dollar sign.",
        )?;
        ensure(
            pattern
                .split('.')
                .all(|token| token.len() == 1 || !token.contains(['*', '>'])),
            "A wildcard is a whole token, as in cart.*.",
        )?;
        mode.check(pattern)?;

        for (other, other_mode) in self.iter().filter(|(other, _)| ***other != *pattern) {
            ensure(
                !overlap(pattern, other),
                &format!("The pattern overlaps the service {other}."),
            )?;
            let has_same_topic = matches!(mode, Mode::Bound(_)) && other_mode == mode;
            ensure(
                !has_same_topic,
                &format!("The service {other} has this topic."),
            )?;
        }

        let is_below_limit = self.0.len() < DECLARATIONS_MAX || self.0.contains_key(pattern);
        ensure(is_below_limit, "A cluster has at most 1,000 declarations.")?;
        match self.get(pattern) {
            Some(Mode::Bound(topic))
                if mode.kind() == "stored" && *mode != Mode::Bound(topic.clone()) =>
            {
                Err(format!(
                    "The pattern is stored in the topic {topic}. Delete that declaration first."
                ))
            }
            Some(existing) if existing.kind() != mode.kind() => Err(format!(
                "The pattern is declared as '{}', not as '{}'. Name that kind, or delete it first.",
                existing.kind(),
                mode.kind()
            )),
            _ => Ok(()),
        }
    }
}

impl Mode {
    /// The name of this kind of service, for messages to people. A keyed service has one actor per
    /// key, and a serial one has a single actor.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self {
            Mode::Keyed(Keyed {
                per: Per::Key,
                is_durable: false,
                ..
            }) => "keyed",
            Mode::Keyed(Keyed { per: Per::Key, .. }) => "keyed, durable",
            Mode::Keyed(Keyed {
                per: Per::Service,
                is_durable: false,
                ..
            }) => "serial",
            Mode::Keyed(Keyed {
                per: Per::Service, ..
            }) => "serial, durable",
            Mode::Keyed(_) => "per session",
            Mode::Timed { .. } => "timed",
            Mode::Bound(_) => "stored",
        }
    }

    /// Validates the options of a service with the NATS subject pattern `pattern`. A `Keyed`
    /// service sends requests to actors, a `Timed` one runs on a timer, and a `Bound` one stores
    /// its messages in a topic.
    ///
    /// The error is a message for the user.
    fn check(&self, pattern: &str) -> Result<(), String> {
        match self {
            Mode::Keyed(Keyed {
                per: scope,
                is_durable,
                idle_ms,
                timeout_ms,
                mailbox: mailbox_size,
            }) => {
                ensure(
                    *scope != Per::Key || actor_key(pattern, pattern).is_some(),
                    "The key is the pattern's first *, and it has none.",
                )?;
                ensure(
                    *scope != Per::Session || !is_durable,
                    "A session ends with its connection, so it cannot be durable.",
                )?;
                ensure(*mailbox_size > 0, "A mailbox holds at least one call.")?;

                let are_valid = [idle_ms, timeout_ms]
                    .iter()
                    .all(|duration_ms| (1..=MS_MAX).contains(duration_ms));
                ensure(
                    are_valid,
                    "The idle time and the timeout lie between a millisecond and ten years.",
                )
            }
            Mode::Timed { every_ms, .. } => ensure(
                (EVERY_MS_MIN..=MS_MAX).contains(every_ms),
                "The period lies between 10 milliseconds and ten years.",
            ),
            Mode::Bound(_) => Ok(()),
        }
    }
}

/// Returns the key of the actor that a NATS subject addresses: its token at the service pattern's
/// first `*`.
#[must_use]
pub fn actor_key<'a>(pattern: &str, subject: &'a str) -> Option<&'a str> {
    pattern
        .split('.')
        .zip(subject.split('.'))
        .find(|(part, _)| *part == "*")
        .map(|(_, token)| token)
}

fn ensure(condition: bool, message: &str) -> Result<(), String> {
    if condition {
        Ok(())
    } else {
        Err(message.to_owned())
    }
}
