//! Classic members of a consumer group, and the conversion of a group between the two protocols.
//!
//! A classic member reconciles through its own requests. JoinGroup reports what it owns, SyncGroup
//! returns its assignment, and Heartbeat tells it when to join again. Its generation is its member
//! epoch. It is never the leader.

use super::cluster::ClusterView;
use super::error::DetailedGroupError;
use super::group::ManagedGroup;
use super::kind::GroupType;
use super::member::{
    AssignmentUnit, AssignmentUnits, ClassicMetadata, CurrentAssignment, ManagedMember,
    MemberProfile, Subscription, UnitEpochs, UnitSource, sorted_names,
};
use super::reconcile::TargetChange;
use crate::error::GroupError;
use crate::group::context::Context;
use crate::group::member::{keep_first_of_each_name, new_member_id};
use crate::group::protocol::Protocol;
use crate::group::state::CONSUMER_PROTOCOL_TYPE;
use crate::limits;
use crate::reply::{JoinError, JoinResponse, SyncResponse};
use crate::request::{HeartbeatRequest, JoinRequest, LeavingMember, SyncRequest};
use crate::schema::group_metadata::{GroupMetadata, MemberMetadata};
use crate::schema::subscription::{self, PartitionsByTopic};
use std::sync::Arc;

/// Client assignors whose members work without the user data in an assignment.
const ASSIGNORS_WITHOUT_USER_DATA: [&str; 4] =
    ["range", "roundrobin", "sticky", "cooperative-sticky"];

impl ManagedMember {
    /// Encodes the member's assigned partitions as a `ConsumerProtocolAssignment`.
    pub(super) fn classic_assignment(&self, view: &ClusterView) -> Arc<[u8]> {
        let topics = AssignmentUnit::group_by_source(self.current.assigned.keys()).into_iter();
        let partitions_by_name = topics.filter_map(|(source, partitions)| {
            Some((view.topics.topic_name(source.topic()?)?, partitions))
        });
        subscription::encode_assignment(&partitions_by_name.collect()).into()
    }

    fn protocols(&self) -> &[Protocol] {
        self.profile
            .classic
            .as_ref()
            .map_or(&[], |classic| &classic.protocols)
    }
}

/// Resolves partitions that are given by topic name to topic ids, leaving out those that do not
/// exist.
fn resolve_partitions(
    view: &ClusterView,
    partitions_by_name: PartitionsByTopic,
) -> AssignmentUnits {
    let topics = partitions_by_name
        .into_iter()
        .filter_map(|(name, mut partitions)| {
            let topic = view.topics.topic_info(&name)?;
            partitions.retain(|partition| (0..topic.partitions).contains(partition));
            Some(UnitSource::Topic(topic.id).units(partitions))
        });
    topics.flatten().collect()
}

/// Decodes a classic consumer's subscription from its first protocol. Returns the member's profile
/// (settings and subscription), and the partitions that it owned when it joined. `None` if the
/// metadata is no `ConsumerProtocolSubscription`.
fn decode_classic_member(
    view: &ClusterView,
    metadata: &MemberMetadata,
    protocols: Vec<Protocol>,
) -> Option<(MemberProfile, AssignmentUnits)> {
    let decoded = subscription::decode_subscription(&protocols.first()?.metadata).ok()?;
    let profile = MemberProfile {
        instance_id: metadata.instance_id.clone(),
        rack_id: decoded.rack_id,
        client_id: Arc::clone(&metadata.client_id),
        client_host: Arc::clone(&metadata.client_host),
        rebalance_timeout_ms: metadata.rebalance_timeout_ms,
        subscription: Subscription {
            names: sorted_names(decoded.topics),
            regex: None,
        },
        classic: Some(ClassicMetadata {
            session_timeout_ms: metadata.session_timeout_ms,
            protocols,
        }),
        ..MemberProfile::default()
    };
    Some((profile, resolve_partitions(view, decoded.owned)))
}

impl ManagedGroup {
    /// Handles the JoinGroup request of a classic member in a consumer group (KIP-848): adds or
    /// updates the member, and moves it one step towards its target assignment. Unlike in a classic
    /// group, the reply is immediate.
    pub(crate) fn classic_join(
        &mut self,
        context: &mut Context<'_>,
        view: &ClusterView,
        mut request: JoinRequest,
    ) -> Result<JoinResponse, JoinError> {
        let requested_id: Arc<str> = request.member_id.as_str().into();
        let join_error = |error| JoinError {
            error,
            member_id: Arc::clone(&requested_id),
        };
        keep_first_of_each_name(&mut request.protocols);
        let protocol_name = request
            .protocols
            .first()
            .map(|protocol| Arc::clone(&protocol.name));
        // If the migration policy allows neither direction, only a group that already has classic
        // members takes another one.
        if self.group_type != GroupType::Consumer
            || request.protocol_type != CONSUMER_PROTOCOL_TYPE
            || request.protocols.len() > limits::PROTOCOLS_PER_MEMBER_MAX
            || self.common_protocol(&request.protocols).is_none()
            || !(view.group_config.allows_upgrade
                || view.group_config.allows_downgrade
                || self.membership.index.classic_member_count > 0)
        {
            return Err(join_error(GroupError::InconsistentGroupProtocol));
        }

        let instance_id = request.instance_id.as_deref();
        let id = if requested_id.is_empty() {
            new_member_id(instance_id.unwrap_or(&request.client_id), request.random).into()
        } else {
            Arc::clone(&requested_id)
        };
        let existing = match (requested_id.is_empty(), instance_id) {
            _ if id.len() > limits::ID_BYTES_MAX => {
                return Err(join_error(GroupError::InvalidRequest));
            }
            (true, None) if request.requires_known_member_id => {
                return Err(JoinError {
                    error: GroupError::MemberIdRequired,
                    member_id: id,
                });
            }
            (true, _) => self.membership.by_instance(instance_id),
            (false, None) => self.membership.get(&id),
            (false, Some(_)) => Some(self.membership.find(&id, instance_id).map_err(join_error)?),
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

        let (profile, owned) = decode_classic_member(view, &metadata, request.protocols)
            .ok_or_else(|| join_error(GroupError::InconsistentGroupProtocol))?;
        let previous_epoch = existing.map_or(0, |member| member.current.epoch);
        if existing.is_none_or(|member| member.id != id || member.profile != profile) {
            self.check_capacity(context, &view.group_config, existing, &profile)
                .map_err(|rejection| join_error(rejection.error))?;
            let existing_id = existing.map(|member| Arc::clone(&member.id));
            self.upsert_member(context, view, existing_id.as_deref(), &id, profile);
        }

        self.restart_session(context, &view.group_config, &id);
        self.update_target_assignment(context, view)
            .map_err(|rejection| join_error(rejection.error))?;
        self.reconcile(
            context,
            &id,
            previous_epoch,
            Some(&owned),
            TargetChange::Possible,
        );

        // The member has joined in time. Restart its rebalance timeout, within which it now has to
        // sync.
        self.cancel_rebalance_timeout(context, &id);
        self.start_rebalance_timeout(context, &id);
        context.effects.awaits_earlier_appends = true;
        Ok(JoinResponse {
            generation: self
                .membership
                .find(&id, None)
                .map_err(join_error)?
                .current
                .epoch,
            protocol_type: Some(CONSUMER_PROTOCOL_TYPE.into()),
            protocol_name,
            leader: Arc::default(),
            member_id: id,
            members: Vec::new(),
            skip_assignment: false,
        })
    }

    /// The first of `protocols` that all classic members offer.
    fn common_protocol<'a>(&self, protocols: &'a [Protocol]) -> Option<&'a Arc<str>> {
        let index = &self.membership.index;
        let mut names = protocols.iter().map(|protocol| &protocol.name);
        names.find(|name| {
            index.protocols.get(*name).copied().unwrap_or(0) == index.classic_member_count
        })
    }

    /// Finds a classic member, and checks that `generation` is its member epoch.
    fn find_classic_member(
        &self,
        id: &str,
        instance_id: Option<&str>,
        generation: i32,
    ) -> Result<&ManagedMember, GroupError> {
        let member = self.membership.find(id, instance_id)?;
        match member.profile.classic {
            None => Err(GroupError::UnknownMemberId),
            Some(_) if member.current.epoch != generation => Err(GroupError::IllegalGeneration),
            Some(_) => Ok(member),
        }
    }

    /// Handles the SyncGroup request of a classic member in a consumer group (KIP-848). Returns its
    /// assignment, or `RebalanceInProgress` if it has to rejoin for a newer target assignment.
    pub(crate) fn classic_sync(
        &mut self,
        context: &mut Context<'_>,
        view: &ClusterView,
        request: &SyncRequest,
    ) -> Result<SyncResponse, GroupError> {
        let id = request.member_id.as_str();
        let member =
            self.find_classic_member(id, request.instance_id.as_deref(), request.generation)?;
        let requested_protocol = request.protocol_name.as_deref();
        let protocol = member
            .protocols()
            .iter()
            .find(|offered| requested_protocol.is_none_or(|name| name == &*offered.name));
        if protocol.is_none()
            || request
                .protocol_type
                .as_deref()
                .is_some_and(|protocol_type| protocol_type != CONSUMER_PROTOCOL_TYPE)
        {
            return Err(GroupError::InconsistentGroupProtocol);
        }

        let is_revoking = !member.current.revoking.is_empty();
        let is_behind = member.current.epoch < self.target_epoch && !is_revoking;
        let response = SyncResponse {
            protocol_type: Some(CONSUMER_PROTOCOL_TYPE.into()),
            // Any protocol that the member offers will do, because the coordinator computes the
            // assignment.
            protocol_name: protocol.map(|protocol| Arc::clone(&protocol.name)),
            assignment: member.classic_assignment(view),
        };
        self.restart_session(context, &view.group_config, id);
        if is_behind || is_revoking {
            // The member has to rejoin within its rebalance timeout.
            self.start_rebalance_timeout(context, id);
        } else {
            self.cancel_rebalance_timeout(context, id);
        }
        context.effects.awaits_earlier_appends = true;
        if is_behind {
            Err(GroupError::RebalanceInProgress)
        } else {
            Ok(response)
        }
    }

    /// Handles the Heartbeat request of a classic member in a consumer group (KIP-848). Returns
    /// `RebalanceInProgress` to make the member rejoin whenever it can move towards its target
    /// assignment.
    pub(crate) fn classic_heartbeat(
        &mut self,
        context: &mut Context<'_>,
        view: &ClusterView,
        request: &HeartbeatRequest,
    ) -> Result<(), GroupError> {
        let id = request.member_id.as_str();
        self.find_classic_member(id, request.instance_id.as_deref(), request.generation)?;
        self.restart_session(context, &view.group_config, id);
        self.update_target_assignment(context, view)
            .map_err(|rejection| rejection.error)?;

        let member = self.membership.find(id, None)?;
        let CurrentAssignment {
            epoch,
            assigned,
            revoking,
            has_unreleased_units: is_waiting,
            ..
        } = &member.current;
        // A rejoin may stop all of the member's work, so ask for one only when the whole rest of
        // its target is free.
        let is_ready = |partition| {
            assigned.contains_key(partition) || self.membership.is_available_to(member, partition)
        };
        let can_finish = *is_waiting && member.target_assignment.iter().all(is_ready);
        if *epoch < self.target_epoch || !revoking.is_empty() || can_finish {
            self.start_rebalance_timeout(context, id);
            return Err(GroupError::RebalanceInProgress);
        }
        Ok(())
    }

    /// Removes one member of a LeaveGroup request. An empty member id selects a static member by
    /// its instance id. Administrators also use this to remove members of the newer protocols.
    pub(crate) fn classic_leave(
        &mut self,
        context: &mut Context<'_>,
        leaving: &LeavingMember,
    ) -> Result<(), GroupError> {
        let instance_id = leaving.instance_id.as_deref();
        let member = match leaving.member_id.as_str() {
            "" => self
                .membership
                .by_instance(instance_id)
                .ok_or(GroupError::UnknownMemberId)?,
            id => self.membership.find(id, instance_id)?,
        };
        self.remove_member(context, &Arc::clone(&member.id));
        Ok(())
    }

    /// Takes over the members of a classic group with their partitions, when the group is upgraded
    /// to the consumer protocol (KIP-848). `protocols_of` gives a member's protocols. Writes no
    /// record. Fails with `GroupIdNotFound` if the group cannot be upgraded.
    pub(crate) fn adopt_classic_members(
        &mut self,
        context: &Context<'_>,
        view: &ClusterView,
        classic: &GroupMetadata,
        protocols_of: impl Fn(&str) -> Vec<Protocol>,
    ) -> Result<(), DetailedGroupError> {
        let cannot_upgrade = |reason: &str| {
            GroupError::GroupIdNotFound
                .with_message(format!("the group has classic members, and {reason}"))
        };
        let custom_format = || cannot_upgrade("they use an assignor with a format of its own");
        if self.group_type != GroupType::Consumer || classic.protocol_type != CONSUMER_PROTOCOL_TYPE
        {
            return Err(cannot_upgrade(
                "they have to stop before it can change its type",
            ));
        }
        if !view.group_config.allows_upgrade {
            return Err(cannot_upgrade(
                "group.consumer.migration.policy allows no upgrade",
            ));
        }

        let epoch = classic.generation;
        // One more than the target's, so that the assignor runs even if no member is new.
        self.epoch = epoch.max(1).saturating_add(1);
        self.target_epoch = epoch.max(1);

        let ignores_user_data = classic
            .protocol
            .as_deref()
            .is_some_and(|assignor| ASSIGNORS_WITHOUT_USER_DATA.contains(&assignor));
        for metadata in &classic.members {
            let (profile, owned) =
                decode_classic_member(view, metadata, protocols_of(&metadata.member_id))
                    .ok_or_else(custom_format)?;
            let (assigned_by_name, has_user_data) =
                subscription::decode_assignment(&metadata.assignment)
                    .map_err(|_| custom_format())?;
            if has_user_data && !ignores_user_data {
                return Err(custom_format());
            }

            self.check_capacity(context, &view.group_config, None, &profile)?;
            let target = resolve_partitions(view, assigned_by_name);
            let bytes = super::schema::assignment_size_bound(&(&target | &owned));
            super::schema::check_record_size(context.config, "a member's assignment", bytes)?;

            let with_epoch = |units: &AssignmentUnits| {
                units
                    .iter()
                    .map(|unit| (unit.clone(), epoch))
                    .collect::<UnitEpochs>()
            };
            // A cooperative member may still work on partitions that its last assignment took away.
            let assigned = with_epoch(&target);
            let revoking = with_epoch(&(&owned - &target));
            let progress = CurrentAssignment {
                epoch,
                previous_epoch: epoch,
                assigned,
                revoking,
                has_unreleased_units: false,
            };
            let member = ManagedMember::new(Arc::clone(&metadata.member_id));
            self.membership.insert(Box::new(ManagedMember {
                profile,
                target_assignment: target,
                current: progress,
                ..member
            }));
        }
        Ok(())
    }

    /// Whether the group has members, and all of them are classic.
    pub(crate) fn is_all_classic(&self) -> bool {
        !self.is_empty()
            && self.membership.index.classic_member_count == self.membership.members.len()
    }

    /// The consumer group as the stored form of a classic group without a leader, for a downgrade.
    /// `None` while a member is revoking partitions, or the members differ in their epochs: a
    /// classic group has one generation, and would reject the commits of the others.
    pub(crate) fn to_classic_metadata(
        &self,
        context: &Context<'_>,
        view: &ClusterView,
    ) -> Option<GroupMetadata> {
        let first_member = self.membership.iter().next();
        let generation = first_member.map_or(0, |member| member.current.epoch);
        if self
            .membership
            .iter()
            .any(|member| member.current.epoch != generation || !member.current.revoking.is_empty())
        {
            return None;
        }

        let protocol = first_member.and_then(|member| self.common_protocol(member.protocols()));
        let members = self.membership.iter().map(|member| {
            let profile = &member.profile;
            let chosen = member
                .protocols()
                .iter()
                .find(|offered| Some(&offered.name) == protocol)?;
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
            protocol_type: CONSUMER_PROTOCOL_TYPE.to_owned(),
            generation,
            protocol: protocol.map(ToString::to_string),
            leader: None,
            state_since: context.wall_time,
            members: members.collect::<Option<_>>()?,
        })
    }
}
