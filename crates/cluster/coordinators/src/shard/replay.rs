//! Loads a shard from its partition.

use super::{GroupShard, ReplayCounts, ShardState};
use crate::effects::Effects;
use crate::group::Group;
use crate::group::context::Context;
use crate::hash;
use crate::managed::group::ManagedGroup;
use crate::managed::schema::RecordKey;
use crate::member_list::{MemberListKey, SWEEP_PERIOD};
use crate::schema::group_metadata::GroupMetadata;
use crate::schema::stored::MalformedRecord;
use crate::schema::{self, Key, offset_commit};
use crate::timers::TimerKey;
use records::{ProducerId, Timestamp};
use std::sync::Arc;
use std::time::Duration;

impl GroupShard {
    /// Applies the next record of the log. Skips and counts records that cannot be decoded: one bad
    /// record must not make all groups of the partition unavailable.
    ///
    /// `producer` is set for a record of a transaction. [`GroupShard::end_transaction`] applies its
    /// marker.
    pub fn replay(&mut self, key: &[u8], value: Option<&[u8]>, producer: Option<ProducerId>) {
        match self.apply_record(key, value, producer) {
            Ok(true) => self.replayed.applied += 1,
            Ok(false) => self.replayed.skipped += 1,
            Err(_) => self.replayed.malformed += 1,
        }
    }

    /// The counts so far.
    #[must_use]
    pub fn replay_counts(&self) -> ReplayCounts {
        self.replayed
    }

    /// Decodes and applies one record of `__consumer_offsets`: an offset, a classic group, a
    /// RocketMQ member or lock, or a record of a group with server-side assignment. A `value` of
    /// `None` is a tombstone. Returns false if this coordinator does not use the record's type.
    fn apply_record(
        &mut self,
        key: &[u8],
        value: Option<&[u8]>,
        producer: Option<ProducerId>,
    ) -> Result<bool, MalformedRecord> {
        match schema::decode_key(key)? {
            Key::Offset(key) => {
                let group = key.group.as_str();
                let topic = &*key.topic;
                let partition = key.partition;
                if let Some(value) = value {
                    let offset = offset_commit::decode_offset(value)?;
                    if !self.groups.contains_key(group) {
                        let group = Group::new(group.into(), Timestamp::NONE);
                        self.groups.insert(Arc::clone(&group.id), group);
                    }
                    self.set_offset(group, topic, partition, offset, producer);
                } else if let Some(existing) = self.groups.get_mut(group) {
                    self.offset_count -= usize::from(existing.offsets.remove(topic, partition));
                    self.pending_offsets.invalidate(group, topic, partition);
                }
                Ok(true)
            }
            Key::Group(id) => {
                match value {
                    Some(value) => {
                        let metadata = GroupMetadata::decode(value)?;
                        let timers = &mut self.timers;
                        let group = self
                            .groups
                            .entry(id.as_str().into())
                            .or_insert_with(|| Group::new(id.into(), Timestamp::NONE));
                        group.restore(timers, metadata);
                    }
                    None => self.apply_group_tombstone(&id),
                }
                Ok(true)
            }
            Key::Unknown(_) => {
                if let Some(MemberListKey { group: id, entry }) = MemberListKey::decode(key)? {
                    let group = self
                        .groups
                        .entry(id.into())
                        .or_insert_with_key(|id| Group::new(Arc::clone(id), Timestamp::NONE));
                    let outcome = group
                        .rocketmq_members
                        .get_or_insert_default()
                        .replay(entry, value);
                    group
                        .rocketmq_members
                        .take_if(|member_list| member_list.is_unused());
                    self.drop_if_unused(id);
                    return outcome.map(|()| true);
                }

                let Some(key) = RecordKey::decode(key)? else {
                    return Ok(false);
                };
                let group = self
                    .groups
                    .entry(key.group.into())
                    .or_insert_with_key(|id| Group::new(Arc::clone(id), Timestamp::NONE));
                let outcome = ManagedGroup::replay(&mut group.managed, &key, value);
                self.drop_if_unused(key.group);
                outcome.map(|()| true)
            }
        }
    }

    fn apply_group_tombstone(&mut self, id: &str) {
        let Some(group) = self.groups.get_mut(id) else {
            return;
        };
        group.reset_classic_state(&mut self.timers, Timestamp::NONE);
        self.drop_if_unused(id);
    }

    /// Removes a group during a replay if tombstones have left it without any record or offset.
    fn drop_if_unused(&mut self, id: &str) {
        let Some(group) = self.groups.get(id) else {
            return;
        };
        let has_records = group.managed.is_some()
            || group.protocol_type.is_some()
            || group.rocketmq_members.is_some();
        if !has_records && group.offsets.is_empty() && !self.pending_offsets.has_offsets(id) {
            self.groups.remove(id);
        }
    }

    /// Ends the replay. From now on the shard takes requests. All members get a new session, as
    /// nobody received their heartbeats meanwhile.
    pub fn finish_loading(&mut self, now: Duration) {
        let interval = self.config.offsets_check_interval;
        let spread_ms = u32::try_from(interval.as_millis()).unwrap_or(u32::MAX);
        // There are no replies, as no request is parked yet, and no records: a rebalance writes
        // none until members join or their sessions end.
        let mut effects = Effects::default();
        let wall_time = Timestamp::NONE; // Only used when a group becomes empty, which does not happen here.

        for (id, group) in &mut self.groups {
            let config = &self.config;
            let timers = &mut self.timers;
            let context = &mut Context {
                config,
                timers,
                now,
                wall_time,
                effects: &mut effects,
            };
            group.begin_sessions(context);

            // A conversion between the classic and the managed form was interrupted. The classic
            // record decides.
            if let Some(managed) = group.managed.take_if(|_| group.protocol_type.is_some()) {
                self.pending_tombstones
                    .extend(managed.into_tombstones(context.timers));
            }
            if let Some(managed) = &mut group.managed {
                managed.activate(context, &self.cluster.group_config(id, managed.group_type));
            }

            if let Some(member_list) = &mut group.rocketmq_members {
                member_list.finish_replay(now);
                self.timers
                    .arm(&mut member_list.timer, now + SWEEP_PERIOD, || {
                        TimerKey::MemberList {
                            group: Arc::clone(id),
                        }
                    });
            }

            // Spread over the interval, else one tick would check all groups.
            let delay = Duration::from_millis(hash::partition_for(id, spread_ms).into());
            self.timers
                .arm(&mut group.offsets_timer, now.saturating_add(delay), || {
                    TimerKey::Offsets {
                        group: Arc::clone(id),
                    }
                });
        }

        debug_assert!(effects.is_empty());
        self.state = ShardState::Loaded;
    }
}
