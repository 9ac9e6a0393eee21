//! The connection's end of a feed. It queues events, and counts the messages that a full queue
//! drops.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use subjects::{Message, OwnedMessage};
use tokio::sync::mpsc;

use crate::error::Error;
use crate::limits::{ENTRY_BYTES, UNREAD_BYTES_MAX};

#[derive(Debug)]
pub(crate) enum Event {
    Message(OwnedMessage),
    /// The connection has ended. The subscriptions go on with the next one, unless the bus is
    /// closed.
    Disconnected,
    /// Messages were dropped, or the server has ended a subscription.
    Failed(Error),
}

/// The connection's end.
pub(super) struct Sink {
    pub(super) events: mpsc::UnboundedSender<Event>,
    pub(super) backlog: Arc<Backlog>,
}

#[derive(Debug, Default)]
pub(super) struct Backlog {
    pub(super) bytes: AtomicUsize,
    dropped: AtomicU64,
}

impl Sink {
    /// Queues a message for the subscriber. If the queue is full, drops the message and counts it.
    ///
    /// The next message that fits is preceded by a lag event with that count, so the subscriber
    /// learns where the gap is.
    pub(super) fn deliver(&self, message: &Message<'_>) {
        if self.backlog.bytes.load(Relaxed) >= UNREAD_BYTES_MAX {
            self.backlog.dropped.fetch_add(1, Relaxed);
            return;
        }
        self.backlog
            .take_lag_event()
            .into_iter()
            .for_each(|lag_event| self.send_event(lag_event));
        self.backlog
            .bytes
            .fetch_add(ENTRY_BYTES + message.size(), Relaxed);
        self.send_event(Event::Message(message.to_owned_message()));
    }

    pub(super) fn send_event(&self, event: Event) {
        let _ = self.events.send(event);
    }
}

impl Backlog {
    pub(super) fn take_lag_event(&self) -> Option<Event> {
        let dropped = self.dropped.swap(0, Relaxed);
        (dropped > 0).then_some(Event::Failed(Error::Lagged(dropped)))
    }
}
