//! What a shard has stored, and its records. These types are the format (`docs/format/actors.md`).
//!
//! Invariant: the bytes are the sizes of all states and of all replies, and `expiries` names every
//! reply at its time.

use deadlines::Deadlines;
use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use share::UsageByOwner;

use crate::limits::{ENTRY_BYTES, REPLY_KEPT_MS, TIMERS_PER_TICK_MAX};
use crate::quotas::{MemoryUsage, QuotaOwners};
use crate::turn::{ActorId, Effects};

/// The first byte of every value.
const VERSION: u8 = 0;

#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
enum Key {
    State(ActorId),
    Reply(Arc<CallKey>),
}

/// Identifies a call with a `Nats-Msg-Id`, so that a repetition gets the stored reply. The order of
/// the fields is stored.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct CallKey {
    pub actor: ActorId,
    pub principal: Arc<str>,
    pub message_id: Vec<u8>,
}

impl CallKey {
    fn quota_owners(&self) -> QuotaOwners<'_> {
        QuotaOwners {
            service: self.actor.service(),
            principal: &self.principal,
        }
    }
}

/// What is stored for a durable actor.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredActor {
    pub state: Option<Bytes>,
    pub reminders: Vec<Reminder>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reminder {
    pub name: String,
    pub subject: String,
    /// Since 1970.
    pub due_ms: i64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Reply {
    /// Since 1970.
    pub at_ms: i64,
    pub headers: Bytes,
    pub payload: Bytes,
}

#[derive(Debug, Default)]
pub(crate) struct ActorStore {
    pub states: HashMap<ActorId, StoredActor>,
    pub replies: HashMap<Arc<CallKey>, Reply>,
    expiries: Deadlines<i64, Arc<CallKey>>,
    /// By service, because a state has no user.
    pub state_bytes: UsageByOwner,
    pub reply_bytes: MemoryUsage,
    /// A record is of a later release, or damaged. Serving without it would lose a state.
    pub is_unreadable: bool,
}

impl StoredActor {
    /// The memory that an actor's state and reminders count for. An empty entry counts for none.
    pub(crate) fn size(&self, id: &ActorId) -> usize {
        let reminders = self
            .reminders
            .iter()
            .map(|reminder| size_of::<Reminder>() + reminder.name.len() + reminder.subject.len());
        if *self == StoredActor::default() {
            0
        } else {
            ENTRY_BYTES
                + id.text().len()
                + self.state.as_ref().map_or(0, Bytes::len)
                + reminders.sum::<usize>()
        }
    }
}

impl Reply {
    /// The memory that a stored reply counts for, with its key.
    pub(crate) fn size(&self, call_key: &CallKey) -> usize {
        ENTRY_BYTES
            + call_key.actor.text().len()
            + call_key.principal.len()
            + call_key.message_id.len()
            + self.headers.len()
            + self.payload.len()
    }
}

impl ActorStore {
    /// Applies a record of the actors' compacted topic: an actor's state, or a reply that is kept
    /// for retries of a call.
    ///
    /// A record that cannot be decoded marks the whole store as unreadable, because serving without
    /// it could lose a state.
    pub(crate) fn replay(&mut self, key: &[u8], value: Option<&[u8]>) {
        /// Returns `None` if the value is malformed, and `Some(None)` for a tombstone.
        fn decode_value<T: DeserializeOwned>(value: Option<&[u8]>) -> Option<Option<T>> {
            value.map_or(Some(None), |bytes| {
                postcard::from_bytes(bytes.strip_prefix(&[VERSION])?)
                    .ok()
                    .map(Some)
            })
        }
        let applied = match postcard::from_bytes(key) {
            Ok(Key::State(id)) => decode_value(value).map(|stored| self.set_state(id, stored)),
            Ok(Key::Reply(call_key)) => {
                decode_value(value).map(|reply| self.set_reply(call_key, reply))
            }
            Err(_) => None,
        };
        self.is_unreadable |= applied.is_none();
    }

    /// Sets an actor's state and reminders, and queues the record if they have changed. An empty
    /// entry becomes a tombstone.
    pub(crate) fn write_state(&mut self, id: &ActorId, stored: StoredActor, effects: &mut Effects) {
        let stored = Some(stored).filter(|stored| *stored != StoredActor::default());
        if self.states.get(id) != stored.as_ref() {
            effects
                .records
                .push(encode_record(&Key::State(id.clone()), stored.as_ref()));
            self.set_state(id.clone(), stored);
        }
    }

    /// Stores the reply that retries of a call will get, or deletes it with `None`. Adds the record
    /// for the log to `effects`.
    pub(crate) fn write_reply(
        &mut self,
        call_key: Arc<CallKey>,
        reply: Option<Reply>,
        effects: &mut Effects,
    ) {
        effects
            .records
            .push(encode_record(&Key::Reply(call_key.clone()), reply.as_ref()));
        self.set_reply(call_key, reply);
    }

    /// When the next reply expires, since 1970.
    pub(crate) fn next_expiry_ms(&self) -> Option<i64> {
        self.expiries.first().map(|(expiry_ms, _)| expiry_ms)
    }

    pub(crate) fn expire_replies(&mut self, wall_ms: i64, effects: &mut Effects) {
        for _ in 0..TIMERS_PER_TICK_MAX {
            let Some(call_key) = self.expiries.due(wall_ms).next().cloned() else {
                return;
            };
            self.write_reply(call_key, None, effects);
        }
    }

    fn set_state(&mut self, id: ActorId, stored: Option<StoredActor>) {
        let service = Some(id.service());
        self.state_bytes.remove(
            service,
            self.states.remove(&id).map_or(0, |old| old.size(&id)),
        );
        if let Some(stored) = stored {
            self.state_bytes.add(service, stored.size(&id));
            self.states.insert(id, stored);
        }
    }

    /// Replaces or removes the reply that is stored for retries of a call, and updates the memory
    /// usage and the expiry times.
    fn set_reply(&mut self, call_key: Arc<CallKey>, reply: Option<Reply>) {
        // The time is rounded up to a whole second, so that many replies expire together, in one
        // write.
        let expiry = |reply: &Reply| {
            (reply.at_ms / 1_000 + 1)
                .saturating_mul(1_000)
                .saturating_add(REPLY_KEPT_MS)
        };
        if let Some(old) = self.replies.remove(&call_key) {
            self.reply_bytes
                .remove(call_key.quota_owners(), old.size(&call_key));
            self.expiries.cancel(expiry(&old), call_key.clone());
        }
        if let Some(reply) = reply {
            self.reply_bytes
                .add(call_key.quota_owners(), reply.size(&call_key));
            self.expiries.set(expiry(&reply), call_key.clone());
            self.replies.insert(call_key, reply);
        }
    }
}

fn encode_record(key: &Key, value: Option<&impl Serialize>) -> (Vec<u8>, Option<Vec<u8>>) {
    const INFALLIBLE: &str = "postcard encodes these types";
    (
        postcard::to_vec(key).expect(INFALLIBLE),
        value.map(|value| postcard::serialize_with_flavor(value, vec![VERSION]).expect(INFALLIBLE)),
    )
}
