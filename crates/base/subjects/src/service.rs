//! Declarations, which give the subjects of a pattern a further meaning.
//!
//! The order of fields and variants in these types is part of the metadata format.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::syntax::{covers, is_filter, overlap};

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
    /// Creates options. A missing idle time, timeout or mailbox size gets its default.
    #[must_use]
    pub fn with(
        per: Per,
        is_durable: bool,
        idle_ms: Option<u64>,
        timeout_ms: Option<u64>,
        mailbox: Option<u32>,
    ) -> Keyed {
        let usual = Keyed::default();
        Keyed {
            per,
            is_durable,
            idle_ms: idle_ms.unwrap_or(usual.idle_ms),
            timeout_ms: timeout_ms.unwrap_or(usual.timeout_ms),
            mailbox: mailbox.unwrap_or(usual.mailbox),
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

    /// The declaration that covers a subject, or all subjects of a filter.
    #[must_use]
    pub fn of(&self, filter: &str) -> Option<(&Arc<str>, &Mode)> {
        if self.0.is_empty() {
            return None;
        }
        let first = filter.split('.').next()?;
        let from = self.0.range::<str, _>((Bound::Included(first), Bound::Unbounded));
        from.take_while(|it| it.0.starts_with(first)).find(|it| covers(it.0, filter))
    }

    /// The topic in which all subjects of a filter are stored, or else the empty name.
    #[must_use]
    pub fn topic_of(&self, filter: &str) -> &str {
        if let Some((_, Mode::Bound(topic))) = self.of(filter) { topic } else { "" }
    }

    /// Adds or changes a declaration that has passed [`Services::check`], or removes one.
    pub fn set(&mut self, pattern: &str, mode: Option<Mode>) {
        match mode {
            Some(mode) => self.0.insert(pattern.into(), mode),
            None => self.0.remove(pattern),
        };
    }

    /// Checks a declaration. The error is a sentence for people.
    pub fn check(&self, pattern: &str, mode: &Mode) -> Result<(), String> {
        require(
            is_filter(pattern) && pattern.len() <= NAME_BYTES_MAX,
            "A pattern has at most 256 bytes, in tokens between dots. * and a final > are wildcards.",
        )?;
        require(
            !pattern.starts_with(['*', '>', '_', '$']),
            "A pattern cannot begin with a wildcard, an underscore or a dollar sign.",
        )?;
        require(
            pattern.split('.').all(|it| it.len() == 1 || !it.contains(['*', '>'])),
            "A wildcard is a whole token, as in cart.*.",
        )?;
        mode.check(pattern)?;

        for (other, other_mode) in self.iter().filter(|it| **it.0 != *pattern) {
            require(
                !overlap(pattern, other),
                &format!("The pattern overlaps the service {other}."),
            )?;
            let is_shared = matches!(mode, Mode::Bound(_)) && other_mode == mode;
            require(!is_shared, &format!("The service {other} has this topic."))?;
        }

        let has_room = self.0.len() < DECLARATIONS_MAX || self.0.contains_key(pattern);
        require(has_room, "A cluster has at most 1,000 declarations.")?;
        match self.get(pattern) {
            Some(Mode::Bound(topic))
                if mode.kind() == "stored" && *mode != Mode::Bound(topic.clone()) =>
            {
                Err(format!(
                    "The pattern is stored in the topic {topic}. Delete that declaration first."
                ))
            }
            Some(old) if old.kind() != mode.kind() => Err(format!(
                "The pattern is declared as '{}', not as '{}'. Name that kind, or delete it first.",
                old.kind(),
                mode.kind()
            )),
            _ => Ok(()),
        }
    }
}

impl Mode {
    /// The name of this kind of service, for messages to people.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self {
            Mode::Keyed(Keyed { per: Per::Key, is_durable: false, .. }) => "keyed",
            Mode::Keyed(Keyed { per: Per::Key, .. }) => "keyed, durable",
            Mode::Keyed(Keyed { per: Per::Service, is_durable: false, .. }) => "serial",
            Mode::Keyed(Keyed { per: Per::Service, .. }) => "serial, durable",
            Mode::Keyed(_) => "per session",
            Mode::Timed { .. } => "timed",
            Mode::Bound(_) => "stored",
        }
    }

    /// Checks the options of a service with the subject pattern `pattern`. The error is a message for the user.
    fn check(&self, pattern: &str) -> Result<(), String> {
        match self {
            Mode::Keyed(Keyed { per, is_durable, idle_ms, timeout_ms, mailbox }) => {
                require(
                    *per != Per::Key || key_of(pattern, pattern).is_some(),
                    "The key is the pattern's first *, and it has none.",
                )?;
                require(
                    *per != Per::Session || !is_durable,
                    "A session ends with its connection, so it cannot be durable.",
                )?;
                require(*mailbox > 0, "A mailbox holds at least one call.")?;

                let are_valid = [idle_ms, timeout_ms].iter().all(|it| (1..=MS_MAX).contains(it));
                require(
                    are_valid,
                    "The idle time and the timeout lie between a millisecond and ten years.",
                )
            }
            Mode::Timed { every_ms, .. } => require(
                (EVERY_MS_MIN..=MS_MAX).contains(every_ms),
                "The period lies between 10 milliseconds and ten years.",
            ),
            Mode::Bound(_) => Ok(()),
        }
    }
}

/// The token of a subject at the pattern's first `*`.
#[must_use]
pub fn key_of<'a>(pattern: &str, subject: &'a str) -> Option<&'a str> {
    pattern
        .split('.')
        .zip(subject.split('.'))
        .find(|(part, _)| *part == "*")
        .map(|(_, token)| token)
}

fn require(holds: bool, otherwise: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(otherwise.to_owned()) }
}
