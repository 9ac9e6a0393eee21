//! Carries tasks to other nodes, and their outcomes back.
//!
//! A node answers the requests of a connection in order, so a long poll would hold up all others. Therefore
//! letters go one way: a request carries all that are waiting and is confirmed at once, and outcomes come back on
//! the other node's connection. Nothing is sent twice. Callers set a time limit, because a letter can be lost.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use broker::{NodeId, RELAYED};
use client::{ClientOptions, Connection};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::AbortHandle;

use crate::limits::{CALL_TIME_MAX, RELAY_BYTES_MAX};
use crate::listener::Shared;
use crate::status::{Code, Result, unavailable};
use crate::tasks::{Done, Task};

/// A request takes no further letter once it has this size.
const MAIL_BYTES: usize = 1 << 20;

/// For connecting, and for the confirmation. A node that is alive does both at once.
const TIMEOUT: Duration = Duration::from_secs(3);

/// On the wire, a letter comes after its sender and the number of its task. New variants go to the end.
#[derive(Serialize, Deserialize)]
enum Letter {
    Task(Task),
    Outcome(Result<Done>),
    Cancel,
}

type Encoded = (Vec<u8>, OwnedSemaphorePermit);

/// The other node, and the number that the asking node gave a task.
type Key = (NodeId, u64);

pub(crate) struct Relay {
    /// Starts at random, so that a restarted node does not take outcomes that were meant for its predecessor.
    next: AtomicU64,
    links: Mutex<HashMap<NodeId, Link>>,
    asked: Mutex<HashMap<Key, oneshot::Sender<Result<Done>>>>,
    running: Mutex<HashMap<Key, AbortHandle>>,
}

struct Link {
    letters: mpsc::UnboundedSender<Encoded>,
    room: Arc<Semaphore>,
}

/// Cancels a task whose outcome nobody waits for any more.
struct Asking<'a>(&'a Arc<Shared>, Key);

impl Drop for Asking<'_> {
    fn drop(&mut self) {
        let was_open = self.0.relay.asked.lock().remove(&self.1).is_some();
        if was_open {
            let _ = self.0.post(self.1, &Letter::Cancel);
        }
    }
}

impl Relay {
    pub(crate) fn new(first: u64) -> Relay {
        let (links, asked, running) = Default::default();
        Relay { next: first.into(), links, asked, running }
    }

    pub(crate) fn stop(&self) {
        std::mem::take(&mut *self.running.lock()).values().for_each(AbortHandle::abort);
    }
}

impl Shared {
    /// Has a node perform a task, once.
    pub(crate) async fn at_node(self: &Arc<Shared>, node: NodeId, task: Task) -> Result<Done> {
        if node == self.broker.node() {
            return self.perform(task).await;
        }
        let (sender, outcome) = oneshot::channel();
        let asking = Asking(self, (node, self.relay.next.fetch_add(1, Ordering::Relaxed)));
        self.relay.asked.lock().insert(asking.1, sender);
        self.post(asking.1, &Letter::Task(task))?;
        outcome.await.map_err(|_| unavailable(format_args!("node {node} cannot be reached")))?
    }

    /// Takes the letters of one request. Returns whether it understood them.
    pub(crate) fn open_mail(self: &Arc<Shared>, mut mail: &[u8]) -> bool {
        while let Ok(((node, number, letter), rest)) = postcard::take_from_bytes(mail)
            && self.broker.image().broker(NodeId(node)).is_some()
        {
            let key = (NodeId(node), number);
            mail = rest;
            match letter {
                Letter::Task(task) => {
                    // The task cannot remove its entry before this lock is released.
                    let mut running = self.relay.running.lock();
                    running.insert(key, tokio::spawn(self.clone().serve(key, task)).abort_handle());
                }
                Letter::Outcome(outcome) => {
                    drop(self.relay.asked.lock().remove(&key).map(|it| it.send(outcome)));
                }
                Letter::Cancel => {
                    self.relay.running.lock().remove(&key).iter().for_each(AbortHandle::abort);
                }
            }
        }
        mail.is_empty()
    }

    async fn serve(self: Arc<Shared>, key: Key, task: Task) {
        let outcome = env::clock::timeout(CALL_TIME_MAX, self.perform(task)).await;
        self.relay.running.lock().remove(&key);
        if let Some(Err(status)) = outcome.map(|outcome| self.post(key, &Letter::Outcome(outcome)))
        {
            let _ = self.post(key, &Letter::Outcome(Err(status)));
        }
    }

    fn post(self: &Arc<Shared>, (node, number): Key, letter: &Letter) -> Result<()> {
        let bytes =
            postcard::to_stdvec(&(self.broker.node().0, number, letter)).map_err(unavailable)?;
        let mut links = self.relay.links.lock();
        let link = links.entry(node).or_insert_with(|| {
            let (letters, waiting) = mpsc::unbounded_channel();
            tokio::spawn(carry(Arc::downgrade(self), node, waiting));
            Link { letters, room: Arc::new(Semaphore::new(RELAY_BYTES_MAX)) }
        });
        let room =
            link.room.clone().try_acquire_many_owned(bytes.len().try_into().unwrap_or(u32::MAX));
        let room = room.map_err(|_| {
            Code::Busy.because(format_args!("the connection to node {node} is overloaded"))
        })?;
        link.letters.send((bytes, room)).map_err(unavailable)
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
                let name = format!("walser-rocketmq-{}", self.broker.node());
                let options =
                    ClientOptions { connect_timeout: TIMEOUT, ..ClientOptions::named(name) };
                Connection::connect(
                    self.broker.env(),
                    &self.broker.member().address_of(node)?,
                    &options,
                )
                .await
                .ok()?
            }
        };
        connection.ask_node(mail, TIMEOUT).await.ok().map(|_| connection)
    }
}

/// Sends the letters for one node. When the connection fails, so do all tasks that wait for that node.
async fn carry(shared: Weak<Shared>, node: NodeId, mut letters: mpsc::UnboundedReceiver<Encoded>) {
    let mut connection: Option<Connection> = None;
    loop {
        let lost =
            futures_util::future::OptionFuture::from(connection.as_ref().map(Connection::closed));
        let first = tokio::select! {
            Some(()) = lost => None,
            letter = letters.recv() => letter,
        };
        let Some(shared) = shared.upgrade() else { return };
        let known = connection.take();
        if let Some((first, _)) = first {
            let mut mail = [RELAYED, &first].concat();
            while mail.len() < MAIL_BYTES
                && let Ok((letter, _)) = letters.try_recv()
            {
                mail.extend_from_slice(&letter);
            }
            connection = Box::pin(shared.deliver(node, known, mail)).await;
        }
        if connection.is_none() {
            // A failed task must not arrive after its repetition, or an ordered message would come again late.
            let mut asked = shared.relay.asked.lock();
            while letters.try_recv().is_ok() {}
            asked.retain(|(other, _), _| *other != node);
        }
    }
}
