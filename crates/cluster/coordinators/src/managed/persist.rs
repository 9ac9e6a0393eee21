//! Converts a managed group to and from its records.
//!
//! Compaction keeps the last record of each key, so any record of a group or a member may come
//! first. A replay therefore only stores values, and [`ManagedGroup::activate`] builds the indexes.

use super::cluster::ManagedGroupConfig;
use super::codec::{Field, NO_TAGS, TaggedField, get, put};
use super::group::ManagedGroup;
use super::kind::GroupType;
use super::member::{CurrentAssignment, ManagedMember};
use super::schema::{self, RecordKey, RecordType};
use crate::effects::record::CoordinatorRecord;
use crate::group::context::Context;
use crate::schema::stored::MalformedRecord;
use crate::timers::Timers;
use records::Timestamp;
use std::sync::Arc;

impl ManagedGroup {
    /// A record of this group for `__consumer_offsets`. `member` is empty in a record about the
    /// group itself, and a `value` of `None` makes a tombstone.
    pub(super) fn build_record(
        &self,
        record_type: RecordType,
        member: &str,
        value: Option<Vec<u8>>,
    ) -> CoordinatorRecord {
        let key = RecordKey {
            group_type: self.group_type,
            record_type,
            group: &self.id,
            member,
        }
        .encode();
        CoordinatorRecord { key, value }
    }

    /// Encodes one of the group's own records for `__consumer_offsets`: its group epoch, its target
    /// assignment epoch, or its topics. The topics are the topology of a streams group, or those
    /// that a share group has used.
    pub(super) fn group_record(&self, record_type: RecordType) -> CoordinatorRecord {
        let validated_topology_epoch: TaggedField<_> =
            TaggedField(self.streams.is_ready.then_some(self.streams.topology.epoch));
        let assignment_time: TaggedField<_> =
            TaggedField(self.target_time.is_some().then_some(self.target_time.0));
        let value = match (record_type, self.group_type) {
            (RecordType::Epoch, GroupType::Consumer) => {
                schema::encode_value(|out| put!(out; self.epoch, NO_TAGS))
            }
            // The 0 stands for Kafka's hash of the subscribed topics, which this broker does not
            // use.
            (RecordType::Epoch, _) => {
                schema::encode_value(|out| put!(out; self.epoch, 0_i64, validated_topology_epoch))
            }
            (RecordType::TargetEpoch, _) => {
                schema::encode_value(|out| put!(out; self.target_epoch, assignment_time))
            }
            (_, GroupType::Streams) => schema::encode_topology(&self.streams.topology),
            _ => schema::encode_share_topics(self.share_topics.values()),
        };
        self.build_record(record_type, "", Some(value))
    }

    /// Encodes one of a member's three records for `__consumer_offsets`: its metadata and
    /// subscription (`Profile`), its target assignment, or its current assignment.
    pub(super) fn member_record(
        &self,
        record_type: RecordType,
        member: &ManagedMember,
    ) -> CoordinatorRecord {
        let value = match record_type {
            RecordType::Profile => schema::encode_profile(self.group_type, &member.profile),
            RecordType::Target => schema::encode_target(self.group_type, &member.target_assignment),
            _ => schema::encode_current_assignment(self.group_type, &member.current),
        };
        self.build_record(record_type, &member.id, Some(value))
    }

    pub(super) fn member_tombstones(&self, id: &str) -> impl Iterator<Item = CoordinatorRecord> {
        RecordType::OF_MEMBER
            .into_iter()
            .rev()
            .map(move |record_type| self.build_record(record_type, id, None))
    }

    /// The records for `__consumer_offsets` that create the group and its members as they are now.
    /// Only share and streams groups have a record of their topics.
    pub(crate) fn to_records(&self) -> Vec<CoordinatorRecord> {
        let group_record_types = RecordType::OF_GROUP.into_iter().filter(|record_type| {
            (*record_type, self.group_type) != (RecordType::Topics, GroupType::Consumer)
        });
        let members = self.membership.iter().flat_map(|member| {
            RecordType::OF_MEMBER.map(|record_type| self.member_record(record_type, member))
        });
        group_record_types
            .map(|record_type| self.group_record(record_type))
            .chain(members)
            .collect()
    }

    /// Cancels the members' timers, and returns the tombstones that delete the group from
    /// `__consumer_offsets`. They are in the reverse order of creation, because the tombstone of
    /// the group epoch removes the whole group in a replay.
    pub(crate) fn into_tombstones(mut self, timers: &mut Timers) -> Vec<CoordinatorRecord> {
        self.membership
            .members
            .values_mut()
            .for_each(|member| member.cancel_timers(timers));
        let members = self
            .membership
            .iter()
            .flat_map(|member| self.member_tombstones(&member.id));
        members
            .chain(
                RecordType::OF_GROUP
                    .into_iter()
                    .rev()
                    .map(|record_type| self.build_record(record_type, "", None)),
            )
            .collect()
    }

    /// Applies a replayed record to `stored_group`. A value creates the group if there is none of
    /// that type. A tombstone (`None`) clears what the key names, and that of the group epoch
    /// deletes the group.
    pub(crate) fn replay(
        stored_group: &mut Option<Box<Self>>,
        key: &RecordKey<'_>,
        value: Option<&[u8]>,
    ) -> Result<(), MalformedRecord> {
        match (
            stored_group
                .as_mut()
                .filter(|group| group.group_type == key.group_type),
            value,
        ) {
            (Some(group), Some(value)) => group.replay_value(key, value)?,
            (None, Some(value)) => {
                let mut group = Self::new(key.group.into(), key.group_type);
                group.replay_value(key, value)?;
                *stored_group = Some(Box::new(group));
            }
            (Some(_), None) if key.record_type == RecordType::Epoch => *stored_group = None,
            (Some(group), None) => group.replay_tombstone(key),
            (None, None) => {}
        }
        Ok(())
    }

    /// Decodes a replayed record of `__consumer_offsets`, and stores its value in the group or in
    /// one of its members. A member has three records: its metadata and subscription (`Profile`),
    /// its target assignment, and its current assignment (`Progress`).
    fn replay_value(&mut self, key: &RecordKey<'_>, value: &[u8]) -> Result<(), MalformedRecord> {
        let group_type = self.group_type;
        let reader = &mut schema::value_reader(value)?;
        match (key.record_type, group_type) {
            (RecordType::Epoch, GroupType::Streams) => {
                // The skipped field is Kafka's hash of the subscribed topics.
                let (epoch, _, TaggedField(validated_topology_epoch)): (
                    i32,
                    i64,
                    TaggedField<i32>,
                ) = get(reader)?;
                self.epoch = epoch;
                self.streams.is_ready = validated_topology_epoch.is_some();
            }
            (RecordType::Epoch, _) => self.epoch = get(reader)?,
            (RecordType::TargetEpoch, _) => {
                let (epoch, TaggedField(assignment_time)): (_, TaggedField<_>) = get(reader)?;
                self.target_epoch = epoch;
                self.target_time = assignment_time.map_or(Timestamp::NONE, Timestamp);
            }
            // Only Kafka 4.0 wrote this record. Its content can be computed from the metadata.
            (RecordType::Topics, GroupType::Consumer) => {}
            (RecordType::Topics, GroupType::Share) => {
                self.share_topics = schema::decode_share_topics(reader)?
                    .into_iter()
                    .map(|topic| (topic.id, topic))
                    .collect();
            }
            (RecordType::Topics, GroupType::Streams) => self.streams.set_topology(get(reader)?),
            (RecordType::Profile, _) => {
                self.replayed_member(key).profile = schema::decode_profile(group_type, reader)?;
            }
            (RecordType::Target, _) => {
                self.replayed_member(key).target_assignment =
                    schema::decode_target(group_type, reader)?;
            }
            (RecordType::Progress, _) => {
                self.replayed_member(key).current =
                    schema::decode_current_assignment(group_type, reader)?;
            }
        }
        Ok(())
    }

    /// The member that a replayed record is about. Creates it if this is its first record.
    fn replayed_member(&mut self, key: &RecordKey<'_>) -> &mut ManagedMember {
        let entry = self.membership.members.entry(key.member.into());
        entry.or_insert_with_key(|id| Box::new(ManagedMember::new(Arc::clone(id))))
    }

    /// Applies a replayed tombstone. That of a member's metadata (`Profile`) removes the member.
    /// The others clear its target assignment, its current assignment (`Progress`), or the group's
    /// share topics and streams topology.
    fn replay_tombstone(&mut self, key: &RecordKey<'_>) {
        match (key.record_type, self.membership.members.get_mut(key.member)) {
            (RecordType::Profile, _) => drop(self.membership.members.remove(key.member)),
            (RecordType::Target, Some(member)) => member.target_assignment.clear(),
            (RecordType::Progress, Some(member)) => member.current = CurrentAssignment::default(),
            (RecordType::Topics, _) => (self.share_topics, self.streams) = Default::default(),
            _ => {}
        }
    }

    /// Builds the indexes and starts the members' timers, after a replay or a conversion from a
    /// classic group.
    pub(crate) fn activate(
        &mut self,
        context: &mut Context<'_>,
        group_config: &ManagedGroupConfig,
    ) {
        self.membership.index = self.membership.build_index();
        // Damaged records may have been skipped. Restore the order: member epoch <= target epoch <=
        // group epoch. Epochs start at 1.
        self.target_epoch = self
            .membership
            .iter()
            .map(|member| member.current.epoch)
            .fold(self.target_epoch.max(1), i32::max);
        self.epoch = self.epoch.max(self.target_epoch);
        for regex in self.membership.index.regexes.clone().keys() {
            self.add_pattern(Some(regex));
        }

        let members = self
            .membership
            .iter()
            .map(|member| (Arc::clone(&member.id), !member.current.revoking.is_empty()));
        for (id, is_revoking) in members.collect::<Vec<_>>() {
            self.restart_session(context, group_config, &id);
            if is_revoking {
                self.start_rebalance_timeout(context, &id);
            } else {
                self.cancel_rebalance_timeout(context, &id);
            }
        }
    }
}
