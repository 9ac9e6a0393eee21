//! A leader's requests to free records, and where they wait on a replica.

use std::collections::BTreeMap;

use metadata::TopicId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

/// Requests that a replica frees the records below `limit` that are outside the `needed` offset
/// ranges. The response says whether it will.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FreeRecords {
    pub topic: TopicId,
    pub partition: i32,
    pub leader_epoch: i32,
    pub needed: Vec<(i64, i64)>,
    pub limit: i64,
}

link::request!(FreeRecords, "replicas.free", Conditional, Background => bool);

/// The newest request for each replica, until the background task takes it. The lock is held for a
/// look-up.
#[derive(Debug, Default)]
pub(crate) struct FreeingQueue {
    pub requests: Mutex<BTreeMap<(TopicId, i32), FreeRecords>>,
    pub has_requests: Notify,
}
