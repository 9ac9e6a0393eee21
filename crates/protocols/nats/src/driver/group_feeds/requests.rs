//! What the leader of a partition of stored events requests from the nodes of the members.

use std::collections::BTreeMap;
use std::sync::Arc;

use gateway::{PartitionId, Result, StoredRecord, link};
use serde::{Deserialize, Serialize};

use crate::driver::group_progress::{PartitionProgress, SubjectKey};

/// Events for the members at one node, in the order of the log.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct OfferEvents {
    pub partition: PartitionId,
    pub epoch: i32,
    pub events: Vec<OfferedEvent>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct OfferedEvent {
    pub record: StoredRecord,
    pub subject: SubjectKey,
    pub recipients: Vec<Recipient>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Recipient {
    pub group: Arc<str>,
    /// The id of the member's subscription.
    pub member: u64,
}

/// The first offset that each member has refused. It has refused all later ones too.
pub(super) type Refusals = BTreeMap<u64, i64>;

link::request!(OfferEvents, "events.offer", Conditional, Data => Result<Refusals>);

/// A leader's request for a node's copy of the progress of the groups that it starts.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct CollectProgress {
    pub groups: Vec<Arc<str>>,
    pub partition: PartitionId,
    pub epoch: i32,
}

link::request!(CollectProgress, "events.progress", Read, Data => Result<Vec<PartitionProgress>>);

impl OfferEvents {
    pub(super) fn refuse_all(&self) -> Refusals {
        let recipients = self.events.iter().flat_map(|event| &event.recipients);
        recipients.map(|recipient| (recipient.member, 0)).collect()
    }
}
