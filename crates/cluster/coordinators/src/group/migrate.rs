//! Changes a group between the classic protocol and a managed one. The offsets stay.
//!
//! A conversion may take several batches, so a crash can leave the records of both forms. The classic record decides: an upgrade
//! deletes it last, and a downgrade writes it first. A replay that finds both forms keeps the classic one.

use super::Group;
use super::turn::Context;
use crate::effects::record::{CoordinatorRecord, weight};
use crate::error::GroupError;
use crate::managed::cluster::{Cluster, View};
use crate::managed::group::ManagedGroup;
use crate::managed::kind::Kind;
use crate::managed::refused::Refused;
use crate::schema::group_metadata::group_key;
use std::sync::Arc;

impl Group {
    /// Makes a classic group a managed one.
    pub(crate) fn upgrade(
        &mut self,
        context: &mut Context<'_>,
        view: &View,
        kind: Kind,
    ) -> Result<(), Refused> {
        let mut managed = ManagedGroup::new(Arc::clone(&self.id), kind);
        managed.target_time = context.wall;
        if self.has_members() {
            let protocols =
                |id: &str| self.members.get(id).map(|m| m.protocols.clone()).unwrap_or_default();
            managed.adopt_classic(context, view, &self.metadata(), protocols)?;
        }

        context.effects.records.extend(managed.to_records());
        context.record(self.to_tombstone());
        self.release(GroupError::RebalanceInProgress, &mut context.effects.replies);
        self.reset(context.timers, context.wall);
        managed.begin(context, &view.rules);
        self.managed = Some(Box::new(managed));
        Ok(())
    }

    /// Makes a consumer group a classic one if only classic members are left.
    pub(crate) fn downgrade_if_all_classic(
        &mut self,
        context: &mut Context<'_>,
        cluster: &dyn Cluster,
    ) {
        if self.managed.as_ref().is_some_and(|managed| managed.is_all_classic()) {
            let view = View::of(cluster, &self.id, Kind::Consumer);
            if view.rules.downgrades {
                self.downgrade(context, &view);
            }
        }
    }

    /// Converts a managed group to a classic one, unless it would exceed a classic group's limits on members or record size.
    pub(crate) fn downgrade(&mut self, context: &mut Context<'_>, view: &View) {
        let Some(metadata) = self.managed.as_ref().and_then(|m| m.to_classic(context, view)) else {
            return;
        };

        let record =
            [CoordinatorRecord { key: group_key(&self.id), value: Some(metadata.encode()) }];
        let fits = u32::try_from(metadata.members.len())
            .is_ok_and(|n| n <= context.config.group_size_max)
            && weight(&context.effects.records) + weight(&record)
                <= context.config.records_bytes_max;
        let Some(managed) = self.managed.take_if(|_| fits) else { return };
        context.effects.records.extend(record.into_iter().chain(managed.dissolve(context.timers)));
        self.restore(context.timers, metadata);
        self.begin_sessions(context);
    }
}
