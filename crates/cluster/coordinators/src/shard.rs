//! One partition of `__consumer_offsets`: all groups that hash to it.
//!
//! The driver replays the log into a shard, marks it as loaded, and then passes it requests and
//! ticks. The state changes before the records are durable; replies wait for the records (see
//! [`Effects`]). Nothing is undone: when an append fails, the driver closes the shard
//! ([`GroupShard::close_after_failure`]), which answers all parked requests, and replays the log
//! into a new one.
//!
//! The driver guards a shard with one lock.

mod capacity;
mod groups;
mod managed;
mod member_lists;
mod offsets;
mod pending_offsets;
mod replay;

use crate::config::GroupConfig;
use crate::effects::record::{CoordinatorRecord, records_size};
use crate::effects::{Effects, RequestToken};
use crate::error::GroupError;
use crate::group::Group;
use crate::group::context::Context;
use crate::managed::cluster::{Cluster, NoTopics};
use crate::reply::GroupReply;
use crate::request::GroupRequest;
use crate::timers::{TimerKey, Timers};
use pending_offsets::PendingOffsets;
use records::Timestamp;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Whether the shard takes requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ShardState {
    Loading,
    Loaded,
    Closed(GroupError),
}

/// All groups of one partition of `__consumer_offsets`.
#[derive(Debug)]
pub struct GroupShard {
    config: GroupConfig,
    cluster: Arc<dyn Cluster>,
    state: ShardState,
    groups: BTreeMap<Arc<str>, Group>,
    /// Number of offsets in all groups.
    offset_count: usize,
    /// Offsets of open transactions.
    pending_offsets: PendingOffsets,
    timers: Timers,
    replayed: ReplayCounts,
    /// Tombstones that complete the group conversions which the previous coordinator did not
    /// finish.
    pending_tombstones: Vec<CoordinatorRecord>,
    clock_uncertainty_ms: i64,
}

impl GroupShard {
    /// For each consumer group that reads a partition, the first offset that it has not committed,
    /// and the partition's leader epoch at that commit. A group that subscribes to the topic and
    /// has no commit yet is at offset zero.
    pub fn consumer_positions(
        &self,
        topic: &str,
        partition: i32,
    ) -> impl Iterator<Item = (records::Offset, records::LeaderEpoch)> {
        self.groups
            .values()
            .filter_map(move |group| match group.offsets.get(topic, partition) {
                Some(committed) => Some((committed.offset, committed.commit_leader_epoch)),
                None => group
                    .commits_offsets_for(topic)
                    .then_some((records::Offset::ZERO, records::LeaderEpoch::NONE)),
            })
    }

    /// An empty shard, to replay a log into. Rejects requests until [`GroupShard::finish_loading`]
    /// is called.
    #[must_use]
    pub fn new(config: GroupConfig) -> Self {
        Self {
            config,
            cluster: Arc::new(NoTopics),
            state: ShardState::Loading,
            groups: BTreeMap::new(),
            offset_count: 0,
            pending_offsets: PendingOffsets::default(),
            timers: Timers::default(),
            replayed: ReplayCounts::default(),
            pending_tombstones: Vec::new(),
            clock_uncertainty_ms: 0,
        }
    }

    /// Sets where managed groups find topics and their settings. Without it they see no topics.
    #[must_use]
    pub fn with_cluster(self, cluster: Arc<dyn Cluster>) -> Self {
        Self { cluster, ..self }
    }

    /// Sets by how many milliseconds the wall clock may be behind. Records get the latest possible
    /// time, and offsets expire by the earliest.
    pub fn set_clock_uncertainty(&mut self, ms: i64) {
        self.clock_uncertainty_ms = ms;
    }

    /// Handles a request to the group coordinator. The reply is in the returned effects, or in
    /// later ones if the request has to wait.
    ///
    /// `now` is monotonic. `wall_time` is the time of day, for records.
    pub fn handle(
        &mut self,
        now: Duration,
        wall_time: Timestamp,
        token: RequestToken,
        request: GroupRequest,
    ) -> Effects {
        let wall_time = wall_time.plus_ms(self.clock_uncertainty_ms);
        let mut effects = Effects::default();
        let rejection = match self.state {
            ShardState::Loaded => self.rocketmq_conflict_error(&request),
            ShardState::Loading => Some(GroupError::CoordinatorLoadInProgress),
            ShardState::Closed(error) => Some(error),
        };
        if let Some(error) = rejection {
            effects.replies.push((token, request.error_reply(error)));
            return effects;
        }

        let group = request.group_id().and_then(|id| self.groups.get_mut(id));
        // After an unclean election, the members of a classic group may have to rejoin to fetch
        // corrected offsets.
        if let Some(group) =
            group.filter(|group| group.managed.is_none() && !group.has_rocketmq_members_or_locks())
        {
            let config = &self.config;
            let timers = &mut self.timers;
            let effects = &mut effects;
            let context = &mut Context {
                config,
                timers,
                now,
                wall_time,
                effects,
            };
            group.evict_members_after_recovery(context, &*self.cluster.topics());
        }

        // The eviction has written a record. A commit could clear it, or put it into a transaction.
        // So reject the commit: its sender is no longer a member.
        if !effects.records.is_empty() && matches!(request, GroupRequest::CommitOffsets(_)) {
            effects
                .replies
                .push((token, request.error_reply(GroupError::UnknownMemberId)));
            return effects;
        }

        let reply =
            match request {
                GroupRequest::Join(request) => {
                    self.join(now, wall_time, token, request, &mut effects);
                    None
                }
                GroupRequest::Sync(request) => {
                    self.sync(now, wall_time, token, request, &mut effects);
                    None
                }
                GroupRequest::Heartbeat(request) => {
                    let outcome = self.heartbeat(now, wall_time, &request, &mut effects);
                    Some(GroupReply::Heartbeat(outcome))
                }
                GroupRequest::Leave(request) => Some(GroupReply::Leave(self.leave(
                    now,
                    wall_time,
                    request,
                    &mut effects,
                ))),
                GroupRequest::Describe { group_id } => {
                    effects.awaits_earlier_appends = true;
                    Some(GroupReply::Describe(self.describe(group_id)))
                }
                GroupRequest::List(filter) => {
                    effects.awaits_earlier_appends = true;
                    Some(GroupReply::List(Ok(self.list(&filter))))
                }
                GroupRequest::Delete { group_id } => {
                    Some(GroupReply::Delete(self.delete(&group_id, &mut effects)))
                }
                GroupRequest::CommitOffsets(request) => Some(GroupReply::CommitOffsets(
                    self.commit(now, wall_time, &request, &mut effects),
                )),
                GroupRequest::FetchOffsets(request) => {
                    effects.awaits_earlier_appends = true;
                    Some(GroupReply::FetchOffsets(self.fetch(request)))
                }
                GroupRequest::ManagedHeartbeat(request) => {
                    let outcome = self.managed_heartbeat((now, wall_time), &request, &mut effects);
                    Some(GroupReply::ManagedHeartbeat(outcome))
                }
                GroupRequest::DescribeManaged { group_id, kind } => {
                    effects.awaits_earlier_appends = true;
                    Some(GroupReply::DescribeManaged(
                        self.describe_managed(&group_id, kind),
                    ))
                }
                GroupRequest::ShareTopics { group_id, change } => {
                    effects.awaits_earlier_appends = true;
                    let outcome =
                        self.share_topics((now, wall_time), &group_id, change, &mut effects);
                    Some(GroupReply::ShareTopics(outcome))
                }
                GroupRequest::MemberList { group_id, call } => {
                    effects.awaits_earlier_appends = true;
                    Some(GroupReply::MemberList(self.handle_member_list_request(
                        now,
                        wall_time,
                        &group_id,
                        *call,
                        &mut effects,
                    )))
                }
                GroupRequest::DeleteOffsets(request) => Some(GroupReply::DeleteOffsets(
                    self.delete_offsets(request, &mut effects),
                )),
            };
        effects.replies.extend(reply.map(|reply| (token, reply)));
        effects
    }

    /// The earliest time at which [`GroupShard::tick`] can have something to do. It may find
    /// nothing, as a postponed deadline is only noticed at its old time.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Duration> {
        self.timers.next()
    }

    /// Handles the timers that are due: ends sessions and rebalances, and expires offsets. Stops
    /// when the records fill a batch; the rest is due at once.
    pub fn tick(&mut self, now: Duration, wall_time: Timestamp) -> Effects {
        let mut effects = Effects::default();
        // These tombstones finish group conversions that the previous coordinator left incomplete.
        effects.records.append(&mut self.pending_tombstones);
        let mut bytes = 0;
        while bytes < self.config.records_bytes_max {
            let Some(key) = self.timers.pop(now) else {
                break;
            };
            let records_before = effects.records.len();
            self.dispatch_timer(
                now,
                // Records get the latest time that it can be, given the clock's uncertainty.
                wall_time.plus_ms(self.clock_uncertainty_ms),
                key,
                &mut effects,
            );
            bytes += records_size(effects.records.get(records_before..).unwrap_or_default());
        }
        effects
    }

    /// Passes a due timer to its group, its member, or the group's list of RocketMQ consumers. Does
    /// nothing if the timer was postponed or its owner is gone.
    fn dispatch_timer(
        &mut self,
        now: Duration,
        wall_time: Timestamp,
        key: TimerKey,
        effects: &mut Effects,
    ) {
        let (TimerKey::Session { group, .. }
        | TimerKey::Rebalance { group, .. }
        | TimerKey::Join { group }
        | TimerKey::Sync { group }
        | TimerKey::MemberList { group }
        | TimerKey::Offsets { group }) = &key;

        let group_id = Arc::clone(group);
        if let TimerKey::MemberList { .. } = key {
            return self.sweep_member_list(&group_id, now, key, effects);
        }

        let Some(group) = self.groups.get_mut(&group_id) else {
            return;
        };
        let config = &self.config;
        let timers = &mut self.timers;
        let context = &mut Context {
            config,
            timers,
            now,
            wall_time,
            effects,
        };
        if let Some(managed) = &mut group.managed
            && let TimerKey::Session { member, .. } | TimerKey::Rebalance { member, .. } = &key
        {
            managed.on_member_timeout(context, member, &key);
            return group.downgrade_if_all_classic(context, &*self.cluster);
        }

        let timer = match &key {
            TimerKey::Rebalance { .. } | TimerKey::MemberList { .. } => None,
            TimerKey::Session { member, .. } => group.session_timer(member),
            TimerKey::Join { .. } => Some(&mut group.join_timer),
            TimerKey::Sync { .. } => Some(&mut group.sync_timer),
            TimerKey::Offsets { .. } => Some(&mut group.offsets_timer),
        };

        let Some(timer) = timer else { return };
        if !context.timers.confirm_due(timer, now, key.clone()) {
            return;
        }

        match key {
            TimerKey::Rebalance { .. } | TimerKey::MemberList { .. } => {}
            TimerKey::Session { member, .. } => group.on_session_timeout(context, &member),
            TimerKey::Join { .. } => group.on_join_timeout(context),
            TimerKey::Sync { .. } => group.on_sync_timeout(context),
            TimerKey::Offsets { .. } => {
                // Offsets expire by the earliest time that it can be.
                self.expire_offsets(
                    now,
                    wall_time.plus_ms(-self.clock_uncertainty_ms),
                    &group_id,
                    effects,
                );
            }
        }
    }

    /// Closes the shard because an append of its records failed. Answers all parked and all later
    /// requests with `CoordinatorNotAvailable`. Clients then look for the coordinator again, and
    /// find the new shard that the driver loads from the log.
    ///
    /// The driver converts the replies of the failed append with [`GroupReply::into_error`].
    pub fn close_after_failure(&mut self) -> Vec<(RequestToken, GroupReply)> {
        self.close(GroupError::CoordinatorNotAvailable)
    }

    /// Closes the shard, and returns the replies that fail all waiting requests with `error`. All
    /// later requests fail with it too. It is `NotCoordinator` if the partition has moved.
    pub fn close(&mut self, error: GroupError) -> Vec<(RequestToken, GroupReply)> {
        let mut replies = Vec::new();
        for group in self.groups.values_mut() {
            group.fail_waiting_requests(error, &mut replies);
        }

        self.groups.clear();
        self.pending_tombstones.clear();
        self.timers.clear();
        self.offset_count = 0;
        self.pending_offsets = PendingOffsets::default();
        self.state = ShardState::Closed(error);
        replies
    }

    /// The number of groups.
    #[must_use]
    pub fn group_count(&self) -> usize {
        self.groups.len()
    }

    /// The number of committed offsets.
    #[must_use]
    pub fn offset_count(&self) -> usize {
        self.offset_count
    }
}

/// Counts of a replay.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplayCounts {
    /// Records that were applied.
    pub applied: u64,
    /// Records of a type that this coordinator does not use.
    pub skipped: u64,
    /// Records that could not be decoded and were skipped.
    pub malformed: u64,
}

#[cfg(test)]
mod tests;
