//! The worker of one type of actor: passes each call to the instance of its key and epoch.
//!
//! Invariants:
//! - a key has at most one instance here, because a new one waits until the last one is gone;
//! - an instance gets only calls of its own epoch.

#![expect(clippy::disallowed_types, reason = "the host needs the ids of its tasks")]

use std::collections::HashMap;
use std::sync::Arc;

use env::clock::timeout;
use futures_util::FutureExt;
use subjects::Owned;
use subjects::headers::{self, Block};
use tokio::sync::{mpsc, oneshot};
use tokio::task::{self, JoinSet};

use super::Actor;
use super::instance::Instance;
use crate::bus::Bus;
use crate::client::sink::Event;
use crate::error::{Error, Failure};
use crate::limits::DRAIN;
use crate::service::Service;
use crate::service::intake::Intake;
use crate::service::listing::Listing;
use crate::service::reply::answer;

const DEACTIVATED: &str = "$ACTOR.deactivated";

struct Host<F> {
    listing: Arc<Listing>,
    create: Arc<F>,
    slots: HashMap<String, Slot>,
    /// Each task returns its key.
    tasks: JoinSet<String>,
}

/// The latest instance of a key.
struct Slot {
    epoch: String,
    task: task::Id,
    /// The broker sends one call at a time, so this holds at most one.
    calls: mpsc::UnboundedSender<Box<Owned>>,
    /// Dropping it ends the instance, also during a call.
    lease: Option<oneshot::Sender<()>>,
    gone: oneshot::Receiver<()>,
}

impl Bus {
    /// Makes this program a worker for the actors of a type. `create` gets the key, and runs for each activation.
    pub async fn host<A: Actor>(
        &self,
        create: impl Fn(&str) -> A + Send + Sync + 'static,
    ) -> Result<Service, Error> {
        let (intake, stop) = Intake::open(self, A::PATTERN, Some(DEACTIVATED)).await?;
        let listing = intake.listing.clone();
        let create = Arc::new(create);
        let host = Host { listing, create, slots: HashMap::new(), tasks: JoinSet::new() };
        Ok(Service { stop, task: tokio::spawn(host.run(intake)) })
    }
}

impl<A: Actor, F: Fn(&str) -> A + Send + Sync + 'static> Host<F> {
    /// Passes calls and notices to the instances until the service stops, and then waits up to `DRAIN` for their last calls.
    async fn run(mut self, mut intake: Intake) {
        while let Some(event) = intake.next().await {
            while let Some(ended) = self.tasks.try_join_next_with_id() {
                if let Ok((task, key)) = ended
                    && self.slots.get(&key).is_some_and(|it| it.task == task)
                {
                    self.slots.remove(&key);
                }
            }
            match event {
                Event::Message(message) => self.receive(message).await,
                // The broker gives the actors of a lost connection to other workers.
                _ => self.slots.values_mut().for_each(|it| it.lease = None),
            }
        }
        // An instance without a sender ends after its last call.
        let _leases = Vec::from_iter(self.slots.drain().map(|it| it.1.lease));
        timeout(DRAIN, async { while self.tasks.join_next().await.is_some() {} }).await;
    }

    /// Handles a message of the broker: a call goes to its instance, and a notice of deactivation ends the instance.
    async fn receive(&mut self, message: Owned) {
        let block = message.headers.clone();
        let names = [headers::SERVICE, headers::KEY, headers::EPOCH];
        match names.map(|it| headers::get(&block, it)) {
            [Some(service), Some(key), Some(epoch)] if service == A::PATTERN => {
                if message.subject != DEACTIVATED {
                    self.pass(key, epoch, Box::new(message));
                } else if let Some(slot) = self.slots.get_mut(key).filter(|it| it.epoch == epoch) {
                    slot.lease = None;
                }
            }
            _ if message.subject == DEACTIVATED => {}
            _ => {
                let text = format!("The pattern {} is not declared with actors.", A::PATTERN);
                let outcome = Err(Failure::new(500, text));
                answer(&self.listing.bus, &message.reply, outcome, Block::default()).await;
            }
        }
    }

    /// Gives a call to the instance of its key and epoch. If there is none, it starts one, which waits until the key's previous instance
    /// is gone.
    fn pass(&mut self, key: &str, epoch: &str, mut call: Box<Owned>) {
        match self.slots.get(key).filter(|it| it.lease.is_some()) {
            // A call with an older epoch comes from a former leader, which can commit nothing.
            Some(slot) if epoch < slot.epoch.as_str() => return,
            Some(slot) if epoch == slot.epoch => match slot.calls.send(call) {
                Ok(()) => return,
                Err(refused) => call = refused.0,
            },
            _ => {}
        }

        let previous = self.slots.remove(key).map(|it| it.gone);
        let (calls, mailbox) = mpsc::unbounded_channel();
        let (lease, revoked) = oneshot::channel();
        let (alive, gone) = oneshot::channel();
        let instance = Instance::new(self.listing.clone(), key, epoch, &call, mailbox);
        let create = self.create.clone();
        let own_key = key.to_owned();
        let task = self.tasks.spawn(async move {
            if let Some(previous) = previous {
                let _ = previous.await;
            }
            instance.run(&*create, call, revoked.map(drop)).await;
            drop(alive);
            own_key
        });
        let slot =
            Slot { epoch: epoch.to_owned(), task: task.id(), calls, lease: Some(lease), gone };
        self.slots.insert(key.to_owned(), slot);
    }
}
