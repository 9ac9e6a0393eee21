//! Classic members of a consumer group, and the conversion of a group between the two protocols.
//!
//! A classic member reconciles through its own requests. JoinGroup reports what it owns, SyncGroup
//! returns its assignment, and Heartbeat tells it when to join again. Its generation is its member epoch.
//! It is never the leader.

use super::cluster::View;
use super::group::ManagedGroup;
use super::kind::Kind;
use super::member::{
    Classic, HeldUnits, Member, Profile, Progress, Source, Subscription, Unit, Units, sorted_names,
};
use super::refused::Refused;
use crate::error::GroupError;
use crate::group::member::{keep_first_of_each_name, new_member_id};
use crate::group::protocol::Protocol;
use crate::group::state::CONSUMER;
use crate::group::turn::Context;
use crate::limits;
use crate::reply::{JoinRefused, Joined, Synced};
use crate::request::{HeartbeatRequest, JoinRequest, LeavingMember, SyncRequest};
use crate::schema::group_metadata::{GroupMetadata, MemberMetadata};
use crate::schema::subscription::{self, NamedPartitions};
use std::sync::Arc;

/// Client assignors whose members work without the user data in an assignment.
const PLAIN_ASSIGNORS: [&str; 4] = ["range", "roundrobin", "sticky", "cooperative-sticky"];

impl Member {
    /// Encodes the member's assigned partitions as a `ConsumerProtocolAssignment`.
    pub(super) fn classic_assignment(&self, view: &View) -> Arc<[u8]> {
        let topics = Unit::by_source(self.progress.assigned.keys()).into_iter();
        let named =
            topics.filter_map(|(s, numbers)| Some((view.topics.name(s.topic()?)?, numbers)));
        subscription::encode_assignment(&named.collect()).into()
    }

    fn protocols(&self) -> &[Protocol] {
        self.profile.classic.as_ref().map_or(&[], |classic| &classic.protocols)
    }
}

/// Converts partitions by topic name to units, leaving out those that do not exist.
fn units(view: &View, named: NamedPartitions) -> Units {
    let topics = named.into_iter().filter_map(|(name, mut numbers)| {
        let shape = view.topics.shape(&name)?;
        numbers.retain(|number| (0..shape.partitions).contains(number));
        Some(Source::Topic(shape.id).units(numbers))
    });
    topics.flatten().collect()
}

/// A classic member's profile, and what it owned when it joined. `None` if its metadata has another format.
fn read_member(
    view: &View,
    metadata: &MemberMetadata,
    protocols: Vec<Protocol>,
) -> Option<(Profile, Units)> {
    let subscribed = subscription::decode_subscription(&protocols.first()?.metadata).ok()?;
    let profile = Profile {
        instance_id: metadata.instance_id.clone(),
        rack_id: subscribed.rack_id,
        client_id: Arc::clone(&metadata.client_id),
        client_host: Arc::clone(&metadata.client_host),
        rebalance_timeout_ms: metadata.rebalance_timeout_ms,
        subscription: Subscription { names: sorted_names(subscribed.topics), regex: None },
        classic: Some(Classic { session_timeout_ms: metadata.session_timeout_ms, protocols }),
        ..Profile::default()
    };
    Some((profile, units(view, subscribed.owned)))
}

impl ManagedGroup {
    /// Handles a classic member's JoinGroup: enrolls or updates the member, and takes its next step towards its target. Unlike in
    /// a classic group, the reply is immediate.
    pub(crate) fn classic_join(
        &mut self,
        context: &mut Context<'_>,
        view: &View,
        mut request: JoinRequest,
    ) -> Result<Joined, JoinRefused> {
        let sent_id: Arc<str> = request.member_id.as_str().into();
        let refuse = |error| JoinRefused { error, member_id: Arc::clone(&sent_id) };
        keep_first_of_each_name(&mut request.protocols);
        let protocol_name = request.protocols.first().map(|protocol| Arc::clone(&protocol.name));
        if self.kind != Kind::Consumer
            || request.protocol_type != CONSUMER
            || request.protocols.len() > limits::PROTOCOLS_PER_MEMBER_MAX
            || self.common_protocol(&request.protocols).is_none()
            || !(view.rules.upgrades
                || view.rules.downgrades
                || self.roster.index.classic_members > 0)
        {
            return Err(refuse(GroupError::InconsistentGroupProtocol));
        }

        let instance_id = request.instance_id.as_deref();
        let id = if sent_id.is_empty() {
            new_member_id(instance_id.unwrap_or(&request.client_id), request.random).into()
        } else {
            Arc::clone(&sent_id)
        };
        let existing = match (sent_id.is_empty(), instance_id) {
            _ if id.len() > limits::ID_BYTES_MAX => return Err(refuse(GroupError::InvalidRequest)),
            (true, None) if request.requires_known_member_id => {
                return Err(JoinRefused { error: GroupError::MemberIdRequired, member_id: id });
            }
            (true, _) => self.roster.by_instance(instance_id),
            (false, None) => self.roster.get(&id),
            (false, Some(_)) => Some(self.roster.find(&id, instance_id).map_err(refuse)?),
        };

        let metadata = MemberMetadata {
            member_id: Arc::clone(&id),
            instance_id: instance_id.map(Arc::from),
            client_id: request.client_id.into(),
            client_host: request.client_host.into(),
            rebalance_timeout_ms: request.rebalance_timeout_ms,
            session_timeout_ms: request.session_timeout_ms,
            subscription: Arc::default(),
            assignment: Arc::default(),
        };

        let (profile, owned) = read_member(view, &metadata, request.protocols)
            .ok_or_else(|| refuse(GroupError::InconsistentGroupProtocol))?;
        let known_epoch = existing.map_or(0, |member| member.progress.epoch);
        if existing.is_none_or(|member| member.id != id || member.profile != profile) {
            self.check_room(context, &view.rules, existing, &profile)
                .map_err(|r| refuse(r.error))?;
            let known_id = existing.map(|member| Arc::clone(&member.id));
            self.enroll(context, view, known_id.as_deref(), &id, profile);
        }

        self.touch(context, &view.rules, &id);
        self.update_target(context, view).map_err(|refused| refuse(refused.error))?;
        let target_may_have_changed = true;
        self.reconcile(context, &id, known_epoch, Some(&owned), target_may_have_changed);

        // The member has joined in time. Restart its rebalance timeout, within which it now has to sync.
        for is_awaited in [false, true] {
            self.await_member(context, &id, is_awaited);
        }
        context.effects.barrier = true;
        Ok(Joined {
            generation: self.roster.find(&id, None).map_err(refuse)?.progress.epoch,
            protocol_type: Some(CONSUMER.into()),
            protocol_name,
            leader: Arc::default(),
            member_id: id,
            members: Vec::new(),
            skip_assignment: false,
        })
    }

    /// The first of `protocols` that all classic members offer.
    fn common_protocol<'a>(&self, protocols: &'a [Protocol]) -> Option<&'a Arc<str>> {
        let index = &self.roster.index;
        let mut names = protocols.iter().map(|protocol| &protocol.name);
        names.find(|name| index.protocols.get(*name).copied().unwrap_or(0) == index.classic_members)
    }

    /// Finds a classic member, and checks that `generation` is its member epoch.
    fn classic_member(
        &self,
        id: &str,
        instance_id: Option<&str>,
        generation: i32,
    ) -> Result<&Member, GroupError> {
        let member = self.roster.find(id, instance_id)?;
        match member.profile.classic {
            None => Err(GroupError::UnknownMemberId),
            Some(_) if member.progress.epoch != generation => Err(GroupError::IllegalGeneration),
            Some(_) => Ok(member),
        }
    }

    /// Handles a classic member's SyncGroup. Returns its assignment, or `RebalanceInProgress` if it has to rejoin for a newer
    /// target.
    pub(crate) fn classic_sync(
        &mut self,
        context: &mut Context<'_>,
        view: &View,
        request: &SyncRequest,
    ) -> Result<Synced, GroupError> {
        let id = request.member_id.as_str();
        let member = self.classic_member(id, request.instance_id.as_deref(), request.generation)?;
        let named = request.protocol_name.as_deref();
        let protocol =
            member.protocols().iter().find(|p| named.is_none_or(|name| name == &*p.name));
        if protocol.is_none() || request.protocol_type.as_deref().is_some_and(|t| t != CONSUMER) {
            return Err(GroupError::InconsistentGroupProtocol);
        }

        let is_revoking = !member.progress.revoking.is_empty();
        let is_behind = member.progress.epoch < self.target_epoch && !is_revoking;
        let synced = Synced {
            protocol_type: Some(CONSUMER.into()),
            protocol_name: protocol.map(|protocol| Arc::clone(&protocol.name)),
            assignment: member.classic_assignment(view),
        };
        self.touch(context, &view.rules, id);
        self.await_member(context, id, is_behind || is_revoking);
        context.effects.barrier = true;
        if is_behind { Err(GroupError::RebalanceInProgress) } else { Ok(synced) }
    }

    /// Handles a classic member's Heartbeat. Returns `RebalanceInProgress` to make the member rejoin whenever it can move towards
    /// its target.
    pub(crate) fn classic_heartbeat(
        &mut self,
        context: &mut Context<'_>,
        view: &View,
        request: &HeartbeatRequest,
    ) -> Result<(), GroupError> {
        let id = request.member_id.as_str();
        self.classic_member(id, request.instance_id.as_deref(), request.generation)?;
        self.touch(context, &view.rules, id);
        self.update_target(context, view).map_err(|refused| refused.error)?;

        let member = self.roster.find(id, None)?;
        let Progress { epoch, assigned, revoking, is_waiting, .. } = &member.progress;
        // A rejoin may stop all of the member's work, so ask for one only when the whole rest of its target is free.
        let is_ready = |unit| assigned.contains_key(unit) || self.roster.is_free(member, unit);
        let can_finish = *is_waiting && member.target.iter().all(is_ready);
        if *epoch < self.target_epoch || !revoking.is_empty() || can_finish {
            let is_awaited = true;
            self.await_member(context, id, is_awaited);
            return Err(GroupError::RebalanceInProgress);
        }
        Ok(())
    }

    /// LeaveGroup. Administrators also use it to remove members of the other protocols.
    pub(crate) fn classic_leave(
        &mut self,
        context: &mut Context<'_>,
        leaving: &LeavingMember,
    ) -> Result<(), GroupError> {
        let instance_id = leaving.instance_id.as_deref();
        let member = match leaving.member_id.as_str() {
            "" => self.roster.by_instance(instance_id).ok_or(GroupError::UnknownMemberId)?,
            id => self.roster.find(id, instance_id)?,
        };
        self.remove(context, &Arc::clone(&member.id));
        Ok(())
    }

    /// Takes over the members of a classic group, with their partitions. Writes no record.
    pub(crate) fn adopt_classic(
        &mut self,
        context: &Context<'_>,
        view: &View,
        classic: &GroupMetadata,
        protocols: impl Fn(&str) -> Vec<Protocol>,
    ) -> Result<(), Refused> {
        let refuse = |reason: &str| {
            GroupError::GroupIdNotFound
                .because(format!("the group has classic members, and {reason}"))
        };
        let foreign = || refuse("they use an assignor with a format of its own");
        if self.kind != Kind::Consumer || classic.protocol_type != CONSUMER {
            return Err(refuse("they have to stop before it can change its type"));
        }
        if !view.rules.upgrades {
            return Err(refuse("group.consumer.migration.policy allows no upgrade"));
        }

        let epoch = classic.generation;
        // One more than the target's, so that the assignor runs even if no member is new.
        self.epoch = epoch.max(1).saturating_add(1);
        self.target_epoch = epoch.max(1);

        let is_plain = classic.protocol.as_deref().is_some_and(|p| PLAIN_ASSIGNORS.contains(&p));
        for metadata in &classic.members {
            let (profile, owned) =
                read_member(view, metadata, protocols(&metadata.member_id)).ok_or_else(foreign)?;
            let (named, has_user_data) =
                subscription::decode_assignment(&metadata.assignment).map_err(|_| foreign())?;
            if has_user_data && !is_plain {
                return Err(foreign());
            }

            self.check_room(context, &view.rules, None, &profile)?;
            let target = units(view, named);
            let bytes = super::schema::size_bound(&(&target | &owned));
            super::schema::check_size(context.config, "a member's assignment", bytes)?;

            let held = |units: &Units| {
                units.iter().map(|unit| (unit.clone(), epoch)).collect::<HeldUnits>()
            };
            // A cooperative member may still work on partitions that its last assignment took away.
            let assigned = held(&target);
            let revoking = held(&(&owned - &target));
            let progress =
                Progress { epoch, previous_epoch: epoch, assigned, revoking, is_waiting: false };
            let member = Member::new(Arc::clone(&metadata.member_id));
            self.roster.insert(Box::new(Member { profile, target, progress, ..member }));
        }
        Ok(())
    }

    /// Whether the group has members, and all of them are classic.
    pub(crate) fn is_all_classic(&self) -> bool {
        !self.is_empty() && self.roster.index.classic_members == self.roster.members.len()
    }

    /// The group as a classic one without a leader. `None` while the members differ in their epochs: a
    /// classic group has one generation, and would refuse the commits of the others.
    pub(crate) fn to_classic(&self, context: &Context<'_>, view: &View) -> Option<GroupMetadata> {
        let first = self.roster.iter().next();
        let generation = first.map_or(0, |member| member.progress.epoch);
        if self
            .roster
            .iter()
            .any(|m| m.progress.epoch != generation || !m.progress.revoking.is_empty())
        {
            return None;
        }

        let protocol = first.and_then(|member| self.common_protocol(member.protocols()));
        let members = self.roster.iter().map(|member| {
            let profile = &member.profile;
            let chosen = member.protocols().iter().find(|p| Some(&p.name) == protocol)?;
            Some(MemberMetadata {
                member_id: Arc::clone(&member.id),
                instance_id: profile.instance_id.clone(),
                client_id: Arc::clone(&profile.client_id),
                client_host: Arc::clone(&profile.client_host),
                rebalance_timeout_ms: profile.rebalance_timeout_ms,
                session_timeout_ms: profile.classic.as_ref()?.session_timeout_ms,
                subscription: Arc::clone(&chosen.metadata),
                assignment: member.classic_assignment(view),
            })
        });

        Some(GroupMetadata {
            protocol_type: CONSUMER.to_owned(),
            generation,
            protocol: protocol.map(ToString::to_string),
            leader: None,
            state_since: context.wall,
            members: members.collect::<Option<_>>()?,
        })
    }
}
