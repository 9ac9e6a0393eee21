//! Numbers the messages of a workload, and checks the contract's rules of delivery.
//!
//! A confirmed message arrives. One that was never sent, or never committed, does not. A transaction arrives whole or not at all.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use env::clock::sleep;
use parking_lot::Mutex;

use crate::history;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Promise {
    AtLeastOnce,
    Once,
    OnceInOrder,
}

pub(super) struct Ledger {
    name: &'static str,
    promise: Promise,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    sent: u64,
    confirmed: BTreeSet<u64>,
    received: BTreeSet<u64>,
    uncommitted: BTreeSet<u64>,
    transactions: Vec<Vec<u64>>,
    /// Only later messages count as progress.
    progress_after: u64,
    is_closed: bool,
}

impl Ledger {
    pub(super) fn new(name: &'static str, promise: Promise) -> Ledger {
        Ledger { name, promise, state: Mutex::default() }
    }

    /// The number of the next message, which is also its body. `None` once the workload should stop writing.
    pub(super) fn next(&self) -> Option<u64> {
        let mut state = self.state.lock();
        (!state.is_closed).then(|| {
            state.sent += 1;
            state.sent
        })
    }

    /// The messages of the next transaction. They must not arrive before [`Ledger::allow`].
    pub(super) fn next_transaction(&self, count: usize) -> Option<Vec<u64>> {
        let numbers: Vec<u64> = (0..count).map(|_| self.next()).collect::<Option<_>>()?;
        self.forbid(&numbers);
        self.state.lock().transactions.push(numbers.clone());
        Some(numbers)
    }

    /// Notes that the client asks to commit these messages.
    pub(super) fn allow(&self, numbers: &[u64]) {
        self.state.lock().uncommitted.retain(|number| !numbers.contains(number));
    }

    /// Notes that these messages are not committed.
    pub(super) fn forbid(&self, numbers: &[u64]) {
        let mut state = self.state.lock();
        let has_arrived = numbers.iter().any(|number| state.received.contains(number));
        assert!(!has_arrived, "{} has rolled back {numbers:?} after a delivery", self.name);
        state.uncommitted.extend(numbers);
    }

    pub(super) fn confirm(&self, number: u64) {
        history::count(self.name);
        tracing::debug!("{} confirms {number}", self.name);
        self.state.lock().confirmed.insert(number);
    }

    pub(super) fn is_confirmed(&self, number: u64) -> bool {
        self.state.lock().confirmed.contains(&number)
    }

    /// Returns the message's number.
    pub(super) fn receive(&self, body: &[u8]) -> u64 {
        let name = self.name;
        let mut state = self.state.lock();
        let text = String::from_utf8_lossy(body);
        let number = text.parse().ok().filter(|number| (1..=state.sent).contains(number));
        let Some(number) = number else {
            panic!("{name} has delivered {text:?}, which nobody has sent")
        };
        tracing::debug!("{name} delivers {number}");

        let last = state.received.last().copied().unwrap_or(0);
        let is_new = state.received.insert(number);
        assert!(
            !state.uncommitted.contains(&number),
            "{name} has delivered {number} without a commit"
        );
        assert!(
            is_new || self.promise == Promise::AtLeastOnce,
            "{name} has delivered {number} twice"
        );
        assert!(
            number > last || self.promise != Promise::OnceInOrder,
            "{name} has delivered {number} after {last}"
        );
        number
    }

    pub(super) fn forget_progress(&self) {
        let mut state = self.state.lock();
        state.progress_after = state.sent;
    }

    pub(super) fn check_progress(&self) -> Result<()> {
        let state = self.state.lock();
        let before = Some(&state.progress_after);
        ensure!(state.confirmed.last() > before, "{} confirms nothing", self.name);
        ensure!(state.received.last() > before, "{} delivers nothing", self.name);
        Ok(())
    }

    pub(super) fn close(&self) {
        self.state.lock().is_closed = true;
    }

    pub(super) fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }

    pub(super) async fn until_closed(&self) {
        while !self.is_closed() {
            sleep(Duration::from_millis(200)).await;
        }
    }

    pub(super) fn has_delivered_exactly(&self, numbers: &BTreeSet<u64>) -> bool {
        self.state.lock().received == *numbers
    }

    pub(super) fn confirmed(&self) -> BTreeSet<u64> {
        self.state.lock().confirmed.clone()
    }

    pub(super) fn check_complete(&self) -> Result<()> {
        let state = self.state.lock();
        self.check(&state, &state.confirmed, &state.received)
    }

    /// Checks that a copy of the topic is complete, given what was confirmed before it was made.
    pub(super) fn check_copy(
        &self,
        confirmed: &BTreeSet<u64>,
        copied: &BTreeSet<u64>,
    ) -> Result<()> {
        let state = self.state.lock();
        ensure!(
            copied.is_disjoint(&state.uncommitted),
            "the copy of {} has uncommitted messages",
            self.name
        );
        self.check(&state, confirmed, copied)
    }

    fn check(
        &self,
        state: &State,
        confirmed: &BTreeSet<u64>,
        received: &BTreeSet<u64>,
    ) -> Result<()> {
        let missing = Vec::from_iter(confirmed.difference(received).take(10));
        ensure!(missing.is_empty(), "{} lacks the messages {missing:?}", self.name);
        for numbers in &state.transactions {
            let arrived = numbers.iter().filter(|number| received.contains(number)).count();
            ensure!(
                arrived == 0 || arrived == numbers.len(),
                "{} has only a part of {numbers:?}",
                self.name
            );
        }
        Ok(())
    }
}
