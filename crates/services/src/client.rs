//! The client's side of NATS: sends messages, and keeps the requests and subscriptions that wait
//! for some.
//!
//! One lock guards the [`ClientState`]. It is taken before the lock of a send buffer.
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
use subjects::{INBOX_PREFIX, Message, OwnedMessage, codec};
use tokio::sync::{Notify, oneshot};

use crate::limits::SUBJECT_BYTES_MAX;
use crate::wire::SendBuffer;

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
    state: Mutex<ClientState>,
    /// A connection has begun, or the client was closed.
    connection_changed: Notify,
}

#[derive(Default)]
struct ClientState {
    /// `None` between connections.
    send_buffer: Option<Arc<SendBuffer>>,
    is_closed: bool,
    payload_max: usize,
    last_id: u64,
    requests: HashMap<u64, Request>,
    subscriptions: BTreeMap<u64, Subscription>,
    pongs: VecDeque<Option<PendingPing>>,
    /// The server's rejection of a message, for the next flush.
    publish_error: Option<Error>,
}

struct Request {
    subject: String,
    reply: oneshot::Sender<Result<OwnedMessage, Error>>,
}

struct Subscription {
    filter: String,
    group: Option<String>,
    sink: Arc<Sink>,
}

struct PendingPing {
    /// The subscription that was sent just before the ping.
    sid: Option<u64>,
    done: oneshot::Sender<Result<(), Error>>,
}

/// Forgets a request when its caller stops waiting, so that a late reply finds nothing.
struct PendingRequest<'a>(&'a Client, u64);

impl Client {
    fn new(env: Env) -> Client {
        let inbox = format!("{INBOX_PREFIX}{}.", random_name(&env));
        Client {
            env,
            inbox,
            state: Mutex::default(),
            connection_changed: Notify::new(),
        }
    }

    /// A private subject that is not one for replies.
    pub(crate) fn new_inbox(&self) -> String {
        format!("{}callback.{}", self.inbox, self.state.lock().new_id())
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.state.lock().send_buffer.is_some()
    }

    /// Queues a NATS message for sending, without waiting for a confirmation. `timeout` limits the
    /// wait for a connection with space in its send buffer.
    pub(crate) async fn publish(
        &self,
        message: Message<'_>,
        timeout: Duration,
    ) -> Result<(), Error> {
        check_name(message.subject, subjects::is_valid_subject)?;
        self.write_when_ready(timeout, |state, send_buffer| {
            state.write_message(send_buffer, &message)
        })
        .await
    }

    /// Sends a message with a reply subject, and waits for the first reply.
    pub(crate) async fn request(
        &self,
        message: Message<'_>,
        timeout: Duration,
    ) -> Result<OwnedMessage, Error> {
        check_name(message.subject, subjects::is_valid_subject)?;
        let started_at = self.env.clock.monotonic();
        let (reply, reply_receiver) = oneshot::channel();
        let sending = self.write_when_ready(timeout, |state, send_buffer| {
            let id = state.new_id();
            state.write_message(
                send_buffer,
                &Message {
                    reply: &format!("{}{id}", self.inbox),
                    ..message
                },
            )?;
            state.requests.insert(
                id,
                Request {
                    subject: message.subject.to_owned(),
                    reply,
                },
            );
            Ok(id)
        });
        // This guard removes the request's entry if the caller stops waiting.
        let _pending_request = PendingRequest(self, sending.await?);
        await_response(
            timeout.saturating_sub(self.env.clock.monotonic() - started_at),
            reply_receiver,
        )
        .await
    }

    pub(crate) async fn flush(&self, timeout: Duration) -> Result<(), Error> {
        self.round_trip(timeout).await?;
        self.state.lock().publish_error.take().map_or(Ok(()), Err)
    }

    async fn round_trip(&self, timeout: Duration) -> Result<(), Error> {
        let done = self
            .write_when_ready(timeout, |state, send_buffer| {
                Ok(state.ping(send_buffer, None))
            })
            .await?;
        await_response(timeout, done).await
    }

    /// Closes the client for good. Ends all subscriptions and the connection, and wakes the senders
    /// that wait for a connection.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        let subscriptions = std::mem::take(&mut state.subscriptions);
        subscriptions
            .values()
            .for_each(|subscription| subscription.sink.send_event(Event::Disconnected));
        state
            .send_buffer
            .iter()
            .for_each(|send_buffer| send_buffer.close());
        self.connection_changed.notify_waiters();
    }

    /// Runs `write` under the client's lock, once there is a connection whose send buffer is not
    /// full. Fails if that takes longer than `max_wait`.
    async fn write_when_ready<T>(
        &self,
        max_wait: Duration,
        write: impl FnOnce(&mut ClientState, &SendBuffer) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let sending = async {
            loop {
                let changed = self.connection_changed.notified();
                let send_buffer = {
                    let mut state = self.state.lock();
                    match state.send_buffer.clone() {
                        _ if state.is_closed => return Err(Error::Closed),
                        Some(send_buffer) if !send_buffer.is_full() => {
                            return write(&mut state, &send_buffer);
                        }
                        other => other,
                    }
                };
                match send_buffer {
                    Some(full_buffer) => full_buffer.wait_for_capacity().await,
                    None => changed.await,
                }
            }
        };
        // A loop that only publishes must let the other tasks of its thread run.
        tokio::task::coop::consume_budget().await;
        timeout(max_wait, sending)
            .await
            .unwrap_or(Err(Error::Disconnected))
    }
}

impl ClientState {
    fn new_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn write_message(&self, send_buffer: &SendBuffer, message: &Message<'_>) -> Result<(), Error> {
        let bytes = message.headers.len() + message.payload.len();
        if bytes > self.payload_max {
            return Err(Error::TooLarge {
                bytes,
                bytes_max: self.payload_max,
            });
        }
        send_buffer.put(|out| codec::put_message(out, None, message));
        Ok(())
    }

    /// Sends a NATS `PING`, and returns a receiver that resolves at its `PONG`. `sid` names a
    /// subscription that was sent just before, so that an error for it fails this ping.
    fn ping(
        &mut self,
        send_buffer: &SendBuffer,
        sid: Option<u64>,
    ) -> oneshot::Receiver<Result<(), Error>> {
        let (done, pong) = oneshot::channel();
        self.pongs.push_back(Some(PendingPing { sid, done }));
        send_buffer.put_line("PING");
        pong
    }
}

impl Subscription {
    fn sub_command(&self, sid: u64) -> String {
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

/// Waits for the server's response. The end of a connection drops the sender, which leaves the
/// outcome unknown.
async fn await_response<T>(
    max_wait: Duration,
    response: oneshot::Receiver<Result<T, Error>>,
) -> Result<T, Error> {
    let response = timeout(max_wait, response).await.ok_or(Error::Timeout)?;
    response.unwrap_or_else(|_| Err(Error::Unknown("The connection was lost.".to_owned())))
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

impl ClientState {
    fn unsubscribe(&mut self, sid: u64) {
        if let (Some(_), Some(send_buffer)) = (self.subscriptions.remove(&sid), &self.send_buffer) {
            send_buffer.put_line(&format!("UNSUB {sid}"));
        }
    }
}
