//! The member list of a group whose members divide the partitions among themselves: who is there, their filters, and their locks.
//!
//! Members do not talk to the coordinator. The node that a member is connected to renews its membership periodically.
//!
//! Invariants:
//! - a partition has at most one lock, and a change of its holder is stored before it is answered;
//! - after a replay, every member and every lock counts as just renewed. So a new coordinator expires no lock early;
//! - a guest, which is a consumer of a share group's queues, only appears in descriptions. It is not stored, and blocks nothing.

mod calls;
mod stored;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

pub use self::calls::{Answer, Attendance, Call, Commit, Filter, Filters, Member, Queue, Queues};
pub(crate) use self::stored::MemberListKey;
use self::stored::{Entry, put, remove};
use crate::effects::record::CoordinatorRecord;
use crate::error::GroupError;
use crate::limits::{
    MEMBER_FILTER_BYTES_MAX, MEMBER_LIST_FILTER_BYTES_MAX, MEMBER_LIST_LOCKS_MAX,
    MEMBER_LIST_MEMBERS_MAX,
};
use crate::schema::cursor::Malformed;
use crate::timers::Timer;

/// How often a node renews the membership of each of its clients.
pub const RENEWAL_PERIOD: Duration = Duration::from_secs(10);

/// A member expires this long after its last renewal. The clients of a dead node need 30 seconds to find another node.
const MEMBER_TIME: Duration = Duration::from_secs(40);

/// A lock expires this long after its last renewal. Clients trust a lock for half of this time.
const LOCK_TIME: Duration = Duration::from_secs(60);

/// How often a member list removes expired members and locks.
pub(crate) const SWEEP_PERIOD: Duration = Duration::from_secs(2);

type Records = Vec<CoordinatorRecord>;

#[derive(Debug, Default)]
pub(crate) struct GroupMembers {
    members: BTreeMap<Arc<str>, MemberEntry>,
    locks: BTreeMap<Queue, Lock>,
    pub(crate) timer: Timer,
}

#[derive(Debug)]
struct MemberEntry {
    member: Member,
    filters: Filters,
    queues: Queues,
    /// The connection that it has used last. `None` after a replay.
    connection: Option<u64>,
    is_guest: bool,
    until: Duration,
}

#[derive(Debug)]
struct Lock {
    holder: Arc<str>,
    until: Duration,
}

impl GroupMembers {
    /// Whether the list has members other than guests.
    pub(crate) fn has_members(&self) -> bool {
        self.members.values().any(|it| !it.is_guest)
    }

    /// Whether it only shows guests, and so has no effect on its group.
    pub(crate) fn has_only_guests(&self) -> bool {
        !self.has_members() && self.locks.is_empty()
    }

    pub(crate) fn is_unused(&self) -> bool {
        self.members.is_empty() && self.locks.is_empty()
    }

    pub(crate) fn is_subscribed(&self, topic: &str) -> bool {
        self.regular_members().flat_map(|(_, filters)| filters).any(|(name, _)| **name == *topic)
    }

    /// All members and guests, each with the partitions that it reads.
    pub(crate) fn present(&self) -> impl ExactSizeIterator<Item = (&Member, &Queues)> {
        self.members.values().map(|it| (&it.member, &it.queues))
    }

    /// The guests if `are_guests`, otherwise the regular members, each with its filters.
    pub(crate) fn of_kind(&self, are_guests: bool) -> impl Iterator<Item = (&Member, &Filters)> {
        let selected = self.members.values().filter(move |it| it.is_guest == are_guests);
        selected.map(|it| (&it.member, &it.filters))
    }

    /// The members that are not guests, each with its filters.
    pub(crate) fn regular_members(&self) -> impl Iterator<Item = (&Member, &Filters)> {
        let are_guests = false;
        self.of_kind(are_guests)
    }

    /// The guests, each with its filters.
    pub(crate) fn guests(&self) -> impl Iterator<Item = (&Member, &Filters)> {
        let are_guests = true;
        self.of_kind(are_guests)
    }

    /// A number that changes with the set of members.
    pub(crate) fn fingerprint(&self) -> u64 {
        let ids: Vec<_> = self.regular_members().map(|(member, _)| &member.id).collect();
        BuildHasherDefault::<DefaultHasher>::new().hash_one(ids)
    }

    /// The filters of all members, each once.
    pub(crate) fn filters(&self) -> Filters {
        let all: BTreeSet<_> = self.regular_members().flat_map(|(_, filters)| filters).collect();
        all.into_iter().cloned().collect()
    }

    /// Adds a member or guest, or renews it. Writes a record if a member is new or has changed.
    pub(crate) fn attend(
        &mut self,
        group: &str,
        now: Duration,
        attendance: Attendance,
        records: &mut Records,
    ) -> Result<(), GroupError> {
        let Attendance { member, queues, mut filters, connection, is_renewal, is_guest } =
            attendance;
        let existing = self.members.get(&member.id);

        // Ignore a renewal for an old connection that nobody has closed: the member has moved to a newer one.
        if is_renewal
            && existing.is_some_and(|it| it.connection.is_some_and(|last| last != connection))
        {
            return Ok(());
        }
        if is_guest && existing.is_some_and(|it| !it.is_guest) {
            return Err(GroupError::InconsistentGroupProtocol);
        }

        let existing = existing.filter(|it| it.is_guest == is_guest);
        if existing.is_none() && self.of_kind(is_guest).count() >= MEMBER_LIST_MEMBERS_MAX {
            return Err(GroupError::GroupMaxSizeReached);
        }

        filters.sort_unstable();
        if !is_guest && existing.is_none_or(|it| it.member != member || it.filters != filters) {
            let others = self.regular_members().filter(|(other, _)| other.id != member.id);
            let total_bytes =
                bytes_of(&filters) + others.map(|(_, filters)| bytes_of(filters)).sum::<usize>();
            if bytes_of(&filters) > MEMBER_FILTER_BYTES_MAX
                || total_bytes > MEMBER_LIST_FILTER_BYTES_MAX
            {
                return Err(GroupError::GroupMaxSizeReached);
            }
            records.push(put(group, &Entry::Member(member.id.clone()), &(&member, &filters)));
        }

        let connection = Some(connection);
        let until = now + MEMBER_TIME;
        self.members.insert(
            member.id.clone(),
            MemberEntry { member, filters, queues, connection, is_guest, until },
        );
        Ok(())
    }

    /// Removes a member, unless it has come back on another connection. Its locks stay: it may still be at work.
    pub(crate) fn leave(&mut self, group: &str, id: &str, connection: u64, records: &mut Records) {
        self.drop_members(group, records, |it| {
            *it.member.id == *id && it.connection.is_none_or(|last| last == connection)
        });
    }

    fn drop_members(
        &mut self,
        group: &str,
        records: &mut Records,
        is_gone: impl Fn(&MemberEntry) -> bool,
    ) {
        let gone =
            self.members.extract_if(.., |_, it| is_gone(it)).filter(|(_, entry)| !entry.is_guest);
        records.extend(gone.map(|(id, _)| remove(group, &Entry::Member(id))));
    }

    /// Takes or renews locks on `queues` for `client`. Returns the queues among them that the client now holds.
    pub(crate) fn lock(
        &mut self,
        group: &str,
        now: Duration,
        client: &Arc<str>,
        mut queues: Vec<Queue>,
        records: &mut Records,
    ) -> Vec<Queue> {
        queues.retain(|queue| {
            let current = self.locks.get(queue);
            let is_own = current.is_some_and(|it| it.holder == *client);
            let is_free =
                current.map_or(self.locks.len() < MEMBER_LIST_LOCKS_MAX, |it| it.until <= now);
            if is_own || is_free {
                records.extend((!is_own).then(|| put(group, &Entry::Lock(queue.clone()), client)));
                self.locks
                    .insert(queue.clone(), Lock { holder: client.clone(), until: now + LOCK_TIME });
            }
            is_own || is_free
        });
        queues
    }

    /// Releases those of `queues` that `client` has locked, and adds the removals to `records`.
    pub(crate) fn unlock(
        &mut self,
        group: &str,
        client: &str,
        queues: Vec<Queue>,
        records: &mut Records,
    ) {
        for queue in queues {
            if self.locks.get(&queue).is_some_and(|it| *it.holder == *client) {
                self.locks.remove(&queue);
                records.push(remove(group, &Entry::Lock(queue)));
            }
        }
    }

    /// Removes the members and locks that have expired by `now`.
    pub(crate) fn sweep(&mut self, group: &str, now: Duration, records: &mut Records) {
        self.drop_members(group, records, |it| it.until <= now);
        let ended = self.locks.extract_if(.., |_, it| it.until <= now);
        records.extend(ended.map(|(queue, _)| remove(group, &Entry::Lock(queue))));
    }

    /// Applies a stored member or lock while the shard loads. A missing `value` is a tombstone, which removes the entry.
    pub(crate) fn replay(&mut self, entry: Entry, value: Option<&[u8]>) -> Result<(), Malformed> {
        let until = Duration::ZERO;
        match (entry, value) {
            (Entry::Member(id), Some(value)) => {
                let (member, filters) = stored::value(value)?;
                let queues = Queues::new();
                self.members.insert(
                    id,
                    MemberEntry {
                        member,
                        filters,
                        queues,
                        connection: None,
                        is_guest: false,
                        until,
                    },
                );
            }
            (Entry::Lock(queue), Some(value)) => {
                self.locks.insert(queue, Lock { holder: stored::value(value)?, until });
            }
            (Entry::Member(id), None) => drop(self.members.remove(&id)),
            (Entry::Lock(queue), None) => drop(self.locks.remove(&queue)),
        }
        Ok(())
    }

    /// Ends the replay, and counts every member and lock as just renewed.
    pub(crate) fn begin(&mut self, now: Duration) {
        self.members.values_mut().for_each(|it| it.until = now + MEMBER_TIME);
        self.locks.values_mut().for_each(|it| it.until = now + LOCK_TIME);
    }
}

fn bytes_of(filters: &Filters) -> usize {
    filters
        .iter()
        .map(|(topic, filter)| size_of::<(Arc<str>, Filter)>() + topic.len() + filter.text.len())
        .sum()
}
