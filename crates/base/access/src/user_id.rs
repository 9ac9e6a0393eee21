//! The id of a user, and the record of its deletion.

use serde::{Deserialize, Serialize};

/// Tells a user from the earlier and later users with its name. The first one has the default id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct UserId(pub u64);

/// The latest deletion of a user with some name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deletion {
    /// When it happened. Certificates and bearer tokens that are not newer never log in again.
    pub at_ms: i64,
    /// The id of the next user with the name. It is random.
    pub successor: UserId,
    /// Whether that user has been created. Until then, nobody logs in with the name.
    pub has_successor: bool,
}
