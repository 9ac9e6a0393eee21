//! The members of shared subscriptions. The messages are in queues, which the generation names.
//!
//! A shared subscription ends with its last member. One that begins again has another generation,
//! and so gets no old messages.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Range;
use std::sync::Arc;

use gateway::PartitionId;
use serde::{Deserialize, Serialize};

use super::changes::{Changes, MEMBER, RETIRED, SHARE, Work, decode, decode_with_trailer};
use super::message::{PartitionOffsets, partition_value};
use super::session::Membership;

/// The most shared subscriptions of a shard. Each one reads its partitions whole.
const SHARES_MAX: usize = 1_024;
/// The most shared subscriptions that one principal may have created, so that it cannot shut others
/// out.
const SHARES_PER_PRINCIPAL_MAX: usize = 128;
/// The most members of a shared subscription. Each change writes them all.
const MEMBERS_MAX: usize = 10_000;

/// One incarnation of a shared subscription, from its first member to its last.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Generation {
    /// The random number of its first member.
    pub id: u64,
    /// Where its queue begins in each partition. A start changes only if the log loses it, which
    /// makes another queue.
    pub starts: PartitionOffsets,
}

/// The user of a member, on a broker with authentication.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberLogin {
    /// `User:NAME`.
    pub principal: Box<str>,
    /// `None` if the member has not connected since a release that did not store this.
    pub connection: Option<LastConnection>,
}

/// What ACLs need to know of a member's last connection, beyond its principal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastConnection {
    /// The client's address.
    pub address: IpAddr,
    /// Its client id.
    pub client: Box<str>,
}

#[derive(Debug, Serialize, Deserialize)]
struct SharedSubscription {
    generation: Generation,
    founder: Option<Box<str>>,
    members: BTreeSet<u64>,
    /// The members of each principal, in the trailer. It lacks those that have joined under an
    /// earlier release, or without authentication.
    #[serde(skip)]
    users: BTreeMap<Box<str>, BTreeSet<u64>>,
}

impl SharedSubscription {
    /// Whether another member of `principal` fits the total and the per-user limit. A member
    /// without authentication has no per-user limit.
    fn can_add_member(&self, principal: Option<&str>) -> bool {
        let members_of_user = || {
            principal
                .and_then(|principal| self.users.get(principal))
                .map_or(0, BTreeSet::len)
        };
        broker::access::share::fits_user_limit(
            (self.members.len(), MEMBERS_MAX),
            1,
            members_of_user,
        )
    }

    fn store(&self, name: &str, changes: &mut Changes) {
        changes.put(SHARE, name, &(self, &self.users));
    }
}

#[derive(Debug, Default)]
pub(super) struct SharedSubscriptions {
    by_name: BTreeMap<Arc<str>, SharedSubscription>,
    /// Generations whose queues may still exist.
    retired: BTreeMap<u64, PartitionOffsets>,
    /// By member. Each is a record of its own, because every change rewrites a share's record.
    connections: BTreeMap<u64, LastConnection>,
}

type ScannedOffsets = BTreeMap<PartitionId, Range<i64>>;

impl SharedSubscriptions {
    pub(super) fn count(&self) -> usize {
        self.by_name.len()
    }

    pub(super) fn replay(&mut self, name: &str, value: Option<&[u8]>) {
        self.by_name.remove(name);
        self.by_name.extend(
            value
                .and_then(decode_with_trailer)
                .map(|(share, users)| (name.into(), SharedSubscription { users, ..share })),
        );
    }

    pub(super) fn replay_retired(&mut self, name: &str, value: Option<&[u8]>) {
        if let Ok(id) = name.parse() {
            self.retired.remove(&id);
            self.retired
                .extend(value.and_then(decode).map(|starts| (id, starts)));
        }
    }

    pub(super) fn replay_member(&mut self, name: &str, value: Option<&[u8]>) {
        if let Ok(member) = name.parse() {
            self.connections.remove(&member);
            self.connections.extend(
                value
                    .and_then(decode)
                    .map(|connection| (member, connection)),
            );
        }
    }

    pub(super) fn pending_deletions(&self) -> impl Iterator<Item = Work> {
        self.retired
            .iter()
            .map(|(id, starts)| Work::DeleteShareQueues(*id, starts.clone()))
    }

    /// Adds a member to a shared subscription. Returns the subscription's id and start offsets, or
    /// `None` if a limit is reached.
    ///
    /// A new subscription starts at `start_offsets`. `scanned` has the offsets that the shard has
    /// read in each partition.
    pub(super) fn join(
        &mut self,
        membership: &Membership,
        login: Option<MemberLogin>,
        start_offsets: PartitionOffsets,
        scanned: &ScannedOffsets,
        changes: &mut Changes,
    ) -> Option<Generation> {
        let Membership {
            share: name,
            member,
        } = membership;
        let (principal, connection) = login
            .map(|login| (login.principal, login.connection))
            .unzip();
        let created_by_principal = || {
            self.by_name
                .values()
                .filter(|share| principal.is_some() && share.founder == principal)
                .count()
        };
        if !self.by_name.contains_key(name)
            && (self.by_name.len() >= SHARES_MAX
                || created_by_principal() >= SHARES_PER_PRINCIPAL_MAX)
        {
            return None;
        }

        let share = self.by_name.entry(name.clone()).or_insert_with(|| {
            // Record a start in every scanned partition, because a later mapping may bring another
            // one within the filter's reach.
            let starts: BTreeMap<_, _> = scanned
                .iter()
                .map(|(id, offsets)| (*id, offsets.end))
                .chain(start_offsets)
                .collect();
            let generation = Generation {
                id: *member,
                starts: starts.into_iter().collect(),
            };
            SharedSubscription {
                generation,
                founder: principal.clone(),
                members: BTreeSet::new(),
                users: BTreeMap::new(),
            }
        });
        if !share.members.contains(member) && !share.can_add_member(principal.as_deref()) {
            return None;
        }

        let is_new_user = principal
            .is_some_and(|principal| share.users.entry(principal).or_default().insert(*member));
        let is_new_member = share.members.insert(*member);
        if is_new_member || is_new_user {
            share.store(name, changes);
        }

        if let Some(connection) = connection.flatten()
            && self.connections.get(member) != Some(&connection)
        {
            changes.put(MEMBER, &member.to_string(), &connection);
            self.connections.insert(*member, connection);
        }
        self.generation(name, scanned, changes)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (&Arc<str>, &Generation)> {
        self.by_name
            .iter()
            .map(|(name, share)| (name, &share.generation))
    }

    /// Each member of a shared subscription, with its user if that is known.
    pub(super) fn members(&self, name: &str) -> Option<Vec<(u64, Option<MemberLogin>)>> {
        let SharedSubscription { members, users, .. } = self.by_name.get(name)?;
        let mut logins: BTreeMap<_, _> = members.iter().map(|member| (*member, None)).collect();
        for (principal, user_members) in users {
            for member in user_members {
                let connection = self.connections.get(member).cloned();
                logins.insert(
                    *member,
                    Some(MemberLogin {
                        principal: principal.clone(),
                        connection,
                    }),
                );
            }
        }
        Some(logins.into_iter().collect())
    }

    /// The id and the start offsets of the shared subscription `name`, which together are its
    /// generation.
    ///
    /// `scanned` has the offsets that the shard has read in each partition. A partition that has no
    /// start yet was mapped after the subscription began, so it starts at the first of those
    /// offsets. That is stored.
    pub(super) fn generation(
        &mut self,
        name: &str,
        scanned: &ScannedOffsets,
        changes: &mut Changes,
    ) -> Option<Generation> {
        let share = self.by_name.get_mut(name)?;
        let starts = &mut share.generation.starts;
        let missing_starts: PartitionOffsets = scanned
            .iter()
            .map(|(id, offsets)| (*id, offsets.start))
            .filter(|(partition, _)| partition_value(starts, *partition).is_none())
            .collect();

        if !missing_starts.is_empty() {
            starts.extend(missing_starts);
            starts.sort_unstable();
            share.store(name, changes);
        }
        Some(share.generation.clone())
    }

    /// The generation id and the start offset in `partition` of each shared subscription whose
    /// filter can match MQTT topics with this prefix.
    pub(super) fn starts_under(
        &self,
        prefix: &str,
        partition: PartitionId,
    ) -> impl Iterator<Item = (u64, i64)> {
        self.by_name
            .iter()
            .filter_map(move |(name, SharedSubscription { generation, .. })| {
                let (_, filter) = name.split_once('/')?;
                if !names::overlaps_prefix(filter, prefix) {
                    return None;
                }
                Some((
                    generation.id,
                    partition_value(&generation.starts, partition)?,
                ))
            })
    }

    /// Handles a log that was truncated at `end`: each shared subscription that starts beyond it
    /// moves back there, and the queue of its old start is deleted.
    pub(super) fn rewind(&mut self, partition: PartitionId, end: i64, changes: &mut Changes) {
        for (name, share) in &mut self.by_name {
            let Generation { id, starts } = &mut share.generation;
            if let Some(start) = starts
                .iter_mut()
                .find(|(start_partition, offset)| *start_partition == partition && *offset > end)
            {
                let old_start = std::mem::replace(start, (partition, end));
                changes
                    .work
                    .push(Work::DeleteShareQueues(*id, vec![old_start]));
                share.store(name, changes);
            }
        }
    }

    /// Removes a member. With the last one, the shared subscription ends, and its queues are
    /// scheduled for deletion.
    pub(super) fn leave(
        &mut self,
        Membership {
            share: name,
            member,
        }: &Membership,
        changes: &mut Changes,
    ) {
        if self.connections.remove(member).is_some() {
            changes.delete(MEMBER, &member.to_string());
        }

        let Some(share) = self.by_name.get_mut(name) else {
            return;
        };
        share.users.retain(|_, members| {
            let was_last_of_user = members.remove(member) && members.is_empty();
            !was_last_of_user
        });
        let was_member = share.members.remove(member);
        if was_member && !share.members.is_empty() {
            share.store(name, changes);
        } else if share.members.is_empty() {
            let Generation { id, starts } = share.generation.clone();
            self.by_name.remove(name);
            changes.delete(SHARE, name);
            // Record the pending deletion, so that a new shard leader finishes it.
            changes.put(RETIRED, &id.to_string(), &starts);
            changes
                .work
                .push(Work::DeleteShareQueues(id, starts.clone()));
            self.retired.insert(id, starts);
        }
    }

    pub(super) fn finish_deletion(&mut self, id: u64, changes: &mut Changes) {
        if self.retired.remove(&id).is_some() {
            changes.delete(RETIRED, &id.to_string());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_user_leaves_room_for_the_members_of_others() {
        let members = BTreeSet::from_iter(0..8_999);
        let share = SharedSubscription {
            generation: Generation {
                id: 0,
                starts: Vec::new(),
            },
            founder: None,
            users: [("greedy".into(), members.clone())].into(),
            members,
        };

        let mut shares = SharedSubscriptions {
            by_name: [("g/a".into(), share)].into(),
            ..SharedSubscriptions::default()
        };
        let mut joins = |member, user: Option<&str>| {
            let membership = Membership {
                share: "g/a".into(),
                member,
            };
            let founder = user.map(|user| MemberLogin {
                principal: user.into(),
                connection: None,
            });
            let scanned = ScannedOffsets::new();
            shares
                .join(
                    &membership,
                    founder,
                    Vec::new(),
                    &scanned,
                    &mut Changes::default(),
                )
                .is_some()
        };

        assert!(joins(8_999, Some("greedy")));
        assert!(!joins(9_000, Some("greedy")));
        assert!(joins(7, Some("greedy")), "a member comes back");
        assert!(joins(9_001, Some("other")));
        assert!(joins(9_002, None));
    }
}
