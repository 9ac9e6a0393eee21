//! Changes a group between the classic protocol and a managed one. The offsets stay.
//!
//! A conversion may take several batches, so a crash can leave the records of both forms. The
//! classic record decides: an upgrade deletes it last, and a downgrade writes it first. A replay
//! that finds both forms keeps the classic one.

use super::Group;
use super::context::Context;
use crate::effects::record::{CoordinatorRecord, records_size};
use crate::error::GroupError;
use crate::managed::cluster::{Cluster, ClusterView};
use crate::managed::error::DetailedGroupError;
use crate::managed::group::ManagedGroup;
use crate::managed::kind::GroupType;
use crate::schema::group_metadata::group_key;
use std::sync::Arc;

impl Group {
    /// Converts a classic group to a managed one (with server-side assignment) of `group_type`,
    /// keeping its members and offsets. Fails if the members cannot be converted.
    pub(crate) fn upgrade_to_managed(
        &mut self,
        context: &mut Context<'_>,
        view: &ClusterView,
        group_type: GroupType,
    ) -> Result<(), DetailedGroupError> {
        let mut managed = ManagedGroup::new(Arc::clone(&self.id), group_type);
        managed.target_time = context.wall_time;
        if self.has_members() {
            let protocols = |id: &str| {
                self.members
                    .get(id)
                    .map(|member| member.protocols.clone())
                    .unwrap_or_default()
            };
            managed.adopt_classic_members(context, view, &self.to_metadata(), protocols)?;
        }

        // The classic record is deleted last: after a crash in between, a replay keeps the classic
        // form.
        context.effects.records.extend(managed.to_records());
        context.append_record(self.to_tombstone());
        self.fail_waiting_requests(
            GroupError::RebalanceInProgress,
            &mut context.effects.replies,
        );
        self.reset_classic_state(context.timers, context.wall_time);
        managed.activate(context, &view.group_config);
        self.managed = Some(Box::new(managed));
        Ok(())
    }

    /// Converts a consumer group (KIP-848) to a classic one if only classic members are left and
    /// the migration policy allows it.
    pub(crate) fn downgrade_if_all_classic(
        &mut self,
        context: &mut Context<'_>,
        cluster: &dyn Cluster,
    ) {
        if self
            .managed
            .as_ref()
            .is_some_and(|managed| managed.is_all_classic())
        {
            let view = ClusterView::for_group(cluster, &self.id, GroupType::Consumer);
            if view.group_config.allows_downgrade {
                self.downgrade_to_classic(context, &view);
            }
        }
    }

    /// Converts a managed group (one with server-side assignment) to a classic one. Does nothing if
    /// its members are not ready for that, or if it would exceed a classic group's limits on
    /// members or record size.
    pub(crate) fn downgrade_to_classic(&mut self, context: &mut Context<'_>, view: &ClusterView) {
        let Some(metadata) = self
            .managed
            .as_ref()
            .and_then(|managed| managed.to_classic_metadata(context, view))
        else {
            return;
        };

        let record = [CoordinatorRecord {
            key: group_key(&self.id),
            value: Some(metadata.encode()),
        }];
        let fits = u32::try_from(metadata.members.len())
            .is_ok_and(|member_count| member_count <= context.config.group_size_max)
            && records_size(&context.effects.records) + records_size(&record)
                <= context.config.records_bytes_max;
        let Some(managed) = self.managed.take_if(|_| fits) else {
            return;
        };
        // The classic record comes first: after a crash in between, a replay keeps the classic
        // form.
        context.effects.records.extend(
            record
                .into_iter()
                .chain(managed.into_tombstones(context.timers)),
        );
        self.restore(context.timers, metadata);
        self.begin_sessions(context);
    }
}
