//! Membership: members join, change their profile, leave, and time out.

use super::cluster::{ClusterView, ManagedGroupConfig};
use super::error::DetailedGroupError;
use super::group::ManagedGroup;
use super::kind::GroupType;
use super::member::{
    CurrentAssignment, ManagedMember, MemberProfile, STATIC_LEAVE_EPOCH, UnitEpochs,
};
use super::messages::{Heartbeat, HeartbeatReply};
use super::pattern::TopicPattern;
use super::reconcile::TargetChange;
use super::schema::{self, RecordType};
use crate::error::GroupError;
use crate::group::context::Context;
use crate::group::member::duration_ms;
use crate::limits;
use crate::timers::TimerKey;
use std::sync::Arc;

impl ManagedGroup {
    /// Handles the heartbeat of a member of a consumer, share or streams group, which
    /// [`Heartbeat::validate`] has accepted. It adds, updates or removes the member, runs the
    /// assignor if necessary, and moves the member one step towards its target assignment.
    pub(crate) fn heartbeat(
        &mut self,
        context: &mut Context<'_>,
        view: &ClusterView,
        request: &Heartbeat,
    ) -> Result<HeartbeatReply, DetailedGroupError> {
        let id = &request.member_id;
        // A negative epoch means that the member leaves.
        if request.epoch < 0 {
            self.leave(context, &view.group_config, request)?;
            return Ok(HeartbeatReply {
                epoch: request.epoch,
                ..HeartbeatReply::default()
            });
        }
        let existing = self.find_sender(request)?;
        let missed_reply = existing.is_none_or(|member| member.current.epoch != request.epoch);
        let profile = request.updated_profile(existing.map(|member| &member.profile));
        let is_changed =
            existing.is_none_or(|member| member.id != *id || member.profile != profile);
        let existing_id = existing.map(|member| Arc::clone(&member.id));
        if is_changed {
            self.check_capacity(context, &view.group_config, existing, &profile)?;
        }
        if let Some(topology) = &request.streams.topology {
            self.adopt_topology(context, topology)?;
        }
        if is_changed {
            self.upsert_member(context, view, existing_id.as_deref(), id, profile);
        }
        self.restart_session(context, &view.group_config, id);
        self.update_streams_fields(request);
        self.update_target_assignment(context, view)?;
        let owned = request.owned.as_ref();
        let target_change = if is_changed {
            TargetChange::Possible
        } else {
            TargetChange::None
        };
        let is_reassigned = self.reconcile(context, id, request.epoch, owned, target_change);

        let streams = self.streams_reply(context, request);
        let member = self.membership.find(id, None)?;
        let assigned = || member.current.assigned.keys();
        // After a failed request, a client repeats its subscription and what it owns.
        let may_lack_assignment = missed_reply
            || request.topics.is_some()
            || owned.is_some_and(|owned| !owned.iter().eq(assigned()));
        let assignment =
            (is_reassigned || may_lack_assignment).then(|| assigned().cloned().collect());
        // The records with the assignment must be durable before the member sees it.
        context.effects.awaits_earlier_appends |= assignment.is_some();
        let expects_work = member.current.has_unreleased_units || self.epoch > self.target_epoch;
        let mut interval = view.group_config.heartbeat_interval;
        // A member that is about to get work sends its next heartbeat sooner.
        if self.streams.will_be_ready().unwrap_or(expects_work) {
            interval = interval.min(limits::WAITING_HEARTBEAT_INTERVAL);
        }
        Ok(HeartbeatReply {
            epoch: member.current.epoch,
            interval,
            assignment,
            streams,
        })
    }

    /// Finds the member that sent a heartbeat, or the static member that the sender replaces.
    /// `None` for a new member. Fails if the sender's epoch or instance id is fenced.
    fn find_sender(
        &self,
        request: &Heartbeat,
    ) -> Result<Option<&ManagedMember>, DetailedGroupError> {
        let id = &request.member_id;
        let instance_id = request.instance_id.as_deref();
        if request.is_join() {
            let same_id = self.membership.get(id);
            return match self
                .membership
                .by_instance(instance_id)
                .filter(|holder| holder.id != *id)
            {
                None => Ok(same_id),
                Some(_) if same_id.is_some() => Err(GroupError::FencedInstanceId.into()),
                // The instance id is free in two more cases. A classic static member stops without
                // leaving. And a member has epoch 0 if its replacement of an earlier one reached
                // the log only in part.
                Some(holder) if holder.current.epoch <= 0 || holder.profile.classic.is_some() => {
                    Ok(Some(holder))
                }
                Some(_) => Err(GroupError::UnreleasedInstanceId.into()),
            };
        }

        let member = self.membership.find(id, instance_id)?;
        let CurrentAssignment {
            epoch,
            previous_epoch,
            assigned,
            ..
        } = &member.current;
        let owns_no_more = || match &request.owned {
            Some(owned) => owned.iter().all(|unit| assigned.contains_key(unit)),
            // Share group members never report what they own, and need not give it up first.
            None => self.group_type == GroupType::Share,
        };
        // A member that missed the last reply still has its previous epoch. That is safe if it owns
        // nothing beyond its assignment.
        if request.epoch == *epoch || (request.epoch == *previous_epoch && owns_no_more()) {
            return Ok(Some(member));
        }

        let message = format!(
            "the member's epoch is {epoch}, not {}; join again",
            request.epoch
        );
        Err(GroupError::FencedMemberEpoch.with_message(message))
    }

    /// Checks that the group's limits allow a member with `profile`, which is its settings and
    /// subscription. `existing` is the member whose profile it replaces, if any.
    pub(super) fn check_capacity(
        &self,
        context: &Context<'_>,
        group_config: &ManagedGroupConfig,
        existing: Option<&ManagedMember>,
        profile: &MemberProfile,
    ) -> Result<(), DetailedGroupError> {
        let encoded_size = |profile| schema::encode_profile(self.group_type, profile).len();
        let bytes = encoded_size(profile);
        let replaced_bytes = existing.map_or(0, |member| encoded_size(&member.profile));
        schema::check_record_size(context.config, "the member's subscription", bytes)?;

        let index = &self.membership.index;
        let size_max = group_config.size_max.min(limits::MANAGED_SIZE_MAX);
        let regex = profile.subscription.regex.as_ref();
        let limit = if existing.is_none() && self.membership.members.len() >= size_max {
            format!("{size_max} members")
        } else if index.profile_bytes + bytes > limits::PROFILES_BYTES_MAX + replaced_bytes {
            format!("{} bytes of subscriptions", limits::PROFILES_BYTES_MAX)
        } else if index.regexes.len() >= limits::REGEXES_PER_GROUP_MAX
            && regex.is_some_and(|regex| !index.regexes.contains_key(regex))
        {
            format!("{} regular expressions", limits::REGEXES_PER_GROUP_MAX)
        } else {
            return Ok(());
        };
        Err(GroupError::GroupMaxSizeReached
            .with_message(format!("the group is at its limit of {limit}")))
    }

    /// Adds a member, or gives the member `existing_id` a new id and profile (settings and
    /// subscription), and writes its records. Bumps the group epoch if the change affects the
    /// assignment.
    pub(super) fn upsert_member(
        &mut self,
        context: &mut Context<'_>,
        view: &ClusterView,
        existing_id: Option<&str>,
        id: &Arc<str>,
        profile: MemberProfile,
    ) {
        if self.is_empty() {
            self.next_assignment_time = context.deadline_after(view.group_config.initial_delay);
        }

        let existing = existing_id.and_then(|existing_id| self.membership.remove(existing_id));
        let needs_target =
            existing
                .as_ref()
                .map(|member| &member.profile)
                .is_none_or(|old_profile| {
                    old_profile.subscription != profile.subscription
                        || old_profile.assignor != profile.assignor
                        || old_profile.process != profile.process
                });
        if needs_target {
            self.bump_group_epoch(context);
        }

        let mut member = existing.unwrap_or_else(|| Box::new(ManagedMember::new(Arc::clone(id))));
        let is_replaced = member.id != *id;
        if is_replaced {
            member.cancel_timers(context.timers);
            context
                .effects
                .records
                .extend(self.member_tombstones(&member.id));
            member.id = Arc::clone(id);
        }

        let has_changed_process = member.profile.process.id != profile.process.id;
        self.streams.invalidate_endpoints_of(&member.profile);
        self.streams.invalidate_endpoints_of(&profile);
        member.profile = profile;
        self.add_pattern(member.profile.subscription.regex.as_ref());

        // The assignor may not run at once. Until then the member gets nothing that it cannot use.
        let target_len_before = member.target_assignment.len();
        let ManagedMember {
            target_assignment: target,
            profile,
            ..
        } = &mut *member;
        target.retain(|unit| match unit.source.topic() {
            Some(topic) => view
                .topics
                .topic_name(topic)
                .is_some_and(|name| self.subscribes_to(profile, &name)),
            // A Kafka Streams task stays only if the member is still in the same process.
            None => !has_changed_process,
        });
        context.append_record(self.member_record(RecordType::Profile, &member));
        if is_replaced || member.target_assignment.len() < target_len_before {
            context.append_record(self.member_record(RecordType::Target, &member));
        }
        if is_replaced {
            context.append_record(self.member_record(RecordType::Progress, &member));
        }

        self.membership.insert(member);
        self.drop_unused_patterns();
    }

    /// Whether the profile subscribes to `topic`, by name or by regular expression.
    fn subscribes_to(&self, profile: &MemberProfile, topic: &Arc<str>) -> bool {
        let pattern = profile
            .subscription
            .regex
            .as_ref()
            .and_then(|text| self.patterns.get(text));
        profile.subscription.names.binary_search(topic).is_ok()
            || pattern.is_some_and(|pattern| pattern.is_match(topic))
    }

    /// Compiles a member's regular expression and adds it to `patterns`, unless it is there
    /// already.
    pub(super) fn add_pattern(&mut self, regex: Option<&Arc<str>>) {
        if let Some(text) = regex.filter(|text| !self.patterns.contains_key(*text))
            && let Ok(pattern) = TopicPattern::new(text)
        {
            self.patterns.insert(Arc::clone(text), pattern);
        }
    }

    fn drop_unused_patterns(&mut self) {
        self.patterns
            .retain(|text, _| self.membership.index.regexes.contains_key(text));
    }

    /// Handles a heartbeat with a negative epoch. A static member that will return keeps its
    /// assignment until its session ends. Any other member is removed.
    fn leave(
        &mut self,
        context: &mut Context<'_>,
        group_config: &ManagedGroupConfig,
        request: &Heartbeat,
    ) -> Result<(), GroupError> {
        let id = &request.member_id;
        let member = self.membership.find(id, request.instance_id.as_deref())?;
        // Reset the assignment's epochs to 0, because the member's successor starts with whichever
        // epoch the group has then.
        let assigned: UnitEpochs = member
            .current
            .assigned
            .keys()
            .map(|unit| (unit.clone(), 0))
            .collect();
        self.update_streams_fields(request);

        if request.epoch == STATIC_LEAVE_EPOCH {
            self.set_current_assignment(
                context,
                id,
                CurrentAssignment {
                    epoch: STATIC_LEAVE_EPOCH,
                    assigned,
                    ..CurrentAssignment::default()
                },
            );
            self.restart_session(context, group_config, id);
        } else {
            self.remove_member(context, id);
        }
        Ok(())
    }

    /// Removes a member, which frees its partitions or tasks, and bumps the group epoch.
    pub(super) fn remove_member(&mut self, context: &mut Context<'_>, id: &str) {
        let Some(mut member) = self.membership.remove(id) else {
            return;
        };
        member.cancel_timers(context.timers);
        self.bump_group_epoch(context);
        context.effects.records.extend(self.member_tombstones(id));
        self.streams.invalidate_endpoints_of(&member.profile);
        self.drop_unused_patterns();

        // An empty group has nothing to assign, so its target assignment is complete at once.
        if self.is_empty() {
            self.streams.shutdown_requested_by = None;
            self.assignor_inputs = None;
            self.complete_target_assignment(context);
        }
    }

    pub(super) fn bump_group_epoch(&mut self, context: &mut Context<'_>) {
        self.epoch = self.epoch.saturating_add(1);
        context.append_record(self.group_record(RecordType::Epoch));
    }

    /// Restarts a member's session timeout. A classic member has its own timeout instead of the
    /// group's.
    pub(super) fn restart_session(
        &mut self,
        context: &mut Context<'_>,
        group_config: &ManagedGroupConfig,
        id: &str,
    ) {
        let Some(member) = self.membership.members.get_mut(id) else {
            return;
        };
        let classic_timeout = member
            .profile
            .classic
            .as_ref()
            .map(|classic| duration_ms(classic.session_timeout_ms));
        let due = context.deadline_after(classic_timeout.unwrap_or(group_config.session_timeout));
        let key = || TimerKey::Session {
            group: self.id.clone(),
            member: member.id.clone(),
        };
        context.timers.arm(&mut member.session_timer, due, key);
    }

    /// Starts the member's rebalance timeout, unless it is running. The member is removed when it
    /// expires.
    pub(super) fn start_rebalance_timeout(&mut self, context: &mut Context<'_>, id: &str) {
        let Some(member) = self.membership.members.get_mut(id) else {
            return;
        };
        if !member.rebalance_timer.is_armed() {
            let due = context.deadline_after(duration_ms(member.profile.rebalance_timeout_ms));
            let key = || TimerKey::Rebalance {
                group: self.id.clone(),
                member: member.id.clone(),
            };
            context.timers.arm(&mut member.rebalance_timer, due, key);
        }
    }

    pub(super) fn cancel_rebalance_timeout(&mut self, context: &mut Context<'_>, id: &str) {
        if let Some(member) = self.membership.members.get_mut(id) {
            context.timers.cancel(&mut member.rebalance_timer);
        }
    }

    /// Handles a member's session or rebalance timer: removes the member, unless the timer was
    /// postponed or cancelled meanwhile.
    pub(crate) fn on_member_timeout(
        &mut self,
        context: &mut Context<'_>,
        id: &str,
        key: &TimerKey,
    ) {
        let Some(member) = self.membership.members.get_mut(id) else {
            return;
        };
        let is_session = matches!(key, TimerKey::Session { .. });
        let timer = if is_session {
            &mut member.session_timer
        } else {
            &mut member.rebalance_timer
        };
        if context.timers.confirm_due(timer, context.now, key.clone()) {
            self.remove_member(context, id);
        }
    }
}
