//! Converts a managed group to and from its records.
//!
//! Compaction keeps the last record of each key, so any record of a group or a member may come first. A
//! replay therefore only stores values, and [`ManagedGroup::begin`] builds the indexes.

use super::cluster::Rules;
use super::codec::{END, Field, Tag, get, put};
use super::group::ManagedGroup;
use super::kind::Kind;
use super::member::{Member, Progress};
use super::schema::{self, Part, RecordKey};
use crate::effects::record::CoordinatorRecord;
use crate::group::turn::Context;
use crate::schema::cursor::Malformed;
use crate::timers::Timers;
use records::Timestamp;
use std::sync::Arc;

impl ManagedGroup {
    pub(super) fn record(
        &self,
        part: Part,
        member: &str,
        value: Option<Vec<u8>>,
    ) -> CoordinatorRecord {
        let key = RecordKey { kind: self.kind, part, group: &self.id, member }.encode();
        CoordinatorRecord { key, value }
    }

    /// Encodes the group's current record for `part`, which is one of [`Part::OF_GROUP`].
    pub(super) fn group_record(&self, part: Part) -> CoordinatorRecord {
        let validated: Tag<_> = Tag(self.streams.is_ready.then_some(self.streams.topology.epoch));
        let time: Tag<_> = Tag(self.target_time.is_some().then_some(self.target_time.0));
        let value = match (part, self.kind) {
            (Part::Epoch, Kind::Consumer) => schema::value(|out| put!(out; self.epoch, END)),
            (Part::Epoch, _) => schema::value(|out| put!(out; self.epoch, 0_i64, validated)),
            (Part::TargetEpoch, _) => schema::value(|out| put!(out; self.target_epoch, time)),
            (_, Kind::Streams) => schema::encode_topology(&self.streams.topology),
            _ => schema::encode_used(self.used.values()),
        };
        self.record(part, "", Some(value))
    }

    /// Encodes a member's current record for `part`, which is one of [`Part::OF_MEMBER`].
    pub(super) fn member_record(&self, part: Part, member: &Member) -> CoordinatorRecord {
        let value = match part {
            Part::Profile => schema::encode_profile(self.kind, &member.profile),
            Part::Target => schema::encode_target(self.kind, &member.target),
            _ => schema::encode_progress(self.kind, &member.progress),
        };
        self.record(part, &member.id, Some(value))
    }

    pub(super) fn member_tombstones(&self, id: &str) -> impl Iterator<Item = CoordinatorRecord> {
        Part::OF_MEMBER.into_iter().rev().map(move |part| self.record(part, id, None))
    }

    /// The records that create the group as it is.
    pub(crate) fn to_records(&self) -> Vec<CoordinatorRecord> {
        let group_parts = Part::OF_GROUP
            .into_iter()
            .filter(|p| (*p, self.kind) != (Part::Topics, Kind::Consumer));
        let members =
            self.roster.iter().flat_map(|m| Part::OF_MEMBER.map(|p| self.member_record(p, m)));
        group_parts.map(|part| self.group_record(part)).chain(members).collect()
    }

    /// Ends the group. Returns the records that delete it.
    pub(crate) fn dissolve(mut self, timers: &mut Timers) -> Vec<CoordinatorRecord> {
        self.roster.members.values_mut().for_each(|member| member.cancel_timers(timers));
        let members = self.roster.iter().flat_map(|member| self.member_tombstones(&member.id));
        members.chain(Part::OF_GROUP.into_iter().rev().map(|p| self.record(p, "", None))).collect()
    }

    /// Applies a record to the group in `slot`, which it may create or delete.
    pub(crate) fn replay(
        slot: &mut Option<Box<Self>>,
        key: &RecordKey<'_>,
        value: Option<&[u8]>,
    ) -> Result<(), Malformed> {
        match (slot.as_mut().filter(|group| group.kind == key.kind), value) {
            (Some(group), Some(value)) => group.restore(key, value)?,
            (None, Some(value)) => {
                let mut group = Self::new(key.group.into(), key.kind);
                group.restore(key, value)?;
                *slot = Some(Box::new(group));
            }
            (Some(_), None) if key.part == Part::Epoch => *slot = None,
            (Some(group), None) => group.forget(key),
            (None, None) => {}
        }
        Ok(())
    }

    /// Decodes a replayed record, and stores its value in the group or in one of its members.
    fn restore(&mut self, key: &RecordKey<'_>, value: &[u8]) -> Result<(), Malformed> {
        let kind = self.kind;
        let reader = &mut schema::open(value)?;
        match (key.part, kind) {
            (Part::Epoch, Kind::Streams) => {
                let (epoch, _, Tag(validated)): (i32, i64, Tag<i32>) = get(reader)?;
                self.epoch = epoch;
                self.streams.is_ready = validated.is_some();
            }
            (Part::Epoch, _) => self.epoch = get(reader)?,
            (Part::TargetEpoch, _) => {
                let (epoch, Tag(time)): (_, Tag<_>) = get(reader)?;
                self.target_epoch = epoch;
                self.target_time = time.map_or(Timestamp::NONE, Timestamp);
            }
            (Part::Topics, Kind::Consumer) => {}
            (Part::Topics, Kind::Share) => {
                self.used = schema::decode_used(reader)?.into_iter().map(|t| (t.id, t)).collect();
            }
            (Part::Topics, Kind::Streams) => self.streams.set_topology(get(reader)?),
            (Part::Profile, _) => {
                self.replayed(key).profile = schema::decode_profile(kind, reader)?;
            }
            (Part::Target, _) => self.replayed(key).target = schema::decode_target(kind, reader)?,
            (Part::Progress, _) => {
                self.replayed(key).progress = schema::decode_progress(kind, reader)?;
            }
        }
        Ok(())
    }

    /// The member that a replayed record is about. Creates it if this is its first record.
    fn replayed(&mut self, key: &RecordKey<'_>) -> &mut Member {
        let entry = self.roster.members.entry(key.member.into());
        entry.or_insert_with_key(|id| Box::new(Member::new(Arc::clone(id))))
    }

    /// Applies a replayed tombstone: clears the part of the group or of the member that `key` names.
    fn forget(&mut self, key: &RecordKey<'_>) {
        match (key.part, self.roster.members.get_mut(key.member)) {
            (Part::Profile, _) => drop(self.roster.members.remove(key.member)),
            (Part::Target, Some(member)) => member.target.clear(),
            (Part::Progress, Some(member)) => member.progress = Progress::default(),
            (Part::Topics, _) => (self.used, self.streams) = Default::default(),
            _ => {}
        }
    }

    /// Builds the indexes and starts the members' timers, after a replay or a conversion.
    pub(crate) fn begin(&mut self, context: &mut Context<'_>, rules: &Rules) {
        self.roster.index = self.roster.fresh_index();
        // Damaged records may have been skipped. The order of the epochs has to hold anyway.
        self.target_epoch =
            self.roster.iter().map(|m| m.progress.epoch).fold(self.target_epoch.max(1), i32::max);
        self.epoch = self.epoch.max(self.target_epoch);
        for regex in self.roster.index.regexes.clone().keys() {
            self.compile(Some(regex));
        }

        let members =
            self.roster.iter().map(|m| (Arc::clone(&m.id), !m.progress.revoking.is_empty()));
        for (id, is_revoking) in members.collect::<Vec<_>>() {
            self.touch(context, rules, &id);
            self.await_member(context, &id, is_revoking);
        }
    }
}
