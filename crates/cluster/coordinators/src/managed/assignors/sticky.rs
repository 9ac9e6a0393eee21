//! The assignor of streams groups.
//!
//! It balances the stateful tasks, then the stateless ones on top of them. A task that has to move
//! prefers a process that has its state. Standby copies go to other processes.

use super::balance;
use super::pool::{PreviousTargets, TopicPool, add_loads, add_to_targets, index_previous_targets};
use crate::limits;
use crate::managed::cluster::ManagedGroupConfig;
use crate::managed::member::{AssignmentUnit, AssignmentUnits, ManagedMember, UnitSource};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The subtopologies in the active role, each with its number of tasks.
#[derive(Default)]
pub(in crate::managed) struct Tasks {
    pub(in crate::managed) stateful: Vec<(UnitSource, i32)>,
    pub(in crate::managed) stateless: Vec<(UnitSource, i32)>,
}

struct StickyAssignment<'a> {
    members: &'a [&'a ManagedMember],
    previous: PreviousTargets<'a>,
    /// The indexes of the members that report local state of each task, the most advanced first.
    reported_state: BTreeMap<&'a AssignmentUnit, BTreeSet<(Reverse<i64>, usize)>>,
    /// The indexes of the members of each process.
    members_by_process: BTreeMap<&'a str, Vec<usize>>,
    loads: Vec<usize>,
    targets: Vec<AssignmentUnits>,
}

/// The `sticky` assignor of streams groups. It balances the stateful tasks, then the stateless
/// ones, then the standby copies, and prefers members that have a task's state. Returns the
/// assignment of each of `members`.
pub(in crate::managed) fn assign_sticky(
    members: &[&ManagedMember],
    tasks: &Tasks,
    config: &ManagedGroupConfig,
) -> Vec<AssignmentUnits> {
    let mut plan = StickyAssignment {
        members,
        previous: index_previous_targets(members),
        reported_state: BTreeMap::new(),
        members_by_process: BTreeMap::new(),
        loads: vec![0; members.len()],
        targets: vec![AssignmentUnits::new(); members.len()],
    };

    for (member_index, member) in members.iter().enumerate() {
        plan.members_by_process
            .entry(&member.profile.process.id)
            .or_default()
            .push(member_index);
        for (task, offset) in &member.task_offsets {
            plan.reported_state
                .entry(task)
                .or_default()
                .insert((Reverse(*offset), member_index));
        }
    }

    let stateful_owners = plan.assign_active_tasks(&tasks.stateful);
    plan.assign_active_tasks(&tasks.stateless);
    plan.assign_standby_tasks(stateful_owners, config);
    plan.targets
}

impl<'a> StickyAssignment<'a> {
    fn process_id(&self, member_index: usize) -> &'a str {
        &self.members[member_index].profile.process.id
    }

    /// The indexes of the members that have local state of a task, the best candidate first: those
    /// that had it as a standby, its previous owner, and then those that report changelog offsets
    /// for it.
    fn members_with_state(&self, task: &AssignmentUnit) -> Vec<usize> {
        let roles = [task.in_role(UnitSource::Standby), Some(task.clone())];
        let previous_holders = roles
            .iter()
            .flatten()
            .filter_map(|unit| self.previous.get(unit))
            .flatten();
        let reported = self
            .reported_state
            .get(task)
            .into_iter()
            .flatten()
            .map(|(_, member_index)| member_index);
        previous_holders
            .chain(reported)
            .copied()
            .take(limits::TASK_CANDIDATES_MAX)
            .collect()
    }

    /// Assigns the active tasks of `subtopologies`, each given with its number of tasks. A task
    /// stays with its previous owner unless that member is overloaded, and otherwise prefers a
    /// member or process that has its state. Returns each task with its owner's index.
    fn assign_active_tasks(
        &mut self,
        subtopologies: &[(UnitSource, i32)],
    ) -> Vec<(AssignmentUnit, usize)> {
        let pool = TopicPool {
            member_indexes: (0..self.members.len()).collect(),
            sources: subtopologies.to_vec(),
        };
        let tasks = pool.units();
        let mut owners = pool.previous_owners(&tasks, &self.previous);
        let quota = self.fair_load_max(tasks.len());
        add_loads(&mut self.loads, &owners);

        for (task, owner) in tasks.iter().zip(&mut owners) {
            if owner.is_some_and(|member_index| self.loads[member_index] <= quota) {
                continue;
            }

            let with_state = self.members_with_state(task);
            let same_process = with_state
                .iter()
                .flat_map(|&member_index| &self.members_by_process[self.process_id(member_index)]);
            let mut candidates = with_state
                .iter()
                .chain(same_process.take(limits::TASK_CANDIDATES_MAX));
            if let Some(&member_index) =
                candidates.find(|&&member_index| self.loads[member_index] < quota)
            {
                self.loads[member_index] += 1;
                if let Some(old_owner) = owner.replace(member_index) {
                    self.loads[old_owner] -= 1;
                }
            }
        }

        // Order the members by their thread number within their process, so that a few tasks do not
        // all end up in one process.
        let threads = self
            .members_by_process
            .values()
            .flat_map(|slots| slots.iter().copied().enumerate());
        let order: Vec<usize> = BTreeSet::from_iter(threads)
            .into_iter()
            .map(|(_, index)| index)
            .collect();
        balance(&order, &mut owners, &mut self.loads);
        add_to_targets(&mut self.targets, &tasks, &owners);
        tasks
            .into_iter()
            .zip(owners)
            .filter_map(|(task, owner)| Some((task, owner?)))
            .collect()
    }

    /// The highest fair load once `added_tasks` more are placed.
    fn fair_load_max(&self, added_tasks: usize) -> usize {
        (self.loads.iter().sum::<usize>() + added_tasks).div_ceil(self.members.len().max(1))
    }

    /// Assigns the standby copies of stateful tasks, each given with the index of its active owner.
    /// A copy prefers a member that has the task's state, and then the member with the lowest load.
    /// No process gets two copies of a task.
    fn assign_standby_tasks(
        &mut self,
        mut tasks: Vec<(AssignmentUnit, usize)>,
        config: &ManagedGroupConfig,
    ) {
        let copies = config
            .standby_replicas
            .min(self.members_by_process.len().saturating_sub(1));
        let quota = self.fair_load_max(tasks.len() * copies);
        // The members (threads) of each process by load, and the least loaded member of each
        // process.
        let by_load = |member_indexes: &[usize]| {
            member_indexes
                .iter()
                .map(|&member_index| (self.loads[member_index], member_index))
                .collect()
        };
        let mut threads: BTreeMap<&str, BTreeSet<(usize, usize)>> = self
            .members_by_process
            .iter()
            .map(|(&id, member_indexes)| (id, by_load(member_indexes)))
            .collect();
        let mut lightest: BTreeSet<_> = threads
            .values()
            .filter_map(|process_threads| process_threads.first().copied())
            .collect();

        // Place first the copies that can stay where their state is, before other copies fill those
        // members.
        tasks.sort_by_cached_key(|(task, owner)| {
            self.members_with_state(task)
                .iter()
                .all(|index| index == owner)
        });
        for (task, owner) in tasks {
            let mut holders = vec![owner];
            for _ in 0..copies {
                let with_state = self
                    .members_with_state(&task)
                    .into_iter()
                    .filter(|&index| self.loads[index] < quota);
                let best = with_state
                    .chain(lightest.iter().map(|&(_, member_index)| member_index))
                    .find(|&member_index| {
                        holders
                            .iter()
                            .all(|&holder| self.process_id(holder) != self.process_id(member_index))
                    });
                let Some(member_index) = best else { break };
                let threads = threads.entry(self.process_id(member_index)).or_default();
                if let Some(first) = threads.first() {
                    lightest.remove(first);
                }

                threads.remove(&(self.loads[member_index], member_index));
                self.loads[member_index] += 1;
                threads.insert((self.loads[member_index], member_index));
                lightest.extend(threads.first());
                self.targets[member_index].extend(task.in_role(UnitSource::Standby));
                holders.push(member_index);
            }
        }
    }
}
