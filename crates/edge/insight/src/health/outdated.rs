//! The findings about Kafka clients whose requests are too old to be served. They come from the node's last refusals.

use std::time::Duration;

use broker::activity::drops::{self, Entry};
use broker::refusals::OUTDATED;

use crate::limits::OUTDATED_SHOWN_MS;

/// Summarizes this node's recent refusals of outdated clients.
pub(super) fn summaries() -> Vec<String> {
    let age_max = Duration::from_millis(OUTDATED_SHOWN_MS.unsigned_abs());
    let is_recent = |entry: &&Entry| entry.reason == OUTDATED && entry.at.elapsed() <= age_max;
    drops::all().iter().filter(is_recent).map(summary).collect()
}

fn summary(refusal: &Entry) -> String {
    // Clients choose their id, and people read it in a terminal.
    let client = refusal.client.as_deref().unwrap_or_default().escape_debug();
    // Each attempt comes from another port.
    let place = refusal.peer.map(|peer| format!(" at {}", peer.ip())).unwrap_or_default();
    format!("The Kafka client '{client}'{place} is too old: {}.", refusal.detail)
}
