//! What one pass over the node's certificates remembers for the next.

use std::sync::Arc;

use crate::error::SetupError;
use crate::revoked::Subjects;

#[derive(Debug, Default)]
pub(super) struct LastPass {
    /// The day of the pass, counted from 1970.
    pub(super) day: Option<i64>,
    /// The revoked keys whose connections it has closed.
    pub(super) revoked: Arc<Subjects>,
    /// Why the folder is not up to date. The next pass tries again, and logs only another reason.
    pub(super) failure: Option<SetupError>,
}
