//! The subjects that belong to the broker itself.

use subjects::{ACTOR_NOTICE_PREFIX, CALL_RESULT_PREFIX};

/// Requests to the broker itself begin with this.
pub(crate) const BROKER_API_PREFIX: &str = "$WALSER.";

/// Whether a subject belongs to the broker itself.
pub(crate) fn is_reserved(subject: &str) -> bool {
    [CALL_RESULT_PREFIX, ACTOR_NOTICE_PREFIX, BROKER_API_PREFIX]
        .iter()
        .any(|prefix| subject.starts_with(prefix))
}
