//! Carries tasks to other nodes, and their outcomes back.
//!
//! A node answers the requests of a connection in order, so a long poll would hold up all others. Therefore
//! letters go one way: a request carries all that are waiting and is confirmed at once, and outcomes come back on
//! the other node's connection. Nothing is sent twice. Callers set a time limit, because a letter can be lost.

use broker::budget::{Deliveries, Room};
use broker::sessions::Reply;
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use broker::{Level, Node, NodeId, RELAYED};
use client::{ClientOptions, Connection};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::AbortHandle;

use crate::error::{Kind, Result, unavailable};
use crate::leader::Leader;
use crate::limits::{CALL_TIME_MAX, RELAY_BYTES_MAX};
use crate::live::signal::Signal;
use crate::live::sink::Round;
use crate::task::{Done, Task};

/// A request takes no further letter once it has this size.
const MAIL_BYTES: usize = 1 << 20;

/// For connecting, and for the confirmation. A node that is alive does both at once.
const TIMEOUT: Duration = Duration::from_secs(3);

/// On the wire, a letter comes after its sender and the number of its task. New variants go to the end.
#[derive(Serialize, Deserialize)]
enum Letter<'a> {
    Task(Task),
    Outcome(Result<Done>),
    Cancel,
    /// The outcome of a `Task::Store`: an offset and a time.
    Stored(i64, i64),
    /// The outcome of a request to a shard of the sessions.
    Replied(Box<Reply>),
    /// The outcome of a request to a dispatcher.
    Answered(Box<crate::routed::asks::Answer>),
    /// It belongs to no task, and is taken before the next letter.
    Signal(#[serde(borrow)] Signal<'a>),
    /// The outcome of a request to a ledger.
    Noted(Box<std::result::Result<ledger::Reply, ledger::Refusal>>),
    /// The outcome of a task for consumers that pull.
    Told(Box<crate::pulled::asks::Told>),
    /// The outcome of a request to the schema registry.
    Registered(Box<str>),
    /// A write of a node that is fenced on purpose, because it starts or stops. It needs [`Level::CONTRACT`].
    Unadmitted(Task),
}

/// What takes the signals of other nodes. It must not wait.
pub(crate) trait Signals: Send + Sync {
    fn take(self: Arc<Self>, from: NodeId, signal: Signal<'_>, round: &mut Round);
}

type Encoded = (Vec<u8>, (OwnedSemaphorePermit, Room));

/// The other node, and the number that the asking node gave a task.
type Key = (NodeId, u64);

pub(crate) struct Link {
    node: Arc<Node>,
    leader: Arc<Leader>,
    /// Starts at random, so that a restarted node does not take outcomes that were meant for its predecessor.
    next: AtomicU64,
    outboxes: Mutex<HashMap<NodeId, Outbox>>,
    asked: Mutex<HashMap<Key, oneshot::Sender<Result<Done>>>>,
    running: Mutex<HashMap<Key, AbortHandle>>,
    pub signals: OnceLock<Weak<dyn Signals>>,
}

struct Outbox {
    letters: mpsc::UnboundedSender<Encoded>,
    room: Arc<Semaphore>,
    relay: Deliveries,
}

/// Cancels a task whose outcome nobody waits for any more.
struct Asking<'a>(&'a Arc<Link>, Key);

impl Drop for Asking<'_> {
    fn drop(&mut self) {
        let was_open = self.0.asked.lock().remove(&self.1).is_some();
        if was_open {
            let _ = self.0.post(self.1, &Letter::Cancel);
        }
    }
}

impl Link {
    pub(crate) fn new(leader: Arc<Leader>) -> Link {
        let (node, next) = (leader.node.clone(), leader.node.env.random.next_u64().into());
        let (outboxes, asked, running, signals) = Default::default();
        Link { node, leader, next, outboxes, asked, running, signals }
    }

    pub(crate) fn stop(&self) {
        std::mem::take(&mut *self.running.lock()).values().for_each(AbortHandle::abort);
    }

    /// Runs a task on a node, once.
    pub(crate) async fn at_node(self: &Arc<Link>, node: NodeId, task: Task) -> Result<Done> {
        if node == self.node.id {
            return self.leader.perform(task).await;
        }
        let (sender, outcome) = oneshot::channel();
        let asking = Asking(self, (node, self.next.fetch_add(1, Ordering::Relaxed)));
        self.asked.lock().insert(asking.1, sender);
        let is_unadmitted = task.is_write()
            && !self.leader.tenures.is_member()
            && self.node.image().knows(Level::CONTRACT);
        self.post(
            asking.1,
            &if is_unadmitted { Letter::Unadmitted(task) } else { Letter::Task(task) },
        )?;
        outcome.await.map_err(|_| unavailable(format_args!("node {node} cannot be reached")))?
    }

    /// Takes the letters of one request. Returns whether it understood them.
    pub(crate) fn open_mail(self: &Arc<Link>, mut mail: &[u8]) -> bool {
        let mut round = Round::default();
        while let Ok(((node, number, letter), rest)) = postcard::take_from_bytes(mail)
            && self.node.image().broker(NodeId(node)).is_some()
        {
            let key = (NodeId(node), number);
            mail = rest;
            let finish = |outcome| drop(self.asked.lock().remove(&key).map(|it| it.send(outcome)));
            match letter {
                // The sender has frozen with this letter in its hands, and its clients have moved on.
                Letter::Task(task) if task.is_write() && self.is_given_up(key.0) => {
                    let refusal = unavailable("the cluster has given the client's node up");
                    let _ = self.post(key, &Letter::Outcome(Err(refusal)));
                }
                Letter::Task(task) | Letter::Unadmitted(task) => {
                    // The task cannot remove its entry before this lock is released.
                    let mut running = self.running.lock();
                    running.insert(key, tokio::spawn(self.clone().serve(key, task)).abort_handle());
                }
                Letter::Outcome(outcome) => finish(outcome),
                Letter::Stored(offset, time) => {
                    finish(Ok(Done { offset, timestamp: Some(time), ..Done::default() }));
                }
                Letter::Replied(reply) => {
                    finish(Ok(Done { reply: Some(reply), ..Done::default() }));
                }
                Letter::Answered(answer) => {
                    finish(Ok(Done { answer: Some(answer), ..Done::default() }));
                }
                Letter::Noted(noted) => finish(Ok(Done { noted: Some(noted), ..Done::default() })),
                Letter::Told(told) => finish(Ok(Done { told: Some(told), ..Done::default() })),
                Letter::Registered(json) => {
                    finish(Ok(Done { registered: Some(json), ..Done::default() }));
                }
                Letter::Signal(signal) => {
                    if let Some(signals) = self.signals.get().and_then(Weak::upgrade) {
                        signals.take(key.0, signal, &mut round);
                    }
                }
                Letter::Cancel => {
                    self.running.lock().remove(&key).iter().for_each(AbortHandle::abort);
                }
            }
        }
        mail.is_empty()
    }

    fn is_given_up(&self, node: NodeId) -> bool {
        let image = self.node.image();
        !image.is_alive(node) && image.knows(Level::CONTRACT)
    }

    /// Messages for the consumers of another node wait until the connection has room for them.
    async fn perform(&self, node: NodeId, task: Task) -> Result<Done> {
        let relay = (task.is_read() || task.is_lease())
            .then(|| self.outboxes.lock().get(&node).map(|it| it.relay.clone()));
        let Some(relay) = relay.flatten() else { return self.leader.perform(task).await };
        if task.is_read() {
            return crate::stored::within(relay.room(), Done::messages, || {
                self.leader.perform(task.clone())
            })
            .await;
        }
        relay.until_room().await;
        self.leader.perform(task).await
    }

    async fn serve(self: Arc<Link>, key: Key, task: Task) {
        let is_store = matches!(task, Task::Store { .. });
        let outcome = env::clock::timeout(CALL_TIME_MAX, self.perform(key.0, task)).await;
        self.running.lock().remove(&key);
        let letter = outcome.map(|outcome| match outcome {
            Ok(Done { offset, timestamp: Some(time), .. }) if is_store => {
                Letter::Stored(offset, time)
            }
            Ok(Done { reply: Some(reply), .. }) => Letter::Replied(reply),
            Ok(Done { answer: Some(answer), .. }) => Letter::Answered(answer),
            Ok(Done { noted: Some(noted), .. }) => Letter::Noted(noted),
            Ok(Done { told: Some(told), .. }) => Letter::Told(told),
            Ok(Done { registered: Some(json), .. }) => Letter::Registered(json),
            outcome => Letter::Outcome(outcome),
        });
        if let Some(Err(error)) = letter.map(|letter| self.post(key, &letter)) {
            let _ = self.post(key, &Letter::Outcome(Err(error)));
        }
    }

    /// Sends a signal. Returns the bytes that wait for the node, or `None` if there is no room. One that `may_be_lost` leaves
    /// half of the room to others.
    pub(crate) fn signal(
        self: &Arc<Link>,
        node: NodeId,
        signal: Signal<'_>,
        may_be_lost: bool,
    ) -> Option<usize> {
        self.post_unless(
            (node, 0),
            &Letter::Signal(signal),
            if may_be_lost { RELAY_BYTES_MAX / 2 } else { 0 },
        )
        .ok()
    }

    fn post(self: &Arc<Link>, key: Key, letter: &Letter<'_>) -> Result<()> {
        self.post_unless(key, letter, 0).map(drop)
    }

    /// Posts a letter if at least `spare` bytes are free. Returns the bytes that wait.
    fn post_unless(
        self: &Arc<Link>,
        (node, number): Key,
        letter: &Letter<'_>,
        spare: usize,
    ) -> Result<usize> {
        let bytes = postcard::to_stdvec(&(self.node.id.0, number, letter)).map_err(unavailable)?;
        let mut outboxes = self.outboxes.lock();
        let outbox = outboxes.entry(node).or_insert_with(|| {
            let (letters, waiting) = mpsc::unbounded_channel();
            tokio::spawn(carry(Arc::downgrade(self), node, waiting));
            Outbox {
                letters,
                room: Arc::new(Semaphore::new(RELAY_BYTES_MAX)),
                relay: self.leader.replicas.budget.new_relay(),
            }
        });
        let room =
            outbox.room.clone().try_acquire_many_owned(bytes.len().try_into().unwrap_or(u32::MAX));
        let free = outbox.room.available_permits();
        let room = room.ok().filter(|_| free >= spare).ok_or_else(|| {
            Kind::Busy.because(format_args!("the connection to node {node} is overloaded"))
        })?;
        let mut counted = outbox.relay.room();
        counted.count(bytes.len());
        outbox.letters.send((bytes, (room, counted))).map_err(unavailable)?;
        Ok(RELAY_BYTES_MAX - free)
    }

    async fn deliver(
        &self,
        node: NodeId,
        known: Option<Connection>,
        mail: Vec<u8>,
    ) -> Option<Connection> {
        let connection = match known {
            Some(connection) => connection,
            None => {
                let name = format!("walser-rocketmq-{}", self.node.id);
                let options =
                    ClientOptions { connect_timeout: TIMEOUT, ..ClientOptions::named(name) };
                Connection::connect(&self.node.env, &self.node.address_of(node)?, &options)
                    .await
                    .ok()?
            }
        };
        connection.ask_node(mail, TIMEOUT).await.ok().map(|_| connection)
    }
}

/// Sends the letters for one node. When the connection fails, so do all tasks that wait for that node.
async fn carry(link: Weak<Link>, node: NodeId, mut letters: mpsc::UnboundedReceiver<Encoded>) {
    let mut connection: Option<Connection> = None;
    loop {
        let lost =
            futures_util::future::OptionFuture::from(connection.as_ref().map(Connection::closed));
        let first = tokio::select! {
            Some(()) = lost => None,
            letter = letters.recv() => letter,
        };
        let Some(link) = link.upgrade() else { return };
        let known = connection.take();
        if let Some((first, _)) = first {
            let mut mail = [RELAYED, &first].concat();
            while mail.len() < MAIL_BYTES
                && let Ok((letter, _)) = letters.try_recv()
            {
                mail.extend_from_slice(&letter);
            }
            connection = Box::pin(link.deliver(node, known, mail)).await;
        }
        if connection.is_none() {
            // A failed task must not arrive after its repetition, or an ordered message would come again late.
            let mut asked = link.asked.lock();
            while letters.try_recv().is_ok() {}
            asked.retain(|(other, _), _| *other != node);
        }
    }
}
