//! The messages that a client has not acknowledged yet, by their packet identifiers.

use std::collections::VecDeque;

use futures_util::future::BoxFuture;

use crate::driver::lease::Lease;
use crate::machine::{Message, Progress, Sent};

/// The number of packet ids.
const IDS: u64 = u16::MAX as u64;

/// The messages that are not acknowledged, in the order in which they were first sent.
pub(super) struct Window {
    pub(super) flights: VecDeque<Flight>,
    /// So many at the end have not been sent on this connection.
    pub(super) unsent: usize,
    /// Counts packet ids, also those that were skipped.
    pub(super) issued: u64,
    /// Looks for the first of the unsent ones, which has this id.
    pub(super) rereading: Option<(u16, BoxFuture<'static, gateway::Result<Option<Message>>>)>,
}

pub(super) struct Flight {
    pub(super) sent: Sent,
    /// The count of its id. 0 if it is from an earlier connection.
    pub(super) number: u64,
    /// For a shared subscription. Such a message ends with the connection.
    pub(super) lease: Option<Lease>,
}

impl Window {
    pub(super) fn new(sent: Vec<Sent>, last_id: u16, is_stale: bool) -> Window {
        // The client may still hold ids that were used after the last save.
        let issued = IDS + u64::from(last_id) + if is_stale { IDS / 2 } else { 0 };
        let flights: VecDeque<_> =
            sent.into_iter().map(|sent| Flight { sent, number: 0, lease: None }).collect();
        Window { unsent: flights.len(), flights, issued, rereading: None }
    }

    pub(super) fn note(&self, progress: &mut Progress) {
        progress.sent =
            self.flights.iter().filter(|it| it.lease.is_none()).map(|it| it.sent.clone()).collect();
        progress.last_id = self.last_id();
    }

    pub(super) fn return_leases(&mut self) {
        self.flights.retain(|it| it.lease.is_none());
    }

    fn last_id(&self) -> u16 {
        u16::try_from((self.issued - 1) % IDS + 1).unwrap_or(1)
    }

    pub(super) fn next_id(&mut self) -> u16 {
        loop {
            self.issued += 1;
            let may_collide = self.flights.front().is_some_and(|it| self.issued - it.number >= IDS);
            if !may_collide || self.flights.iter().all(|it| it.sent.id != self.last_id()) {
                return self.last_id();
            }
        }
    }

    pub(super) fn under_way(&self) -> usize {
        self.flights.len() - self.unsent
    }

    pub(super) fn remove(&mut self, at: usize) -> Option<Flight> {
        self.unsent -= usize::from(at >= self.under_way());
        let flight = self.flights.remove(at);
        if self.flights.is_empty() {
            self.flights = VecDeque::new();
        }
        flight
    }
}
