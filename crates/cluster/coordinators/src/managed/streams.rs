//! What a heartbeat does in a streams group: it adopts the topology, follows its topics, and
//! reports the status.

use super::application::sort_subtopologies;
use super::cluster::ClusterView;
use super::error::DetailedGroupError;
use super::group::ManagedGroup;
use super::kind::GroupType;
use super::messages::{Heartbeat, StreamsReply};
use super::schema::{self, RecordType};
use super::topology::{Status, Topology};
use crate::error::GroupError;
use crate::group::context::Context;
use crate::limits;
use std::sync::Arc;

impl ManagedGroup {
    /// Compares the topology of a joining member with that of the streams group. The first member
    /// of an empty group sets it. A member with an older topology epoch may join, but any other
    /// difference is an error.
    pub(super) fn adopt_topology(
        &mut self,
        context: &mut Context<'_>,
        topology: &Topology,
    ) -> Result<(), DetailedGroupError> {
        let topology = sort_subtopologies(topology.clone());
        let is_stale = topology.epoch < self.streams.topology.epoch && !self.is_empty();
        if is_stale || topology == self.streams.topology {
            return Ok(());
        }
        if !self.is_empty() {
            let message = "the group runs another topology; stop all its members to change that";
            return Err(GroupError::InvalidRequest.with_message(message));
        }

        let value = schema::encode_topology(&topology);
        schema::check_record_size(context.config, "the topology", value.len())?;
        context.append_record(self.build_record(RecordType::Topics, "", Some(value)));
        self.streams.set_topology(topology);
        Ok(())
    }

    /// Recomputes the layout of a streams group (the partition counts of its topics, and what is
    /// missing) if the cluster's topics have changed. Bumps the group epoch if the group becomes
    /// ready, or stops being ready.
    pub(super) fn refresh_topology_layout(
        &mut self,
        context: &mut Context<'_>,
        view: &ClusterView,
    ) {
        let streams = &mut self.streams;
        let version = view.topics.version();
        if self.group_type != GroupType::Streams {
            return;
        }
        let previous_version = streams.layout_version.replace(version);
        if previous_version == Some(version) {
            return;
        }

        let layout = streams.topology.layout(&*view.topics);
        if layout != streams.layout {
            streams.layout = layout;
            // The endpoints for interactive queries list partitions, so the members have to get
            // them again.
            streams.bump_endpoints_epoch();
        }
        if streams.is_ready != streams.layout.blocking_status.is_none() {
            streams.is_ready = !streams.is_ready;
            self.bump_group_epoch(context);
        }
    }

    /// Remembers the fields of a streams heartbeat that are not stored in records: a shutdown
    /// request and the task offsets.
    pub(super) fn update_streams_fields(&mut self, request: &Heartbeat) {
        let member_count = self.membership.members.len();
        let Some(member) = self.membership.members.get_mut(&request.member_id) else {
            return;
        };
        if request.streams.shutdown {
            self.streams
                .shutdown_requested_by
                .get_or_insert_with(|| Arc::clone(&member.id));
        }
        if let Some(offsets) = &request.streams.task_offsets {
            member.task_offsets = self.streams.filter_task_offsets(offsets, member_count);
        }
        if let Some(offsets) = &request.streams.task_end_offsets {
            member.task_end_offsets = self.streams.filter_task_offsets(offsets, member_count);
        }
    }

    /// Builds the streams part of a heartbeat's reply: the statuses, the internal topics to create,
    /// and the endpoints if the member does not have the current ones.
    pub(super) fn streams_reply(
        &mut self,
        context: &Context<'_>,
        request: &Heartbeat,
    ) -> StreamsReply {
        let mut reply = StreamsReply::default();
        if self.group_type != GroupType::Streams {
            return reply;
        }

        let Some(member) = self.membership.members.get_mut(&request.member_id) else {
            return reply;
        };
        let had_endpoints = member.knows_endpoints && !request.is_join();
        member.knows_endpoints = true;
        let streams = &mut self.streams;
        let process = &member.profile.process;
        let mut add_status = |status, detail| reply.statuses.push((status, detail));
        if process.topology_epoch < streams.topology.epoch {
            add_status(
                Status::StaleTopology,
                format!("the group has topology epoch {}", streams.topology.epoch),
            );
        }

        if self.epoch > self.target_epoch {
            add_status(
                Status::AssignmentDelayed,
                "the assignor waits for more members".to_owned(),
            );
        }
        if let Some(id) = &streams.shutdown_requested_by {
            add_status(
                Status::ShutdownApplication,
                format!("member {id} asked the application to stop"),
            );
        }

        reply
            .statuses
            .extend(streams.layout.blocking_status.clone());
        if !streams.layout.missing_topics.is_empty() && context.now >= streams.next_topic_creation {
            streams.next_topic_creation = context.deadline_after(limits::TOPIC_CREATION_INTERVAL);
            reply
                .topics_to_create
                .clone_from(&streams.layout.missing_topics);
        }

        reply.endpoints_epoch = streams.endpoints_epoch;
        if !had_endpoints || request.streams.endpoints_epoch != streams.endpoints_epoch {
            if streams.endpoints.is_none() {
                let endpoints = self
                    .membership
                    .iter()
                    .filter_map(|member| streams.endpoint_partitions(member));
                streams.endpoints = Some(endpoints.collect());
            }
            reply.endpoints.clone_from(&streams.endpoints);
        }
        reply
    }
}
