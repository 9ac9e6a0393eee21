//! The room for retained messages that a shard has promised, and that its scan has not filled yet. It is not stored.

use std::collections::{BTreeMap, VecDeque};

/// How long a node may use an allowance.
pub const ALLOWANCE_MS: i64 = 1_000;
/// How long a promise waits for its message, whose publisher may have gone.
const PROMISE_MS: i64 = 60_000;

#[derive(Debug, Default)]
pub(super) struct Promises {
    /// The bytes for the next message of each name, and when that promise ends.
    by_name: BTreeMap<Box<str>, (usize, i64)>,
    /// The bytes of each allowance, and when the scan has seen all that it was used for. The oldest comes first.
    allowances: VecDeque<(usize, i64)>,
    bytes: usize,
}

impl Promises {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Promises `bytes` to the next message of `name`, and `allowance` to any others.
    pub(super) fn add(&mut self, name: &str, bytes: usize, allowance: usize, now_ms: i64) {
        self.redeem(name);
        self.by_name.insert(name.into(), (bytes, now_ms + PROMISE_MS));
        self.allowances.extend((allowance > 0).then_some((allowance, now_ms + 2 * ALLOWANCE_MS)));
        self.bytes += bytes + allowance;
    }

    /// Ends the promise to `name`, and returns whether there was one.
    pub(super) fn redeem(&mut self, name: &str) -> bool {
        self.by_name.remove(name).map(|(bytes, _)| self.bytes -= bytes).is_some()
    }

    pub(super) fn expire(&mut self, now_ms: i64) {
        self.by_name.retain(|_, (_, until_ms)| *until_ms > now_ms);
        self.allowances.retain(|(_, until_ms)| *until_ms > now_ms);
        self.bytes = self.by_name.values().chain(&self.allowances).map(|(bytes, _)| bytes).sum();
    }
}
