//! Chooses the node that a client asks for metadata.
//!
//! A client stays with one node, so that it sees its own changes. It moves on if the metadata keeps proving stale, because a node
//! that is cut off from its cluster names the old leaders for ever.

use std::time::Duration;

/// The client moves on after so many stale entries, if they have also taken [`STALE_FOR`].
const STALE_COUNT: u32 = 3;
const STALE_FOR: Duration = Duration::from_secs(1);

/// Longer than [`STALE_COUNT`] requests that time out.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub(super) struct Rotation {
    turns: usize,
    stale_count: u32,
    /// The monotonic time of the first stale entry since the last turn.
    stale_since: Option<Duration>,
}

impl Rotation {
    pub(super) fn note_stale(&mut self, now: Duration) {
        if self.stale_since.take_if(|since| now > *since + FORGOTTEN_AFTER).is_some() {
            self.stale_count = 0;
        }
        let since = *self.stale_since.get_or_insert(now);
        self.stale_count = self.stale_count.saturating_add(1);

        if self.stale_count >= STALE_COUNT && now >= since + STALE_FOR {
            *self = Rotation { turns: self.turns.wrapping_add(1), ..Rotation::default() };
        }
    }

    /// The order in which to try the nodes.
    pub(super) fn order<T>(&self, mut nodes: Vec<T>) -> Vec<T> {
        let first = self.turns.checked_rem(nodes.len()).unwrap_or(0);
        nodes.rotate_left(first);
        nodes
    }
}
