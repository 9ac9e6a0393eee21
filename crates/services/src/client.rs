//! The client's side of NATS: sends messages, and keeps the requests and subscriptions that wait for some.
//!
//! One lock guards the [`State`]. It is taken before the lock of an outbox.
//!
//! Invariants:
//! - nothing is kept for a later connection, so a message is sent at most once;
//! - `pongs` has one entry for each ping of this connection that is not answered, in order.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use env::Env;
use env::clock::timeout;
use parking_lot::Mutex;
use subjects::{INBOX, Message, Owned, codec};
use tokio::sync::{Notify, oneshot};

use crate::limits::SUBJECT_BYTES_MAX;
use crate::wire::Outbox;

mod connection;
pub(crate) mod dial;
pub(crate) mod feed;
pub(crate) mod sink;

use self::sink::{Event, Sink};
use crate::error::Error;

/// The subscription that receives all replies.
const INBOX_SID: u64 = 0;

pub(crate) struct Client {
    pub env: Env,
    /// Begins the subjects of replies. It ends with a dot.
    inbox: String,
    state: Mutex<State>,
    /// A connection has begun, or the client was closed.
    changed: Notify,
}

#[derive(Default)]
struct State {
    /// `None` between connections.
    outbox: Option<Arc<Outbox>>,
    is_closed: bool,
    payload_max: usize,
    last_id: u64,
    requests: HashMap<u64, Request>,
    subscriptions: BTreeMap<u64, Subscription>,
    pongs: VecDeque<Option<Pong>>,
    /// The server's refusal of a message, for the next flush.
    refusal: Option<Error>,
}

struct Request {
    subject: String,
    reply: oneshot::Sender<Result<Owned, Error>>,
}

struct Subscription {
    filter: String,
    group: Option<String>,
    sink: Arc<Sink>,
}

struct Pong {
    /// The subscription that was sent just before the ping.
    sid: Option<u64>,
    done: oneshot::Sender<Result<(), Error>>,
}

/// Forgets a request when its caller stops waiting, so that a late reply finds nothing.
struct PendingRequest<'a>(&'a Client, u64);

impl Client {
    fn new(env: Env) -> Client {
        let inbox = format!("{INBOX}{}.", random_name(&env));
        Client { env, inbox, state: Mutex::default(), changed: Notify::new() }
    }

    /// A private subject that is not one for replies.
    pub(crate) fn new_inbox(&self) -> String {
        format!("{}callback.{}", self.inbox, self.state.lock().new_id())
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.state.lock().outbox.is_some()
    }

    pub(crate) async fn publish(&self, message: Message<'_>, limit: Duration) -> Result<(), Error> {
        check_name(message.subject, subjects::is_subject)?;
        self.send(limit, |state, outbox| state.put(outbox, &message)).await
    }

    /// Sends a message with a reply subject, and waits for the first reply.
    pub(crate) async fn request(
        &self,
        message: Message<'_>,
        limit: Duration,
    ) -> Result<Owned, Error> {
        check_name(message.subject, subjects::is_subject)?;
        let began = self.env.clock.monotonic();
        let (reply, replied) = oneshot::channel();
        let sent = self.send(limit, |state, outbox| {
            let id = state.new_id();
            state.put(outbox, &Message { reply: &format!("{}{id}", self.inbox), ..message })?;
            state.requests.insert(id, Request { subject: message.subject.to_owned(), reply });
            Ok(id)
        });
        let _waiting = PendingRequest(self, sent.await?);
        outcome(limit.saturating_sub(self.env.clock.monotonic() - began), replied).await
    }

    pub(crate) async fn flush(&self, limit: Duration) -> Result<(), Error> {
        self.round_trip(limit).await?;
        self.state.lock().refusal.take().map_or(Ok(()), Err)
    }

    async fn round_trip(&self, limit: Duration) -> Result<(), Error> {
        let done = self.send(limit, |state, outbox| Ok(state.ping(outbox, None))).await?;
        outcome(limit, done).await
    }

    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        let ended = std::mem::take(&mut state.subscriptions);
        ended.values().for_each(|it| it.sink.tell(Event::Disconnected));
        state.outbox.iter().for_each(|it| it.close());
        self.changed.notify_waiters();
    }

    /// Runs `write` under the lock, once there is a connection with room.
    async fn send<T>(
        &self,
        limit: Duration,
        write: impl FnOnce(&mut State, &Outbox) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let sending = async {
            loop {
                let changed = self.changed.notified();
                let outbox = {
                    let mut state = self.state.lock();
                    match state.outbox.clone() {
                        _ if state.is_closed => return Err(Error::Closed),
                        Some(outbox) if !outbox.is_full() => return write(&mut state, &outbox),
                        other => other,
                    }
                };
                match outbox {
                    Some(full) => full.room().await,
                    None => changed.await,
                }
            }
        };
        // A loop that only publishes must let the other tasks of its thread run.
        tokio::task::coop::consume_budget().await;
        timeout(limit, sending).await.unwrap_or(Err(Error::Disconnected))
    }
}

impl State {
    fn new_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn put(&self, outbox: &Outbox, message: &Message<'_>) -> Result<(), Error> {
        let bytes = message.headers.len() + message.payload.len();
        if bytes > self.payload_max {
            return Err(Error::TooLarge { bytes, bytes_max: self.payload_max });
        }
        outbox.put(|out| codec::put_message(out, None, message));
        Ok(())
    }

    fn ping(&mut self, outbox: &Outbox, sid: Option<u64>) -> oneshot::Receiver<Result<(), Error>> {
        let (done, waiting) = oneshot::channel();
        self.pongs.push_back(Some(Pong { sid, done }));
        outbox.put_line("PING");
        waiting
    }
}

impl Subscription {
    fn line(&self, sid: u64) -> String {
        match &self.group {
            Some(group) => format!("SUB {} {group} {sid}", self.filter),
            None => format!("SUB {} {sid}", self.filter),
        }
    }
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        self.0.state.lock().requests.remove(&self.1);
    }
}

/// Waits for the server's answer. The end of a connection drops the sender.
async fn outcome<T>(
    limit: Duration,
    answer: oneshot::Receiver<Result<T, Error>>,
) -> Result<T, Error> {
    let answer = timeout(limit, answer).await.ok_or(Error::Timeout)?;
    answer.unwrap_or_else(|_| Err(Error::Unknown("The connection was lost.".to_owned())))
}

/// Fails if a name is longer than a subject may be, or does not pass `is_valid`.
fn check_name(name: &str, is_valid: fn(&str) -> bool) -> Result<(), Error> {
    if name.len() <= SUBJECT_BYTES_MAX && is_valid(name) {
        Ok(())
    } else {
        Err(Error::InvalidName(name.to_owned()))
    }
}

/// 128 random bits as one token.
pub(crate) fn random_name(env: &Env) -> String {
    format!("{:032x}", u128::from_le_bytes(env.random.id()))
}

impl State {
    fn unsubscribe(&mut self, sid: u64) {
        if let (Some(_), Some(outbox)) = (self.subscriptions.remove(&sid), &self.outbox) {
            outbox.put_line(&format!("UNSUB {sid}"));
        }
    }
}
