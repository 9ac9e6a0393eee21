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
    /// The seats that report local state of each task, the most advanced first.
    reported: BTreeMap<&'a Unit, BTreeSet<(Reverse<i64>, usize)>>,
    /// The seats of each process.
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
    for (seat, member) in members.iter().enumerate() {
        plan.processes.entry(&member.profile.process.id).or_default().push(seat);
        for (task, offset) in &member.task_offsets {
            plan.reported.entry(task).or_default().insert((Reverse(*offset), seat));
        }
    }
    let stateful = plan.place_active(&tasks.stateful);
    plan.place_active(&tasks.stateless);
    plan.place_standbys(stateful, rules);
    plan.targets
}

impl<'a> Plan<'a> {
    fn process(&self, seat: usize) -> &'a str {
        &self.members[seat].profile.process.id
    }

    /// The seats that have state of a task, the best first.
    fn warm_seats(&self, task: &Unit) -> Vec<usize> {
        let roles = [task.in_role(Source::Standby), Some(task.clone())];
        let held = roles.iter().flatten().filter_map(|unit| self.previous.get(unit)).flatten();
        let reported = self.reported.get(task).into_iter().flatten().map(|(_, seat)| seat);
        held.chain(reported).copied().take(limits::TASK_CANDIDATES_MAX).collect()
    }

    /// Returns each task with its owner.
    fn place_active(&mut self, sources: &[(Source, i32)]) -> Vec<(Unit, usize)> {
        let pool = Pool { seats: (0..self.members.len()).collect(), sources: sources.to_vec() };
        let tasks = pool.units();
        let mut owners = pool.owners(&tasks, &self.previous);
        let quota = self.quota(tasks.len());
        add_loads(&mut self.loads, &owners);
        for (task, owner) in tasks.iter().zip(&mut owners) {
            if owner.is_some_and(|seat| self.loads[seat] <= quota) {
                continue;
            }
            let warm = self.warm_seats(task);
            let siblings = warm.iter().flat_map(|&seat| &self.processes[self.process(seat)]);
            let mut candidates = warm.iter().chain(siblings.take(limits::TASK_CANDIDATES_MAX));
            if let Some(&seat) = candidates.find(|&&seat| self.loads[seat] < quota) {
                self.loads[seat] += 1;
                if let Some(old) = owner.replace(seat) {
                    self.loads[old] -= 1;
                }
            }
        }
        // The first threads of all processes come first, so that few tasks do not end up in one process.
        let threads = self.processes.values().flat_map(|seats| seats.iter().copied().enumerate());
        let order: Vec<usize> = BTreeSet::from_iter(threads).into_iter().map(|(_, s)| s).collect();
        balance(&order, &mut owners, &mut self.loads);
        hand_out(&mut self.targets, &tasks, &owners);
        tasks.into_iter().zip(owners).filter_map(|(task, owner)| Some((task, owner?))).collect()
    }

    /// The highest fair load once `more` tasks are placed.
    fn quota(&self, more: usize) -> usize {
        (self.loads.iter().sum::<usize>() + more).div_ceil(self.members.len().max(1))
    }

    fn place_standbys(&mut self, mut tasks: Vec<(Unit, usize)>, rules: &Rules) {
        let copies = rules.standby_replicas.min(self.processes.len().saturating_sub(1));
        let quota = self.quota(tasks.len() * copies);
        // The seats of each process by load, and the lightest seat of each process.
        let by_load =
            |seats: &[usize]| seats.iter().map(|&seat| (self.loads[seat], seat)).collect();
        let mut threads: BTreeMap<&str, BTreeSet<(usize, usize)>> =
            self.processes.iter().map(|(&id, seats)| (id, by_load(seats))).collect();
        let mut lightest: BTreeSet<_> =
            threads.values().filter_map(|t| t.first().copied()).collect();
        // Copies that can stay go first, before others take their room.
        tasks.sort_by_cached_key(|(task, owner)| self.warm_seats(task).iter().all(|s| s == owner));
        for (task, owner) in tasks {
            let mut holders = vec![owner];
            for _ in 0..copies {
                let warm = self.warm_seats(&task).into_iter().filter(|&s| self.loads[s] < quota);
                let best = warm
                    .chain(lightest.iter().map(|&(_, seat)| seat))
                    .find(|&seat| holders.iter().all(|&h| self.process(h) != self.process(seat)));
                let Some(seat) = best else { break };
                let threads = threads.entry(self.process(seat)).or_default();
                if let Some(first) = threads.first() {
                    lightest.remove(first);
                }
                threads.remove(&(self.loads[seat], seat));
                self.loads[seat] += 1;
                threads.insert((self.loads[seat], seat));
                lightest.extend(threads.first());
                self.targets[seat].extend(task.in_role(Source::Standby));
                holders.push(seat);
            }
        }
    }
}
