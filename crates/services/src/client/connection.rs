//! The client's task: runs one connection after another, and passes each message to its subscription or request.

use std::sync::Arc;

use env::Env;
use subjects::Message;
use subjects::codec::{Fault, Op};
use tokio::task::JoinHandle;

use super::dial::{Dialer, OpenedStream};
use super::sink::Event;
use super::{Client, INBOX_SID, State};
use crate::error::Error;
use crate::limits::RECEIVED_BYTES_MAX;
use crate::wire::{self, Outbox, Side};

struct Connection<'a> {
    client: &'a Client,
    dialer: &'a Dialer,
    outbox: Arc<Outbox>,
}

impl Client {
    /// Connects, and starts the task. The first connection is not retried, so that a wrong address shows at once.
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
        while let Some(outbox) = self.attach(opened.payload_max) {
            let connection = Connection { client: &self, dialer: &dialer, outbox };
            let end =
                wire::run(opened.stream, opened.unread, &connection.outbox, &connection).await;
            let closed = self.changed.notified();
            if self.detach() {
                return;
            }

            tracing::warn!(reason = %end, "lost the connection, and reconnects");
            opened = tokio::select! {
                opened = dialer.dial_again() => opened,
                () = closed => return,
            };
        }
    }

    /// Begins a connection with all subscriptions. `None` if the client is closed.
    fn attach(&self, payload_max: usize) -> Option<Arc<Outbox>> {
        let mut state = Some(self.state.lock()).filter(|it| !it.is_closed)?;
        let outbox = Arc::new(Outbox::default());
        outbox.put_line(&format!("SUB {}* {INBOX_SID}", self.inbox));
        state.subscriptions.iter().for_each(|(sid, it)| outbox.put_line(&it.line(*sid)));
        state.outbox = Some(outbox.clone());
        state.payload_max = payload_max;
        self.changed.notify_waiters();
        Some(outbox)
    }

    /// Fails all that waits for the connection. Returns whether the client is closed.
    fn detach(&self) -> bool {
        let mut state = self.state.lock();
        state.outbox = None;
        state.requests.clear();
        state.pongs.clear();
        state.subscriptions.values().for_each(|it| it.sink.tell(Event::Disconnected));
        state.is_closed
    }
}

impl Side for Connection<'_> {
    const PAYLOAD_BYTES_MAX: usize = RECEIVED_BYTES_MAX;

    fn receive(&self, op: Op<'_>) -> Result<(), Fault> {
        let mut state = self.client.state.lock();
        match op {
            Op::Deliver(sid, message) => drop(state.deliver(sid, &message)),
            Op::Ping => self.outbox.put_line("PONG"),
            Op::Pong => {
                if let Some(pong) = state.pongs.pop_front().flatten() {
                    let _ = pong.done.send(Ok(()));
                }
            }
            Op::Info(json) => self.dialer.discover(json),
            Op::Error(text) => state.refuse(text),
            Op::Ok => {}
            Op::Publish(_) | Op::Subscribe { .. } | Op::Unsubscribe(..) | Op::Connect(_) => {
                return Err(Fault::Unknown);
            }
        }
        Ok(())
    }

    fn ping(&self) {
        self.client.state.lock().ping(&self.outbox, None);
    }
}

impl State {
    /// Passes a message to its subscription, or to the request that it answers. `None` if nobody waits for it any more.
    fn deliver(&mut self, sid: &[u8], message: &Message<'_>) -> Option<()> {
        let sid = str::from_utf8(sid).ok()?.parse().ok()?;
        if sid != INBOX_SID {
            return self.subscriptions.get(&sid).map(|it| it.sink.deliver(message));
        }
        let id = message.subject.rsplit('.').next()?.parse().ok()?;
        self.requests.remove(&id)?.reply.send(Ok(message.owned())).ok()
    }

    /// Fails the request, subscription or next flush that an `-ERR` is about. The protocol offers only the error's text to find that.
    fn refuse(&mut self, text: &str) {
        let error = || Error::Denied(text.to_owned());
        let names = |what: &str, name: &str| text.contains(&format!("{what} \"{name}\""));
        if text.contains("Publish to") {
            let refused = self.requests.extract_if(|_, it| names("Publish to", &it.subject));
            let refused = Vec::from_iter(refused.map(|it| it.1.reply));
            if refused.is_empty() {
                self.refusal = Some(error());
            }
            return refused.into_iter().for_each(|it| drop(it.send(Err(error()))));
        }

        // A new subscription has a ping right behind it, so the first unanswered ping tells which one is meant.
        let newest = self.pongs.front().and_then(|it| it.as_ref()?.sid);
        let is_limit = text.starts_with("Maximum Subscriptions") || text == "Invalid Subject";
        let is_meant = |it: &super::Subscription| names("Subscription to", &it.filter);
        if let Some(sid) = newest
            && self.subscriptions.get(&sid).is_some_and(|it| is_limit || is_meant(it))
            && let Some(pong) = self.pongs.front_mut().and_then(Option::take)
        {
            self.unsubscribe(sid);
            return drop(pong.done.send(Err(error())));
        }

        tracing::warn!(text, "the server reports an error");
        let has_group = text.contains("using queue");
        let refused = self
            .subscriptions
            .iter()
            .filter(|(_, it)| is_meant(it) && it.group.is_some() >= has_group);
        for (sid, sink) in Vec::from_iter(refused.map(|(sid, it)| (*sid, it.sink.clone()))) {
            sink.tell(Event::Failed(error()));
            self.unsubscribe(sid);
        }
    }
}
