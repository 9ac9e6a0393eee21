//! One actor in memory: its mailbox, its running call, and its activation.

use std::collections::VecDeque;
use std::sync::Arc;

use subjects::headers::{self, HeaderBlockBuilder};
use subjects::{ACTOR_NOTICE_PREFIX, OwnedMessage, Peer};

use crate::limits::ENTRY_BYTES;
use crate::response::encode_state;
use crate::store::{CallKey, Reminder, StoredActor};
use crate::turn::{ActorId, Call, Effect, Ticket};

#[derive(Debug, Default)]
pub(crate) struct Actor {
    pub activation: Option<Activation>,
    /// The worker that has last let a call time out. The actor avoids it if there is another one.
    pub avoided_worker: Option<Peer>,
    pub mailbox: VecDeque<QueuedCall>,
    pub running: Option<Box<RunningWork>>,
    /// For a per-session actor, the connection that it belongs to.
    pub session: Option<Peer>,
    /// The principal whose call has created the actor, if it had nothing stored then. The actor
    /// counts against that user's limit.
    pub creator: Option<Arc<str>>,
    /// When the activation ends unless a call comes.
    pub idle_deadline_ms: i64,
    /// Whether the connection in `session` has ended.
    pub has_lost_session: bool,
    /// Reminders that have failed, each with the time of its next attempt.
    pub reminder_retries: Vec<(String, i64)>,
    /// The worker under which `ActorShard::actors_by_worker` lists the actor.
    pub indexed_worker: Option<Peer>,
    /// The session under which `ActorShard::actors_by_session` lists the actor.
    pub indexed_session: Option<Peer>,
    /// The time of its entry among the shard's timers. It may be too early.
    pub timer_ms: Option<i64>,
}

/// The assignment of an actor to the worker that holds it in memory.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Activation {
    pub worker: Peer,
    pub epoch: Ticket,
    pub is_durable: bool,
}

#[derive(Debug)]
pub(crate) struct QueuedCall {
    pub call: Call,
    pub queued_at_ms: i64,
    pub attempts: u8,
}

#[derive(Debug)]
pub(crate) enum Work {
    Call(QueuedCall),
    Reminder(Reminder),
}

#[derive(Debug)]
pub(crate) struct RunningWork {
    pub work: Work,
    pub ticket: Ticket,
    pub worker: Peer,
    pub started_at_ms: i64,
    pub deadline_ms: i64,
}

impl Actor {
    /// Delays the next attempt of a reminder, so that other work runs first.
    pub(crate) fn postpone_reminder(&mut self, reminder: Reminder, now_ms: i64, pause_ms: i64) {
        self.reminder_retries
            .retain(|(name, retry_at_ms)| *retry_at_ms > now_ms && *name != reminder.name);
        self.reminder_retries
            .push((reminder.name, now_ms + pause_ms));
    }
}

impl Call {
    pub(crate) fn size(&self) -> usize {
        ENTRY_BYTES + self.message.view().size()
    }

    /// The key under which the call's reply is stored, so that a retry gets the same reply. `None`
    /// if the call has no `Nats-Msg-Id` header.
    pub(crate) fn idempotency_key(&self) -> Option<Arc<CallKey>> {
        let id = headers::values(&self.message.headers, headers::MESSAGE_ID)
            .next()
            .filter(|id| !id.is_empty())?;
        Some(Arc::new(CallKey {
            actor: self.actor.clone(),
            principal: self.principal.clone(),
            message_id: id.to_vec(),
        }))
    }
}

impl Work {
    pub(crate) fn subject(&self) -> &str {
        match self {
            Work::Call(queued) => &queued.call.message.subject,
            Work::Reminder(reminder) => &reminder.subject,
        }
    }

    /// Builds the NATS message that gives a call or a reminder (a stored timer) to an actor's
    /// worker. Its headers carry the actor's id, the epoch of its activation and its stored state.
    pub(crate) fn to_worker_message(
        &self,
        id: &ActorId,
        activation: Activation,
        stored: Option<&StoredActor>,
    ) -> OwnedMessage {
        let state = stored
            .and_then(|stored| stored.state.as_deref())
            .map(encode_state);
        let header_block = activation
            .header_block(id)
            .with_optional(headers::STATE, state);
        let (header_block, payload) = match self {
            Work::Call(QueuedCall {
                call: Call {
                    principal, message, ..
                },
                ..
            }) => (
                header_block
                    .with(headers::PRINCIPAL, &**principal)
                    .with_matching(&message.headers, headers::is_allowed),
                message.payload.clone(),
            ),
            Work::Reminder(reminder) => (
                header_block.with(headers::REMINDER, &reminder.name),
                bytes::Bytes::new(),
            ),
        };

        OwnedMessage {
            subject: self.subject().to_owned(),
            reply: String::new(),
            headers: header_block.finish().into(),
            payload,
        }
    }
}

impl Activation {
    /// Builds the notice that tells the worker that the actor was activated or deactivated.
    pub(crate) fn notice(self, id: &ActorId, event: &str) -> Effect {
        let subject = [ACTOR_NOTICE_PREFIX, event].concat();
        let headers = self.header_block(id).finish().into();
        Effect::Notice(
            self.worker,
            OwnedMessage {
                subject,
                headers,
                ..OwnedMessage::default()
            },
        )
    }

    fn header_block(self, id: &ActorId) -> HeaderBlockBuilder {
        let block = HeaderBlockBuilder::default().with(headers::SERVICE, id.service());
        block
            .with(headers::KEY, id.key())
            .with(headers::EPOCH, self.epoch.to_string())
    }
}
