//! The assignor of streams groups.
//!
//! It balances the stateful tasks, then the stateless ones on top of them. A task that has to move
//! prefers a process that has its state. Standby copies go to other processes.

use super::balance;
use super::pool::{Pool, Previous, add_loads, hand_out, previous};
use crate::limits;
use crate::managed::cluster::Rules;
use crate::managed::member::{Member, Source, Unit, Units};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The subtopologies in the active role, each with its number of tasks.
#[derive(Default)]
pub(in crate::managed) struct Tasks {
    pub(in crate::managed) stateful: Vec<(Source, i32)>,
    pub(in crate::managed) stateless: Vec<(Source, i32)>,
}

struct Plan<'a> {
    members: &'a [&'a Member],
    previous: Previous<'a>,
    /// The slots that report local state of each task, the most advanced first.
    reported: BTreeMap<&'a Unit, BTreeSet<(Reverse<i64>, usize)>>,
    /// The slots of each process.
    processes: BTreeMap<&'a str, Vec<usize>>,
    loads: Vec<usize>,
    targets: Vec<Units>,
}

pub(in crate::managed) fn sticky(members: &[&Member], tasks: &Tasks, rules: &Rules) -> Vec<Units> {
    let mut plan = Plan {
        members,
        previous: previous(members),
        reported: BTreeMap::new(),
        processes: BTreeMap::new(),
        loads: vec![0; members.len()],
        targets: vec![Units::new(); members.len()],
    };

    for (slot, member) in members.iter().enumerate() {
        plan.processes.entry(&member.profile.process.id).or_default().push(slot);
        for (task, offset) in &member.task_offsets {
            plan.reported.entry(task).or_default().insert((Reverse(*offset), slot));
        }
    }

    let stateful = plan.place_active(&tasks.stateful);
    plan.place_active(&tasks.stateless);
    plan.place_standbys(stateful, rules);
    plan.targets
}

impl<'a> Plan<'a> {
    fn process(&self, slot: usize) -> &'a str {
        &self.members[slot].profile.process.id
    }

    /// The slots that have local state of a task, the best candidate first.
    fn warm_slots(&self, task: &Unit) -> Vec<usize> {
        let roles = [task.in_role(Source::Standby), Some(task.clone())];
        let held = roles.iter().flatten().filter_map(|unit| self.previous.get(unit)).flatten();
        let reported = self.reported.get(task).into_iter().flatten().map(|(_, slot)| slot);
        held.chain(reported).copied().take(limits::TASK_CANDIDATES_MAX).collect()
    }

    /// Assigns the active tasks of `sources`, preferring members that have their state. Returns each task with its owner's slot.
    fn place_active(&mut self, sources: &[(Source, i32)]) -> Vec<(Unit, usize)> {
        let pool = Pool { slots: (0..self.members.len()).collect(), sources: sources.to_vec() };
        let tasks = pool.units();
        let mut owners = pool.owners(&tasks, &self.previous);
        let quota = self.quota(tasks.len());
        add_loads(&mut self.loads, &owners);

        for (task, owner) in tasks.iter().zip(&mut owners) {
            if owner.is_some_and(|slot| self.loads[slot] <= quota) {
                continue;
            }

            let warm = self.warm_slots(task);
            let siblings = warm.iter().flat_map(|&slot| &self.processes[self.process(slot)]);
            let mut candidates = warm.iter().chain(siblings.take(limits::TASK_CANDIDATES_MAX));
            if let Some(&slot) = candidates.find(|&&slot| self.loads[slot] < quota) {
                self.loads[slot] += 1;
                if let Some(old) = owner.replace(slot) {
                    self.loads[old] -= 1;
                }
            }
        }

        // Order the slots by their thread number within their process, so that a few tasks do not all end up in one process.
        let threads = self.processes.values().flat_map(|slots| slots.iter().copied().enumerate());
        let order: Vec<usize> = BTreeSet::from_iter(threads).into_iter().map(|(_, s)| s).collect();
        balance(&order, &mut owners, &mut self.loads);
        hand_out(&mut self.targets, &tasks, &owners);
        tasks.into_iter().zip(owners).filter_map(|(task, owner)| Some((task, owner?))).collect()
    }

    /// The highest fair load once `more` tasks are placed.
    fn quota(&self, more: usize) -> usize {
        (self.loads.iter().sum::<usize>() + more).div_ceil(self.members.len().max(1))
    }

    /// Assigns the standby copies of stateful tasks, each given with the slot of its active owner. No process gets two copies of
    /// a task.
    fn place_standbys(&mut self, mut tasks: Vec<(Unit, usize)>, rules: &Rules) {
        let copies = rules.standby_replicas.min(self.processes.len().saturating_sub(1));
        let quota = self.quota(tasks.len() * copies);
        // The slots of each process by load, and the lightest slot of each process.
        let by_load =
            |slots: &[usize]| slots.iter().map(|&slot| (self.loads[slot], slot)).collect();
        let mut threads: BTreeMap<&str, BTreeSet<(usize, usize)>> =
            self.processes.iter().map(|(&id, slots)| (id, by_load(slots))).collect();
        let mut lightest: BTreeSet<_> =
            threads.values().filter_map(|t| t.first().copied()).collect();

        // Place first the copies that can stay where their state is, before other copies fill those slots.
        tasks.sort_by_cached_key(|(task, owner)| self.warm_slots(task).iter().all(|s| s == owner));
        for (task, owner) in tasks {
            let mut holders = vec![owner];
            for _ in 0..copies {
                let warm = self.warm_slots(&task).into_iter().filter(|&s| self.loads[s] < quota);
                let best = warm
                    .chain(lightest.iter().map(|&(_, slot)| slot))
                    .find(|&slot| holders.iter().all(|&h| self.process(h) != self.process(slot)));
                let Some(slot) = best else { break };
                let threads = threads.entry(self.process(slot)).or_default();
                if let Some(first) = threads.first() {
                    lightest.remove(first);
                }

                threads.remove(&(self.loads[slot], slot));
                self.loads[slot] += 1;
                threads.insert((self.loads[slot], slot));
                lightest.extend(threads.first());
                self.targets[slot].extend(task.in_role(Source::Standby));
                holders.push(slot);
            }
        }
    }
}
