//! The subscriptions of the command line, which speaks only Kafka's protocol. The node subscribes in its place, with its rights.
//!
//! The command asks for messages again and again. Each request says that it has printed the earlier ones, and only then are they
//! settled. So a command that dies loses no message of a queue.

use std::collections::HashMap;

use broker::activity;
use broker::security::{Pool, random_text};
use env::clock::{sleep, timeout};
use futures_util::future::BoxFuture;
use gateway::{Agent, Kind, Result, unavailable};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};

use crate::limits::{RECEIVE_WAIT, RECEIVED_MAX, SUBSCRIPTION_IDLE_MAX, SUBSCRIPTIONS_MAX};

/// A subscriber stops collecting messages for one answer at this size.
pub const RECEIVED_BYTES_MAX: usize = 256 << 10;

/// A message for the command line.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ReceivedMessage {
    /// Its MQTT topic, subject or routing key.
    pub name: String,
    /// Its headers, as texts.
    pub headers: Vec<(String, String)>,
    /// Its content.
    #[serde(with = "as_base64")]
    pub payload: Vec<u8>,
}

mod as_base64 {
    use base64::prelude::{BASE64_STANDARD, Engine};
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(bytes: &[u8], to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&BASE64_STANDARD.encode(bytes))
    }

    pub(super) fn deserialize<'a, D: Deserializer<'a>>(from: D) -> Result<Vec<u8>, D::Error> {
        BASE64_STANDARD.decode(String::deserialize(from)?).map_err(serde::de::Error::custom)
    }
}

/// One subscription in the terms of a protocol.
pub trait Subscriber: Send + 'static {
    /// Waits for at least one message, and takes at most `most` from a queue. Cancelling the wait loses nothing.
    fn next(&mut self, most: u32) -> BoxFuture<'_, Result<Vec<ReceivedMessage>>>;

    /// Settles the messages that `next` has returned.
    fn settle(&mut self) {}

    /// Ends when the node wants the subscription closed.
    fn evicted(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::pending())
    }

    /// Ends the subscription, and releases the messages that are not settled.
    fn close(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async { Ok(()) })
    }
}

/// What the command does next.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NextAction {
    /// The command has printed all messages, and takes up to this many more.
    Take(u32),
    /// The command has printed all messages, and ends.
    Finish,
    /// The command could not print the last messages, and ends.
    Abandon,
}

type Request = (NextAction, oneshot::Sender<Result<Vec<ReceivedMessage>>>);

#[derive(Default)]
struct Subscriptions {
    /// By principal and token.
    open: Mutex<HashMap<(String, String), mpsc::Sender<Request>>>,
    room: Pool,
}

/// Opens a subscription for the caller, which lasts until its connection ends. Returns the token for [`receive`].
///
/// If there are too many subscriptions, fails before `subscribing` runs.
pub async fn open(
    agent: &Agent,
    subscribing: impl Future<Output = Result<impl Subscriber>>,
) -> Result<String> {
    let gateway = agent.gateway();
    let (requests, inbox) = mpsc::channel(1);
    let all = gateway.part_or(Subscriptions::default);
    let portion = all.room.take(agent.caller(), 1, SUBSCRIPTIONS_MAX).ok_or_else(|| {
        Kind::Busy.because("Too many commands subscribe at this node, or too many of this user.")
    })?;

    let mut subscriber: Box<dyn Subscriber> = Box::new(subscribing.await?);
    let token = random_text(gateway.env());
    let key = (agent.caller().principal().to_owned(), token.clone());
    let logout = agent.logout();
    all.open.lock().insert(key.clone(), requests);

    let connections = gateway.connections().clone();
    let number = activity::current_number();
    let disconnected = async move {
        while number.is_none_or(|it| connections.is_open(it)) {
            sleep(RECEIVE_WAIT).await;
        }
    };

    gateway.remote().spawn(async move {
        let last = tokio::select! {
            last = serve(&mut *subscriber, inbox) => last,
            () = logout.ended() => None,
            () = disconnected => None,
        };
        all.open.lock().remove(&key);

        let closed = subscriber.close().await;
        drop((subscriber, portion));
        if let Some(reply) = last {
            _ = reply.send(closed.map(|()| Vec::new()));
        }
    });
    Ok(token)
}

/// Answers the command's requests for messages until the subscription ends. If the command has asked for the end, returns the channel on
/// which it waits for the last answer.
async fn serve(
    subscriber: &mut dyn Subscriber,
    mut inbox: mpsc::Receiver<Request>,
) -> Option<oneshot::Sender<Result<Vec<ReceivedMessage>>>> {
    loop {
        let (next, reply) = tokio::select! {
            request = timeout(SUBSCRIPTION_IDLE_MAX, inbox.recv()) => request??,
            () = subscriber.evicted() => return None,
        };
        if !matches!(next, NextAction::Abandon) {
            subscriber.settle();
        }

        let NextAction::Take(most) = next else { return Some(reply) };
        let taking = subscriber.next(most.clamp(1, RECEIVED_MAX));
        let taken = timeout(RECEIVE_WAIT, taking).await.unwrap_or(Ok(Vec::new()));
        let has_failed = taken.is_err();
        if reply.send(taken).is_err() || has_failed {
            return None;
        }
    }
}

/// Returns the next messages of the subscription with this token, or an empty list if none arrives within `RECEIVE_WAIT`.
pub async fn receive(
    agent: &Agent,
    token: String,
    next: NextAction,
) -> Result<Vec<ReceivedMessage>> {
    let key = (agent.caller().principal().to_owned(), token);
    let (reply, answer) = oneshot::channel();
    let requests = agent.gateway().part_or(Subscriptions::default).open.lock().get(&key).cloned();
    let asking = async {
        requests?.send((next, reply)).await.ok()?;
        answer.await.ok()
    };
    asking.await.unwrap_or_else(|| {
        Err(unavailable(format_args!(
            "The subscription has ended: the node stops, the authentication or the connection has ended, or the output was blocked for {} seconds.",
            SUBSCRIPTION_IDLE_MAX.as_secs()
        )))
    })
}
