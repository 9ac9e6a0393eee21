//! The client's task: runs one connection after another, and passes each message to its
//! subscription or request.

use std::sync::Arc;

use env::Env;
use subjects::Message;
use subjects::codec::{NatsOp, NatsProtocolError};
use tokio::task::JoinHandle;

use super::dial::{Dialer, OpenedStream};
use super::sink::Event;
use super::{Client, ClientState, INBOX_SID};
use crate::error::Error;
use crate::limits::RECEIVED_BYTES_MAX;
use crate::wire::{self, ProtocolHandler, SendBuffer};

struct Connection<'a> {
    client: &'a Client,
    dialer: &'a Dialer,
    send_buffer: Arc<SendBuffer>,
}

impl Client {
    /// Connects, and starts the task. The first connection is not retried, so that a wrong address
    /// shows at once.
    pub(crate) async fn start(
        env: Env,
        dialer: Dialer,
    ) -> Result<(Arc<Client>, JoinHandle<()>), Error> {
        let opened = dialer.dial().await?;
        let client = Arc::new(Client::new(env));
        Ok((client.clone(), tokio::spawn(client.run(dialer, opened))))
    }

    /// Runs the connection, and reconnects whenever it is lost, until the client is closed.
    async fn run(self: Arc<Client>, dialer: Dialer, mut opened: OpenedStream) {
        while let Some(send_buffer) = self.attach(opened.payload_max) {
            let connection = Connection {
                client: &self,
                dialer: &dialer,
                send_buffer,
            };
            let close_reason = wire::run_connection(
                opened.stream,
                opened.unread,
                &connection.send_buffer,
                &connection,
            )
            .await;
            let closed = self.connection_changed.notified();
            // `detach` fails the pending requests, and returns whether the client was closed.
            if self.detach() {
                return;
            }

            tracing::warn!(reason = %close_reason, "lost the connection, and reconnects");
            opened = tokio::select! {
                opened = dialer.redial() => opened,
                () = closed => return,
            };
        }
    }

    /// Sets the client up for a new NATS connection: creates its send buffer, queues all
    /// subscriptions again, and wakes the senders that wait. `None` if the client is closed.
    fn attach(&self, payload_max: usize) -> Option<Arc<SendBuffer>> {
        let mut state = Some(self.state.lock()).filter(|state| !state.is_closed)?;
        let send_buffer = Arc::new(SendBuffer::default());
        send_buffer.put_line(&format!("SUB {}* {INBOX_SID}", self.inbox));
        state
            .subscriptions
            .iter()
            .for_each(|(sid, subscription)| send_buffer.put_line(&subscription.sub_command(*sid)));
        state.send_buffer = Some(send_buffer.clone());
        state.payload_max = payload_max;
        self.connection_changed.notify_waiters();
        Some(send_buffer)
    }

    /// Fails the pending requests and pings of a lost connection, and tells the subscriptions.
    /// Returns whether the client is closed.
    fn detach(&self) -> bool {
        let mut state = self.state.lock();
        state.send_buffer = None;
        state.requests.clear();
        state.pongs.clear();
        state
            .subscriptions
            .values()
            .for_each(|subscription| subscription.sink.send_event(Event::Disconnected));
        state.is_closed
    }
}

impl ProtocolHandler for Connection<'_> {
    const PAYLOAD_BYTES_MAX: usize = RECEIVED_BYTES_MAX;

    /// Handles one NATS operation from the server. Fails on one that only a client may send.
    fn receive(&self, op: NatsOp<'_>) -> Result<(), NatsProtocolError> {
        let mut state = self.client.state.lock();
        match op {
            NatsOp::Deliver(sid, message) => drop(state.deliver(sid, &message)),
            NatsOp::Ping => self.send_buffer.put_line("PONG"),
            NatsOp::Pong => {
                if let Some(pong) = state.pongs.pop_front().flatten() {
                    let _ = pong.done.send(Ok(()));
                }
            }
            NatsOp::Info(json) => self.dialer.update_discovered(json),
            NatsOp::Error(text) => state.handle_server_error(text),
            NatsOp::Ok => {}
            NatsOp::Publish(_)
            | NatsOp::Subscribe { .. }
            | NatsOp::Unsubscribe(..)
            | NatsOp::Connect(_) => {
                return Err(NatsProtocolError::UnknownOperation);
            }
        }
        Ok(())
    }

    fn ping(&self) {
        self.client.state.lock().ping(&self.send_buffer, None);
    }
}

impl ClientState {
    /// Passes a message to its subscription, or to the request that it replies to. `None` if nobody
    /// waits for it any more.
    fn deliver(&mut self, sid: &[u8], message: &Message<'_>) -> Option<()> {
        let sid = str::from_utf8(sid).ok()?.parse().ok()?;
        if sid != INBOX_SID {
            return self
                .subscriptions
                .get(&sid)
                .map(|subscription| subscription.sink.deliver(message));
        }
        // The last token of a reply subject is the id of its request.
        let id = message.subject.rsplit('.').next()?.parse().ok()?;
        self.requests
            .remove(&id)?
            .reply
            .send(Ok(message.to_owned_message()))
            .ok()
    }

    /// Fails the request, subscription or next flush that a NATS `-ERR` is about. The protocol
    /// offers only the error's text to find that.
    fn handle_server_error(&mut self, text: &str) {
        let error = || Error::Denied(text.to_owned());
        let mentions = |action: &str, name: &str| text.contains(&format!("{action} \"{name}\""));
        if text.contains("Publish to") {
            let rejected = self
                .requests
                .extract_if(|_, request| mentions("Publish to", &request.subject));
            let rejected = Vec::from_iter(rejected.map(|(_, request)| request.reply));
            if rejected.is_empty() {
                self.publish_error = Some(error());
            }
            return rejected
                .into_iter()
                .for_each(|reply| drop(reply.send(Err(error()))));
        }

        // A new subscription has a ping right behind it, so the first unanswered ping tells which
        // one is meant.
        let pending_sid = self.pongs.front().and_then(|ping| ping.as_ref()?.sid);
        let is_limit = text.starts_with("Maximum Subscriptions") || text == "Invalid Subject";
        let is_named_in_error =
            |subscription: &super::Subscription| mentions("Subscription to", &subscription.filter);
        if let Some(sid) = pending_sid
            && self
                .subscriptions
                .get(&sid)
                .is_some_and(|subscription| is_limit || is_named_in_error(subscription))
            && let Some(pong) = self.pongs.front_mut().and_then(Option::take)
        {
            self.unsubscribe(sid);
            return drop(pong.done.send(Err(error())));
        }

        tracing::warn!(text, "the server reports an error");
        // An error about a queue group does not apply to a plain subscription with the same filter.
        let has_group = text.contains("using queue");
        let rejected = self.subscriptions.iter().filter(|(_, subscription)| {
            is_named_in_error(subscription) && (subscription.group.is_some() || !has_group)
        });
        for (sid, sink) in
            Vec::from_iter(rejected.map(|(sid, subscription)| (*sid, subscription.sink.clone())))
        {
            sink.send_event(Event::Failed(error()));
            self.unsubscribe(sid);
        }
    }
}
