//! The member list of a group of RocketMQ consumers, which divide the partitions among themselves:
//! who is there, their filters, and their locks.
//!
//! Members do not talk to the coordinator. The node that a member is connected to renews its
//! membership periodically.
//!
//! Invariants:
//! - a partition has at most one lock, and a change of its holder is stored before it is answered;
//! - after a replay, every member and every lock counts as just renewed. So a new coordinator
//!   expires no lock early;
//! - an observer, which is a consumer of a share group's queues, only appears in descriptions. It
//!   is not stored, and blocks nothing.

mod calls;
mod stored;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

pub use self::calls::{
    Commit, Filter, Filters, Member, MemberListRequest, MemberListResponse, MemberRegistration,
    Queues, RocketMqQueue,
};
pub(crate) use self::stored::MemberListKey;
use self::stored::{Entry, entry_record, entry_tombstone};
use crate::effects::record::CoordinatorRecord;
use crate::error::GroupError;
use crate::limits::{
    MEMBER_FILTER_BYTES_MAX, MEMBER_LIST_FILTER_BYTES_MAX, MEMBER_LIST_LOCKS_MAX,
    MEMBER_LIST_MEMBERS_MAX,
};
use crate::schema::stored::MalformedRecord;
use crate::timers::Timer;

/// How often a node renews the membership of each of its clients.
pub const RENEWAL_PERIOD: Duration = Duration::from_secs(10);

/// A member expires this long after its last renewal. The clients of a dead node need 30 seconds to
/// find another node.
const MEMBER_TTL: Duration = Duration::from_secs(40);

/// A lock expires this long after its last renewal. Clients trust a lock for half of this time.
const LOCK_TTL: Duration = Duration::from_secs(60);

/// How often a member list removes expired members and locks.
pub(crate) const SWEEP_PERIOD: Duration = Duration::from_secs(2);

type Records = Vec<CoordinatorRecord>;

/// How a RocketMQ client belongs to a group.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum MemberRole {
    /// It takes part in dividing the partitions.
    Regular,
    /// It consumes the queues of a share group, and only appears in descriptions.
    Observer,
}

#[derive(Debug, Default)]
pub(crate) struct RocketMqMembers {
    members: BTreeMap<Arc<str>, MemberEntry>,
    locks: BTreeMap<RocketMqQueue, Lock>,
    pub(crate) timer: Timer,
}

#[derive(Debug)]
struct MemberEntry {
    member: Member,
    filters: Filters,
    queues: Queues,
    /// The connection that it has used last. `None` after a replay.
    connection: Option<u64>,
    is_observer: bool,
    expires_at: Duration,
}

#[derive(Debug)]
struct Lock {
    holder: Arc<str>,
    expires_at: Duration,
}

impl RocketMqMembers {
    /// Whether the list has members other than observers.
    pub(crate) fn has_members(&self) -> bool {
        self.members.values().any(|entry| !entry.is_observer)
    }

    /// Whether it only shows observers, and so has no effect on its group.
    pub(crate) fn has_only_observers(&self) -> bool {
        !self.has_members() && self.locks.is_empty()
    }

    pub(crate) fn is_unused(&self) -> bool {
        self.members.is_empty() && self.locks.is_empty()
    }

    pub(crate) fn is_subscribed(&self, topic: &str) -> bool {
        self.regular_members()
            .flat_map(|(_, filters)| filters)
            .any(|(name, _)| **name == *topic)
    }

    /// All members and observers, each with the partitions that it reads.
    pub(crate) fn members_and_observers(
        &self,
    ) -> impl ExactSizeIterator<Item = (&Member, &Queues)> {
        self.members
            .values()
            .map(|entry| (&entry.member, &entry.queues))
    }

    /// The clients with this role, each with its filters.
    pub(crate) fn with_role(&self, role: MemberRole) -> impl Iterator<Item = (&Member, &Filters)> {
        let is_observer = role == MemberRole::Observer;
        let selected = self
            .members
            .values()
            .filter(move |entry| entry.is_observer == is_observer);
        selected.map(|entry| (&entry.member, &entry.filters))
    }

    /// The members that are not observers, each with its filters.
    pub(crate) fn regular_members(&self) -> impl Iterator<Item = (&Member, &Filters)> {
        self.with_role(MemberRole::Regular)
    }

    /// The observers, each with its filters.
    pub(crate) fn observers(&self) -> impl Iterator<Item = (&Member, &Filters)> {
        self.with_role(MemberRole::Observer)
    }

    /// A number that changes with the set of members.
    pub(crate) fn fingerprint(&self) -> u64 {
        let ids: Vec<_> = self
            .regular_members()
            .map(|(member, _)| &member.id)
            .collect();
        BuildHasherDefault::<DefaultHasher>::new().hash_one(ids)
    }

    /// The filters of all members, each once.
    pub(crate) fn filters(&self) -> Filters {
        let all: BTreeSet<_> = self
            .regular_members()
            .flat_map(|(_, filters)| filters)
            .collect();
        all.into_iter().cloned().collect()
    }

    /// Adds a RocketMQ client to the group, or renews its membership. Writes a record if a regular
    /// member is new or has changed. An observer (a consumer of share-group queues) is only listed,
    /// and not stored. Fails if a limit is exceeded.
    pub(crate) fn register(
        &mut self,
        group: &str,
        now: Duration,
        registration: MemberRegistration,
        records: &mut Records,
    ) -> Result<(), GroupError> {
        let MemberRegistration {
            member,
            queues,
            mut filters,
            connection,
            is_renewal,
            is_observer,
        } = registration;
        let existing = self.members.get(&member.id);

        // Ignore a renewal for an old connection that nobody has closed: the member has moved to a
        // newer one.
        if is_renewal
            && existing.is_some_and(|entry| {
                entry
                    .connection
                    .is_some_and(|last_connection| last_connection != connection)
            })
        {
            return Ok(());
        }
        // An observer must not replace a regular member with the same id.
        if is_observer && existing.is_some_and(|entry| !entry.is_observer) {
            return Err(GroupError::InconsistentGroupProtocol);
        }

        let existing = existing.filter(|entry| entry.is_observer == is_observer);
        let role = if is_observer {
            MemberRole::Observer
        } else {
            MemberRole::Regular
        };
        if existing.is_none() && self.with_role(role).count() >= MEMBER_LIST_MEMBERS_MAX {
            return Err(GroupError::GroupMaxSizeReached);
        }

        // Sort, so that another order of the same subscription filters does not count as a change.
        filters.sort_unstable();
        if !is_observer
            && existing.is_none_or(|entry| entry.member != member || entry.filters != filters)
        {
            let others = self
                .regular_members()
                .filter(|(other, _)| other.id != member.id);
            let total_bytes = filters_size(&filters)
                + others
                    .map(|(_, filters)| filters_size(filters))
                    .sum::<usize>();
            if filters_size(&filters) > MEMBER_FILTER_BYTES_MAX
                || total_bytes > MEMBER_LIST_FILTER_BYTES_MAX
            {
                return Err(GroupError::GroupMaxSizeReached);
            }
            records.push(entry_record(
                group,
                &Entry::Member(member.id.clone()),
                &(&member, &filters),
            ));
        }

        let connection = Some(connection);
        let expires_at = now + MEMBER_TTL;
        self.members.insert(
            member.id.clone(),
            MemberEntry {
                member,
                filters,
                queues,
                connection,
                is_observer,
                expires_at,
            },
        );
        Ok(())
    }

    /// Removes a member, unless it has come back on another connection. Its locks stay: it may
    /// still be at work.
    pub(crate) fn leave(&mut self, group: &str, id: &str, connection: u64, records: &mut Records) {
        self.remove_members_where(group, records, |entry| {
            *entry.member.id == *id && entry.connection.is_none_or(|last| last == connection)
        });
    }

    /// Removes the clients that `should_remove` selects. Adds a tombstone for each, except for
    /// observers, which are not stored.
    fn remove_members_where(
        &mut self,
        group: &str,
        records: &mut Records,
        should_remove: impl Fn(&MemberEntry) -> bool,
    ) {
        let removed = self
            .members
            .extract_if(.., |_, entry| should_remove(entry))
            .filter(|(_, entry)| !entry.is_observer);
        records.extend(removed.map(|(id, _)| entry_tombstone(group, &Entry::Member(id))));
    }

    /// Takes or renews a RocketMQ consumer's locks on `queues`, which are partitions. A lock can be
    /// taken if it has expired, or if there is none and the group is below its limit. Returns the
    /// queues among them that `client` now holds.
    pub(crate) fn lock(
        &mut self,
        group: &str,
        now: Duration,
        client: &Arc<str>,
        mut queues: Vec<RocketMqQueue>,
        records: &mut Records,
    ) -> Vec<RocketMqQueue> {
        queues.retain(|queue| {
            let current = self.locks.get(queue);
            let is_holder = current.is_some_and(|lock| lock.holder == *client);
            let is_free = current.map_or(self.locks.len() < MEMBER_LIST_LOCKS_MAX, |lock| {
                lock.expires_at <= now
            });
            if is_holder || is_free {
                // Only a change of the holder is stored, not a renewal.
                records.extend(
                    (!is_holder).then(|| entry_record(group, &Entry::Lock(queue.clone()), client)),
                );
                self.locks.insert(
                    queue.clone(),
                    Lock {
                        holder: client.clone(),
                        expires_at: now + LOCK_TTL,
                    },
                );
            }
            is_holder || is_free
        });
        queues
    }

    /// Releases those of `queues` that `client` has locked, and adds the removals to `records`.
    pub(crate) fn unlock(
        &mut self,
        group: &str,
        client: &str,
        queues: Vec<RocketMqQueue>,
        records: &mut Records,
    ) {
        for queue in queues {
            if self
                .locks
                .get(&queue)
                .is_some_and(|lock| *lock.holder == *client)
            {
                self.locks.remove(&queue);
                records.push(entry_tombstone(group, &Entry::Lock(queue)));
            }
        }
    }

    /// Removes the members and locks that have expired by `now`.
    pub(crate) fn remove_expired(&mut self, group: &str, now: Duration, records: &mut Records) {
        self.remove_members_where(group, records, |entry| entry.expires_at <= now);
        let expired = self.locks.extract_if(.., |_, lock| lock.expires_at <= now);
        records.extend(expired.map(|(queue, _)| entry_tombstone(group, &Entry::Lock(queue))));
    }

    /// Applies a stored member or lock while the shard loads. A missing `value` is a tombstone,
    /// which removes the entry. The expiry times are set when the replay ends.
    pub(crate) fn replay(
        &mut self,
        entry: Entry,
        value: Option<&[u8]>,
    ) -> Result<(), MalformedRecord> {
        let expires_at = Duration::ZERO;
        match (entry, value) {
            (Entry::Member(id), Some(value)) => {
                let (member, filters) = stored::decode_value(value)?;
                let queues = Queues::new();
                self.members.insert(
                    id,
                    MemberEntry {
                        member,
                        filters,
                        queues,
                        connection: None,
                        is_observer: false,
                        expires_at,
                    },
                );
            }
            (Entry::Lock(queue), Some(value)) => {
                self.locks.insert(
                    queue,
                    Lock {
                        holder: stored::decode_value(value)?,
                        expires_at,
                    },
                );
            }
            (Entry::Member(id), None) => drop(self.members.remove(&id)),
            (Entry::Lock(queue), None) => drop(self.locks.remove(&queue)),
        }
        Ok(())
    }

    /// Ends the replay, and counts every member and lock as just renewed.
    pub(crate) fn finish_replay(&mut self, now: Duration) {
        self.members
            .values_mut()
            .for_each(|entry| entry.expires_at = now + MEMBER_TTL);
        self.locks
            .values_mut()
            .for_each(|lock| lock.expires_at = now + LOCK_TTL);
    }
}

fn filters_size(filters: &Filters) -> usize {
    filters
        .iter()
        .map(|(topic, filter)| size_of::<(Arc<str>, Filter)>() + topic.len() + filter.text.len())
        .sum()
}
