//! What a heartbeat does in a streams group: it adopts the topology, follows its topics, and reports the status.

use super::application::sorted;
use super::cluster::View;
use super::group::ManagedGroup;
use super::kind::Kind;
use super::messages::{Heartbeat, StreamsReply};
use super::refused::Refused;
use super::schema::{self, Part};
use super::topology::{Status, Topology};
use crate::error::GroupError;
use crate::group::turn::Context;
use crate::limits;
use std::sync::Arc;

impl ManagedGroup {
    /// Compares the topology of a joining member with the group's. The first member sets it.
    pub(super) fn adopt_topology(
        &mut self,
        context: &mut Context<'_>,
        topology: &Topology,
    ) -> Result<(), Refused> {
        let topology = sorted(topology.clone());
        let is_stale = topology.epoch < self.streams.topology.epoch && !self.is_empty();
        if is_stale || topology == self.streams.topology {
            return Ok(());
        }
        if !self.is_empty() {
            let message = "the group runs another topology; stop all its members to change that";
            return Err(GroupError::InvalidRequest.because(message));
        }

        let value = schema::encode_topology(&topology);
        schema::check_size(context.config, "the topology", value.len())?;
        context.record(self.record(Part::Topics, "", Some(value)));
        self.streams.set_topology(topology);
        Ok(())
    }

    /// Recomputes the layout of a streams group if the cluster's topics have changed. Raises the group epoch if the group becomes
    /// ready, or stops being ready.
    pub(super) fn follow_topology(&mut self, context: &mut Context<'_>, view: &View) {
        let streams = &mut self.streams;
        let version = view.topics.version();
        if self.kind != Kind::Streams || streams.layout_version.replace(version) == Some(version) {
            return;
        }

        let layout = streams.topology.layout(&*view.topics);
        if layout != streams.layout {
            streams.layout = layout;
            streams.next_endpoints_epoch();
        }
        if streams.is_ready != streams.layout.obstacle.is_none() {
            streams.is_ready = !streams.is_ready;
            self.raise_epoch(context);
        }
    }

    /// Remembers the fields of a streams heartbeat that are not stored in records: a shutdown request and the task offsets.
    pub(super) fn note_streams(&mut self, request: &Heartbeat) {
        let members = self.roster.members.len();
        let Some(member) = self.roster.members.get_mut(&request.member_id) else { return };
        if request.streams.shutdown {
            self.streams.shutdown_by.get_or_insert_with(|| Arc::clone(&member.id));
        }
        if let Some(offsets) = &request.streams.task_offsets {
            member.task_offsets = self.streams.known_offsets(offsets, members);
        }
        if let Some(offsets) = &request.streams.task_end_offsets {
            member.task_end_offsets = self.streams.known_offsets(offsets, members);
        }
    }

    /// Builds the streams part of a heartbeat's reply: the statuses, the internal topics to create, and the endpoints if the
    /// member does not have the current ones.
    pub(super) fn streams_reply(
        &mut self,
        context: &Context<'_>,
        request: &Heartbeat,
    ) -> StreamsReply {
        let mut reply = StreamsReply::default();
        if self.kind != Kind::Streams {
            return reply;
        }

        let Some(member) = self.roster.members.get_mut(&request.member_id) else { return reply };
        let was_told = std::mem::replace(&mut member.knows_endpoints, true) && !request.is_join();
        let streams = &mut self.streams;
        let process = &member.profile.process;
        let mut tell = |status, detail| reply.statuses.push((status, detail));
        if process.topology_epoch < streams.topology.epoch {
            tell(
                Status::StaleTopology,
                format!("the group has topology epoch {}", streams.topology.epoch),
            );
        }

        if self.epoch > self.target_epoch {
            tell(Status::AssignmentDelayed, "the assignor waits for more members".to_owned());
        }
        if let Some(id) = &streams.shutdown_by {
            tell(Status::ShutdownApplication, format!("member {id} asked the application to stop"));
        }

        reply.statuses.extend(streams.layout.obstacle.clone());
        if !streams.layout.missing.is_empty() && context.now >= streams.create_after {
            streams.create_after = context.at(limits::TOPIC_CREATION_INTERVAL);
            reply.topics_to_create.clone_from(&streams.layout.missing);
        }

        reply.endpoints_epoch = streams.endpoints_epoch;
        if !was_told || request.streams.endpoints_epoch != streams.endpoints_epoch {
            if streams.endpoints.is_none() {
                let all = self.roster.iter().filter_map(|member| streams.partitions_of(member));
                streams.endpoints = Some(all.collect());
            }
            reply.endpoints.clone_from(&streams.endpoints);
        }
        reply
    }
}
