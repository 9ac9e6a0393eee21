//! Moves one member towards its target.
//!
//! The member first revokes the units that are not in its target, and keeps its epoch until it
//! confirms that. It then enters the target's epoch and gets the units that are free. It gets the
//! others with later heartbeats. The cost depends on the member's own units, not on the size of the
//! group.

use super::group::ManagedGroup;
use super::kind::GroupType;
use super::member::{AssignmentUnits, CurrentAssignment, ManagedMember, UnitEpochs};
use super::schema::RecordType;
use crate::group::context::Context;

/// Whether a member's target assignment may have changed without a new target epoch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TargetChange {
    Possible,
    None,
}

impl ManagedGroup {
    /// Moves a member one step towards its target assignment (KIP-848). The member has sent
    /// `reported_epoch`, and `owned` if it has said which partitions or tasks it works on. Returns
    /// whether its assignment has changed.
    pub(super) fn reconcile(
        &mut self,
        context: &mut Context<'_>,
        id: &str,
        reported_epoch: i32,
        owned: Option<&AssignmentUnits>,
        target_change: TargetChange,
    ) -> bool {
        let Some(member) = self.membership.get(id) else {
            return false;
        };
        // There is nothing to do if the member is at its target, or has not yet confirmed that it
        // has revoked what it had to.
        if (member.is_reconciled_to(self.target_epoch) && target_change == TargetChange::None)
            || self.may_still_own(owned, &member.current.revoking)
        {
            return false;
        }

        let next = self.next_assignment(member, owned);
        if next == member.current {
            return false;
        }

        let is_reassigned = !next.assigned.keys().eq(member.current.assigned.keys());
        self.set_current_assignment(
            context,
            id,
            // If the reply is lost, the member comes back with the epoch that it has just sent.
            CurrentAssignment {
                previous_epoch: reported_epoch,
                ..next
            },
        );
        is_reassigned
    }

    /// Whether the group has to assume that a member still works on one of `units`.
    fn may_still_own(&self, owned: Option<&AssignmentUnits>, units: &UnitEpochs) -> bool {
        self.group_type != GroupType::Share
            && units
                .keys()
                .any(|unit| owned.is_none_or(|owned| owned.contains(unit)))
    }

    /// Computes a member's next assignment on the way to its target. While it may still own units
    /// (partitions or tasks) outside of its target, it has to revoke them. After that it enters the
    /// target epoch, and gets those units of its target that no other member holds.
    fn next_assignment(
        &self,
        member: &ManagedMember,
        owned: Option<&AssignmentUnits>,
    ) -> CurrentAssignment {
        let CurrentAssignment {
            epoch,
            previous_epoch,
            ..
        } = member.current;
        let current_units = member.current.assigned.clone().into_iter();
        let (mut assigned, revoking): (UnitEpochs, UnitEpochs) =
            current_units.partition(|(unit, _)| member.target_assignment.contains(unit));
        if self.may_still_own(owned, &revoking) {
            return CurrentAssignment {
                epoch,
                previous_epoch,
                assigned,
                revoking,
                has_unreleased_units: false,
            };
        }

        let epoch = self.target_epoch;
        for unit in &member.target_assignment {
            if !assigned.contains_key(unit) && self.membership.is_available_to(member, unit) {
                // Only a unit whose offsets are committed needs the epoch in which it was assigned.
                assigned.insert(
                    unit.clone(),
                    if self.group_type.commits_offsets_for(&unit.source) {
                        epoch
                    } else {
                        0
                    },
                );
            }
        }

        let has_unreleased_units = assigned.len() < member.target_assignment.len();
        CurrentAssignment {
            epoch,
            previous_epoch,
            assigned,
            revoking: UnitEpochs::new(),
            has_unreleased_units,
        }
    }

    /// Stores a member's new current assignment and writes its record. Starts the rebalance timeout
    /// if the member has to revoke something.
    pub(super) fn set_current_assignment(
        &mut self,
        context: &mut Context<'_>,
        id: &str,
        assignment: CurrentAssignment,
    ) {
        // Cancel the rebalance timeout first, so that each revocation gets the whole of it.
        self.cancel_rebalance_timeout(context, id);
        if !assignment.revoking.is_empty() {
            self.start_rebalance_timeout(context, id);
        }
        // The endpoints for Kafka Streams' interactive queries list the member's partitions.
        if let Some(member) = self
            .membership
            .get(id)
            .filter(|member| member.current.assigned != assignment.assigned)
        {
            self.streams.invalidate_endpoints_of(&member.profile);
        }
        self.membership.set_current_assignment(id, assignment);
        let record = self
            .membership
            .get(id)
            .map(|member| self.member_record(RecordType::Progress, member));
        context.effects.records.extend(record);
    }
}
