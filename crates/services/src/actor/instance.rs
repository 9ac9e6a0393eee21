//! The task of one activation: activates the actor, runs its calls and timers one by one, and
//! deactivates it.
//!
//! A panic ends the activation, because the instance may be half changed. The durable state is as
//! before that call.

use std::sync::Arc;
use std::time::Duration;

use env::clock::timeout;
use subjects::OwnedMessage;
use subjects::headers::{self, HeaderBlockBuilder};
use subjects::service::actor_key;
use tokio::sync::mpsc;

use super::Actor;
use super::turn::{Activation, Turn};
use crate::chain;
use crate::json;
use crate::limits::DEACTIVATION;
use crate::service::info::ServiceInfo;
use crate::service::reply::{CallOutcome, catch_panic, decode_call, send_reply};

/// What happens to the activation if a call fails.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnFailure {
    KeepActive,
    Deactivate,
}

pub(super) struct ActorInstance {
    service_info: Arc<ServiceInfo>,
    activation: Activation,
    mailbox: mpsc::UnboundedReceiver<Box<OwnedMessage>>,
    /// The filter of the subjects that reach this actor. A session has none, because the connection
    /// chooses it.
    subject_filter: Option<String>,
}

impl ActorInstance {
    /// Prepares an instance of the actor `key`, for the activation that `epoch` identifies.
    ///
    /// Derives from `first_call` a filter of the subjects that reach this actor. The filter detects
    /// deadlocks, in which an actor calls itself through other actors.
    pub(super) fn new(
        service_info: Arc<ServiceInfo>,
        key: &str,
        epoch: &str,
        first_call: &OwnedMessage,
        mailbox: mpsc::UnboundedReceiver<Box<OwnedMessage>>,
    ) -> ActorInstance {
        let pattern = &service_info.filter;
        let subject_filter = if actor_key(pattern, &first_call.subject) == Some(key) {
            Some(pattern.replacen('*', key, 1))
        } else {
            // A serial service has one actor for all subjects of its pattern, with the key `-`. Any
            // other actor is chosen by the caller's connection, and has no filter.
            (key == "-").then(|| pattern.clone())
        };
        let bus = service_info.bus.clone();
        let key = key.to_owned();
        let epoch = epoch.to_owned();
        let activation = Activation {
            bus,
            key,
            epoch,
            timers: Vec::new(),
        };
        ActorInstance {
            service_info,
            activation,
            mailbox,
            subject_filter,
        }
    }

    /// Runs the actor instance from `first_call` until it ends by itself, or until `revoked`
    /// resolves because the host ends it. Then calls the actor's `deactivate`, with a timeout. That
    /// is skipped if the actor has panicked or was never activated.
    pub(super) async fn run<A: Actor>(
        mut self,
        create: &impl Fn(&str) -> A,
        first_call: Box<OwnedMessage>,
        revoked: impl Future<Output = ()>,
    ) {
        // This is `Some` once the actor is activated, and `None` again after a panic.
        let mut active_actor = None;
        tokio::select! {
            biased;
            () = revoked => {}
            _ = self.process_calls(&mut active_actor, create, first_call) => {}
        }
        self.mailbox.close();

        if let Some(actor) = active_actor {
            let deactivation = async { actor.deactivate(&self.activation).await };
            let deactivation =
                chain::with_call_chain(&[], self.subject_filter.as_deref(), Box::pin(deactivation));
            timeout(DEACTIVATION, catch_panic(deactivation)).await;
        }
    }

    /// Activates the actor in `active_actor`, and handles its calls one by one. Returns, always
    /// with `None`, if the activation fails or no call can come any more.
    ///
    /// The futures of the actor's methods are boxed, so that an idle actor takes little memory.
    async fn process_calls<A: Actor>(
        &mut self,
        active_actor: &mut Option<A>,
        create: &impl Fn(&str) -> A,
        mut call: Box<OwnedMessage>,
    ) -> Option<()> {
        loop {
            if active_actor.is_none() {
                *active_actor = Box::pin(self.activate(create, &call)).await;
            }
            let has_survived = Box::pin(self.handle_call(active_actor.as_mut()?, &call)).await;
            drop(call);
            // A panic may have left the actor half changed.
            active_actor.take_if(|_| !has_survived);
            call = self.next_call(active_actor).await?;
        }
    }

    /// Creates the actor and runs its `activate`. On a failure, it replies to `call` with that and
    /// returns `None`.
    async fn activate<A: Actor>(
        &mut self,
        create: &impl Fn(&str) -> A,
        call: &OwnedMessage,
    ) -> Option<A> {
        let started_at = self.service_info.now();
        self.activation.timers.clear();
        let activating = async {
            let mut actor = create(&self.activation.key);
            actor.activate(&mut self.activation).await.map(|()| actor)
        };
        let activating =
            chain::with_call_chain(&call.headers, self.subject_filter.as_deref(), activating);
        let failure = match catch_panic(activating).await.flatten() {
            Ok(actor) => return Some(actor),
            Err(failure) => failure,
        };
        self.finish_call(call, started_at, Err(failure), OnFailure::Deactivate)
            .await;
        None
    }

    /// Runs a call or a reminder (a durable timer) on the actor, and sends the reply. The reply's
    /// headers carry the actor's new state, which the broker commits. Returns false if the actor
    /// has panicked.
    async fn handle_call<A: Actor>(&mut self, actor: &mut A, call: &OwnedMessage) -> bool {
        let started_at = self.service_info.now();
        let handling = async {
            let mut turn = Turn::begin(&mut self.activation, call)?;
            let payload = match headers::get(&call.headers, headers::REMINDER) {
                Some(name) => actor.remind(name, &mut turn).await.map(|()| Vec::new())?,
                None => json::encode(&actor.call(decode_call(&call.payload)?, &mut turn).await?)?,
            };
            Ok((turn.into_commit_headers()?, payload))
        };

        // The call chain lists the actors that wait for this call, to detect deadlocks.
        let outcome = catch_panic(chain::with_call_chain(
            &call.headers,
            self.subject_filter.as_deref(),
            handling,
        ))
        .await;
        let has_panicked = outcome.is_err();
        let on_failure = if has_panicked {
            OnFailure::Deactivate
        } else {
            OnFailure::KeepActive
        };
        self.finish_call(call, started_at, outcome.flatten(), on_failure)
            .await;
        !has_panicked
    }

    /// Adds a call to the service's statistics, and sends its outcome to the caller.
    async fn finish_call(
        &self,
        call: &OwnedMessage,
        started_at: Duration,
        outcome: CallOutcome,
        on_failure: OnFailure,
    ) {
        self.service_info.record_call(started_at, &outcome);
        let deactivate = (on_failure == OnFailure::Deactivate).then_some("true");
        let failure_headers =
            HeaderBlockBuilder::default().with_optional(headers::DEACTIVATE, deactivate);
        send_reply(
            &self.service_info.bus,
            &call.reply,
            outcome,
            failure_headers,
        )
        .await;
    }

    /// Waits for the actor's next call, and runs its timers meanwhile. Calls and due timers
    /// alternate, so that neither starves. `None` if no call can come any more, as after the idle
    /// time or a panic.
    async fn next_call<A: Actor>(
        &mut self,
        active_actor: &mut Option<A>,
    ) -> Option<Box<OwnedMessage>> {
        let idle_deadline = self.activation.now().saturating_add(A::IDLE_MAX);
        loop {
            if let Some(actor) = active_actor.as_mut() {
                let has_survived = Box::pin(self.run_due_timer(actor)).await;
                if !has_survived {
                    *active_actor = None;
                }
            }

            let now = self.activation.now();
            // Once the mailbox is closed, new calls go to a new instance. A call that is already
            // queued is still returned.
            if active_actor.is_none() || now >= idle_deadline {
                self.mailbox.close();
            }

            let wake_at = self
                .activation
                .timers
                .iter()
                .map(|timer| timer.due)
                .fold(idle_deadline, Ord::min);
            if let Some(call) = timeout(wake_at.saturating_sub(now), self.mailbox.recv()).await {
                return call;
            }
        }
    }

    /// Runs the actor's timer that is most overdue, if one is. Returns false if the actor has
    /// panicked.
    async fn run_due_timer<A: Actor>(&mut self, actor: &mut A) -> bool {
        let now = self.activation.now();
        let timers = self
            .activation
            .timers
            .iter_mut()
            .filter(|timer| timer.due <= now);
        let Some(timer) = timers.min_by_key(|timer| timer.due) else {
            return true;
        };
        timer.due = now.saturating_add(timer.every);
        let name = timer.name.clone();
        let ticking = async { actor.tick(&name, &mut self.activation).await };
        catch_panic(chain::with_call_chain(
            &[],
            self.subject_filter.as_deref(),
            ticking,
        ))
        .await
        .is_ok()
    }
}
