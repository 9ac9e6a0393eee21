//! The numbers of messages.

/// The number of a message in its stream. The first is 1, so it is the offset plus one.
pub type Sequence = u64;
