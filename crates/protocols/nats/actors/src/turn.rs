//! What goes into a shard, and what comes out.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use subjects::service::{Keyed, NAME_BYTES_MAX, Per, actor_key};
use subjects::{OwnedMessage, Peer, headers};

use crate::quotas::QuotaOwners;

/// Names an actor: the pattern of its service, a space, and its key.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ActorId(Arc<str>);

impl ActorId {
    /// The actor that a call to `subject` reaches, in the service with this subject `pattern`. A
    /// service has one actor for each key in the subject, one in all, or one for each calling
    /// connection. `None` if the key is too long.
    #[must_use]
    pub fn for_call(pattern: &str, per: Per, subject: &str, caller: Peer) -> Option<ActorId> {
        let text = match per {
            Per::Key => [
                pattern,
                actor_key(pattern, subject).filter(|key| key.len() <= NAME_BYTES_MAX)?,
            ]
            .join(" "),
            Per::Service => [pattern, "-"].join(" "),
            Per::Session => format!("{pattern} {}-{:x}", caller.node, caller.id),
        };
        Some(ActorId(text.into()))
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
    pub actor: ActorId,
    /// The connection that has sent it.
    pub caller: Peer,
    /// The user of that connection.
    pub principal: Arc<str>,
    /// The message.
    pub message: OwnedMessage,
}

impl Call {
    /// The service and the principal whose limits the call counts against.
    pub(crate) fn quota_owners(&self) -> QuotaOwners<'_> {
        QuotaOwners {
            service: self.actor.service(),
            principal: &self.principal,
        }
    }

    /// Builds the error reply to this call. `None` if the call has no reply subject, or if its
    /// headers show that the caller should get no reply for this error (see
    /// [`headers::failure_block`]).
    #[must_use]
    pub fn error_reply(&self, code: u16, text: &str) -> Option<OwnedMessage> {
        let OwnedMessage { reply, headers, .. } = &self.message;
        if reply.is_empty() {
            return None;
        }

        let headers = headers::failure_block(headers, code, text)?;
        Some(OwnedMessage {
            subject: reply.clone(),
            headers: headers.into(),
            ..OwnedMessage::default()
        })
    }
}

/// Names one delivery of a call. The first ticket of an activation is its epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ticket {
    /// The leader epoch of the shard.
    pub leader_epoch: i32,
    /// It rises within a leader epoch. It follows the clock, because a shard can be replayed within
    /// one.
    pub sequence: i64,
}

/// Later tickets are greater as text too.
impl fmt::Display for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:010}-{:016}", self.leader_epoch, self.sequence)
    }
}

impl Ticket {
    /// Reads the text.
    #[must_use]
    pub fn parse(text: &str) -> Option<Ticket> {
        let (leader_epoch, sequence) = text.split_once('-')?;
        Some(Ticket {
            leader_epoch: leader_epoch.parse().ok()?,
            sequence: sequence.parse().ok()?,
        })
    }
}

/// What a shard asks about its surroundings.
pub trait ServiceRegistry {
    /// The options of a service. `None` if it is not declared with actors.
    fn service_options(&self, pattern: &str) -> Option<Keyed>;

    /// Chooses a worker for a subject: `current` if that still serves it, and `avoided` only if no
    /// other one does.
    fn choose_worker(
        &self,
        subject: &str,
        current: Option<Peer>,
        avoided: Option<Peer>,
    ) -> Option<Peer>;

    /// A worker has let a call time out. One shard sees too few of its calls to judge it.
    fn record_timeout(&self, _: Peer) {}
}

/// The limits of one shard.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Actors that have nothing stored.
    pub actors: usize,
    /// The memory of states and reminders. Stored replies may take as much again.
    pub stored_bytes: usize,
    /// Whether the broker requires authentication. If so, no service may take all of
    /// `stored_bytes`.
    pub has_authentication: bool,
}

/// The inputs of one change of a shard, and the effects that it collects.
pub struct Turn<'a> {
    /// The time on a clock that never jumps.
    pub now_ms: i64,
    /// The time since 1970.
    pub wall_ms: i64,
    /// The leader epoch.
    pub leader_epoch: i32,
    /// The limits.
    pub limits: Limits,
    /// The services and their workers.
    pub registry: &'a dyn ServiceRegistry,
    /// What the driver has to do afterwards.
    pub effects: Effects,
}

/// What the driver has to do.
#[derive(Debug, Default)]
pub struct Effects {
    /// Keys and values to append, in order. `None` is a tombstone.
    pub records: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    /// To do at once, in order.
    pub immediate: Vec<Effect>,
    /// To do once these and all earlier records are committed, in order.
    pub after_commit: Vec<Effect>,
    /// The reason for each rejection at a limit that callers share, for the log.
    pub limit_violations: Vec<&'static str>,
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
    /// A call for a worker. The driver adds a reply subject that leads to
    /// [`crate::ActorShard::handle_response`] with the ticket. If the worker has no subscription
    /// for it, the driver calls [`crate::ActorShard::handle_undelivered`].
    Call(Peer, Ticket, OwnedMessage),
    /// A notice for a worker, if it subscribes to it.
    Notice(Peer, OwnedMessage),
    /// A reply for the subscribers of its subject.
    Reply(OwnedMessage),
}
