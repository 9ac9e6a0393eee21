//! What all assignors share: the units to hand out, their previous holders, and the loads of members.

use std::collections::BTreeMap;

use crate::managed::member::{Member, Source, Unit, Units};

/// Topics that have the same subscribers. Most groups have one pool.
pub(crate) struct Pool {
    /// The subscribers, sorted.
    pub(crate) slots: Vec<usize>,
    /// The topics, each with its number of partitions.
    pub(crate) sources: Vec<(Source, i32)>,
}

impl Pool {
    pub(super) fn units(&self) -> Vec<Unit> {
        self.sources.iter().flat_map(|(source, count)| source.clone().units(0..*count)).collect()
    }

    /// For each unit, a subscriber that had it before.
    pub(super) fn owners(&self, units: &[Unit], previous: &Previous<'_>) -> Vec<Option<usize>> {
        units.iter().map(|unit| self.holders(unit, previous).next()).collect()
    }

    /// The slots of this pool's subscribers that had `unit` in their previous target.
    pub(super) fn holders(
        &self,
        unit: &Unit,
        previous: &Previous<'_>,
    ) -> impl Iterator<Item = usize> {
        let slots = previous.get(unit).into_iter().flatten().copied();
        slots.filter(|slot| self.slots.binary_search(slot).is_ok())
    }
}

/// The slots that have each unit in their previous target.
pub(super) type Previous<'a> = BTreeMap<&'a Unit, Vec<usize>>;

pub(super) fn previous<'a>(members: &[&'a Member]) -> Previous<'a> {
    let mut previous = Previous::new();
    for (slot, member) in members.iter().enumerate() {
        member.target.iter().for_each(|unit| previous.entry(unit).or_default().push(slot));
    }
    previous
}

pub(super) fn add_loads(loads: &mut [usize], owners: &[Option<usize>]) {
    owners.iter().flatten().for_each(|&owner| loads[owner] += 1);
}

/// Adds each unit to the target of its owner.
pub(super) fn hand_out(targets: &mut [Units], units: &[Unit], owners: &[Option<usize>]) {
    for (unit, owner) in units.iter().zip(owners) {
        if let Some(slot) = *owner {
            targets[slot].insert(unit.clone());
        }
    }
}
