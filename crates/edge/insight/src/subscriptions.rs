//! The subscriptions of the command line, which speaks only Kafka's protocol. The node subscribes
//! on its behalf, with its permissions.
//!
//! The command asks for messages again and again. Each request says that it has printed the earlier
//! ones, and only then are they settled. So a command that dies loses no message of a queue.

use std::collections::HashMap;

use broker::activity;
use broker::security::{ResourcePool, random_text};
use env::clock::{sleep, timeout};
use futures_util::future::BoxFuture;
use gateway::{Agent, Kind, Result, unavailable};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};

use crate::limits::{RECEIVE_WAIT, RECEIVED_MAX, SUBSCRIPTION_IDLE_MAX, SUBSCRIPTIONS_MAX};

/// A subscriber stops collecting messages for one response at this size.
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

    pub(super) fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&BASE64_STANDARD.encode(bytes))
    }

    pub(super) fn deserialize<'a, D: Deserializer<'a>>(
        deserializer: D,
    ) -> Result<Vec<u8>, D::Error> {
        BASE64_STANDARD
            .decode(String::deserialize(deserializer)?)
            .map_err(serde::de::Error::custom)
    }
}

/// One subscription in the terms of a protocol.
pub trait Subscriber: Send + 'static {
    /// Waits for at least one message, and takes at most `max_count` from a queue. Cancelling the
    /// wait loses nothing.
    fn next_messages(&mut self, max_count: u32) -> BoxFuture<'_, Result<Vec<ReceivedMessage>>>;

    /// Settles the messages that `next_messages` has returned.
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

type ReceiveRequest = (NextAction, oneshot::Sender<Result<Vec<ReceivedMessage>>>);

#[derive(Default)]
struct Subscriptions {
    /// By principal and token.
    senders: Mutex<HashMap<(String, String), mpsc::Sender<ReceiveRequest>>>,
    /// Limits the number of subscriptions, in total and for each user.
    slots: ResourcePool,
}

/// Opens a subscription (MQTT, AMQP or NATS) on behalf of the command line, which speaks only
/// Kafka's protocol. A task serves it until the command ends it, goes idle, loses its
/// authentication, or disconnects.
///
/// Returns the token for [`receive`]. If there are too many subscriptions, fails before
/// `subscribing` runs.
pub async fn open(
    agent: &Agent,
    subscribing: impl Future<Output = Result<impl Subscriber>>,
) -> Result<String> {
    let gateway = agent.gateway();
    let (sender, requests_rx) = mpsc::channel(1);
    let subscriptions = gateway.extension_or_init(Subscriptions::default);
    let slot = subscriptions
        .slots
        .take(agent.caller(), 1, SUBSCRIPTIONS_MAX)
        .ok_or_else(|| {
            Kind::Busy.error("Too many commands subscribe at this node, or too many of this user.")
        })?;

    let mut subscriber: Box<dyn Subscriber> = Box::new(subscribing.await?);
    let token = random_text(gateway.env());
    let key = (agent.caller().principal().to_owned(), token.clone());
    let logout = agent.watch_logout();
    subscriptions.senders.lock().insert(key.clone(), sender);

    let connections = gateway.connections().clone();
    let connection_id = activity::current_connection_id();
    let disconnected = async move {
        while connection_id.is_none_or(|id| connections.is_open(id)) {
            sleep(RECEIVE_WAIT).await;
        }
    };

    gateway.internal_client().spawn(async move {
        let final_reply = tokio::select! {
            final_reply = serve_subscription(&mut *subscriber, requests_rx) => final_reply,
            () = logout.ended() => None,
            () = disconnected => None,
        };
        subscriptions.senders.lock().remove(&key);

        let close_result = subscriber.close().await;
        drop((subscriber, slot));
        // The command learns of the end only now, when its unsettled messages are released.
        if let Some(reply) = final_reply {
            _ = reply.send(close_result.map(|()| Vec::new()));
        }
    });
    Ok(token)
}

/// Serves the command line's requests for messages until the subscription ends. A request implies
/// that the earlier messages were printed, so they are settled then.
///
/// If the command has asked for the end, returns the channel on which it waits for the last
/// response. Returns `None` after an idle timeout, an eviction or an error.
async fn serve_subscription(
    subscriber: &mut dyn Subscriber,
    mut requests: mpsc::Receiver<ReceiveRequest>,
) -> Option<oneshot::Sender<Result<Vec<ReceivedMessage>>>> {
    loop {
        let (action, reply) = tokio::select! {
            request = timeout(SUBSCRIPTION_IDLE_MAX, requests.recv()) => request??,
            () = subscriber.evicted() => return None,
        };
        if !matches!(action, NextAction::Abandon) {
            subscriber.settle();
        }

        let NextAction::Take(max_count) = action else {
            return Some(reply);
        };
        let receiving = subscriber.next_messages(max_count.clamp(1, RECEIVED_MAX));
        let messages = timeout(RECEIVE_WAIT, receiving)
            .await
            .unwrap_or(Ok(Vec::new()));
        let has_failed = messages.is_err();
        if reply.send(messages).is_err() || has_failed {
            return None;
        }
    }
}

/// Passes the command line's next action to the subscription with this token. Returns its next
/// messages, or an empty list if none arrives within `RECEIVE_WAIT`. Fails if the subscription has
/// ended.
pub async fn receive(
    agent: &Agent,
    token: String,
    action: NextAction,
) -> Result<Vec<ReceivedMessage>> {
    let key = (agent.caller().principal().to_owned(), token);
    let (reply, response) = oneshot::channel();
    let sender = agent
        .gateway()
        .extension_or_init(Subscriptions::default)
        .senders
        .lock()
        .get(&key)
        .cloned();
    let call = async {
        sender?.send((action, reply)).await.ok()?;
        response.await.ok()
    };
    call.await.unwrap_or_else(|| {
        Err(unavailable(format_args!(
            "The subscription has ended: the node stops, the authentication or the connection has ended, or the output was blocked for {} seconds.",
            SUBSCRIPTION_IDLE_MAX.as_secs()
        )))
    })
}
