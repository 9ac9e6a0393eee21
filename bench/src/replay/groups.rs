//! Many classic consumer groups. The members join and sync before the warm-up, then send commits
//! and heartbeats at fixed times.
//!
//! Each member has its own connection, because a broker answers nothing else on a connection while
//! a join waits for the other members. A member that is told about a rebalance while the groups
//! form joins again. Later, that counts as an error like any other.

use bytes::Bytes;
use wire::messages::find_coordinator::FindCoordinatorRequest;
use wire::messages::heartbeat::HeartbeatRequest;
use wire::messages::join_group::{JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse};
use wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use wire::messages::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment};
use wire::{ErrorCode, Message, Request, Str};

use super::connection::InFlight;
use super::schedule::Schedule;
use super::{Context, Load};
use crate::cursor::Cursor;
use crate::frames::Frame;
use crate::topics::{BlockingClient, check_error_code, encode};
use crate::workload::{Arrivals, Workload};
use crate::{BenchError, clock};

const FIND_COORDINATOR_VERSION: i16 = 2;
/// The last version in which a member may join without an id.
const JOIN_GROUP_VERSION: i16 = 3;
const SYNC_GROUP_VERSION: i16 = 2;
const HEARTBEAT_VERSION: i16 = 2;
const OFFSET_COMMIT_VERSION: i16 = 6;
const SESSION_TIMEOUT_MS: i32 = 45_000;
const REBALANCE_TIMEOUT_MS: i32 = 60_000;
/// How long the groups may take to form, in nanoseconds.
const FORMATION_TIMEOUT_NS: u64 = 180_000_000_000;
const ATTEMPTS: u32 = 100;

const JOIN_TAG: u32 = 0;
const SYNC_TAG: u32 = 1;
const HEARTBEAT_TAG: u32 = 2;
const COMMIT_TAG: u32 = 3;

pub(super) struct Groups {
    topic: Str,
    partitions: u32,
    group_count: usize,
    /// Member `m` of group `g` has index `m * groups + g`, so that the turns of a group's members
    /// are spread out.
    members: Vec<Member>,
    /// The latest known generation of each group.
    generations: Vec<i32>,
    schedule: Schedule,
    next_member: usize,
    begun_at: Option<u64>,
    all_stable: bool,
}

#[derive(Debug, Default)]
struct Member {
    id: Str,
    generation: i32,
    /// Whether the member has synced and has not been told about a rebalance since.
    stable: bool,
    commit: Option<Frame>,
    heartbeat: Option<Frame>,
}

/// Asks for a coordinator until there is one. A broker may first have to create the offsets topic.
pub(super) fn wait_for_coordinator(control: &mut BlockingClient) -> Result<(), BenchError> {
    let request = FindCoordinatorRequest {
        key: "bench-0".into(),
        ..Default::default()
    };
    let mut code = 0;
    for _ in 0..ATTEMPTS {
        code = control.call(&request, FIND_COORDINATOR_VERSION)?.error_code;
        if code != ErrorCode::CoordinatorNotAvailable.number() {
            break;
        }
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
    check_error_code(code, || "finding the coordinator".to_owned())
}

impl Groups {
    pub(super) fn new(workload: &Workload, groups: u32, members: u32) -> Result<Self, BenchError> {
        let rate = workload.target_rate().unwrap_or(1.0);
        let schedule = Schedule::new(Arrivals::Constant { rate })
            .ok_or_else(|| BenchError::Workload("a group workload needs a rate".to_owned()))?;
        Ok(Groups {
            topic: Str::from(&workload.topic),
            partitions: workload.partitions,
            group_count: groups as usize,
            members: (0..groups * members).map(|_| Member::default()).collect(),
            generations: vec![-1; groups as usize],
            schedule,
            next_member: 0,
            begun_at: None,
            all_stable: false,
        })
    }

    fn group_id(&self, member: usize) -> Str {
        Str::from(format!("bench-{}", member % self.group_count))
    }

    /// Sends a member's JoinGroup request on its own connection. The member counts as unstable
    /// until it has synced.
    fn send_join(
        &mut self,
        member_index: usize,
        now: u64,
        context: &mut Context,
    ) -> Result<(), BenchError> {
        let group_id = self.group_id(member_index);
        let Some(member) = self.members.get_mut(member_index) else {
            return Ok(());
        };
        member.stable = false;
        let request = JoinGroupRequest {
            group_id,
            session_timeout_ms: SESSION_TIMEOUT_MS,
            rebalance_timeout_ms: REBALANCE_TIMEOUT_MS,
            member_id: member.id.clone(),
            protocol_type: "consumer".into(),
            protocols: vec![JoinGroupRequestProtocol {
                name: "range".into(),
                metadata: Bytes::from_static(&[0; 32]),
            }],
            ..JoinGroupRequest::default()
        };
        context.send(
            InFlight {
                connection: member_index,
                intended_at: now,
                tag: JOIN_TAG,
            },
            encode_frame(&request, JOIN_GROUP_VERSION)?,
        );
        Ok(())
    }

    /// Handles a JoinGroup response: sends SyncGroup, and encodes the member's heartbeat and offset
    /// commit for this generation in advance. After a transient error, it joins again.
    fn on_join_response(
        &mut self,
        member: usize,
        mut body: Bytes,
        now: u64,
        context: &mut Context,
    ) -> Result<(), BenchError> {
        let response = JoinGroupResponse::decode(&mut body, JOIN_GROUP_VERSION)
            .map_err(|error| BenchError::Protocol(format!("JoinGroup response: {error}")))?;
        if requires_rejoin(response.error_code) {
            return self.send_join(member, now, context);
        }

        check_error_code(response.error_code, || "joining".to_owned())?;
        let group_id = self.group_id(member);
        if let Some(generation) = self.generations.get_mut(member % self.group_count) {
            *generation = (*generation).max(response.generation_id);
        }

        let assignments = response
            .members
            .iter()
            .map(|member| SyncGroupRequestAssignment {
                member_id: member.member_id.clone(),
                assignment: Bytes::from_static(&[0; 32]),
            })
            .collect();

        let sync = SyncGroupRequest {
            group_id: group_id.clone(),
            generation_id: response.generation_id,
            member_id: response.member_id.clone(),
            assignments,
            ..SyncGroupRequest::default()
        };

        let heartbeat = HeartbeatRequest {
            group_id: group_id.clone(),
            generation_id: response.generation_id,
            member_id: response.member_id.clone(),
            group_instance_id: None,
        };

        let commit = OffsetCommitRequest {
            group_id,
            generation_id_or_member_epoch: response.generation_id,
            member_id: response.member_id.clone(),
            topics: vec![OffsetCommitRequestTopic {
                name: self.topic.clone(),
                partitions: vec![OffsetCommitRequestPartition {
                    partition_index: i32::try_from(member / self.group_count).unwrap_or(0)
                        % self.partitions.cast_signed(),
                    committed_offset: 1_000_000,
                    committed_metadata: Some(Str::EMPTY),
                    ..OffsetCommitRequestPartition::default()
                }],
                ..OffsetCommitRequestTopic::default()
            }],
            ..OffsetCommitRequest::default()
        };

        if let Some(state) = self.members.get_mut(member) {
            state.id = response.member_id.deep_copy();
            state.generation = response.generation_id;
            state.heartbeat = Some(encode_frame(&heartbeat, HEARTBEAT_VERSION)?);
            state.commit = Some(encode_frame(&commit, OFFSET_COMMIT_VERSION)?);
        }

        context.send(
            InFlight {
                connection: member,
                intended_at: now,
                tag: SYNC_TAG,
            },
            encode_frame(&sync, SYNC_GROUP_VERSION)?,
        );
        Ok(())
    }

    /// Handles the response to a SyncGroup or Heartbeat while the consumer groups are still
    /// forming. After a transient error, the member joins again. The load starts when all members
    /// are stable in their group's latest generation.
    fn on_formation_response(
        &mut self,
        member: usize,
        code: i16,
        now: u64,
        context: &mut Context,
    ) -> Result<(), BenchError> {
        let is_stable = self.members.get(member).is_some_and(|state| state.stable);
        if requires_rejoin(code) {
            // This may also be a heartbeat sent before the member began to join, which means the
            // same.
            return self.send_join(member, now, context);
        }

        check_error_code(code, || "forming a group".to_owned())?;
        if let Some(state) = self.members.get_mut(member).filter(|_| !is_stable) {
            state.stable = true;
        }

        self.all_stable = self.members.iter().enumerate().all(|(member, state)| {
            state.stable
                && self.generations.get(member % self.group_count) == Some(&state.generation)
        });
        if self.all_stable {
            // Restart the schedule. Nothing should have been sent while the groups formed.
            self.schedule.restart(clock::now_ns());
        }
        Ok(())
    }
}

/// Whether an error while the groups form only means that the member must join again.
fn requires_rejoin(code: i16) -> bool {
    [
        ErrorCode::RebalanceInProgress,
        ErrorCode::IllegalGeneration,
        ErrorCode::CoordinatorLoadInProgress,
        ErrorCode::CoordinatorNotAvailable,
        ErrorCode::NotCoordinator,
    ]
    .into_iter()
    .any(|transient| transient.number() == code)
}

fn encode_frame<R: Request>(request: &R, version: i16) -> Result<Frame, BenchError> {
    Ok(Frame::from_bytes(&encode(request, version, 0)?))
}

impl Load for Groups {
    fn next_send_time(&self) -> Option<u64> {
        Some(self.schedule.next())
    }

    /// Lets all members join on the first call. Then, at each scheduled time, one member commits an
    /// offset and another sends a heartbeat. Commits begin only when all groups are stable.
    fn tick(&mut self, now: u64, context: &mut Context) -> Result<(), BenchError> {
        if context.stopping {
            return Ok(());
        }

        let begun_at = match self.begun_at {
            Some(begun_at) => begun_at,
            None => {
                for member in 0..self.members.len() {
                    self.send_join(member, now, context)?;
                }
                *self.begun_at.insert(now)
            }
        };

        if !self.all_stable && now > begun_at + FORMATION_TIMEOUT_NS {
            let stable = self.members.iter().filter(|member| member.stable).count();
            return Err(BenchError::Protocol(format!(
                "groups did not form: {stable} of {} members are stable",
                self.members.len()
            )));
        }

        while let Some(due) = self.schedule.pop_due(now) {
            context.stats.record_send_lag(now - due);
            let committer = self.next_member;
            let heartbeater = (committer + self.members.len() / 2) % self.members.len();
            self.next_member = (committer + 1) % self.members.len();
            if let Some(member) = self.members.get(committer)
                && let Some(commit) = member.commit.as_ref().filter(|_| self.all_stable)
            {
                context.send(
                    InFlight {
                        connection: committer,
                        intended_at: due,
                        tag: COMMIT_TAG,
                    },
                    commit.clone(),
                );
            }

            if let Some(member) = self.members.get(heartbeater)
                && let Some(heartbeat) = member.heartbeat.as_ref().filter(|_| member.stable)
            {
                context.send(
                    InFlight {
                        connection: heartbeater,
                        intended_at: due,
                        tag: HEARTBEAT_TAG,
                    },
                    heartbeat.clone(),
                );
            }
        }
        Ok(())
    }

    /// Handles the response to a JoinGroup, SyncGroup, Heartbeat or OffsetCommit. Only commits
    /// count as measured requests.
    fn on_response(
        &mut self,
        request: InFlight,
        body: &[u8],
        now: u64,
        context: &mut Context,
    ) -> Result<(), BenchError> {
        let mut fields = Cursor::new(body);
        let truncated =
            || BenchError::Protocol("a response to a group request was truncated".to_owned());
        let _throttle = fields.int32().ok_or_else(truncated)?;
        match request.tag {
            JOIN_TAG => self.on_join_response(
                request.connection,
                Bytes::copy_from_slice(body),
                now,
                context,
            ),
            SYNC_TAG => self.on_formation_response(
                request.connection,
                fields.int16().ok_or_else(truncated)?,
                now,
                context,
            ),
            HEARTBEAT_TAG => {
                let code = fields.int16().ok_or_else(truncated)?;
                if !self.all_stable {
                    return match self.members.get(request.connection) {
                        Some(member) if member.stable => {
                            self.on_formation_response(request.connection, code, now, context)
                        }
                        // The member is already joining again, so this response is outdated.
                        _ => Ok(()),
                    };
                }

                context.stats.record_other_request();
                if code != 0 {
                    context.stats.record_error(code);
                }
                Ok(())
            }
            COMMIT_TAG => {
                context.stats.record_request(request.intended_at, now);
                for _ in 0..fields.length().ok_or_else(truncated)? {
                    fields.string().ok_or_else(truncated)?;
                    for _ in 0..fields.length().ok_or_else(truncated)? {
                        let _partition = fields.int32().ok_or_else(truncated)?;
                        let code = fields.int16().ok_or_else(truncated)?;
                        if code != 0 {
                            context.stats.record_error(code);
                        }
                    }
                }
                Ok(())
            }
            other => Err(BenchError::Protocol(format!(
                "response to unknown request kind {other}"
            ))),
        }
    }

    fn is_ready(&self) -> bool {
        self.all_stable
    }
}
