//! The worker of one type of actor: passes each call to the instance of its key and epoch.
//!
//! Invariants:
//! - a key has at most one instance here, because a new one waits until the last one is gone;
//! - an instance gets only calls of its own epoch.

#![expect(
    clippy::disallowed_types,
    reason = "the host needs the ids of its tasks"
)]

use std::collections::HashMap;
use std::sync::Arc;

use env::clock::timeout;
use futures_util::FutureExt;
use subjects::OwnedMessage;
use subjects::headers::{self, HeaderBlockBuilder};
use tokio::sync::{mpsc, oneshot};
use tokio::task::{self, JoinSet};

use super::Actor;
use super::instance::ActorInstance;
use crate::bus::Bus;
use crate::client::sink::Event;
use crate::error::{Error, Failure};
use crate::limits::DRAIN;
use crate::service::Service;
use crate::service::inbox::WorkerInbox;
use crate::service::info::ServiceInfo;
use crate::service::reply::send_reply;

const DEACTIVATED_SUBJECT: &str = "$ACTOR.deactivated";

struct ActorHost<F> {
    service_info: Arc<ServiceInfo>,
    create: Arc<F>,
    instances: HashMap<String, InstanceHandle>,
    /// Each task returns its key.
    tasks: JoinSet<String>,
}

/// The latest instance of a key.
struct InstanceHandle {
    epoch: String,
    task: task::Id,
    /// The broker sends one call at a time, so this holds at most one.
    calls: mpsc::UnboundedSender<Box<OwnedMessage>>,
    /// Dropping it ends the instance, also during a call.
    keep_alive: Option<oneshot::Sender<()>>,
    /// Resolves when the instance's task has ended.
    finished: oneshot::Receiver<()>,
}

impl Bus {
    /// Makes this program a worker for the actors of a type. `create` gets the key, and runs for
    /// each activation.
    pub async fn host<A: Actor>(
        &self,
        create: impl Fn(&str) -> A + Send + Sync + 'static,
    ) -> Result<Service, Error> {
        let (inbox, stop) = WorkerInbox::open(self, A::PATTERN, Some(DEACTIVATED_SUBJECT)).await?;
        let service_info = inbox.service_info.clone();
        let create = Arc::new(create);
        let host = ActorHost {
            service_info,
            create,
            instances: HashMap::new(),
            tasks: JoinSet::new(),
        };
        Ok(Service {
            stop,
            task: tokio::spawn(host.run(inbox)),
        })
    }
}

impl<A: Actor, F: Fn(&str) -> A + Send + Sync + 'static> ActorHost<F> {
    /// Passes calls and deactivation notices to the actor instances until the service stops. Then
    /// waits for their last calls, for at most the timeout `DRAIN`.
    async fn run(mut self, mut inbox: WorkerInbox) {
        while let Some(event) = inbox.next().await {
            // Forget the instances that have ended, unless a newer one has replaced them.
            while let Some(ended) = self.tasks.try_join_next_with_id() {
                if let Ok((task, key)) = ended
                    && self
                        .instances
                        .get(&key)
                        .is_some_and(|instance| instance.task == task)
                {
                    self.instances.remove(&key);
                }
            }
            match event {
                Event::Message(message) => self.receive(message).await,
                // The connection is lost, and the broker gives its actors to other workers.
                // Dropping `keep_alive` ends an instance.
                _ => self
                    .instances
                    .values_mut()
                    .for_each(|instance| instance.keep_alive = None),
            }
        }
        // An instance whose mailbox has no sender ends after its last call. Dropping its keep-alive
        // would cancel that call.
        let _keep_alives = Vec::from_iter(
            self.instances
                .drain()
                .map(|(_, instance)| instance.keep_alive),
        );
        timeout(DRAIN, async {
            while self.tasks.join_next().await.is_some() {}
        })
        .await;
    }

    /// Handles a message of the broker for this type of actor. Its headers name the actor's key and
    /// epoch, which identifies one activation of that actor.
    ///
    /// A call goes to that activation's instance, and a deactivation notice ends it. A call without
    /// these headers gets an error.
    async fn receive(&mut self, message: OwnedMessage) {
        let header_block = message.headers.clone();
        let names = [headers::SERVICE, headers::KEY, headers::EPOCH];
        match names.map(|name| headers::get(&header_block, name)) {
            [Some(service), Some(key), Some(epoch)] if service == A::PATTERN => {
                if message.subject != DEACTIVATED_SUBJECT {
                    self.dispatch_call(key, epoch, Box::new(message));
                } else if let Some(instance) = self
                    .instances
                    .get_mut(key)
                    .filter(|instance| instance.epoch == epoch)
                {
                    // Dropping this sender ends the instance.
                    instance.keep_alive = None;
                }
            }
            _ if message.subject == DEACTIVATED_SUBJECT => {}
            _ => {
                let text = format!("The pattern {} is not declared with actors.", A::PATTERN);
                let outcome = Err(Failure::new(500, text));
                send_reply(
                    &self.service_info.bus,
                    &message.reply,
                    outcome,
                    HeaderBlockBuilder::default(),
                )
                .await;
            }
        }
    }

    /// Gives a call to the instance of the actor `key`. `epoch` identifies the activation that the
    /// broker means, and later ones sort higher.
    ///
    /// If that activation has no running instance, this starts one. It waits for the key's previous
    /// instance to end, so that two never overlap.
    fn dispatch_call(&mut self, key: &str, epoch: &str, mut call: Box<OwnedMessage>) {
        match self
            .instances
            .get(key)
            .filter(|handle| handle.keep_alive.is_some())
        {
            // A call with an older epoch comes from a former leader, which can commit nothing.
            Some(handle) if epoch < handle.epoch.as_str() => return,
            Some(handle) if epoch == handle.epoch => match handle.calls.send(call) {
                Ok(()) => return,
                // The instance has closed its mailbox, so a new one takes the call.
                Err(unsent) => call = unsent.0,
            },
            _ => {}
        }

        // This also drops the old instance's `keep_alive`, which ends it.
        let previous = self.instances.remove(key).map(|handle| handle.finished);
        let (calls, mailbox) = mpsc::unbounded_channel();
        let (keep_alive, revoked) = oneshot::channel();
        let (finish_guard, finished) = oneshot::channel();
        let instance = ActorInstance::new(self.service_info.clone(), key, epoch, &call, mailbox);
        let create = self.create.clone();
        let task_key = key.to_owned();
        let task = self.tasks.spawn(async move {
            if let Some(previous) = previous {
                let _ = previous.await;
            }
            instance.run(&*create, call, revoked.map(drop)).await;
            drop(finish_guard);
            task_key
        });
        let handle = InstanceHandle {
            epoch: epoch.to_owned(),
            task: task.id(),
            calls,
            keep_alive: Some(keep_alive),
            finished,
        };
        self.instances.insert(key.to_owned(), handle);
    }
}
