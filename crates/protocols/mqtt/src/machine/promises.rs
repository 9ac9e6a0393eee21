//! The space for retained messages that a shard has reserved, and that its scan has not filled yet.
//! It is not stored.

use std::collections::{BTreeMap, VecDeque};

/// How long a node may use an allowance.
pub const ALLOWANCE_MS: i64 = 1_000;
/// How long a reservation waits for its message, whose publisher may have gone.
const RESERVATION_MS: i64 = 60_000;

#[derive(Debug, Default)]
pub(super) struct Reservations {
    /// The bytes for the next message of each MQTT topic, and when that reservation expires.
    by_name: BTreeMap<Box<str>, (usize, i64)>,
    /// The bytes of each allowance, and when the scan has seen all that it was used for. The oldest
    /// comes first.
    allowances: VecDeque<(usize, i64)>,
    bytes: usize,
}

impl Reservations {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Reserves `bytes` for the next retained message of `mqtt_topic`, and `allowance` for any
    /// others.
    pub(super) fn add(&mut self, mqtt_topic: &str, bytes: usize, allowance: usize, now_ms: i64) {
        self.release(mqtt_topic);
        self.by_name
            .insert(mqtt_topic.into(), (bytes, now_ms + RESERVATION_MS));
        if allowance > 0 {
            // A node may use the allowance for `ALLOWANCE_MS`. It stays reserved for twice as long,
            // until the shard has read those messages.
            self.allowances
                .push_back((allowance, now_ms + 2 * ALLOWANCE_MS));
        }
        self.bytes += bytes + allowance;
    }

    /// Removes the reservation for `mqtt_topic`, and returns whether there was one.
    pub(super) fn release(&mut self, mqtt_topic: &str) -> bool {
        let Some((bytes, _)) = self.by_name.remove(mqtt_topic) else {
            return false;
        };
        self.bytes -= bytes;
        true
    }

    pub(super) fn expire(&mut self, now_ms: i64) {
        self.by_name.retain(|_, (_, until_ms)| *until_ms > now_ms);
        self.allowances.retain(|(_, until_ms)| *until_ms > now_ms);
        self.bytes = self
            .by_name
            .values()
            .chain(&self.allowances)
            .map(|(bytes, _)| bytes)
            .sum();
    }
}
