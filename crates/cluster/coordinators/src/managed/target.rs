//! Decides when the assignor runs, and stores its result.
//!
//! The assignor runs inside a heartbeat, at most once in each assignment interval. Members that
//! join together therefore share a few runs. Only targets that have changed get a record.
//!
//! After a replay the assignor runs once, and the epoch rises only if the result differs. That
//! covers topics that changed meanwhile, and targets of which only a part reached the log.

use super::assignors;
use super::assignors::pool::TopicPool;
use super::cluster::{Assignor, AssignorInputs, ClusterView, ManagedGroupConfig, TopicInfos};
use super::error::DetailedGroupError;
use super::group::ManagedGroup;
use super::kind::GroupType;
use super::member::{AssignmentUnits, ManagedMember, Subscription, UnitSource};
use super::schema::{self, RecordType};
use crate::group::context::Context;
use crate::limits;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

impl ManagedGroup {
    /// Runs the assignor if the target assignment is outdated, because the group epoch, the group's
    /// settings or its topics have changed. The assignor runs at most once in each assignment
    /// interval, which grows with the size of the group.
    pub(super) fn update_target_assignment(
        &mut self,
        context: &mut Context<'_>,
        view: &ClusterView,
    ) -> Result<(), DetailedGroupError> {
        self.refresh_topology_layout(context, view);
        let version = view.topics.version();
        let is_current = self.epoch == self.target_epoch
            && self
                .assignor_inputs
                .as_ref()
                .is_some_and(|inputs| inputs.group_config == view.group_config);
        let has_same_topics = self
            .assignor_inputs
            .as_ref()
            .is_some_and(|inputs| inputs.topics_version == version);
        if (is_current && has_same_topics) || context.now < self.next_assignment_time {
            return Ok(());
        }

        let topic_infos = self.subscribed_topic_infos(view);
        if !is_current
            || self
                .assignor_inputs
                .as_ref()
                .is_none_or(|inputs| inputs.topic_infos != topic_infos)
        {
            let member_hundreds =
                u32::try_from(self.membership.members.len() / 100).unwrap_or(u32::MAX);
            let pause = limits::ASSIGNMENT_PAUSE_PER_100_MEMBERS.saturating_mul(member_hundreds);
            self.next_assignment_time =
                context.deadline_after(view.group_config.assignment_interval.max(pause));
            self.run_assignor(context, view, &topic_infos)?;
        }

        self.assignor_inputs = Some(AssignorInputs {
            topics_version: version,
            topic_infos,
            group_config: view.group_config.clone(),
        });
        Ok(())
    }

    /// The id and size of every existing topic that the group reads by name, by regular expression
    /// or through its topology.
    fn subscribed_topic_infos(&mut self, view: &ClusterView) -> TopicInfos {
        self.patterns
            .values_mut()
            .for_each(|pattern| pattern.update_matches(&view.topics));
        let matched = self
            .patterns
            .values()
            .flat_map(|pattern| &pattern.matched_topics);
        let names = self
            .membership
            .index
            .topic_subscribers
            .keys()
            .chain(matched)
            .chain(self.streams.subtopologies_by_topic.keys());
        names
            .filter_map(|name| Some((Arc::clone(name), view.topics.topic_info(name)?)))
            .collect()
    }

    /// Runs the group's assignor over the topics in `topic_infos`, and writes a record for each
    /// member whose target assignment has changed.
    fn run_assignor(
        &mut self,
        context: &mut Context<'_>,
        view: &ClusterView,
        topic_infos: &TopicInfos,
    ) -> Result<(), DetailedGroupError> {
        let mut members: Vec<&ManagedMember> = self.membership.iter().collect();
        // Sort by instance id, so that a static member keeps its position when it returns with
        // another member id.
        members.sort_by_key(|member| member.profile.instance_id.as_ref().unwrap_or(&member.id));
        let pools = self.pool_topics_by_subscribers(&members, topic_infos);
        let targets = match (self.group_type, self.preferred_assignor(&view.group_config)) {
            (GroupType::Consumer, Assignor::Uniform) => assignors::assign_uniform(&members, &pools),
            (GroupType::Consumer, Assignor::Range) => {
                assignors::assign_range(members.len(), &pools)
            }
            (GroupType::Share, _) => assignors::assign_simple(&members, &pools),
            (GroupType::Streams, _) => assignors::assign_sticky(
                &members,
                &self.streams.tasks_to_assign(),
                &view.group_config,
            ),
        };

        let changed = members
            .iter()
            .zip(targets)
            .filter(|(member, new_target)| member.target_assignment != *new_target);
        let changed: Vec<(Arc<str>, AssignmentUnits)> = changed
            .map(|(member, new_target)| (member.id.clone(), new_target))
            .collect();
        for (_, target) in &changed {
            schema::check_record_size(
                context.config,
                "a member's assignment",
                schema::assignment_size_bound(target),
            )?;
        }

        if self.group_type == GroupType::Share {
            self.add_subscribed_share_topics(context, view, topic_infos)?;
        }

        // No member has changed, so only a different result needs a new group epoch.
        if self.epoch == self.target_epoch {
            if changed.is_empty() {
                return Ok(());
            }
            self.bump_group_epoch(context);
        }

        for (id, target) in changed {
            context.append_record(self.build_record(
                RecordType::Target,
                &id,
                Some(schema::encode_target(self.group_type, &target)),
            ));
            if let Some(member) = self.membership.members.get_mut(&id) {
                member.target_assignment = target;
            }
        }

        self.complete_target_assignment(context);
        Ok(())
    }

    /// Declares the members' targets to be those of the group epoch.
    pub(super) fn complete_target_assignment(&mut self, context: &mut Context<'_>) {
        self.target_epoch = self.epoch;
        self.target_time = context.wall_time;
        context.append_record(self.group_record(RecordType::TargetEpoch));
    }

    /// The assignor that most members prefer. The order of the setting breaks a tie.
    pub(super) fn preferred_assignor(&self, group_config: &ManagedGroupConfig) -> Assignor {
        let votes = |assignor: &Assignor| {
            let name = Some(assignor.name());
            self.membership
                .iter()
                .filter(|member| member.profile.assignor.as_deref() == name)
                .count()
        };
        // `max_by_key` returns the last maximum, so reverse the list to prefer the first.
        group_config
            .assignors
            .iter()
            .copied()
            .rev()
            .max_by_key(votes)
            .unwrap_or(Assignor::Uniform)
    }

    /// Groups the topics into pools, each with the topics that have the same subscribers. A
    /// subscriber is an index into `members`. Members with equal subscriptions form a class, and
    /// are looked at together.
    fn pool_topics_by_subscribers(
        &self,
        members: &[&ManagedMember],
        topic_infos: &TopicInfos,
    ) -> Vec<TopicPool> {
        let mut classes: BTreeMap<&Subscription, Vec<usize>> = BTreeMap::new();
        for (member_index, member) in members.iter().enumerate() {
            classes
                .entry(&member.profile.subscription)
                .or_default()
                .push(member_index);
        }

        let mut classes_by_topic: BTreeMap<&Arc<str>, BTreeSet<usize>> = BTreeMap::new();
        for (class, subscription) in classes.keys().enumerate() {
            let pattern = subscription
                .regex
                .iter()
                .filter_map(|text| self.patterns.get(text));
            for name in subscription
                .names
                .iter()
                .chain(pattern.flat_map(|pattern| &pattern.matched_topics))
            {
                classes_by_topic.entry(name).or_default().insert(class);
            }
        }

        let mut topics: BTreeMap<BTreeSet<usize>, Vec<(UnitSource, i32)>> = BTreeMap::new();
        for (name, classes) in classes_by_topic {
            if let Some(info) = topic_infos.get(name) {
                topics
                    .entry(classes)
                    .or_default()
                    .push((UnitSource::Topic(info.id), info.partitions));
            }
        }

        let member_indexes: Vec<&Vec<usize>> = classes.values().collect();
        let pool = |(classes, sources): (BTreeSet<usize>, _)| {
            let mut member_indexes: Vec<usize> = classes
                .iter()
                .flat_map(|&class| member_indexes[class])
                .copied()
                .collect();
            member_indexes.sort_unstable();
            TopicPool {
                member_indexes,
                sources,
            }
        };
        let mut pools: Vec<TopicPool> = topics.into_iter().map(pool).collect();

        // Topics with few subscribers go first, so that the others can even out the load.
        pools.sort_by_key(|pool| pool.member_indexes.len());
        pools
    }
}
