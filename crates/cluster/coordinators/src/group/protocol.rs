//! A protocol that a member of a classic group offers.

use std::sync::Arc;

/// A protocol (assignor) that a member offers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Protocol {
    /// Its name.
    pub name: Arc<str>,
    /// The member's metadata for the leader. Opaque here, except for the topics of protocol type
    /// `consumer`.
    pub metadata: Arc<[u8]>,
}
