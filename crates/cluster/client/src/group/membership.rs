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
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, TopicPartition as WireTopicPartitions,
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
const ASSIGNOR_NAME: &str = "range";
/// Version of the subscription and assignment payloads. Brokers do not read them, and old members
/// support this version.
const PAYLOAD_VERSION: i16 = 1;
/// The first version of LeaveGroup that takes a list of members.
const BATCHED_LEAVE_MIN_VERSION: i16 = 3;
/// Time the coordinator may take on top of the rebalance timeout.
const JOIN_TIMEOUT_MARGIN: Duration = Duration::from_secs(5);

/// What ended a membership.
#[derive(Clone, Debug)]
pub(super) enum MembershipLoss {
    /// The group rebalances. This is still a member until it joins again.
    Rebalance,
    /// The group removed this member, which may join again.
    Evicted,
    /// The coordinator rejects this member permanently: another member has its instance id, or it
    /// has no permission to read in this group.
    Rejected(ClientError),
}

impl MembershipLoss {
    /// Classifies an error from the group coordinator. `None` if it does not affect the membership.
    pub(super) fn from_error(error: &ClientError) -> Option<MembershipLoss> {
        match error.code()? {
            ErrorCode::RebalanceInProgress => Some(MembershipLoss::Rebalance),
            ErrorCode::IllegalGeneration | ErrorCode::UnknownMemberId => {
                Some(MembershipLoss::Evicted)
            }
            ErrorCode::FencedInstanceId
            | ErrorCode::GroupAuthorizationFailed
            | ErrorCode::InvalidGroupId => Some(MembershipLoss::Rejected(error.clone())),
            _ => None,
        }
    }
}

/// The identity of this member, shared with the heartbeat task.
#[derive(Clone, Debug)]
struct MemberSession {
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
    session: MemberSession,
    joined: bool,
    loss: Arc<Mutex<Option<MembershipLoss>>>,
    heartbeat: Option<AbortHandle>,
}

impl Membership {
    /// Creates the state of a consumer that has not joined its group yet.
    pub(super) fn new(cluster: &Cluster, options: &GroupOptions) -> Self {
        let session = MemberSession {
            // A join waits at the coordinator for other members, who may be in this process.
            cluster: cluster.with_separate_connections(),
            group: options.group.clone(),
            instance_id: options.instance_id.as_ref().map(Str::from),
            member_id: Str::EMPTY,
            generation: -1,
        };
        let loss = Arc::default();
        Membership {
            options: options.clone(),
            session,
            joined: false,
            loss,
            heartbeat: None,
        }
    }

    pub(super) fn is_member(&self) -> bool {
        self.joined
    }

    pub(super) fn member_id(&self) -> Option<&str> {
        Some(&*self.session.member_id).filter(|id| !id.is_empty())
    }

    /// What ended the membership since the last join, if anything.
    pub(super) fn loss(&self) -> Option<MembershipLoss> {
        self.loss.lock().clone()
    }

    /// Fails if the coordinator has rejected this member permanently.
    pub(super) fn ensure_not_rejected(&self) -> Result<(), ClientError> {
        match &*self.loss.lock() {
            Some(MembershipLoss::Rejected(error)) => Err(error.clone()),
            _ => Ok(()),
        }
    }

    /// Stores what an error says about the membership.
    fn record_loss(&self, error: &ClientError) {
        if let Some(loss) = MembershipLoss::from_error(error) {
            *self.loss.lock() = Some(loss);
        }
    }

    /// Joins the group, starts the heartbeats, and returns the assigned partitions. Retries until
    /// the rebalance timeout has passed.
    pub(super) async fn join(
        &mut self,
        topics: &[Arc<str>],
    ) -> Result<Vec<TopicPartition>, ClientError> {
        self.stop_heartbeat();
        self.joined = false;
        let timeout = self.options.rebalance_timeout + JOIN_TIMEOUT_MARGIN;
        let cluster = self.session.cluster.clone();
        let mut backoff = cluster.backoff_with_timeout(timeout);
        loop {
            let error = match self.join_once(topics).await {
                Ok(assigned) => {
                    *self.loss.lock() = None;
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
                    // The group has dropped this member, so join as a new one.
                    self.session.member_id = Str::EMPTY;
                    self.session.generation = -1;
                }
                Some(ErrorCode::RebalanceInProgress) => {}
                _ if error.is_retriable() => {}
                _ => {
                    self.record_loss(&error);
                    return Err(error);
                }
            }
            if !backoff.wait().await {
                return Err(error);
            }
        }
    }

    /// Makes one attempt to join: sends JoinGroup, computes the assignment if this member leads,
    /// and sends SyncGroup.
    async fn join_once(&mut self, topics: &[Arc<str>]) -> Result<Vec<TopicPartition>, ClientError> {
        let subscription = ConsumerProtocolSubscription {
            topics: topics.iter().map(|topic| Str::from(&**topic)).collect(),
            ..ConsumerProtocolSubscription::default()
        };
        let metadata =
            subscription
                .to_payload(PAYLOAD_VERSION)
                .map_err(|error| ClientError::Encode {
                    address: "the coordinator".to_owned(),
                    api: "JoinGroup",
                    error,
                })?;
        let request = JoinGroupRequest {
            group_id: self.session.group.as_str().into(),
            session_timeout_ms: millis(self.options.session_timeout),
            rebalance_timeout_ms: millis(self.options.rebalance_timeout),
            member_id: self.session.member_id.clone(),
            group_instance_id: self.session.instance_id.clone(),
            protocol_type: Str::from_static(PROTOCOL_TYPE),
            protocols: vec![JoinGroupRequestProtocol {
                name: Str::from_static(ASSIGNOR_NAME),
                metadata,
            }],
            ..JoinGroupRequest::default()
        };

        let timeout = self.options.rebalance_timeout + JOIN_TIMEOUT_MARGIN;
        let response = self.session.send_to_coordinator(&request, timeout).await?;
        // Store the id before the error is checked, because `MemberIdRequired` comes with the id to
        // retry with.
        if !response.member_id.is_empty() {
            self.session.member_id = response.member_id.deep_copy();
        }

        self.session
            .check_error_code::<JoinGroupRequest>(response.error_code)?;
        self.session.generation = response.generation_id;
        let is_leader = response.leader == response.member_id && !response.skip_assignment;
        let assignments = if is_leader {
            self.assign(&response).await?
        } else {
            Vec::new()
        };
        self.sync(assignments).await
    }

    /// Computes every member's assignment with the range assignor, as the group's leader, and
    /// encodes it for SyncGroup.
    async fn assign(
        &self,
        join_response: &JoinGroupResponse,
    ) -> Result<Vec<SyncGroupRequestAssignment>, ClientError> {
        let mut subscribers = Vec::with_capacity(join_response.members.len());
        for member in &join_response.members {
            // A member with an unreadable subscription gets no partitions, and the others continue.
            let subscription = ConsumerProtocolSubscription::from_payload(member.metadata.clone())
                .unwrap_or_default();
            subscribers.push(Subscriber {
                member_id: member.member_id.to_string(),
                instance_id: member.group_instance_id.as_ref().map(ToString::to_string),
                topics: subscription
                    .topics
                    .iter()
                    .map(|topic| Arc::from(&**topic))
                    .collect(),
            });
        }

        let mut partition_counts = BTreeMap::new();
        for topic in subscribers.iter().flat_map(|member| &member.topics) {
            if partition_counts.contains_key(topic) {
                continue;
            }
            // The number of partitions may have changed since it was cached.
            self.session.cluster.uncache_topic(topic);
            match self.session.cluster.topic(topic).await {
                Ok(metadata) => partition_counts.insert(topic.clone(), metadata.partitions.len()),
                // A topic that does not exist has no partitions yet.
                Err(ClientError::UnknownTopic { .. }) => partition_counts.insert(topic.clone(), 0),
                Err(error) => return Err(error),
            };
        }

        let mut assignments = Vec::with_capacity(subscribers.len());
        for (member_id, topic_partitions) in range_assignment(&subscribers, &partition_counts) {
            let mut assigned: Vec<WireTopicPartitions> = Vec::new();
            for topic_partition in topic_partitions {
                match assigned.last_mut() {
                    Some(last) if *last.topic == *topic_partition.topic => {
                        last.partitions.push(topic_partition.partition);
                    }
                    _ => assigned.push(WireTopicPartitions {
                        topic: (&*topic_partition.topic).into(),
                        partitions: vec![topic_partition.partition],
                    }),
                }
            }

            let assignment = ConsumerProtocolAssignment {
                assigned_partitions: assigned,
                ..ConsumerProtocolAssignment::default()
            };
            let assignment = assignment.to_payload(PAYLOAD_VERSION).map_err(|error| {
                let address = "the coordinator".to_owned();
                ClientError::Encode {
                    address,
                    api: "SyncGroup",
                    error,
                }
            })?;
            assignments.push(SyncGroupRequestAssignment {
                member_id: member_id.into(),
                assignment,
            });
        }
        Ok(assignments)
    }

    /// Sends SyncGroup, and returns this member's partitions. `assignments` is empty unless this
    /// member leads.
    async fn sync(
        &self,
        assignments: Vec<SyncGroupRequestAssignment>,
    ) -> Result<Vec<TopicPartition>, ClientError> {
        let request = SyncGroupRequest {
            group_id: self.session.group.as_str().into(),
            generation_id: self.session.generation,
            member_id: self.session.member_id.clone(),
            group_instance_id: self.session.instance_id.clone(),
            protocol_type: Some(Str::from_static(PROTOCOL_TYPE)),
            protocol_name: Some(Str::from_static(ASSIGNOR_NAME)),
            assignments,
        };

        let timeout = self.options.rebalance_timeout + JOIN_TIMEOUT_MARGIN;
        let response = self.session.send_to_coordinator(&request, timeout).await?;
        self.session
            .check_error_code::<SyncGroupRequest>(response.error_code)?;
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

        let mut topic_partitions = Vec::new();
        for assigned in &assignment.assigned_partitions {
            let topic: Arc<str> = Arc::from(&*assigned.topic);
            topic_partitions.extend(
                assigned
                    .partitions
                    .iter()
                    .map(|p| TopicPartition::new(topic.clone(), *p)),
            );
        }
        Ok(topic_partitions)
    }

    /// The group's committed offsets for these partitions.
    pub(super) async fn fetch_committed_offsets(
        &self,
        topic_partitions: &[TopicPartition],
    ) -> Result<BTreeMap<TopicPartition, Offset>, ClientError> {
        let session = &self.session;
        let offsets =
            group_offsets::fetch(&session.cluster, &session.group, Some(topic_partitions)).await?;
        Ok(offsets
            .into_iter()
            .map(|committed| (committed.topic_partition, committed.offset))
            .collect())
    }

    /// Commits the positions as this member. If the error means that the member has to rejoin,
    /// records that for the next poll.
    pub(super) async fn commit(
        &self,
        positions: &[(TopicPartition, PartitionState)],
    ) -> Result<(), ClientError> {
        let offsets: Vec<_> = positions
            .iter()
            .map(|(topic_partition, state)| group_offsets::OffsetToCommit {
                topic_partition: topic_partition.clone(),
                offset: state.position,
                leader_epoch: state.leader_epoch.unwrap_or(LeaderEpoch::NONE),
                metadata: None,
            })
            .collect();

        let session = &self.session;
        let committer = group_offsets::Committer {
            generation: session.generation,
            member_id: session.member_id.clone(),
            instance_id: session.instance_id.clone(),
        };
        let result =
            group_offsets::commit(&session.cluster, &session.group, &committer, &offsets).await;
        if let Err(error) = &result {
            self.record_loss(error);
        }
        result
    }

    /// Stops the heartbeats and sends LeaveGroup. A static member sends none, so that it keeps its
    /// partitions over a restart.
    pub(super) async fn leave(&mut self) -> Result<(), ClientError> {
        self.stop_heartbeat();
        let was_member = std::mem::take(&mut self.joined);
        if !was_member || self.session.instance_id.is_some() {
            return Ok(());
        }

        let coordinator = self
            .session
            .cluster
            .connect_to_coordinator(CoordinatorKind::Group, &self.session.group)
            .await?;
        let mut request = LeaveGroupRequest {
            group_id: self.session.group.as_str().into(),
            ..LeaveGroupRequest::default()
        };

        if coordinator.version::<LeaveGroupRequest>()? >= BATCHED_LEAVE_MIN_VERSION {
            request.members = vec![MemberIdentity {
                member_id: self.session.member_id.clone(),
                ..MemberIdentity::default()
            }];
        } else {
            request.member_id = self.session.member_id.clone();
        }

        let response = coordinator.send(&request).await?;
        self.session
            .check_error_code::<LeaveGroupRequest>(response.error_code)
    }

    /// Starts the task that sends heartbeats. It stores in `loss` why the member has to rejoin, and
    /// ends once the member is out of the group.
    fn start_heartbeat(&mut self) {
        let session = self.session.clone();
        let loss = self.loss.clone();
        let interval = self.options.heartbeat_interval;
        let task = env::spawn(async move {
            loop {
                env::clock::sleep(interval).await;
                let Err(error) = session.heartbeat().await else {
                    continue;
                };
                let Some(reason) = MembershipLoss::from_error(&error) else {
                    // The coordinator moved or is unreachable. The session outlasts a missed
                    // heartbeat.
                    tracing::debug!(group = %session.group, %error, "heartbeat failed");
                    continue;
                };

                // Heartbeats continue during a rebalance, because the consumer is a member until it
                // rejoins.
                let is_member = matches!(reason, MembershipLoss::Rebalance);
                *loss.lock() = Some(reason);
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

impl MemberSession {
    /// Sends a request to the group's coordinator. Forgets the cached coordinator if that fails.
    async fn send_to_coordinator<R: Request>(
        &self,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response, ClientError> {
        let coordinator = self
            .cluster
            .connect_to_coordinator(CoordinatorKind::Group, &self.group)
            .await?;
        let result = coordinator.send_with_timeout(request, timeout).await;
        if result.is_err() {
            self.cluster
                .invalidate_coordinator(CoordinatorKind::Group, &self.group);
        }
        result
    }

    /// Turns an error code of the response to `R` into an error. Forgets the cached coordinator if
    /// the code says that it has moved.
    fn check_error_code<R: Request>(&self, code: i16) -> Result<(), ClientError> {
        let code = ErrorCode::from_wire(code);
        if matches!(
            code,
            ErrorCode::NotCoordinator | ErrorCode::CoordinatorNotAvailable
        ) {
            self.cluster
                .invalidate_coordinator(CoordinatorKind::Group, &self.group);
        }
        let subject = || format!("group {}", self.group);
        code.ok()
            .map_err(|code| ClientError::broker(R::KEY.name(), subject(), code, None))
    }

    async fn heartbeat(&self) -> Result<(), ClientError> {
        let request = HeartbeatRequest {
            group_id: self.group.as_str().into(),
            generation_id: self.generation,
            member_id: self.member_id.clone(),
            group_instance_id: self.instance_id.clone(),
        };
        let response = self
            .send_to_coordinator(&request, self.cluster.options().request_timeout)
            .await?;
        self.check_error_code::<HeartbeatRequest>(response.error_code)
    }
}

fn millis(duration: Duration) -> i32 {
    i32::try_from(duration.as_millis()).unwrap_or(i32::MAX)
}
