//! The caller's side of a typed actor.

use std::marker::PhantomData;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Actor;
use crate::bus::Bus;
use crate::client::random_name;
use crate::error::{Error, Failure};
use crate::json;

/// The address of an actor, wherever it runs. The first call activates it.
#[derive(Debug)]
pub struct ActorRef<A> {
    bus: Bus,
    subject: Result<String, Error>,
    actor: PhantomData<fn() -> A>,
}

impl Bus {
    /// The actor with a key. The key is one token of a subject, and replaces the pattern's only
    /// wildcard.
    #[must_use]
    pub fn actor<A: Actor>(&self, key: &str) -> ActorRef<A> {
        let subject = if key.contains('.') || !A::PATTERN.contains('*') {
            Err(Error::InvalidName(key.to_owned()))
        } else {
            Ok(A::PATTERN.replacen('*', key, 1))
        };
        ActorRef {
            bus: self.clone(),
            subject,
            actor: PhantomData,
        }
    }

    /// The actor of a pattern without a wildcard: that of a serial service, or that of this
    /// connection's session.
    #[must_use]
    pub fn sole_actor<A: Actor>(&self) -> ActorRef<A> {
        ActorRef {
            bus: self.clone(),
            subject: Ok(A::PATTERN.to_owned()),
            actor: PhantomData,
        }
    }
}

impl<A: Actor> ActorRef<A> {
    /// Calls the actor, and waits for its reply.
    ///
    /// A call of a durable actor is repeated under one id until the bus's timeout, and one result
    /// is accepted.
    pub async fn call(&self, call: &A::Call) -> Result<A::Reply, Error> {
        if A::IS_DURABLE {
            self.call_with_id(&random_name(self.bus.env()), call).await
        } else {
            self.bus.request(self.subject()?, call).await
        }
    }

    /// Calls a durable actor under the program's own id. For 10 minutes, a call with that id gets
    /// the first reply again.
    pub async fn call_with_id(&self, id: &str, call: &A::Call) -> Result<A::Reply, Error> {
        let is_valid = (1..=actors::limits::MESSAGE_ID_BYTES_MAX).contains(&id.len())
            && !id.contains(|symbol: char| symbol.is_whitespace() || symbol.is_control());
        // Only a durable actor remembers ids. Any other would run each repetition.
        if !is_valid || !A::IS_DURABLE {
            return Err(Error::InvalidName(id.to_owned()));
        }
        self.bus
            .request_with_retries(self.subject()?, id, &json::encode(call)?)
            .await
    }

    /// Calls the actor once, and answers its questions meanwhile; see
    /// [`Bus::request_with_callback`].
    pub async fn call_with_callback<Q, R, F>(
        &self,
        call: &A::Call,
        callback: impl FnMut(Q) -> F,
    ) -> Result<A::Reply, Error>
    where
        Q: DeserializeOwned,
        R: Serialize,
        F: Future<Output = Result<R, Failure>>,
    {
        self.bus
            .request_with_callback(self.subject()?, call, callback)
            .await
    }

    /// Sends a call, and waits for nothing. It runs at most once. An actor may tell itself.
    pub async fn tell(&self, call: &A::Call) -> Result<(), Error> {
        self.bus.publish(self.subject()?, call).await
    }

    fn subject(&self) -> Result<&str, Error> {
        self.subject.as_deref().map_err(Error::clone)
    }
}

impl<A> Clone for ActorRef<A> {
    fn clone(&self) -> ActorRef<A> {
        ActorRef {
            bus: self.bus.clone(),
            subject: self.subject.clone(),
            actor: PhantomData,
        }
    }
}
