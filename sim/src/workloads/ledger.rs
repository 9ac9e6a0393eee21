//! Numbers the messages of a workload, and checks the rule of every protocol: what is confirmed arrives, and nothing is made up.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::history;

pub(crate) struct Ledger {
    name: &'static str,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    sent: u64,
    confirmed: BTreeSet<u64>,
    received: BTreeSet<u64>,
    /// Only later messages count as progress.
    progress_after: u64,
    is_closed: bool,
}

impl Ledger {
    pub(crate) fn new(name: &'static str) -> Arc<Ledger> {
        Arc::new(Ledger { name, state: Mutex::default() })
    }

    /// The number of the next message, which is also its body. `None` once the workload should stop writing.
    pub(crate) fn next(&self) -> Option<u64> {
        let mut state = self.state.lock();
        (!state.is_closed).then(|| {
            state.sent += 1;
            state.sent
        })
    }

    pub(crate) fn confirm(&self, number: u64) {
        history::count(self.name);
        self.state.lock().confirmed.insert(number);
    }

    /// Returns the message's number if it has arrived for the first time.
    pub(crate) fn receive(&self, body: &[u8]) -> Option<u64> {
        let mut state = self.state.lock();
        let text = String::from_utf8_lossy(body);
        let number = text.parse().ok().filter(|number| (1..=state.sent).contains(number));
        let Some(number) = number else {
            panic!("{} has delivered {text:?}, which nobody has sent", self.name)
        };
        state.received.insert(number).then_some(number)
    }

    /// Whether a new message is confirmed, and one has arrived.
    pub(crate) fn has_progressed(&self) -> bool {
        let state = self.state.lock();
        state.confirmed.last().min(state.received.last()) > Some(&state.progress_after)
    }

    pub(crate) fn forget_progress(&self) {
        let mut state = self.state.lock();
        state.progress_after = state.sent;
    }

    pub(crate) fn close(&self) {
        self.state.lock().is_closed = true;
    }

    pub(crate) fn missing(&self) -> Option<String> {
        let state = self.state.lock();
        let first = Vec::from_iter(state.confirmed.difference(&state.received).take(10));
        (!first.is_empty()).then(|| format!("{} lacks the messages {first:?}", self.name))
    }
}
