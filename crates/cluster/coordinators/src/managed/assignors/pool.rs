//! What all assignors share: the units to hand out, their previous holders, and the loads of
//! members.

use std::collections::BTreeMap;

use crate::managed::member::{AssignmentUnit, AssignmentUnits, ManagedMember, UnitSource};

/// Topics that have the same subscribers. Most groups have one pool.
pub(crate) struct TopicPool {
    /// The subscribers, as sorted indexes into the assignor's members.
    pub(crate) member_indexes: Vec<usize>,
    /// The topics, each with its number of partitions.
    pub(crate) sources: Vec<(UnitSource, i32)>,
}

impl TopicPool {
    pub(super) fn units(&self) -> Vec<AssignmentUnit> {
        self.sources
            .iter()
            .flat_map(|(source, count)| source.clone().units(0..*count))
            .collect()
    }

    /// For each unit, a subscriber that had it before.
    pub(super) fn previous_owners(
        &self,
        units: &[AssignmentUnit],
        previous: &PreviousTargets<'_>,
    ) -> Vec<Option<usize>> {
        units
            .iter()
            .map(|unit| self.previous_holders(unit, previous).next())
            .collect()
    }

    /// The indexes of this pool's subscribers that had `unit` (a partition or task) in their
    /// previous target assignment.
    pub(super) fn previous_holders(
        &self,
        unit: &AssignmentUnit,
        previous: &PreviousTargets<'_>,
    ) -> impl Iterator<Item = usize> {
        let member_indexes = previous.get(unit).into_iter().flatten().copied();
        member_indexes
            .filter(|member_index| self.member_indexes.binary_search(member_index).is_ok())
    }
}

/// The indexes of the members that have each unit in their previous target.
pub(super) type PreviousTargets<'a> = BTreeMap<&'a AssignmentUnit, Vec<usize>>;

/// Maps each partition or task to the indexes of the `members` that have it in their target
/// assignment so far.
pub(super) fn index_previous_targets<'a>(members: &[&'a ManagedMember]) -> PreviousTargets<'a> {
    let mut previous = PreviousTargets::new();
    for (member_index, member) in members.iter().enumerate() {
        member
            .target_assignment
            .iter()
            .for_each(|unit| previous.entry(unit).or_default().push(member_index));
    }
    previous
}

pub(super) fn add_loads(loads: &mut [usize], owners: &[Option<usize>]) {
    owners.iter().flatten().for_each(|&owner| loads[owner] += 1);
}

/// Adds each unit (a partition or task) to the target assignment of its owner, which is an index
/// into `targets`.
pub(super) fn add_to_targets(
    targets: &mut [AssignmentUnits],
    units: &[AssignmentUnit],
    owners: &[Option<usize>],
) {
    for (unit, owner) in units.iter().zip(owners) {
        if let Some(member_index) = *owner {
            targets[member_index].insert(unit.clone());
        }
    }
}
