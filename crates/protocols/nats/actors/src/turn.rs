//! What goes into a shard, and what comes out.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use subjects::service::{Keyed, NAME_BYTES_MAX, Per, key_of};
use subjects::{Owned, Peer, headers};

use crate::shares::Owners;

/// Names an actor: the pattern of its service, a space, and its key.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Id(Arc<str>);

impl Id {
    /// The actor that a call reaches. `None` if the key is too long.
    #[must_use]
    pub fn of(pattern: &str, per: Per, subject: &str, caller: Peer) -> Option<Id> {
        let text = match per {
            Per::Key => {
                [pattern, key_of(pattern, subject).filter(|it| it.len() <= NAME_BYTES_MAX)?]
                    .join(" ")
            }
            Per::Service => [pattern, "-"].join(" "),
            Per::Session => format!("{pattern} {}-{:x}", caller.node, caller.id),
        };
        Some(Id(text.into()))
    }

    /// The whole text, which chooses the shard.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.0
    }

    /// The pattern.
    #[must_use]
    pub fn service(&self) -> &str {
        self.0.split_once(' ').map_or("", |it| it.0)
    }

    /// The key.
    #[must_use]
    pub fn key(&self) -> &str {
        self.0.split_once(' ').map_or("", |it| it.1)
    }
}

/// A message for an actor.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Call {
    /// The actor.
    pub actor: Id,
    /// The connection that has sent it.
    pub caller: Peer,
    /// The user of that connection.
    pub principal: Arc<str>,
    /// The message.
    pub message: Owned,
}

impl Call {
    /// The service and the principal whose limits the call counts against.
    pub(crate) fn owners(&self) -> Owners<'_> {
        Owners { service: self.actor.service(), principal: &self.principal }
    }

    /// The reply that reports a failure, if the caller gets one: [`headers::failure`].
    #[must_use]
    pub fn failure(&self, code: u16, text: &str) -> Option<Owned> {
        let Owned { reply, headers, .. } = &self.message;
        if reply.is_empty() {
            return None;
        }

        let headers = headers::failure(headers, code, text)?;
        Some(Owned { subject: reply.clone(), headers: headers.into(), ..Owned::default() })
    }
}

/// Names one delivery of a call. The first ticket of an activation is its epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ticket {
    /// The leader epoch of the shard.
    pub term: i32,
    /// It rises within a term. It follows the clock, because a shard can be replayed within one.
    pub number: i64,
}

/// Later tickets are greater as text too.
impl fmt::Display for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:010}-{:016}", self.term, self.number)
    }
}

impl Ticket {
    /// Reads the text.
    #[must_use]
    pub fn parse(text: &str) -> Option<Ticket> {
        let (term, number) = text.split_once('-')?;
        Some(Ticket { term: term.parse().ok()?, number: number.parse().ok()? })
    }
}

/// What a shard asks about its surroundings.
pub trait World {
    /// The options of a service. `None` if it is not declared with actors.
    fn service(&self, pattern: &str) -> Option<Keyed>;

    /// A worker for a subject: `current` if that still serves it, and `suspect` only if no other one does.
    fn worker(&self, subject: &str, current: Option<Peer>, suspect: Option<Peer>) -> Option<Peer>;

    /// A worker has let a call time out. One shard sees too few of its calls to judge it.
    fn note_timeout(&self, _: Peer) {}
}

/// The limits of one shard.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Actors that have nothing stored.
    pub actors: usize,
    /// The memory of states and reminders. Stored replies may take as much again.
    pub stored_bytes: usize,
    /// Whether the broker has logins. If so, no service may take all of `stored_bytes`.
    pub has_logins: bool,
}

/// The inputs of one change of a shard, and the effects that it collects.
pub struct Turn<'a> {
    /// The time on a clock that never jumps.
    pub now_ms: i64,
    /// The time since 1970.
    pub wall_ms: i64,
    /// The leader epoch.
    pub term: i32,
    /// The limits.
    pub limits: Limits,
    /// The services and their workers.
    pub world: &'a dyn World,
    /// What the driver has to do afterwards.
    pub effects: Effects,
}

/// What the driver has to do.
#[derive(Debug, Default)]
pub struct Effects {
    /// Keys and values to append, in order. `None` is a tombstone.
    pub records: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    /// To do at once, in order.
    pub now: Vec<Effect>,
    /// To do once these and all earlier records are committed, in order.
    pub committed: Vec<Effect>,
    /// The reason of each refusal at a limit that callers share, for the log.
    pub limits_met: Vec<&'static str>,
}

/// A message to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// A call for a worker. The driver adds a reply subject that leads to [`crate::Shard::answer`] with the ticket. If
    /// the worker has no subscription for it, the driver calls [`crate::Shard::decline`].
    Call(Peer, Ticket, Owned),
    /// A notice for a worker, if it subscribes to it.
    Notice(Peer, Owned),
    /// A reply for the subscribers of its subject.
    Reply(Owned),
}
