//! What publishers and subscribers of named messages leave with the cluster: sessions, wills,
//! retained messages and the members of shared subscriptions.
//!
//! A [`SessionShard`] owns those that hash to one partition of `__mqtt_state`. It holds no waiting
//! messages: a session has cursors in ordinary topics. The driver shows the shard every record of
//! those topics, so that it can retain messages and note where each filter has matched.
//!
//! Invariants:
//! - a session has at most one [`SessionHolder`], and only that one changes it;
//! - a session is not handed out while it has a [`SessionTask`], so a will precedes whatever its
//!   client publishes next;
//! - every offset belongs to a leader epoch, so that it can be moved back if the log loses its end;
//! - each record stands for itself, so every prefix of the log can be replayed.
//!
//! `docs/design/mqtt.md` has the reasons, and `docs/format/mqtt-state.md` the records.

mod changes;
mod deletions;
mod index;
mod kept;
mod life;
mod message;
mod owners;
mod promises;
mod request;
mod retained;
mod scopes;
mod session;
mod shard;
mod shares;
#[cfg(test)]
mod tests;
mod view;

pub use self::kept::RetainedMessage;
pub use changes::{Changes, Work};
pub use index::{Backlog, PendingMessages, Prefixes, Retainable, ScanStart, ScannedRecord};
pub use message::{Epochs, Message, PartitionOffsets, Properties, partition_value};
pub use promises::ALLOWANCE_MS;
pub use request::{Claim, Limits, Release, Reply, Request, Resumed, Save, ShardStats, Summary};
pub use retained::{Branch, Page, retained_bytes};
pub use session::{
    Membership, PackedBatch, Peer, PendingRetained, Progress, SentMessage, SessionHolder,
    SessionTask, Source, Subscription, Will,
};
pub use shard::{SessionShard, ShardLoad};
pub use shares::{Generation, LastConnection, MemberLogin};
pub use view::{RecordDelivery, SessionView};
