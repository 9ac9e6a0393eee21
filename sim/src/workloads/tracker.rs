//! Gives each message of a workload an id, and checks the delivery guarantees.
//!
//! A confirmed message arrives. One that was never sent, or never committed, does not. A
//! transaction arrives whole or not at all.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use env::clock::sleep;
use parking_lot::Mutex;

use crate::history;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Guarantee {
    AtLeastOnce,
    ExactlyOnce,
    ExactlyOnceInOrder,
}

/// Tracks which messages of a workload were sent, acknowledged and received.
pub(super) struct DeliveryTracker {
    name: &'static str,
    guarantee: Guarantee,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    last_sent_id: u64,
    acknowledged: BTreeSet<u64>,
    received: BTreeSet<u64>,
    uncommitted: BTreeSet<u64>,
    transactions: Vec<Vec<u64>>,
    /// Only later messages count as progress.
    progress_after: u64,
    is_closed: bool,
}

impl DeliveryTracker {
    pub(super) fn new(name: &'static str, guarantee: Guarantee) -> DeliveryTracker {
        DeliveryTracker {
            name,
            guarantee,
            state: Mutex::default(),
        }
    }

    /// The id of the next message, which is also its body. `None` once the workload should stop
    /// producing.
    pub(super) fn next_message_id(&self) -> Option<u64> {
        let mut state = self.state.lock();
        (!state.is_closed).then(|| {
            state.last_sent_id += 1;
            state.last_sent_id
        })
    }

    /// The ids of the next transaction's messages, which must not arrive before
    /// [`DeliveryTracker::record_commit_request`]. `None` once the workload should stop producing.
    pub(super) fn next_transaction(&self, count: usize) -> Option<Vec<u64>> {
        let message_ids: Vec<u64> = (0..count)
            .map(|_| self.next_message_id())
            .collect::<Option<_>>()?;
        self.record_uncommitted(&message_ids);
        self.state.lock().transactions.push(message_ids.clone());
        Some(message_ids)
    }

    /// Records that the client requests a commit of these messages, so they may arrive from now on.
    pub(super) fn record_commit_request(&self, message_ids: &[u64]) {
        self.state
            .lock()
            .uncommitted
            .retain(|message_id| !message_ids.contains(message_id));
    }

    /// Records that these messages are not committed, so they must not arrive. Panics if one has.
    pub(super) fn record_uncommitted(&self, message_ids: &[u64]) {
        let mut state = self.state.lock();
        let has_arrived = message_ids
            .iter()
            .any(|message_id| state.received.contains(message_id));
        assert!(
            !has_arrived,
            "{} has rolled back {message_ids:?} after a delivery",
            self.name
        );
        state.uncommitted.extend(message_ids);
    }

    pub(super) fn record_acknowledged(&self, message_id: u64) {
        history::increment(self.name);
        tracing::debug!("{} confirms {message_id}", self.name);
        self.state.lock().acknowledged.insert(message_id);
    }

    pub(super) fn is_acknowledged(&self, message_id: u64) -> bool {
        self.state.lock().acknowledged.contains(&message_id)
    }

    /// Records that a consumer has received the message with this body, and returns its id. Panics
    /// if the message was never sent or is not committed, or if it is a duplicate or out of order
    /// against the workload's guarantee.
    pub(super) fn record_received(&self, body: &[u8]) -> u64 {
        let name = self.name;
        let mut state = self.state.lock();
        let text = String::from_utf8_lossy(body);
        let message_id = text
            .parse()
            .ok()
            .filter(|message_id| (1..=state.last_sent_id).contains(message_id));
        let Some(message_id) = message_id else {
            panic!("{name} has delivered {text:?}, which nobody has sent")
        };
        tracing::debug!("{name} delivers {message_id}");

        let highest_received = state.received.last().copied().unwrap_or(0);
        let is_new = state.received.insert(message_id);
        assert!(
            !state.uncommitted.contains(&message_id),
            "{name} has delivered {message_id} without a commit"
        );
        assert!(
            is_new || self.guarantee == Guarantee::AtLeastOnce,
            "{name} has delivered {message_id} twice"
        );
        assert!(
            message_id > highest_received || self.guarantee != Guarantee::ExactlyOnceInOrder,
            "{name} has delivered {message_id} after {highest_received}"
        );
        message_id
    }

    pub(super) fn reset_progress(&self) {
        let mut state = self.state.lock();
        state.progress_after = state.last_sent_id;
    }

    /// Checks that a message sent after the last `reset_progress` has been acknowledged, and that
    /// one has been received.
    pub(super) fn check_progress(&self) -> Result<()> {
        let state = self.state.lock();
        let baseline = Some(&state.progress_after);
        ensure!(
            state.acknowledged.last() > baseline,
            "{} confirms nothing",
            self.name
        );
        ensure!(
            state.received.last() > baseline,
            "{} delivers nothing",
            self.name
        );
        Ok(())
    }

    pub(super) fn close(&self) {
        self.state.lock().is_closed = true;
    }

    pub(super) fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }

    pub(super) async fn wait_until_closed(&self) {
        while !self.is_closed() {
            sleep(Duration::from_millis(200)).await;
        }
    }

    pub(super) fn has_delivered_exactly(&self, message_ids: &BTreeSet<u64>) -> bool {
        self.state.lock().received == *message_ids
    }

    pub(super) fn acknowledged_ids(&self) -> BTreeSet<u64> {
        self.state.lock().acknowledged.clone()
    }

    pub(super) fn check_complete(&self) -> Result<()> {
        let state = self.state.lock();
        self.check_delivered(&state, &state.acknowledged, &state.received)
    }

    /// Checks the message ids of a restored copy of the topic. It must have all that were
    /// `acknowledged` before the backup, no uncommitted one, and no partial transaction.
    pub(super) fn check_copy(
        &self,
        acknowledged: &BTreeSet<u64>,
        copied: &BTreeSet<u64>,
    ) -> Result<()> {
        let state = self.state.lock();
        ensure!(
            copied.is_disjoint(&state.uncommitted),
            "the copy of {} has uncommitted messages",
            self.name
        );
        self.check_delivered(&state, acknowledged, copied)
    }

    /// Checks that `received` has each acknowledged message, and each transaction completely or not
    /// at all.
    fn check_delivered(
        &self,
        state: &State,
        acknowledged: &BTreeSet<u64>,
        received: &BTreeSet<u64>,
    ) -> Result<()> {
        let missing = Vec::from_iter(acknowledged.difference(received).take(10));
        ensure!(
            missing.is_empty(),
            "{} lacks the messages {missing:?}",
            self.name
        );
        for message_ids in &state.transactions {
            let arrived_count = message_ids
                .iter()
                .filter(|message_id| received.contains(message_id))
                .count();
            ensure!(
                arrived_count == 0 || arrived_count == message_ids.len(),
                "{} has only a part of {message_ids:?}",
                self.name
            );
        }
        Ok(())
    }
}
