//! The findings about Kafka clients whose requests are too old to be served. They come from the
//! node's list of recently rejected requests.

use std::time::Duration;

use broker::activity::drops::{self, DropEntry};
use broker::refusals::OUTDATED_CLIENT_REASON;

use crate::limits::OUTDATED_SHOWN_MS;

/// Describes the Kafka clients that this node has recently rejected because their API versions are
/// too old.
pub(super) fn describe_outdated_clients() -> Vec<String> {
    let age_max = Duration::from_millis(OUTDATED_SHOWN_MS.unsigned_abs());
    let is_recent = |entry: &&DropEntry| {
        entry.reason == OUTDATED_CLIENT_REASON && entry.last_at.elapsed() <= age_max
    };
    drops::all()
        .iter()
        .filter(is_recent)
        .map(describe_client)
        .collect()
}

/// Describes a Kafka client that was rejected as too old, in one sentence.
fn describe_client(rejection: &DropEntry) -> String {
    // Escaped, because clients choose their id, and people read it in a terminal.
    let client = rejection
        .client_id
        .as_deref()
        .unwrap_or_default()
        .escape_debug();
    // Without the port, because each attempt comes from another one.
    let address = rejection
        .peer
        .map(|peer| format!(" at {}", peer.ip()))
        .unwrap_or_default();
    format!(
        "The Kafka client '{client}'{address} is too old: {}.",
        rejection.detail
    )
}
