//! Typed actors: the trait that a program implements.
//!
//! The broker or the hub owns mailboxes, states and reminders. A worker only keeps an instance for
//! each activation.

use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

mod host;
mod instance;
pub(crate) mod reference;
pub(crate) mod turn;

use self::turn::{Activation, Turn};
use crate::error::Failure;

/// An object that gets one call at a time. [`Bus::host`](crate::Bus::host) runs it, and
/// [`ActorRef`](crate::ActorRef) calls it.
///
/// An instance lives for one activation, and its methods never overlap. If the broker ends the
/// activation during a method, as it does after its timeout, that method is dropped at its next
/// `await`.
pub trait Actor: Sized + Send + 'static {
    /// The pattern that is declared with [`Mode::Keyed`](crate::Mode::Keyed), such as `cart.*`.
    const PATTERN: &'static str;
    /// Whether it is declared as durable. Callers then repeat a call until it has an answer.
    const IS_DURABLE: bool = false;
    /// The worker drops an instance that has had no call for this time. It must exceed the declared
    /// idle time. It matters only if the broker's notice of the deactivation is lost with a node.
    const IDLE_MAX: Duration = Duration::from_secs(3_600);

    /// The payload of a call, often an enum.
    type Call: Serialize + DeserializeOwned + Send + Sync;
    /// The payload of a reply.
    type Reply: Serialize + DeserializeOwned + Send;
    /// What outlives the instance. It is `()` unless the actor is durable. A state that equals the
    /// default is not stored.
    type State: Serialize + DeserializeOwned + Default + Send;

    /// Handles a call. After a failure, the state and the reminders stay as they were.
    fn call(
        &mut self,
        call: Self::Call,
        turn: &mut Turn<'_, Self::State>,
    ) -> impl Future<Output = Result<Self::Reply, Failure>> + Send;

    /// Handles a reminder that is due. After a failure, it comes again a second later.
    fn remind(
        &mut self,
        _name: &str,
        _turn: &mut Turn<'_, Self::State>,
    ) -> impl Future<Output = Result<(), Failure>> + Send {
        async { Ok(()) }
    }

    /// Runs before the first call. A failure is that call's answer, and ends the activation without
    /// `deactivate`.
    fn activate(
        &mut self,
        _activation: &mut Activation,
    ) -> impl Future<Output = Result<(), Failure>> + Send {
        async { Ok(()) }
    }

    /// Handles a local timer; see [`Activation::start_timer`].
    fn tick(
        &mut self,
        _name: &str,
        _activation: &mut Activation,
    ) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Runs last, for at most 5 seconds. Another worker may have the actor by then. It does not run
    /// after a panic.
    fn deactivate(self, _activation: &Activation) -> impl Future<Output = ()> + Send {
        async {}
    }
}
