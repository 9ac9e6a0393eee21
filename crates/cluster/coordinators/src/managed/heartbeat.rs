//! Membership: members join, change their profile, leave, and time out.

use super::cluster::{Rules, View};
use super::group::ManagedGroup;
use super::kind::Kind;
use super::member::{AWAY, HeldUnits, Member, Profile, Progress};
use super::messages::{Heartbeat, HeartbeatReply};
use super::pattern::Pattern;
use super::refused::Refused;
use super::schema::{self, Part};
use crate::error::GroupError;
use crate::group::member::duration_ms;
use crate::group::turn::Context;
use crate::limits;
use crate::timers::TimerKey;
use std::sync::Arc;

impl ManagedGroup {
    /// Handles a heartbeat that [`Heartbeat::validate`] has accepted.
    pub(crate) fn heartbeat(
        &mut self,
        context: &mut Context<'_>,
        view: &View,
        request: &Heartbeat,
    ) -> Result<HeartbeatReply, Refused> {
        let id = &request.member_id;
        if request.epoch < 0 {
            self.leave(context, &view.rules, request)?;
            return Ok(HeartbeatReply { epoch: request.epoch, ..HeartbeatReply::default() });
        }
        let existing = self.sender(request)?;
        let missed_reply = existing.is_none_or(|member| member.progress.epoch != request.epoch);
        let profile = request.profile(existing.map(|member| &member.profile));
        let is_changed =
            existing.is_none_or(|member| member.id != *id || member.profile != profile);
        let known_id = existing.map(|member| Arc::clone(&member.id));
        if is_changed {
            self.check_room(context, &view.rules, existing, &profile)?;
        }
        if let Some(topology) = &request.streams.topology {
            self.adopt_topology(context, topology)?;
        }
        if is_changed {
            self.enroll(context, view, known_id.as_deref(), id, profile);
        }
        self.touch(context, &view.rules, id);
        self.note_streams(request);
        self.update_target(context, view)?;
        let owned = request.owned.as_ref();
        let is_reassigned = self.reconcile(context, id, request.epoch, owned, is_changed);

        let streams = self.streams_reply(context, request);
        let member = self.roster.find(id, None)?;
        let assigned = || member.progress.assigned.keys();
        // After a failed request, a client repeats its subscription and what it owns.
        let may_not_know = missed_reply
            || request.topics.is_some()
            || owned.is_some_and(|owned| !owned.iter().eq(assigned()));
        let assignment = (is_reassigned || may_not_know).then(|| assigned().cloned().collect());
        context.effects.barrier |= assignment.is_some();
        let expects_work = member.progress.is_waiting || self.epoch > self.target_epoch;
        let mut interval = view.rules.heartbeat_interval;
        if self.streams.will_be_ready().unwrap_or(expects_work) {
            interval = interval.min(limits::WAITING_HEARTBEAT_INTERVAL);
        }
        Ok(HeartbeatReply { epoch: member.progress.epoch, interval, assignment, streams })
    }

    /// Finds the member that sent a heartbeat, or the static member that the sender replaces. `None` for a new member. Fails if
    /// the sender's epoch or instance id is fenced.
    fn sender(&self, request: &Heartbeat) -> Result<Option<&Member>, Refused> {
        let id = &request.member_id;
        let instance_id = request.instance_id.as_deref();
        if request.is_join() {
            let same_id = self.roster.get(id);
            return match self.roster.by_instance(instance_id).filter(|holder| holder.id != *id) {
                None => Ok(same_id),
                Some(_) if same_id.is_some() => Err(GroupError::FencedInstanceId.into()),
                // The instance id is free in two more cases. A classic static member stops without leaving. And a member has
                // epoch 0 if its replacement of an earlier one reached the log only in part.
                Some(old) if old.progress.epoch <= 0 || old.profile.classic.is_some() => {
                    Ok(Some(old))
                }
                Some(_) => Err(GroupError::UnreleasedInstanceId.into()),
            };
        }

        let member = self.roster.find(id, instance_id)?;
        let Progress { epoch, previous_epoch, assigned, .. } = &member.progress;
        let owns_no_more = || match &request.owned {
            Some(owned) => owned.iter().all(|unit| assigned.contains_key(unit)),
            None => self.kind == Kind::Share,
        };
        if request.epoch == *epoch || (request.epoch == *previous_epoch && owns_no_more()) {
            return Ok(Some(member));
        }

        let message = format!("the member's epoch is {epoch}, not {}; join again", request.epoch);
        Err(GroupError::FencedMemberEpoch.because(message))
    }

    /// Checks that the group's limits allow a member with `profile`. `known` is the member whose profile it replaces, if any.
    pub(super) fn check_room(
        &self,
        context: &Context<'_>,
        rules: &Rules,
        known: Option<&Member>,
        profile: &Profile,
    ) -> Result<(), Refused> {
        let size = |profile| schema::encode_profile(self.kind, profile).len();
        let bytes = size(profile);
        let replaced = known.map_or(0, |member| size(&member.profile));
        schema::check_size(context.config, "the member's subscription", bytes)?;

        let index = &self.roster.index;
        let size_max = rules.size_max.min(limits::MANAGED_SIZE_MAX);
        let regex = profile.subscription.regex.as_ref();
        let limit = if known.is_none() && self.roster.members.len() >= size_max {
            format!("{size_max} members")
        } else if index.profile_bytes + bytes > limits::PROFILES_BYTES_MAX + replaced {
            format!("{} bytes of subscriptions", limits::PROFILES_BYTES_MAX)
        } else if index.regexes.len() >= limits::REGEXES_PER_GROUP_MAX
            && regex.is_some_and(|regex| !index.regexes.contains_key(regex))
        {
            format!("{} regular expressions", limits::REGEXES_PER_GROUP_MAX)
        } else {
            return Ok(());
        };
        Err(GroupError::GroupMaxSizeReached
            .because(format!("the group is at its limit of {limit}")))
    }

    /// Adds a member, or gives the member `known_id` a new id and profile.
    pub(super) fn enroll(
        &mut self,
        context: &mut Context<'_>,
        view: &View,
        known_id: Option<&str>,
        id: &Arc<str>,
        profile: Profile,
    ) {
        if self.is_empty() {
            self.assign_after = context.at(view.rules.initial_delay);
        }

        let known = known_id.and_then(|known_id| self.roster.remove(known_id));
        let needs_target = known.as_ref().map(|member| &member.profile).is_none_or(|old| {
            old.subscription != profile.subscription
                || old.assignor != profile.assignor
                || old.process != profile.process
        });
        if needs_target {
            self.raise_epoch(context);
        }

        let mut member = known.unwrap_or_else(|| Box::new(Member::new(Arc::clone(id))));
        let is_replaced = member.id != *id;
        if is_replaced {
            member.cancel_timers(context.timers);
            context.effects.records.extend(self.member_tombstones(&member.id));
            member.id = Arc::clone(id);
        }

        let has_moved = member.profile.process.id != profile.process.id;
        self.streams.outdate_endpoints(&member.profile);
        self.streams.outdate_endpoints(&profile);
        member.profile = profile;
        self.compile(member.profile.subscription.regex.as_ref());

        // The assignor may not run at once. Until then the member gets nothing that it cannot use.
        let before = member.target.len();
        let Member { target, profile, .. } = &mut *member;
        target.retain(|unit| match unit.source.topic() {
            Some(topic) => view.topics.name(topic).is_some_and(|name| self.wants(profile, &name)),
            None => !has_moved,
        });
        context.record(self.member_record(Part::Profile, &member));
        if is_replaced || member.target.len() < before {
            context.record(self.member_record(Part::Target, &member));
        }
        if is_replaced {
            context.record(self.member_record(Part::Progress, &member));
        }

        self.roster.insert(member);
        self.drop_unused_patterns();
    }

    /// Whether the profile subscribes to `topic`, by name or by regular expression.
    fn wants(&self, profile: &Profile, topic: &Arc<str>) -> bool {
        let pattern = profile.subscription.regex.as_ref().and_then(|text| self.patterns.get(text));
        profile.subscription.names.binary_search(topic).is_ok()
            || pattern.is_some_and(|pattern| pattern.is_match(topic))
    }

    /// Compiles a member's regular expression and adds it to `patterns`, unless it is there already.
    pub(super) fn compile(&mut self, regex: Option<&Arc<str>>) {
        if let Some(text) = regex.filter(|text| !self.patterns.contains_key(*text))
            && let Ok(pattern) = Pattern::new(text)
        {
            self.patterns.insert(Arc::clone(text), pattern);
        }
    }

    fn drop_unused_patterns(&mut self) {
        self.patterns.retain(|text, _| self.roster.index.regexes.contains_key(text));
    }

    /// Handles a heartbeat with a negative epoch. A static member that will return keeps its assignment until its session ends.
    /// Any other member is removed.
    fn leave(
        &mut self,
        context: &mut Context<'_>,
        rules: &Rules,
        request: &Heartbeat,
    ) -> Result<(), GroupError> {
        let id = &request.member_id;
        let member = self.roster.find(id, request.instance_id.as_deref())?;
        // Reset the units' epochs to 0, because the member's successor starts with whichever epoch the group has then.
        let assigned: HeldUnits =
            member.progress.assigned.keys().map(|unit| (unit.clone(), 0)).collect();
        self.note_streams(request);

        if request.epoch == AWAY {
            self.advance(context, id, Progress { epoch: AWAY, assigned, ..Progress::default() });
            self.touch(context, rules, id);
        } else {
            self.remove(context, id);
        }
        Ok(())
    }

    /// Removes a member, which frees its units.
    pub(super) fn remove(&mut self, context: &mut Context<'_>, id: &str) {
        let Some(mut member) = self.roster.remove(id) else { return };
        member.cancel_timers(context.timers);
        self.raise_epoch(context);
        context.effects.records.extend(self.member_tombstones(id));
        self.streams.outdate_endpoints(&member.profile);
        self.drop_unused_patterns();

        if self.is_empty() {
            self.streams.shutdown_by = None;
            self.inputs = None;
            self.complete_target(context);
        }
    }

    pub(super) fn raise_epoch(&mut self, context: &mut Context<'_>) {
        self.epoch = self.epoch.saturating_add(1);
        context.record(self.group_record(Part::Epoch));
    }

    /// Restarts a member's session.
    pub(super) fn touch(&mut self, context: &mut Context<'_>, rules: &Rules, id: &str) {
        let Some(member) = self.roster.members.get_mut(id) else { return };
        let classic_timeout =
            member.profile.classic.as_ref().map(|c| duration_ms(c.session_timeout_ms));
        let due = context.at(classic_timeout.unwrap_or(rules.session_timeout));
        let key = || TimerKey::Session { group: self.id.clone(), member: member.id.clone() };
        context.timers.arm(&mut member.session, due, key);
    }

    /// If `is_awaited`, starts the member's rebalance timeout unless it is running. Otherwise cancels that timeout.
    pub(super) fn await_member(&mut self, context: &mut Context<'_>, id: &str, is_awaited: bool) {
        let Some(member) = self.roster.members.get_mut(id) else { return };
        if !is_awaited {
            context.timers.cancel(&mut member.rebalance);
        } else if !member.rebalance.is_armed() {
            let due = context.at(duration_ms(member.profile.rebalance_timeout_ms));
            let key = || TimerKey::Rebalance { group: self.id.clone(), member: member.id.clone() };
            context.timers.arm(&mut member.rebalance, due, key);
        }
    }

    /// Handles a popped session or rebalance timer: removes the member, unless the timer was postponed or cancelled.
    pub(crate) fn fire(&mut self, context: &mut Context<'_>, id: &str, key: &TimerKey) {
        let Some(member) = self.roster.members.get_mut(id) else { return };
        let is_session = matches!(key, TimerKey::Session { .. });
        let timer = if is_session { &mut member.session } else { &mut member.rebalance };
        if context.timers.fires(timer, context.now, key.clone()) {
            self.remove(context, id);
        }
    }
}
