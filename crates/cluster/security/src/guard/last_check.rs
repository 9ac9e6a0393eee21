//! What one periodic check of the node's certificates remembers for the next.

use std::sync::Arc;

use crate::error::SetupError;
use crate::revoked::SubjectsByKeyId;

#[derive(Debug, Default)]
pub(super) struct LastCertificateCheck {
    /// The day of the check, counted from 1970.
    pub(super) day: Option<i64>,
    /// The revoked keys whose connections it has closed.
    pub(super) revoked: Arc<SubjectsByKeyId>,
    /// Why the security directory is not up to date. The next check tries again, and logs only
    /// another reason.
    pub(super) failure: Option<SetupError>,
}
