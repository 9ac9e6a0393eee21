//! What both directions know of a message's body and headers.

/// The values of `body_encoding`.
pub(super) const IDENTITY: i32 = 1;

pub(super) const GZIP: i32 = 2;

/// Whether a header belongs to the broker and is no property.
pub(crate) fn is_reserved_header(name: &str) -> bool {
    name.starts_with("rocketmq.") || name.starts_with("walser-")
}
