//! Decides when the assignor runs, and stores its result.
//!
//! The assignor runs inside a heartbeat, at most once in each assignment interval. Members that join
//! together therefore share a few runs. Only targets that have changed get a record.
//!
//! After a replay the assignor runs once, and the epoch rises only if the result differs. That covers
//! topics that changed meanwhile, and targets of which only a part reached the log.

use super::assignors;
use super::assignors::pool::Pool;
use super::cluster::{Assignor, Inputs, Rules, Shapes, View};
use super::group::ManagedGroup;
use super::kind::Kind;
use super::member::{Member, Source, Subscription, Units};
use super::refused::Refused;
use super::schema::{self, Part};
use crate::group::turn::Context;
use crate::limits;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

impl ManagedGroup {
    /// Computes new targets if they are outdated and the assignor may run.
    pub(super) fn update_target(
        &mut self,
        context: &mut Context<'_>,
        view: &View,
    ) -> Result<(), Refused> {
        self.follow_topology(context, view);
        let version = view.topics.version();
        let is_current = self.epoch == self.target_epoch
            && self.inputs.as_ref().is_some_and(|inputs| inputs.rules == view.rules);
        let is_seen = self.inputs.as_ref().is_some_and(|inputs| inputs.version == version);
        if (is_current && is_seen) || context.now < self.assign_after {
            return Ok(());
        }

        let shapes = self.shapes(view);
        if !is_current || self.inputs.as_ref().is_none_or(|inputs| inputs.shapes != shapes) {
            let hundreds = u32::try_from(self.roster.members.len() / 100).unwrap_or(u32::MAX);
            let pause = limits::ASSIGNMENT_PAUSE_PER_100_MEMBERS.saturating_mul(hundreds);
            self.assign_after = context.at(view.rules.assignment_interval.max(pause));
            self.assign(context, view, &shapes)?;
        }

        self.inputs = Some(Inputs { version, shapes, rules: view.rules.clone() });
        Ok(())
    }

    /// The id and size of every existing topic that the group reads by name, by regular expression or through its topology.
    fn shapes(&mut self, view: &View) -> Shapes {
        self.patterns.values_mut().for_each(|pattern| pattern.follow(&view.topics));
        let matched = self.patterns.values().flat_map(|pattern| &pattern.matched);
        let names =
            self.roster.index.names.keys().chain(matched).chain(self.streams.readers.keys());
        names.filter_map(|name| Some((Arc::clone(name), view.topics.shape(name)?))).collect()
    }

    /// Runs the assignor, and writes a record for each target that has changed.
    fn assign(
        &mut self,
        context: &mut Context<'_>,
        view: &View,
        shapes: &Shapes,
    ) -> Result<(), Refused> {
        let mut members: Vec<&Member> = self.roster.iter().collect();
        // Sort by instance id, so that a static member keeps its slot when it returns with another member id.
        members.sort_by_key(|member| member.profile.instance_id.as_ref().unwrap_or(&member.id));
        let pools = self.pools(&members, shapes);
        let targets = match (self.kind, self.assignor(&view.rules)) {
            (Kind::Consumer, Assignor::Uniform) => assignors::uniform(&members, &pools),
            (Kind::Consumer, Assignor::Range) => assignors::range(members.len(), &pools),
            (Kind::Share, _) => assignors::simple(&members, &pools),
            (Kind::Streams, _) => assignors::sticky(&members, &self.streams.tasks(), &view.rules),
        };

        let changed = members.iter().zip(targets).filter(|(member, new)| member.target != *new);
        let changed: Vec<(Arc<str>, Units)> = changed.map(|(m, new)| (m.id.clone(), new)).collect();
        for (_, target) in &changed {
            schema::check_size(
                context.config,
                "a member's assignment",
                schema::size_bound(target),
            )?;
        }

        if self.kind == Kind::Share {
            self.use_shapes(context, view, shapes)?;
        }

        if self.epoch == self.target_epoch {
            if changed.is_empty() {
                return Ok(());
            }
            self.raise_epoch(context);
        }

        for (id, target) in changed {
            context.record(self.record(
                Part::Target,
                &id,
                Some(schema::encode_target(self.kind, &target)),
            ));
            if let Some(member) = self.roster.members.get_mut(&id) {
                member.target = target;
            }
        }

        self.complete_target(context);
        Ok(())
    }

    /// Declares the members' targets to be those of the group epoch.
    pub(super) fn complete_target(&mut self, context: &mut Context<'_>) {
        self.target_epoch = self.epoch;
        self.target_time = context.wall;
        context.record(self.group_record(Part::TargetEpoch));
    }

    /// The assignor that most members prefer. The order of the setting breaks a tie.
    pub(super) fn assignor(&self, rules: &Rules) -> Assignor {
        let votes = |assignor: &Assignor| {
            let name = Some(assignor.name());
            self.roster.iter().filter(|member| member.profile.assignor.as_deref() == name).count()
        };
        rules.assignors.iter().copied().rev().max_by_key(votes).unwrap_or(Assignor::Uniform)
    }

    /// Groups the topics by their subscribers. Members with equal subscriptions are looked at together.
    fn pools(&self, members: &[&Member], shapes: &Shapes) -> Vec<Pool> {
        let mut classes: BTreeMap<&Subscription, Vec<usize>> = BTreeMap::new();
        for (slot, member) in members.iter().enumerate() {
            classes.entry(&member.profile.subscription).or_default().push(slot);
        }

        let mut readers: BTreeMap<&Arc<str>, BTreeSet<usize>> = BTreeMap::new();
        for (class, subscription) in classes.keys().enumerate() {
            let pattern = subscription.regex.iter().filter_map(|text| self.patterns.get(text));
            for name in subscription.names.iter().chain(pattern.flat_map(|p| &p.matched)) {
                readers.entry(name).or_default().insert(class);
            }
        }

        let mut topics: BTreeMap<BTreeSet<usize>, Vec<(Source, i32)>> = BTreeMap::new();
        for (name, classes) in readers {
            if let Some(shape) = shapes.get(name) {
                topics
                    .entry(classes)
                    .or_default()
                    .push((Source::Topic(shape.id), shape.partitions));
            }
        }

        let slots: Vec<&Vec<usize>> = classes.values().collect();
        let pool = |(classes, sources): (BTreeSet<usize>, _)| {
            let mut slots: Vec<usize> = classes.iter().flat_map(|&c| slots[c]).copied().collect();
            slots.sort_unstable();
            Pool { slots, sources }
        };
        let mut pools: Vec<Pool> = topics.into_iter().map(pool).collect();

        // Topics with few subscribers go first, so that the others can even out the load.
        pools.sort_by_key(|pool| pool.slots.len());
        pools
    }
}
