//! What goes into a shard, and what comes out.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use subjects::service::{Keyed, NAME_BYTES_MAX, Per, key_of};
use subjects::{Owned, Peer, headers};

use crate::quotas::QuotaOwners;

/// Names an actor: the pattern of its service, a space, and its key.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[deprecated = "RN:pub:5666441:Id:ActorId"]
pub struct Id(Arc<str>);

impl Id {
    /// The actor that a call to `subject` reaches, in the service with this subject `pattern`. A service has one actor for each key in the subject, one in all, or one for each calling connection. `None` if the key is too long.
    #[must_use]
    #[deprecated = "RN:pub:9045796:of:for_call"]
    pub fn of(pattern: &str, per: Per, subject: &str, caller: Peer) -> Option<Id> {
        let text = match per {
            Per::Key => {
                [pattern, key_of(pattern, subject).filter(|key| key.len() <= NAME_BYTES_MAX)?]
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
        self.0.split_once(' ').map_or("", |(pattern, _)| pattern)
    }

    /// The key.
    #[must_use]
    pub fn key(&self) -> &str {
        self.0.split_once(' ').map_or("", |(_, key)| key)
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
    pub(crate) fn quota_owners(&self) -> QuotaOwners<'_> {
        QuotaOwners { service: self.actor.service(), principal: &self.principal }
    }

    /// Builds the error reply to this call. `None` if it has no reply subject, or if [`headers::failure`] says that this caller gets none.
    #[must_use]
    #[deprecated = "RN:pub:6071026:failure:error_reply"]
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
    #[deprecated = "RN:pub:3640893:term:leader_epoch"]
    pub term: i32,
    /// It rises within a leader epoch. It follows the clock, because a shard can be replayed within one.
    #[deprecated = "RN:pub:5207956:number:sequence"]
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
        let (leader_epoch, sequence) = text.split_once('-')?;
        Some(Ticket { term: leader_epoch.parse().ok()?, number: sequence.parse().ok()? })
    }
}

/// What a shard asks about its surroundings.
#[deprecated = "RN:pub:4148306:World:ServiceRegistry"]
pub trait World {
    /// The options of a service. `None` if it is not declared with actors.
    #[deprecated = "RN:pub:6471609:service:service_options"]
    fn service(&self, pattern: &str) -> Option<Keyed>;

    /// Chooses a worker for a subject: `current` if that still serves it, and `avoided` only if no other one does.
    #[deprecated = "RN:pub:494021:worker:choose_worker"]
    fn worker(&self, subject: &str, current: Option<Peer>, avoided: Option<Peer>) -> Option<Peer>;

    /// A worker has let a call time out. One shard sees too few of its calls to judge it.
    #[deprecated = "RN:pub:3519196:note_timeout:record_timeout"]
    fn note_timeout(&self, _: Peer) {}
}

/// The limits of one shard.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Actors that have nothing stored.
    pub actors: usize,
    /// The memory of states and reminders. Stored replies may take as much again.
    pub stored_bytes: usize,
    /// Whether the broker requires authentication. If so, no service may take all of `stored_bytes`.
    #[deprecated = "RN:pub:2920338:has_logins:has_authentication"]
    pub has_logins: bool,
}

/// The inputs of one change of a shard, and the effects that it collects.
pub struct Turn<'a> {
    /// The time on a clock that never jumps.
    pub now_ms: i64,
    /// The time since 1970.
    pub wall_ms: i64,
    /// The leader epoch.
    #[deprecated = "RN:pub:5302608:term:leader_epoch"]
    pub term: i32,
    /// The limits.
    pub limits: Limits,
    /// The services and their workers.
    #[deprecated = "RN:pub:494891:world:registry"]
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
    #[deprecated = "RN:pub:1727167:now:immediate"]
    pub now: Vec<Effect>,
    /// To do once these and all earlier records are committed, in order.
    #[deprecated = "RN:pub:7294511:committed:after_commit"]
    pub committed: Vec<Effect>,
    /// The reason for each rejection at a limit that callers share, for the log.
    #[deprecated = "RN:pub:5262653:limits_met:limit_violations"]
    pub limits_met: Vec<&'static str>,
}

/// When an effect is sent.
#[derive(Clone, Copy)]
pub(crate) enum Dispatch {
    Immediate,
    /// Once all records so far are committed, as a durable actor needs it.
    AfterCommit,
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
