//! The protocol of a classic group, from a member's side: join, sync, heartbeat, commit, leave.
//!
//! The coordinator is looked up for each request and forgotten when another node has taken over.
//! When the group no longer knows the member id, the next join gets a new one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use records::{LeaderEpoch, Offset};
use tokio::task::AbortHandle;
use wire::messages::consumer_protocol::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, TopicPartition as WirePlaces,
};
use wire::messages::heartbeat::HeartbeatRequest;
use wire::messages::join_group::{JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse};
use wire::messages::leave_group::{LeaveGroupRequest, MemberIdentity};
use wire::messages::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment};
use wire::{ErrorCode, Request, Str};

use super::assignor::{Subscriber, range_assignment};
use super::options::GroupOptions;
use crate::admin::group_offsets;
use crate::cluster::{Cluster, CoordinatorKind};
use crate::consumer::partition::PartitionState;
use crate::error::ClientError;
use crate::metadata::TopicPartition;

/// The protocol type of consumer groups.
const PROTOCOL_TYPE: &str = "consumer";
/// The assignor.
const PROTOCOL: &str = "range";
/// Version of the subscription and assignment payloads. Brokers do not read them, and old members
/// support this version.
const PAYLOAD_VERSION: i16 = 1;
/// The first version of LeaveGroup that takes a list of members.
const LEAVE_BY_LIST: i16 = 3;
/// Time the coordinator may take on top of the rebalance timeout.
const JOIN_GRACE: Duration = Duration::from_secs(5);

/// What ended a membership.
#[derive(Clone, Debug)]
pub(super) enum MembershipLoss {
    /// The group rebalances. This is still a member until it joins again.
    Rebalance,
    /// The group removed this member, which may join again.
    Generation,
    /// The coordinator refuses this member for good: another member has its instance id, or it has
    /// no right to read in this group.
    Refused(ClientError),
}

impl MembershipLoss {
    /// What an error says about the membership, if anything.
    pub(super) fn by(error: &ClientError) -> Option<MembershipLoss> {
        match error.code()? {
            ErrorCode::RebalanceInProgress => Some(MembershipLoss::Rebalance),
            ErrorCode::IllegalGeneration | ErrorCode::UnknownMemberId => {
                Some(MembershipLoss::Generation)
            }
            ErrorCode::FencedInstanceId
            | ErrorCode::GroupAuthorizationFailed
            | ErrorCode::InvalidGroupId => Some(MembershipLoss::Refused(error.clone())),
            _ => None,
        }
    }
}

/// The identity of this member, shared with the heartbeat task.
#[derive(Clone, Debug)]
struct Identity {
    cluster: Cluster,
    group: String,
    instance_id: Option<Str>,
    member_id: Str,
    generation: i32,
}

/// The membership of one consumer.
#[derive(Debug)]
pub(super) struct Membership {
    options: GroupOptions,
    identity: Identity,
    joined: bool,
    lost: Arc<Mutex<Option<MembershipLoss>>>,
    heartbeat: Option<AbortHandle>,
}

impl Membership {
    pub(super) fn new(cluster: &Cluster, options: &GroupOptions) -> Self {
        let identity = Identity {
            // A join waits at the coordinator for other members, who may be in this process.
            cluster: cluster.with_own_connections(),
            group: options.group.clone(),
            instance_id: options.instance_id.as_ref().map(Str::from),
            member_id: Str::EMPTY,
            generation: -1,
        };
        let lost = Arc::default();
        Membership { options: options.clone(), identity, joined: false, lost, heartbeat: None }
    }

    pub(super) fn is_member(&self) -> bool {
        self.joined
    }

    pub(super) fn member_id(&self) -> Option<&str> {
        Some(&*self.identity.member_id).filter(|id| !id.is_empty())
    }

    /// What ended the membership since the last join, if anything.
    pub(super) fn lost(&self) -> Option<MembershipLoss> {
        self.lost.lock().clone()
    }

    /// Fails if the coordinator has refused this member for good.
    pub(super) fn check(&self) -> Result<(), ClientError> {
        match &*self.lost.lock() {
            Some(MembershipLoss::Refused(error)) => Err(error.clone()),
            _ => Ok(()),
        }
    }

    /// Stores what an error says about the membership.
    fn note(&self, error: &ClientError) {
        if let Some(lost) = MembershipLoss::by(error) {
            *self.lost.lock() = Some(lost);
        }
    }

    /// Joins the group and returns the assigned partitions.
    pub(super) async fn join(
        &mut self,
        topics: &[Arc<str>],
    ) -> Result<Vec<TopicPartition>, ClientError> {
        self.stop_heartbeat();
        self.joined = false;
        let within = self.options.rebalance_timeout + JOIN_GRACE;
        let cluster = self.identity.cluster.clone();
        let mut backoff = cluster.backoff_within(within);
        loop {
            let error = match self.join_once(topics).await {
                Ok(assigned) => {
                    *self.lost.lock() = None;
                    self.joined = true;
                    self.start_heartbeat();
                    return Ok(assigned);
                }
                Err(error) => error,
            };
            match error.code() {
                // The response contained the member id to join with.
                Some(ErrorCode::MemberIdRequired) => continue,
                Some(ErrorCode::UnknownMemberId | ErrorCode::IllegalGeneration) => {
                    self.identity.member_id = Str::EMPTY;
                    self.identity.generation = -1;
                }
                Some(ErrorCode::RebalanceInProgress) => {}
                _ if error.is_retriable() => {}
                _ => {
                    self.note(&error);
                    return Err(error);
                }
            }
            if !backoff.wait().await {
                return Err(error);
            }
        }
    }

    /// Makes one attempt to join: sends JoinGroup, computes the assignment if this member leads, and sends SyncGroup.
    async fn join_once(&mut self, topics: &[Arc<str>]) -> Result<Vec<TopicPartition>, ClientError> {
        let subscription = ConsumerProtocolSubscription {
            topics: topics.iter().map(|topic| Str::from(&**topic)).collect(),
            ..ConsumerProtocolSubscription::default()
        };
        let metadata = subscription.to_payload(PAYLOAD_VERSION).map_err(|error| {
            ClientError::Encode { address: "the coordinator".to_owned(), api: "JoinGroup", error }
        })?;
        let request = JoinGroupRequest {
            group_id: self.identity.group.as_str().into(),
            session_timeout_ms: millis(self.options.session_timeout),
            rebalance_timeout_ms: millis(self.options.rebalance_timeout),
            member_id: self.identity.member_id.clone(),
            group_instance_id: self.identity.instance_id.clone(),
            protocol_type: Str::from_static(PROTOCOL_TYPE),
            protocols: vec![JoinGroupRequestProtocol {
                name: Str::from_static(PROTOCOL),
                metadata,
            }],
            ..JoinGroupRequest::default()
        };

        let within = self.options.rebalance_timeout + JOIN_GRACE;
        let response = self.identity.ask(&request, within).await?;
        if !response.member_id.is_empty() {
            self.identity.member_id = response.member_id.detach();
        }

        self.identity.check::<JoinGroupRequest>(response.error_code)?;
        self.identity.generation = response.generation_id;
        let leads = response.leader == response.member_id && !response.skip_assignment;
        let assignments = if leads { self.assign(&response).await? } else { Vec::new() };
        self.sync(assignments).await
    }

    /// Assigns the partitions, as the group's leader.
    async fn assign(
        &self,
        joined: &JoinGroupResponse,
    ) -> Result<Vec<SyncGroupRequestAssignment>, ClientError> {
        let mut subscribers = Vec::with_capacity(joined.members.len());
        for member in &joined.members {
            // A member with an unreadable subscription gets no partitions, and the others continue.
            let subscription = ConsumerProtocolSubscription::from_payload(member.metadata.clone())
                .unwrap_or_default();
            subscribers.push(Subscriber {
                member_id: member.member_id.to_string(),
                instance_id: member.group_instance_id.as_ref().map(ToString::to_string),
                topics: subscription.topics.iter().map(|topic| Arc::from(&**topic)).collect(),
            });
        }

        let mut counts = BTreeMap::new();
        for topic in subscribers.iter().flat_map(|member| &member.topics) {
            if counts.contains_key(topic) {
                continue;
            }
            // The number of partitions may have changed since it was cached.
            self.identity.cluster.uncache_topic(topic);
            match self.identity.cluster.topic(topic).await {
                Ok(found) => counts.insert(topic.clone(), found.partitions.len()),
                // A topic that does not exist has no partitions yet.
                Err(ClientError::UnknownTopic { .. }) => counts.insert(topic.clone(), 0),
                Err(error) => return Err(error),
            };
        }

        let mut assignments = Vec::with_capacity(subscribers.len());
        for (member_id, places) in range_assignment(&subscribers, &counts) {
            let mut assigned: Vec<WirePlaces> = Vec::new();
            for place in places {
                match assigned.last_mut() {
                    Some(last) if *last.topic == *place.topic => {
                        last.partitions.push(place.partition);
                    }
                    _ => assigned.push(WirePlaces {
                        topic: (&*place.topic).into(),
                        partitions: vec![place.partition],
                    }),
                }
            }

            let assignment = ConsumerProtocolAssignment {
                assigned_partitions: assigned,
                ..ConsumerProtocolAssignment::default()
            };
            let assignment = assignment.to_payload(PAYLOAD_VERSION).map_err(|error| {
                let address = "the coordinator".to_owned();
                ClientError::Encode { address, api: "SyncGroup", error }
            })?;
            assignments
                .push(SyncGroupRequestAssignment { member_id: member_id.into(), assignment });
        }
        Ok(assignments)
    }

    /// Sends SyncGroup, and returns this member's partitions. `assignments` is empty unless this member leads.
    async fn sync(
        &self,
        assignments: Vec<SyncGroupRequestAssignment>,
    ) -> Result<Vec<TopicPartition>, ClientError> {
        let request = SyncGroupRequest {
            group_id: self.identity.group.as_str().into(),
            generation_id: self.identity.generation,
            member_id: self.identity.member_id.clone(),
            group_instance_id: self.identity.instance_id.clone(),
            protocol_type: Some(Str::from_static(PROTOCOL_TYPE)),
            protocol_name: Some(Str::from_static(PROTOCOL)),
            assignments,
        };

        let within = self.options.rebalance_timeout + JOIN_GRACE;
        let response = self.identity.ask(&request, within).await?;
        self.identity.check::<SyncGroupRequest>(response.error_code)?;
        if response.assignment.is_empty() {
            return Ok(Vec::new());
        }

        let assignment =
            ConsumerProtocolAssignment::from_payload(response.assignment).map_err(|error| {
                ClientError::Decode {
                    address: "the group's leader".to_owned(),
                    api: "SyncGroup",
                    error,
                }
            })?;

        let mut places = Vec::new();
        for assigned in &assignment.assigned_partitions {
            let topic: Arc<str> = Arc::from(&*assigned.topic);
            places
                .extend(assigned.partitions.iter().map(|p| TopicPartition::new(topic.clone(), *p)));
        }
        Ok(places)
    }

    /// The group's committed offsets for these partitions.
    pub(super) async fn committed(
        &self,
        places: &[TopicPartition],
    ) -> Result<BTreeMap<TopicPartition, Offset>, ClientError> {
        let identity = &self.identity;
        let found = group_offsets::fetch(&identity.cluster, &identity.group, Some(places)).await?;
        Ok(found.into_iter().map(|committed| (committed.place, committed.offset)).collect())
    }

    /// Commits positions as this member.
    pub(super) async fn commit(
        &self,
        positions: &[(TopicPartition, PartitionState)],
    ) -> Result<(), ClientError> {
        let offsets: Vec<_> = positions
            .iter()
            .map(|(place, state)| group_offsets::NewOffset {
                place: place.clone(),
                offset: state.position,
                leader_epoch: state.leader_epoch.unwrap_or(LeaderEpoch::NONE),
                metadata: None,
            })
            .collect();

        let identity = &self.identity;
        let member = group_offsets::Committer {
            generation: identity.generation,
            member_id: identity.member_id.clone(),
            instance_id: identity.instance_id.clone(),
        };
        let result =
            group_offsets::commit(&identity.cluster, &identity.group, &member, &offsets).await;
        if let Err(error) = &result {
            self.note(error);
        }
        result
    }

    /// Leaves the group, unless the member is static.
    pub(super) async fn leave(&mut self) -> Result<(), ClientError> {
        self.stop_heartbeat();
        let was_member = std::mem::take(&mut self.joined);
        if !was_member || self.identity.instance_id.is_some() {
            return Ok(());
        }

        let coordinator =
            self.identity.cluster.coordinator(CoordinatorKind::Group, &self.identity.group).await?;
        let mut request = LeaveGroupRequest {
            group_id: self.identity.group.as_str().into(),
            ..LeaveGroupRequest::default()
        };

        if coordinator.version::<LeaveGroupRequest>()? >= LEAVE_BY_LIST {
            request.members = vec![MemberIdentity {
                member_id: self.identity.member_id.clone(),
                ..MemberIdentity::default()
            }];
        } else {
            request.member_id = self.identity.member_id.clone();
        }

        let response = coordinator.send(&request).await?;
        self.identity.check::<LeaveGroupRequest>(response.error_code)
    }

    /// Starts the task that sends heartbeats. It stores in `lost` why the member has to rejoin, and ends once the member is out
    /// of the group.
    fn start_heartbeat(&mut self) {
        let identity = self.identity.clone();
        let lost = self.lost.clone();
        let interval = self.options.heartbeat_interval;
        let task = env::spawn(async move {
            loop {
                env::clock::sleep(interval).await;
                let Err(error) = identity.heartbeat().await else { continue };
                let Some(reason) = MembershipLoss::by(&error) else {
                    // The coordinator moved or is unreachable. The session outlasts a missed
                    // heartbeat.
                    tracing::debug!(group = %identity.group, %error, "heartbeat failed");
                    continue;
                };

                let is_member = matches!(reason, MembershipLoss::Rebalance);
                *lost.lock() = Some(reason);
                if !is_member {
                    return;
                }
            }
        });
        self.heartbeat = Some(task.abort_handle());
    }

    fn stop_heartbeat(&mut self) {
        if let Some(task) = self.heartbeat.take() {
            task.abort();
        }
    }
}

impl Drop for Membership {
    fn drop(&mut self) {
        self.stop_heartbeat();
    }
}

impl Identity {
    /// Sends a request to the group's coordinator. Forgets the cached coordinator if that fails.
    async fn ask<R: Request>(
        &self,
        request: &R,
        within: Duration,
    ) -> Result<R::Response, ClientError> {
        let coordinator = self.cluster.coordinator(CoordinatorKind::Group, &self.group).await?;
        let result = coordinator.send_within(request, within).await;
        if result.is_err() {
            self.cluster.forget_coordinator(CoordinatorKind::Group, &self.group);
        }
        result
    }

    /// Turns an error code of the response to `R` into an error. Forgets the cached coordinator if the code says that it has
    /// moved.
    fn check<R: Request>(&self, code: i16) -> Result<(), ClientError> {
        let code = ErrorCode::from_wire(code);
        if matches!(code, ErrorCode::NotCoordinator | ErrorCode::CoordinatorNotAvailable) {
            self.cluster.forget_coordinator(CoordinatorKind::Group, &self.group);
        }
        let subject = || format!("group {}", self.group);
        code.ok().map_err(|code| ClientError::broker(R::KEY.name(), subject(), code, None))
    }

    async fn heartbeat(&self) -> Result<(), ClientError> {
        let request = HeartbeatRequest {
            group_id: self.group.as_str().into(),
            generation_id: self.generation,
            member_id: self.member_id.clone(),
            group_instance_id: self.instance_id.clone(),
        };
        let response = self.ask(&request, self.cluster.options().request_timeout).await?;
        self.check::<HeartbeatRequest>(response.error_code)
    }
}

fn millis(duration: Duration) -> i32 {
    i32::try_from(duration.as_millis()).unwrap_or(i32::MAX)
}
