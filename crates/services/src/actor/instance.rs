//! The task of one activation: activates the actor, runs its calls and timers one by one, and deactivates it.
//!
//! A panic ends the activation, because the instance may be half changed. The durable state is as before that call.

use std::sync::Arc;
use std::time::Duration;

use env::clock::timeout;
use subjects::Owned;
use subjects::headers::{self, Block};
use subjects::service::key_of;
use tokio::sync::mpsc;

use super::Actor;
use super::turn::{Activation, Turn};
use crate::chain;
use crate::json;
use crate::limits::DEACTIVATION;
use crate::service::listing::Listing;
use crate::service::reply::{Outcome, answer, guarded, read_call};

pub(super) struct Instance {
    listing: Arc<Listing>,
    activation: Activation,
    mailbox: mpsc::UnboundedReceiver<Box<Owned>>,
    /// The filter of the subjects that reach this actor. A session has none, because the connection chooses it.
    own_filter: Option<String>,
}

impl Instance {
    /// Prepares an activation of the actor `key`. Its `first` message shows whether the subject chooses the actor.
    pub(super) fn new(
        listing: Arc<Listing>,
        key: &str,
        epoch: &str,
        first: &Owned,
        mailbox: mpsc::UnboundedReceiver<Box<Owned>>,
    ) -> Instance {
        let pattern = &listing.filter;
        let own_filter = if key_of(pattern, &first.subject) == Some(key) {
            Some(pattern.replacen('*', key, 1))
        } else {
            (key == "-").then(|| pattern.clone())
        };
        let bus = listing.bus.clone();
        let key = key.to_owned();
        let epoch = epoch.to_owned();
        let activation = Activation { bus, key, epoch, timers: Vec::new() };
        Instance { listing, activation, mailbox, own_filter }
    }

    /// Runs the instance from its `first` call until it ends or is `revoked`, and then calls the actor's `deactivate`.
    pub(super) async fn run<A: Actor>(
        mut self,
        create: &impl Fn(&str) -> A,
        first: Box<Owned>,
        revoked: impl Future<Output = ()>,
    ) {
        // It holds the actor from its activation until a panic.
        let mut active = None;
        tokio::select! {
            biased;
            () = revoked => {}
            _ = self.live(&mut active, create, first) => {}
        }
        self.mailbox.close();

        if let Some(actor) = active {
            let ending = async { actor.deactivate(&self.activation).await };
            let ending = chain::within(&[], self.own_filter.as_deref(), Box::pin(ending));
            timeout(DEACTIVATION, guarded(ending)).await;
        }
    }

    /// Activates the actor, and handles its calls one by one. Returns when the instance ends by itself.
    ///
    /// The futures of hooks are boxed, so that an idle actor is small.
    async fn live<A: Actor>(
        &mut self,
        active: &mut Option<A>,
        create: &impl Fn(&str) -> A,
        mut call: Box<Owned>,
    ) -> Option<()> {
        loop {
            if active.is_none() {
                *active = Box::pin(self.activate(create, &call)).await;
            }
            let is_sound = Box::pin(self.handle(active.as_mut()?, &call)).await;
            drop(call);
            active.take_if(|_| !is_sound);
            call = self.next_call(active).await?;
        }
    }

    /// Creates the actor and runs its `activate`. On a failure, it answers `call` with that and returns `None`.
    async fn activate<A: Actor>(&mut self, create: &impl Fn(&str) -> A, call: &Owned) -> Option<A> {
        let began = self.listing.now();
        self.activation.timers.clear();
        let activating = async {
            let mut actor = create(&self.activation.key);
            actor.activate(&mut self.activation).await.map(|()| actor)
        };
        let activating = chain::within(&call.headers, self.own_filter.as_deref(), activating);
        let failure = match guarded(activating).await.flatten() {
            Ok(actor) => return Some(actor),
            Err(failure) => failure,
        };
        self.answer(call, began, Err(failure), true).await;
        None
    }

    /// Runs a call or a reminder, and answers it. Returns false after a panic.
    async fn handle<A: Actor>(&mut self, actor: &mut A, call: &Owned) -> bool {
        let began = self.listing.now();
        let handling = async {
            let mut turn = Turn::begin(&mut self.activation, call)?;
            let payload = match headers::get(&call.headers, headers::REMINDER) {
                Some(name) => actor.remind(name, &mut turn).await.map(|()| Vec::new())?,
                None => json::encode(&actor.call(read_call(&call.payload)?, &mut turn).await?)?,
            };
            Ok((turn.end()?, payload))
        };

        let outcome =
            guarded(chain::within(&call.headers, self.own_filter.as_deref(), handling)).await;
        let is_sound = outcome.is_ok();
        self.answer(call, began, outcome.flatten(), !is_sound).await;
        is_sound
    }

    /// Counts a call and sends its outcome. With `is_last`, a failure also asks the broker to end the activation.
    async fn answer(&self, call: &Owned, began: Duration, outcome: Outcome, is_last: bool) {
        self.listing.count(began, &outcome);
        let on_failure = Block::default().with_some(headers::DEACTIVATE, is_last.then_some("true"));
        answer(&self.listing.bus, &call.reply, outcome, on_failure).await;
    }

    /// Runs the timers until a call comes. Calls and due timers take turns, so that neither starves.
    async fn next_call<A: Actor>(&mut self, active: &mut Option<A>) -> Option<Box<Owned>> {
        let idle = self.activation.now().saturating_add(A::IDLE_MAX);
        loop {
            if active.is_some() && !Box::pin(self.tick(active.as_mut()?)).await {
                *active = None;
            }

            let now = self.activation.now();
            // After this, the host starts another instance. Only a call that is already here can still come.
            if active.is_none() || now >= idle {
                self.mailbox.close();
            }

            let due = self.activation.timers.iter().map(|it| it.due).fold(idle, Ord::min);
            if let Some(call) = timeout(due.saturating_sub(now), self.mailbox.recv()).await {
                return call;
            }
        }
    }

    /// Runs the timer that is most overdue, if one is. Returns false after a panic.
    async fn tick<A: Actor>(&mut self, actor: &mut A) -> bool {
        let now = self.activation.now();
        let timers = self.activation.timers.iter_mut().filter(|it| it.due <= now);
        let Some(timer) = timers.min_by_key(|it| it.due) else { return true };
        timer.due = now.saturating_add(timer.every);
        let name = timer.name.clone();
        let ticking = async { actor.tick(&name, &mut self.activation).await };
        guarded(chain::within(&[], self.own_filter.as_deref(), ticking)).await.is_ok()
    }
}
