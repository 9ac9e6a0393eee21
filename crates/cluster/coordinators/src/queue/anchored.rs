//! Anchored queues: the name of such a queue contains its start offset.
//!
//! So any node can open one without first storing its start. They belong to no group, and never
//! discard a record.

use std::sync::Arc;

use records::Offset;

const PREFIX: &str = "$share\u{1e}";

/// The name of a queue. `id` is random, so that no client can name the queue as its group.
#[must_use]
pub fn queue_name(id: u64, start: i64) -> Arc<str> {
    format!("{PREFIX}{id:016x}/{start}").into()
}

/// Parses the start offset out of the name of an anchored queue, which has the form
/// `{PREFIX}{id}/{start}`. `None` for the name of any other queue.
#[must_use]
pub fn start_offset_of(name: &str) -> Option<Offset> {
    name.strip_prefix(PREFIX)?
        .split_once('/')?
        .1
        .parse()
        .ok()
        .filter(|start| *start >= 0)
        .map(Offset)
}
