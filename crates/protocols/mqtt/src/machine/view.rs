//! What a shard can tell an operator about one session. That of a connected client is up to a
//! second old.

use gateway::PartitionId;

use super::index::{FilterIndex, PendingMessages};
use super::message::partition_value;
use super::session::{Session, Source, Subscription};

/// One session of a shard.
#[derive(Clone, Copy, Debug)]
pub struct SessionView<'a> {
    /// Its client id.
    pub client: &'a str,
    pub(super) session: &'a Session,
    pub(super) index: &'a FilterIndex,
}

/// The delivery state of a record for a session whose filter matches it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordDelivery {
    /// It is older than the subscription.
    TooOld,
    /// The session keeps no progress for it.
    Untracked,
    /// It was not sent yet.
    Unsent,
    /// It was sent, and is not acknowledged.
    Sent,
    /// The cursor has passed it.
    Passed,
}

impl<'a> SessionView<'a> {
    /// Whether a connection holds it.
    #[must_use]
    pub fn is_connected(self) -> bool {
        self.session.holder.is_some()
    }

    /// Its owner's principal and address, and its client id.
    #[must_use]
    pub fn owner(self) -> (&'a str, std::net::IpAddr, &'a str) {
        (
            &self.session.peer.principal,
            self.session.peer.address,
            self.client,
        )
    }

    /// What waits for each subscription. A message that two of them match counts twice.
    pub fn pending_messages(self) -> impl Iterator<Item = PendingMessages> + 'a {
        self.session
            .indexed_subscriptions()
            .flat_map(move |subscription| {
                self.index
                    .pending_messages(subscription, &self.session.progress.cursors)
            })
    }

    /// The offset ranges of a partition that can have a message which the client has not
    /// acknowledged. These are the ranges after its cursor in which its filters have matched, and
    /// the offsets of its messages in flight.
    pub fn unacknowledged_ranges(
        self,
        partition: PartitionId,
    ) -> impl Iterator<Item = std::ops::Range<i64>> + 'a {
        let cursors = &self.session.progress.cursors;
        let unsent = self
            .session
            .indexed_subscriptions()
            .flat_map(move |subscription| self.index.spans(subscription, cursors, partition));
        let sent = self.sent().filter(move |(id, _)| *id == partition);
        unsent.chain(sent.map(|(_, offset)| offset..offset + 1))
    }

    /// The leader epoch of its offsets in a partition.
    #[must_use]
    pub fn epoch(self, partition: PartitionId) -> Option<i32> {
        self.session
            .progress
            .epochs
            .iter()
            .find(|(id, _)| *id == partition)
            .map(|(_, epoch)| *epoch)
    }

    /// The filters for which messages can wait.
    pub fn filters(self) -> impl Iterator<Item = &'a str> {
        self.session
            .indexed_subscriptions()
            .map(|subscription| &*subscription.filter)
    }

    /// The partition and the offset of each message that was sent and is not acknowledged.
    pub fn sent(self) -> impl Iterator<Item = (PartitionId, i64)> + 'a {
        self.session
            .progress
            .sent
            .iter()
            .filter_map(|message| match message.source {
                Source::Record(partition, offset) | Source::Retained(_, partition, offset) => {
                    Some((partition, offset))
                }
                Source::Arrived => None,
            })
    }

    /// All its filters, also those of shared subscriptions.
    pub fn all_filters(self) -> impl Iterator<Item = &'a str> {
        self.session
            .subscriptions
            .iter()
            .map(|subscription| &*subscription.filter)
    }

    /// Finds the unshared subscription with the highest QoS that matches the MQTT topic
    /// `mqtt_topic`, and the delivery state of the record at `offset` for it. Subscriptions that
    /// began before the record come first.
    #[must_use]
    pub fn delivery_state(
        self,
        mqtt_topic: &str,
        partition: PartitionId,
        offset: i64,
    ) -> Option<(&'a Subscription, RecordDelivery)> {
        let matching = self.session.subscriptions.iter().filter(|subscription| {
            subscription.membership.is_none() && names::matches(&subscription.filter, mqtt_topic)
        });
        let began_before_record = |subscription: &Subscription| {
            partition_value(&subscription.since, partition) <= Some(offset)
        };
        let subscription = matching
            .max_by_key(|subscription| (began_before_record(subscription), subscription.qos))?;
        let delivery = if self.sent().any(|position| position == (partition, offset)) {
            RecordDelivery::Sent
        } else if !began_before_record(subscription) {
            RecordDelivery::TooOld
        } else if !self.session.is_persistent || subscription.qos == 0 {
            RecordDelivery::Untracked
        } else if partition_value(&self.session.progress.cursors, partition) > Some(offset) {
            RecordDelivery::Passed
        } else {
            RecordDelivery::Unsent
        };
        Some((subscription, delivery))
    }
}
