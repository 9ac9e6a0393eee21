//! A session as it is stored. The order of fields and variants is part of the format.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use gateway::PartitionId;
use serde::{Deserialize, Serialize};

use super::message::{Epochs, Message, PartitionOffsets};

/// The expiry of a session that never ends by itself.
const NEVER_EXPIRES: u32 = u32::MAX;

/// The connection that has a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionHolder {
    /// Its node.
    pub node: i32,
    /// The epoch of that node's registration.
    pub epoch: i64,
    /// A random number for the connection.
    pub token: u64,
}

/// Who has connected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// Its principal.
    pub principal: Box<str>,
    /// Its address.
    pub address: IpAddr,
    /// The level of its protocol: 3 for MQTT 3.1, 4 for 3.1.1, or 5.
    pub level: u8,
}

/// A filter with its options.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscription {
    /// The filter.
    pub filter: Box<str>,
    /// Set if several sessions share the messages.
    pub membership: Option<Box<Membership>>,
    /// The highest quality of service.
    pub qos: u8,
    /// The No Local option: whether it leaves out the session's own messages.
    pub skips_own: bool,
    /// The Retain As Published option: whether new messages keep their retain flag.
    pub keeps_retain: bool,
    /// The subscription identifier, which its messages carry.
    pub id: Option<u32>,
    /// The offsets at which it began. Earlier records are not for it.
    pub since: PartitionOffsets,
}

/// A session's membership in a shared subscription.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// The group, a slash and the filter.
    pub share: Arc<str>,
    /// A random number, so that leaving late does not end a newer membership.
    pub member: u64,
}

/// A message that is published when a connection ends badly.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Will {
    /// The message.
    pub message: Message,
    /// The client can prevent it by coming back within so many seconds.
    pub delay_seconds: u32,
    /// The message expires so long after it is published.
    pub lifetime_seconds: Option<u32>,
}

/// A batch of QoS 2 messages. It has a producer id of its session, so that appending it again makes
/// no duplicate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackedBatch {
    /// Where it belongs.
    pub partition: PartitionId,
    /// The batch.
    pub batch: Bytes,
    /// The entries of [`Progress::received`] that stand for its messages.
    pub ids: Vec<u16>,
}

/// Where a message that was sent can be found again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Source {
    /// At an offset.
    Record(PartitionId, i64),
    /// As the retained message of a name, or else at an offset.
    Retained(Box<str>, PartitionId, i64),
    /// The client has it. Only its id is still in use.
    Arrived,
}

/// A message that its subscriber has not acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentMessage {
    /// The id of its packet.
    pub id: u16,
    /// 1 or 2.
    pub qos: u8,
    /// Its flag for retained messages.
    pub is_retained: bool,
    /// The numbers of the subscriptions that have selected it.
    pub subscription_ids: Vec<u32>,
    /// Where it is.
    pub source: Source,
}

/// Retained messages that a subscription has not got yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingRetained {
    /// Its filter.
    pub filter: Box<str>,
    /// It has got those up to this name.
    pub after: String,
}

/// How far a session has come.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The first offsets that were not sent.
    pub cursors: PartitionOffsets,
    /// What was sent and is not acknowledged, in order.
    pub sent: Vec<SentMessage>,
    /// The id of the last packet that was sent.
    pub last_id: u16,
    /// See [`PendingRetained`].
    pub pending_retained: Vec<PendingRetained>,
    /// The packet id and a checksum of each QoS 2 message from the client, until the client
    /// releases the id.
    pub received: Vec<(u16, u32)>,
    /// The batches with the newest of those messages, while they may be missing in their topics.
    pub outbox: Vec<PackedBatch>,
    /// How many outboxes the session has had.
    pub outboxes: u64,
    /// The epochs of all offsets of the session. Records and messages carry them separately.
    #[serde(skip)]
    pub epochs: Epochs,
}

/// What the cluster has to do for a session, at least once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionTask {
    /// Append a part of the outbox.
    Append(PackedBatch),
    /// Publish a will, if this peer still may.
    Publish(Box<Will>, Peer),
    /// End a membership.
    Leave(Membership),
    /// Like `Publish`, for a connection that has ended with its node. That connection had begun by
    /// this time.
    PublishOrphaned(Box<Will>, Peer, i64),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Session {
    pub peer: Peer,
    /// The token of its first holder. Producer ids are derived from it.
    pub first_holder_token: u64,
    pub holder: Option<SessionHolder>,
    /// The number of the holder's last save.
    pub last_save_number: u64,
    /// When it last got or lost its holder.
    pub since_ms: i64,
    pub expiry_seconds: u32,
    /// Whether it began with an expiry. The filters of other sessions are not indexed.
    pub is_persistent: bool,
    /// Whether its last holder vanished without storing its progress.
    pub is_stale: bool,
    /// It has ended, and stays only for its tasks.
    pub is_over: bool,
    pub will: Option<Box<Will>>,
    pub subscriptions: Vec<Subscription>,
    pub progress: Progress,
    pub tasks: Vec<SessionTask>,
    /// Whether the log has a separate progress record after the session's record.
    #[serde(skip)]
    pub has_progress_record: bool,
    /// When its last connection began, once that has ended. A replay forgets it, and `since_ms`
    /// stands in.
    #[serde(skip)]
    pub connected_ms: Option<i64>,
}

impl Peer {
    /// The name of its user.
    #[must_use]
    pub fn user(&self) -> &str {
        self.principal
            .strip_prefix("User:")
            .unwrap_or(&self.principal)
    }

    /// The version of its protocol.
    #[must_use]
    pub fn version(&self) -> &'static str {
        match self.level {
            3 => "3.1",
            4 => "3.1.1",
            _ => "5",
        }
    }
}

impl Subscription {
    /// The filter as its client has written it.
    #[must_use]
    pub fn text(&self) -> String {
        self.membership.as_ref().map_or_else(
            || self.filter.to_string(),
            |membership| format!("$share/{}", membership.share),
        )
    }
}

impl Session {
    /// When the session expires, unless its client comes back. `None` if it is connected, is over
    /// already, or never expires.
    pub(super) fn expires_at_ms(&self) -> Option<i64> {
        if self.expiry_seconds == NEVER_EXPIRES {
            None
        } else {
            self.time_after_disconnect(self.expiry_seconds)
        }
    }

    pub(super) fn will_due_ms(&self) -> Option<i64> {
        self.time_after_disconnect(self.will.as_ref()?.delay_seconds)
    }

    pub(super) fn next_timer_ms(&self) -> Option<i64> {
        self.expires_at_ms()
            .into_iter()
            .chain(self.will_due_ms())
            .min()
    }

    /// The subscriptions that can have messages waiting while the client is offline.
    pub(super) fn indexed_subscriptions(&self) -> impl Iterator<Item = &Subscription> {
        self.subscriptions.iter().filter(|subscription| {
            self.is_persistent && subscription.qos > 0 && subscription.membership.is_none()
        })
    }

    /// The time `seconds` after the client disconnected. `None` while it is connected, or once the
    /// session is over.
    fn time_after_disconnect(&self, seconds: u32) -> Option<i64> {
        (self.holder.is_none() && !self.is_over).then(|| self.since_ms + 1_000 * i64::from(seconds))
    }
}
