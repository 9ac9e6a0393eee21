//! One turn of a stream's consumers, and how it ends for each.

use crate::index::MessageIndex;
use crate::limits::{DENIED_PAUSE_MS, LAGGING_PAUSE_MS, ROUND_BYTES_MAX, ROUND_MESSAGES_MAX};
use crate::output::{Audience, Output, Resources};
use crate::sequence::Sequence;
use crate::time::Now;

/// One turn of a stream's consumers, whose deliveries are sent together.
pub(crate) struct Round<'a> {
    /// No other round of the stream has it.
    pub number: u64,
    pub now: Now,
    pub audience: &'a dyn Audience,
    pub resources: &'a mut dyn Resources,
    pub index: &'a MessageIndex,
    pub outputs: &'a mut Vec<Output>,
    /// The messages that were settled by their delivery.
    pub settled: Vec<Sequence>,
    pub messages: usize,
    pub bytes: usize,
}

impl Round<'_> {
    pub fn is_full(&self) -> bool {
        self.messages >= ROUND_MESSAGES_MAX || self.bytes >= ROUND_BYTES_MAX
    }
}

/// What becomes of a consumer after its turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Served {
    /// It needs another turn at this time, if nothing happens earlier.
    Idle(Option<i64>),
    /// It has more to deliver.
    Unfinished,
    /// It has had no reader for its `inactive_threshold`.
    Inactive,
}

/// Why a consumer delivers no more in its turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stop {
    /// It has no message, or is paused.
    Drained,
    /// It waits for a request, an acknowledgement, tiered storage, or the answer of flow control.
    Blocked,
    /// It goes on at this time.
    Until(i64),
    RoundFull,
}

impl Stop {
    /// A permission or memory is missing. No event tells when that ends.
    pub fn denied(now: Now) -> Stop {
        Stop::Until(now.ms + DENIED_PAUSE_MS)
    }

    /// The readers have too much to read.
    pub fn lagging(now: Now) -> Stop {
        Stop::Until(now.ms + LAGGING_PAUSE_MS)
    }
}
