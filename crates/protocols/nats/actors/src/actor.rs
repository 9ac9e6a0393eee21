//! One actor in memory: its mailbox, its running call, and its activation.

use std::collections::VecDeque;
use std::sync::Arc;

use subjects::headers::{self, Block};
use subjects::{NOTICES, Owned, Peer};

use crate::answer::encode_state;
use crate::limits::ENTRY_BYTES;
use crate::store::{CallKey, Reminder, StoredActor};
use crate::turn::{Call, Effect, Id, Ticket};

#[derive(Debug, Default)]
pub(crate) struct Actor {
    pub activation: Option<Activation>,
    /// The worker that has last let a call time out. The actor avoids it if there is another one.
    pub suspect: Option<Peer>,
    pub mailbox: VecDeque<QueuedCall>,
    pub running: Option<Box<RunningWork>>,
    /// For a per-session actor, the connection that it belongs to.
    pub session: Option<Peer>,
    /// The principal whose call has created the actor, if it had nothing stored then. The actor counts against that user's limit.
    pub founder: Option<Arc<str>>,
    /// When the activation ends unless a call comes.
    pub idle_ms: i64,
    /// Whether the connection in `session` has ended.
    pub is_orphan: bool,
    /// Reminders that have failed, each with the time of its next attempt.
    pub retries: Vec<(String, i64)>,
    /// The worker and the session under which `Shard::by_peer` lists the actor.
    pub indexed: [Option<Peer>; 2],
    /// The time of its entry among the shard's timers. It may be too early.
    pub timer_ms: Option<i64>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Activation {
    pub worker: Peer,
    pub epoch: Ticket,
    pub is_durable: bool,
}

#[derive(Debug)]
pub(crate) struct QueuedCall {
    pub call: Call,
    pub since_ms: i64,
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
    pub since_ms: i64,
    pub until_ms: i64,
}

impl Actor {
    /// Delays the next attempt of a reminder, so that other work runs first.
    pub(crate) fn put_off(&mut self, reminder: Reminder, now_ms: i64, pause_ms: i64) {
        self.retries.retain(|it| it.1 > now_ms && it.0 != reminder.name);
        self.retries.push((reminder.name, now_ms + pause_ms));
    }
}

impl Call {
    pub(crate) fn size(&self) -> usize {
        ENTRY_BYTES + self.message.view().size()
    }

    /// The key for the stored reply. `None` if the call has no `Nats-Msg-Id`.
    pub(crate) fn key(&self) -> Option<Arc<CallKey>> {
        let id = headers::values(&self.message.headers, headers::MESSAGE_ID)
            .next()
            .filter(|it| !it.is_empty())?;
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
            Work::Call(it) => &it.call.message.subject,
            Work::Reminder(it) => &it.subject,
        }
    }

    /// Builds the message for the worker, with the actor's id, epoch and stored state in its headers.
    pub(crate) fn message(
        &self,
        id: &Id,
        activation: Activation,
        stored: Option<&StoredActor>,
    ) -> Owned {
        let state = stored.and_then(|it| it.state.as_deref()).map(encode_state);
        let block = activation.block(id).with_some(headers::STATE, state);
        let (block, payload) = match self {
            Work::Call(QueuedCall { call: Call { principal, message, .. }, .. }) => (
                block
                    .with(headers::PRINCIPAL, &**principal)
                    .with_those(&message.headers, headers::is_allowed),
                message.payload.clone(),
            ),
            Work::Reminder(it) => (block.with(headers::REMINDER, &it.name), bytes::Bytes::new()),
        };

        Owned {
            subject: self.subject().to_owned(),
            reply: String::new(),
            headers: block.finish().into(),
            payload,
        }
    }
}

impl Activation {
    pub(crate) fn notice(self, id: &Id, event: &str) -> Effect {
        let subject = [NOTICES, event].concat();
        let headers = self.block(id).finish().into();
        Effect::Notice(self.worker, Owned { subject, headers, ..Owned::default() })
    }

    fn block(self, id: &Id) -> Block {
        let block = Block::default().with(headers::SERVICE, id.service());
        block.with(headers::KEY, id.key()).with(headers::EPOCH, self.epoch.to_string())
    }
}
