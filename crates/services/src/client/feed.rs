//! The queue between the connection's task and the reader of some subscriptions.
//!
//! The connection never waits for a reader, because the reader may be waiting for a reply. A full
//! queue drops messages and counts them. The reader learns the count at the position of the gap.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use tokio::sync::mpsc;

use super::sink::{Backlog, Event, Sink};
use super::{Subscription, await_response, check_name};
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
    /// Subscribes to `filter`, waits until the server has accepted that, and returns the queue of
    /// its messages.
    pub(crate) async fn open(bus: &Bus, filter: &str, group: Option<&str>) -> Result<Feed, Error> {
        let (sender, events) = mpsc::unbounded_channel();
        let backlog = Arc::<Backlog>::default();
        let sink = Arc::new(Sink {
            events: sender,
            backlog: backlog.clone(),
        });
        let mut feed = Feed {
            bus: bus.clone(),
            sids: Vec::new(),
            events,
            backlog,
        };
        feed.subscribe(filter, group, sink).await?;
        Ok(feed)
    }

    /// Adds a further NATS subscription to `filter`, which delivers to the same queue as the
    /// existing ones. It is optional: if the server denies it, that is only logged.
    pub(crate) async fn add_if_allowed(&mut self, filter: &str) -> Result<(), Error> {
        let sink = {
            let state = self.bus.client().state.lock();
            let first = self
                .sids
                .iter()
                .find_map(|sid| state.subscriptions.get(sid));
            first.ok_or(Error::Closed)?.sink.clone()
        };
        match self.subscribe(filter, None, sink).await {
            Err(Error::Denied(reason)) => tracing::debug!(filter, reason, "does not subscribe"),
            other => other?,
        }
        Ok(())
    }

    /// Adds a NATS subscription that delivers to `sink`, and waits until the server has accepted
    /// it. The server confirms nothing, so a ping follows the `SUB`.
    async fn subscribe(
        &mut self,
        filter: &str,
        group: Option<&str>,
        sink: Arc<Sink>,
    ) -> Result<(), Error> {
        check_name(filter, subjects::is_valid_filter)?;
        group.map_or(Ok(()), |group| {
            check_name(group, subjects::is_valid_subject)
        })?;
        let subscription = Subscription {
            filter: filter.to_owned(),
            group: group.map(str::to_owned),
            sink,
        };
        let sent = self
            .bus
            .client()
            .write_when_ready(self.bus.timeout, |state, send_buffer| {
                let sid = state.new_id();
                send_buffer.put_line(&subscription.sub_command(sid));
                state.subscriptions.insert(sid, subscription);
                self.sids.push(sid);
                Ok(state.ping(send_buffer, Some(sid)))
            });
        await_response(self.bus.timeout, sent.await?).await
    }

    /// Returns the next message or event of these subscriptions, or `None` after the last of them
    /// has ended. Cancel safe.
    ///
    /// If messages were dropped because the queue was full, an event reports that after the queued
    /// messages.
    pub(crate) async fn next(&mut self) -> Option<Event> {
        if self.events.is_empty()
            && let Some(lag_event) = self.backlog.take_lag_event()
        {
            return Some(lag_event);
        }
        let event = self.events.recv().await?;
        if let Event::Message(message) = &event {
            // This frees the bytes that were counted against the queue's limit on delivery.
            self.backlog
                .bytes
                .fetch_sub(ENTRY_BYTES + message.view().size(), Relaxed);
        }
        Some(event)
    }

    /// Unsubscribes without losing a message that is on its way: a round trip to the server follows
    /// the `UNSUB`s. The queue ends after those messages.
    pub(crate) async fn drain(&mut self) {
        let client = self.bus.client();
        let send_buffer = client.state.lock().send_buffer.clone();
        if let Some(send_buffer) = send_buffer {
            self.sids
                .iter()
                .for_each(|sid| send_buffer.put_line(&format!("UNSUB {sid}")));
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
