//! What an actor's methods can see and do: for its whole activation, and during one call.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use serde::de::DeserializeOwned;
use subjects::OwnedMessage;
use subjects::headers::{self, HeaderBlockBuilder};

use crate::bus::Bus;
use crate::error::{Error, Failure};
use crate::json;
use crate::service::Caller;

/// One life of an actor in this worker.
#[derive(Debug)]
pub struct Activation {
    pub(super) bus: Bus,
    pub(super) key: String,
    pub(super) epoch: String,
    pub(super) timers: Vec<Timer>,
}

#[derive(Debug)]
pub(super) struct Timer {
    pub name: String,
    pub every: Duration,
    /// On the monotonic clock.
    pub due: Duration,
}

/// One call or reminder of an actor. Its changes are committed together, before the caller gets the
/// reply.
#[derive(Debug)]
pub struct Turn<'a, S> {
    /// The durable state. Change it in place.
    pub state: S,
    /// The actor's key, its bus, and its local timers.
    pub activation: &'a mut Activation,
    /// The user who sent the call.
    pub caller: Caller,
    /// The JSON of the state before the call.
    state_before: Vec<u8>,
    reminders: BTreeMap<String, Option<Duration>>,
    wants_deactivation: bool,
}

impl Activation {
    /// The actor's key. It is `-` for a serial service.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Names this activation. A later one is greater as text, so another store can refuse the
    /// writes of older ones.
    #[must_use]
    pub fn epoch(&self) -> &str {
        &self.epoch
    }

    /// The worker's bus.
    #[must_use]
    pub fn bus(&self) -> &Bus {
        &self.bus
    }

    /// Runs [`Actor::tick`](crate::Actor::tick) at this interval, between calls. It replaces a
    /// timer of the same name. A timer ends with the activation, and does not keep that alive.
    pub fn start_timer(&mut self, name: &str, every: Duration) {
        self.stop_timer(name);
        let due = self.now().saturating_add(every);
        self.timers.push(Timer {
            name: name.to_owned(),
            every,
            due,
        });
    }

    /// Stops a local timer.
    pub fn stop_timer(&mut self, name: &str) {
        self.timers.retain(|timer| timer.name != name);
    }

    pub(super) fn now(&self) -> Duration {
        self.bus.env().clock.monotonic()
    }
}

impl<S> Turn<'_, S> {
    /// Sets a durable actor's reminder, which outlives the activation. Its name has no space and no
    /// comma.
    pub fn set_reminder(&mut self, name: &str, after: Duration) {
        self.reminders.insert(name.to_owned(), Some(after));
    }

    /// Cancels a reminder.
    pub fn cancel_reminder(&mut self, name: &str) {
        self.reminders.insert(name.to_owned(), None);
    }

    /// Ends the activation after this call, if it succeeds.
    pub fn deactivate(&mut self) {
        self.wants_deactivation = true;
    }
}

impl<'a, S: Serialize + DeserializeOwned + Default> Turn<'a, S> {
    /// Starts an actor's turn for one call. Decodes the durable state that the broker has sent in
    /// the call's headers, and remembers its JSON to detect changes.
    pub(super) fn begin(
        activation: &'a mut Activation,
        call: &OwnedMessage,
    ) -> Result<Self, Failure> {
        let state = match headers::get(&call.headers, headers::STATE) {
            Some(text) => read_state(text).map_err(|error| {
                Failure::new(500, format!("The stored state is unreadable: {error}"))
            })?,
            None => S::default(),
        };
        let before = json::encode(&state)?;
        let caller = Caller::from_call(&activation.bus, call);
        Ok(Turn {
            state,
            activation,
            caller,
            state_before: before,
            reminders: BTreeMap::new(),
            wants_deactivation: false,
        })
    }

    /// Ends an actor's turn (the handling of one call). Returns the reply headers that tell the
    /// broker what to commit: the state if it has changed, the changed reminders (durable timers),
    /// and a request to deactivate.
    pub(super) fn into_commit_headers(self) -> Result<HeaderBlockBuilder, Failure> {
        let mut commit_headers = HeaderBlockBuilder::default();
        let after = json::encode(&self.state)?;
        if after != self.state_before {
            let text = match &after[..] {
                // `-` deletes the stored state, since the default needs none.
                after if after == json::encode(&S::default())? => "-".to_owned(),
                // `json::encode` writes `null` as no bytes, so it has to be spelled out here.
                [] => STANDARD.encode("null"),
                after => STANDARD.encode(after),
            };
            commit_headers = commit_headers.with(headers::SET_STATE, text);
        }

        for (name, delay) in &self.reminders {
            if name.is_empty()
                || name.contains(|symbol: char| symbol == ',' || symbol.is_whitespace())
            {
                return Err(Error::InvalidName(name.clone()).into());
            }
            commit_headers = commit_headers.with(headers::REMIND, reminder_header(name, *delay));
        }
        Ok(commit_headers.with_optional(
            headers::DEACTIVATE,
            self.wants_deactivation.then_some("true"),
        ))
    }
}

/// The value of `Walser-Remind`.
pub(super) fn reminder_header(name: &str, after: Option<Duration>) -> String {
    after.map_or_else(
        || format!("{name} -"),
        |delay| format!("{name} {}", delay.as_millis()),
    )
}

fn read_state<S: DeserializeOwned>(text: &str) -> Result<S, Error> {
    json::decode(
        &STANDARD
            .decode(text)
            .map_err(|error| Error::Json(error.to_string()))?,
    )
}
