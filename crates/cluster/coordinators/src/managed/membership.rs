//! The members of a managed group, with the indexes that spare a heartbeat a pass over all of them.
//!
//! The indexes cover profiles and progress. Change those only through the functions here.

use super::kind::GroupType;
use super::member::{AssignmentUnit, CurrentAssignment, ManagedMember, MemberProfile, UnitSource};
use super::schema;
use crate::error::GroupError;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

/// A unit that only one member may hold: in the whole group, or in the named process.
type ExclusiveClaim = (AssignmentUnit, Option<Arc<str>>);

#[derive(Debug)]
pub(super) struct Membership {
    pub(super) members: BTreeMap<Arc<str>, Box<ManagedMember>>,
    pub(super) index: MemberIndex,
}

#[derive(Debug, Default, PartialEq)]
pub(super) struct MemberIndex {
    group_type: GroupType,
    /// Instance id to member id.
    pub(super) static_members: BTreeMap<Arc<str>, Arc<str>>,
    /// How many members subscribe to each topic by name.
    pub(super) topic_subscribers: BTreeMap<Arc<str>, usize>,
    /// How many members use each regular expression.
    pub(super) regexes: BTreeMap<Arc<str>, usize>,
    /// How many classic members offer each protocol.
    pub(super) protocols: BTreeMap<Arc<str>, usize>,
    pub(super) classic_member_count: usize,
    /// The size of all encoded profiles.
    pub(super) profile_bytes: usize,
    /// Counted, because the leader of a classic group may have assigned a partition twice.
    claims: BTreeMap<ExclusiveClaim, usize>,
}

impl Membership {
    pub(super) fn new(kind: GroupType) -> Self {
        Self {
            members: BTreeMap::new(),
            index: MemberIndex {
                group_type: kind,
                ..MemberIndex::default()
            },
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &ManagedMember> {
        self.members.values().map(Box::as_ref)
    }

    pub(super) fn get(&self, id: &str) -> Option<&ManagedMember> {
        self.members.get(id).map(Box::as_ref)
    }

    pub(super) fn by_instance(&self, instance_id: Option<&str>) -> Option<&ManagedMember> {
        self.get(self.index.static_members.get(instance_id?)?)
    }

    /// The member that a request names. An instance id must belong to that member.
    pub(super) fn find(
        &self,
        id: &str,
        instance_id: Option<&str>,
    ) -> Result<&ManagedMember, GroupError> {
        let candidate = if instance_id.is_some() {
            self.by_instance(instance_id)
        } else {
            self.get(id)
        };
        let member = candidate.ok_or(GroupError::UnknownMemberId)?;
        if *member.id == *id {
            Ok(member)
        } else {
            Err(GroupError::FencedInstanceId)
        }
    }

    pub(super) fn insert(&mut self, member: Box<ManagedMember>) {
        self.index.count_member(&member, 1);
        self.members.insert(Arc::clone(&member.id), member);
    }

    pub(super) fn remove(&mut self, id: &str) -> Option<Box<ManagedMember>> {
        let member = self.members.remove(id)?;
        self.index.count_member(&member, -1);
        Some(member)
    }

    pub(super) fn set_current_assignment(&mut self, id: &str, assignment: CurrentAssignment) {
        let Some(member) = self.members.get_mut(id) else {
            return;
        };
        if !assignment.owned_units().eq(member.current.owned_units()) {
            self.index
                .count_claims(&member.profile, &member.current, -1);
            self.index.count_claims(&member.profile, &assignment, 1);
        }
        member.current = assignment;
    }

    /// Whether `member` can take `unit`, a partition or task, because no other member has a
    /// conflicting claim. A claim is a unit that only one member may hold: in the whole group, or
    /// in one Kafka Streams process.
    pub(super) fn is_available_to(&self, member: &ManagedMember, unit: &AssignmentUnit) -> bool {
        let CurrentAssignment {
            assigned, revoking, ..
        } = &member.current;
        let holds =
            |unit: &AssignmentUnit| assigned.contains_key(unit) || revoking.contains_key(unit);
        claims_for_unit(self.index.group_type, &member.profile, unit).all(|claim| {
            let (claimed_unit, process) = &claim;
            // Within a process, the standby copy of a task makes the same claim as the active one.
            let standby = process
                .as_ref()
                .and_then(|_| unit.in_role(UnitSource::Standby));
            let claims_by_member =
                usize::from(holds(claimed_unit) || standby.as_ref().is_some_and(holds));
            // The member's own claim does not block it.
            self.index
                .claims
                .get(&claim)
                .is_none_or(|&claim_count| claim_count <= claims_by_member)
        })
    }

    /// Computes the indexes from the members.
    pub(super) fn build_index(&self) -> MemberIndex {
        let mut index = MemberIndex {
            group_type: self.index.group_type,
            ..MemberIndex::default()
        };
        self.iter().for_each(|member| index.count_member(member, 1));
        index
    }
}

impl MemberIndex {
    /// Adds a member to the indexes if `delta` is 1, or removes it from them if `delta` is -1.
    fn count_member(&mut self, member: &ManagedMember, delta: isize) {
        let profile = &member.profile;
        if let Some(instance_id) = &profile.instance_id {
            if delta > 0 {
                self.static_members
                    .insert(Arc::clone(instance_id), Arc::clone(&member.id));
            } else {
                self.static_members.remove(instance_id);
            }
        }

        adjust_counts(
            &mut self.topic_subscribers,
            profile.subscription.names.iter().cloned(),
            delta,
        );
        adjust_counts(&mut self.regexes, profile.subscription.regex.clone(), delta);
        if let Some(classic) = &profile.classic {
            self.classic_member_count = self.classic_member_count.saturating_add_signed(delta);
            adjust_counts(
                &mut self.protocols,
                classic
                    .protocols
                    .iter()
                    .map(|protocol| Arc::clone(&protocol.name)),
                delta,
            );
        }

        let bytes = schema::encode_profile(self.group_type, profile)
            .len()
            .cast_signed();
        self.profile_bytes = self.profile_bytes.saturating_add_signed(delta * bytes);
        self.count_claims(profile, &member.current, delta);
    }

    /// Adds `delta` (1 or -1) to the count of each claim that a member makes with `assignment`. A
    /// claim is a partition or task that only one member may hold, in the whole group or in one
    /// Kafka Streams process.
    fn count_claims(
        &mut self,
        profile: &MemberProfile,
        assignment: &CurrentAssignment,
        delta: isize,
    ) {
        let member_claims = assignment
            .owned_units()
            .flat_map(|unit| claims_for_unit(self.group_type, profile, unit));
        adjust_counts(&mut self.claims, member_claims, delta);
    }
}

/// The exclusive claims that a member makes by holding `unit`, a partition or task. No other member
/// may make the same claim.
///
/// A claim with `None` is for the whole group. Partitions of share groups and standby tasks make
/// none. A task is also claimed within the member's Kafka Streams process, in any role.
fn claims_for_unit(
    group_type: GroupType,
    profile: &MemberProfile,
    unit: &AssignmentUnit,
) -> impl Iterator<Item = ExclusiveClaim> + use<> {
    let is_exclusive =
        group_type != GroupType::Share && !matches!(unit.source, UnitSource::Standby(_));
    // The threads of a process share one state directory for each task.
    let process_claim = unit
        .in_role(UnitSource::Active)
        .map(|task| (task, Some(profile.process.id.clone())));
    is_exclusive
        .then(|| (unit.clone(), None))
        .into_iter()
        .chain(process_claim)
}

/// Adds `delta` to the count of each key, and removes the keys whose count reaches zero.
fn adjust_counts<K: Ord>(
    counts: &mut BTreeMap<K, usize>,
    keys: impl IntoIterator<Item = K>,
    delta: isize,
) {
    for key in keys {
        let mut entry = match counts.entry(key) {
            Entry::Occupied(entry) => entry,
            Entry::Vacant(entry) => entry.insert_entry(0),
        };
        match entry.get().saturating_add_signed(delta) {
            0 => entry.remove(),
            sum => entry.insert(sum),
        };
    }
}
