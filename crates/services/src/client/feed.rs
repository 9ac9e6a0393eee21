//! The queue between the connection's task and the reader of some subscriptions.
//!
//! The connection never waits for a reader, because the reader may be waiting for a reply. A full queue drops messages
//! and counts them. The reader learns the count at the position of the gap.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use tokio::sync::mpsc;

use super::sink::{Backlog, Event, Sink};
use super::{Subscription, check_name, outcome};
use crate::bus::Bus;
use crate::error::Error;
use crate::limits::ENTRY_BYTES;

/// The reader's end. It ends with its last subscription, and dropping it unsubscribes.
#[derive(Debug)]
pub(crate) struct Feed {
    bus: Bus,
    sids: Vec<u64>,
    pub(super) events: mpsc::UnboundedReceiver<Event>,
    pub(super) backlog: Arc<Backlog>,
}

impl Feed {
    /// Subscribes, and waits until the server has accepted that.
    pub(crate) async fn open(bus: &Bus, filter: &str, group: Option<&str>) -> Result<Feed, Error> {
        let (sender, events) = mpsc::unbounded_channel();
        let backlog = Arc::<Backlog>::default();
        let sink = Arc::new(Sink { events: sender, backlog: backlog.clone() });
        let mut feed = Feed { bus: bus.clone(), sids: Vec::new(), events, backlog };
        feed.subscribe(filter, group, sink).await?;
        Ok(feed)
    }

    /// Adds a subscription that the reader can do without, so a missing permission is no error.
    pub(crate) async fn add_if_allowed(&mut self, filter: &str) -> Result<(), Error> {
        let sink = {
            let state = self.bus.client().state.lock();
            let first = self.sids.iter().find_map(|it| state.subscriptions.get(it));
            first.ok_or(Error::Closed)?.sink.clone()
        };
        match self.subscribe(filter, None, sink).await {
            Err(Error::Denied(reason)) => tracing::debug!(filter, reason, "does not subscribe"),
            other => other?,
        }
        Ok(())
    }

    /// Adds a subscription that delivers to `sink`, and waits until the server has accepted it.
    async fn subscribe(
        &mut self,
        filter: &str,
        group: Option<&str>,
        sink: Arc<Sink>,
    ) -> Result<(), Error> {
        check_name(filter, subjects::is_filter)?;
        group.map_or(Ok(()), |it| check_name(it, subjects::is_subject))?;
        let new = Subscription { filter: filter.to_owned(), group: group.map(str::to_owned), sink };
        let sent = self.bus.client().send(self.bus.timeout, |state, outbox| {
            let sid = state.new_id();
            outbox.put_line(&new.line(sid));
            state.subscriptions.insert(sid, new);
            self.sids.push(sid);
            Ok(state.ping(outbox, Some(sid)))
        });
        outcome(self.bus.timeout, sent.await?).await
    }

    /// The next event. Nothing is lost if the future is dropped.
    pub(crate) async fn next(&mut self) -> Option<Event> {
        if self.events.is_empty()
            && let Some(gap) = self.backlog.take_gap()
        {
            return Some(gap);
        }
        let event = self.events.recv().await?;
        if let Event::Message(message) = &event {
            self.backlog.bytes.fetch_sub(ENTRY_BYTES + message.view().size(), Relaxed);
        }
        Some(event)
    }

    /// Unsubscribes without losing a message that is on its way. The feed ends after those.
    pub(crate) async fn drain(&mut self) {
        let client = self.bus.client();
        let outbox = client.state.lock().outbox.clone();
        if let Some(outbox) = outbox {
            self.sids.iter().for_each(|sid| outbox.put_line(&format!("UNSUB {sid}")));
            let _ = client.round_trip(self.bus.timeout).await;
        }
        self.unsubscribe();
    }

    fn unsubscribe(&mut self) {
        let mut state = self.bus.client().state.lock();
        self.sids.drain(..).for_each(|sid| state.unsubscribe(sid));
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.unsubscribe();
    }
}
