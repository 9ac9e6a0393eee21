//! The messages that a client has not acknowledged yet, by their packet identifiers.

use std::collections::VecDeque;
use std::sync::Arc;

use futures_util::future::BoxFuture;

use crate::driver::lease::Lease;
use crate::machine::{Message, Progress, SentMessage};

/// The number of packet ids.
const PACKET_ID_COUNT: u64 = u16::MAX as u64;

/// The messages that are not acknowledged, in the order in which they were first sent.
pub(super) struct SendWindow {
    pub(super) in_flight: VecDeque<InFlight>,
    /// How many messages at the end of `in_flight` have not been sent on this connection.
    pub(super) unsent_count: usize,
    /// Counts packet ids, also those that were skipped.
    pub(super) issued_ids: u64,
    /// Reads the first of the unsent messages.
    pub(super) rereading: Option<Reread>,
}

/// The read of a message that an earlier connection has sent.
pub(super) struct Reread {
    pub(super) packet_id: u16,
    pub(super) message: BoxFuture<'static, gateway::Result<Option<Message>>>,
}

/// A message that the client has not acknowledged.
pub(super) struct InFlight {
    pub(super) sent: SentMessage,
    /// The value of [`SendWindow::issued_ids`] when the message got its id, or 0 if it is from an
    /// earlier connection.
    pub(super) sequence: u64,
    /// Set for a message of a shared subscription. Such a message ends with the connection.
    pub(super) lease: Option<Lease>,
    /// The message, while this is a further copy that waits for the send window and was never sent.
    pub(super) unsent_message: Option<Arc<Message>>,
}

impl SendWindow {
    /// Creates the window of unacknowledged messages from a session's stored state. All of `sent`
    /// has to be retransmitted, and new packet ids follow `last_id`.
    pub(super) fn new(sent: Vec<SentMessage>, last_id: u16, is_stale: bool) -> SendWindow {
        // A stale session has lost the changes after its last save. The client may still hold ids
        // from that time, so skip half of the id space. The counter starts one full cycle ahead, so
        // that `next_packet_id` checks for collisions with the stored messages.
        let issued =
            PACKET_ID_COUNT + u64::from(last_id) + if is_stale { PACKET_ID_COUNT / 2 } else { 0 };
        let in_flight: VecDeque<_> = sent
            .into_iter()
            .map(|sent| InFlight {
                sent,
                sequence: 0,
                lease: None,
                unsent_message: None,
            })
            .collect();
        SendWindow {
            unsent_count: in_flight.len(),
            in_flight,
            issued_ids: issued,
            rereading: None,
        }
    }

    /// Copies the messages in flight into the session's `progress`, except those of shared
    /// subscriptions.
    pub(super) fn save_to(&self, progress: &mut Progress) {
        let unshared = self
            .in_flight
            .iter()
            .filter(|in_flight| in_flight.lease.is_none());
        progress.sent = unshared.map(|in_flight| in_flight.sent.clone()).collect();
        progress.last_id = self.last_packet_id();
    }

    /// Gives the messages of shared subscriptions back to the other members.
    pub(super) fn return_leases(&mut self) {
        self.in_flight.retain(|in_flight| in_flight.lease.is_none());
    }

    fn last_packet_id(&self) -> u16 {
        u16::try_from((self.issued_ids - 1) % PACKET_ID_COUNT + 1).unwrap_or(1)
    }

    /// The next packet id that no message in flight has.
    pub(super) fn next_packet_id(&mut self) -> u16 {
        loop {
            self.issued_ids += 1;
            // An id can be in use only if the counter has gone through all ids since the oldest
            // message in flight got its own.
            let may_collide = self
                .in_flight
                .front()
                .is_some_and(|oldest| self.issued_ids - oldest.sequence >= PACKET_ID_COUNT);
            if !may_collide
                || self
                    .in_flight
                    .iter()
                    .all(|in_flight| in_flight.sent.id != self.last_packet_id())
            {
                return self.last_packet_id();
            }
        }
    }

    /// How many of the messages were sent on this connection. That is also the index of the first
    /// unsent one.
    pub(super) fn sent_count(&self) -> usize {
        self.in_flight.len() - self.unsent_count
    }

    /// Removes the message at `index` of `in_flight`, and updates `unsent_count`.
    pub(super) fn remove(&mut self, index: usize) -> Option<InFlight> {
        if index >= self.sent_count() {
            self.unsent_count -= 1;
        }

        let removed = self.in_flight.remove(index);
        if self.in_flight.is_empty() {
            // Frees the capacity, so that an idle connection stays small.
            self.in_flight = VecDeque::new();
        }
        removed
    }
}
