//! What a shard can tell an operator about one session. That of a connected client is up to a second old.

use gateway::PartitionId;

use super::index::{Index, Waiting};
use super::message::mark_of;
use super::session::{Session, Source, Subscription};

/// One session of a shard.
#[derive(Clone, Copy, Debug)]
pub struct SessionView<'a> {
    /// Its client id.
    pub client: &'a str,
    pub(super) session: &'a Session,
    pub(super) index: &'a Index,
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
        (&self.session.peer.principal, self.session.peer.address, self.client)
    }

    /// What waits for each subscription. A message that two of them match counts twice.
    pub fn waiting(self) -> impl Iterator<Item = Waiting> + 'a {
        self.session
            .indexed()
            .flat_map(move |it| self.index.waiting(it, &self.session.progress.cursors))
    }

    /// The offsets of a partition that can have a message which the client has not acknowledged, as far as the shard has scanned.
    pub fn unfinished(
        self,
        partition: PartitionId,
    ) -> impl Iterator<Item = std::ops::Range<i64>> + 'a {
        let cursors = &self.session.progress.cursors;
        let unsent =
            self.session.indexed().flat_map(move |it| self.index.spans(it, cursors, partition));
        let sent = self.sent().filter(move |(of, _)| *of == partition);
        unsent.chain(sent.map(|(_, offset)| offset..offset + 1))
    }

    /// The leader epoch of its offsets in a partition.
    #[must_use]
    pub fn epoch(self, partition: PartitionId) -> Option<i32> {
        self.session
            .progress
            .epochs
            .iter()
            .find(|(of, _)| *of == partition)
            .map(|(_, epoch)| *epoch)
    }

    /// The filters for which messages can wait.
    pub fn filters(self) -> impl Iterator<Item = &'a str> {
        self.session.indexed().map(|it| &*it.filter)
    }

    /// The partition and the offset of each message that was sent and is not acknowledged.
    pub fn sent(self) -> impl Iterator<Item = (PartitionId, i64)> + 'a {
        self.session.progress.sent.iter().filter_map(|it| match it.source {
            Source::Record(partition, offset) | Source::Retained(_, partition, offset) => {
                Some((partition, offset))
            }
            Source::Arrived => None,
        })
    }

    /// All its filters, also those of shared subscriptions.
    pub fn all_filters(self) -> impl Iterator<Item = &'a str> {
        self.session.subscriptions.iter().map(|it| &*it.filter)
    }

    /// The subscription with the highest QoS that matches a name, and where a record with that name is.
    #[must_use]
    pub fn reached(
        self,
        name: &str,
        partition: PartitionId,
        offset: i64,
    ) -> Option<(&'a Subscription, RecordDelivery)> {
        let matching = self
            .session
            .subscriptions
            .iter()
            .filter(|it| it.membership.is_none() && names::matches(&it.filter, name));
        let is_since = |it: &Subscription| mark_of(&it.since, partition) <= Some(offset);
        let subscription = matching.max_by_key(|it| (is_since(it), it.qos))?;
        let reached = if self.sent().any(|it| it == (partition, offset)) {
            RecordDelivery::Sent
        } else if !is_since(subscription) {
            RecordDelivery::TooOld
        } else if !self.session.is_lasting || subscription.qos == 0 {
            RecordDelivery::Untracked
        } else if mark_of(&self.session.progress.cursors, partition) > Some(offset) {
            RecordDelivery::Passed
        } else {
            RecordDelivery::Unsent
        };
        Some((subscription, reached))
    }
}
