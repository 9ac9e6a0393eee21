//! Moves one member towards its target.
//!
//! The member first revokes the units that are not in its target, and keeps its epoch until it confirms that. It then enters the
//! target's epoch and gets the units that are free. It gets the others with later heartbeats. The cost depends on the member's
//! own units, not on the size of the group.

use super::group::ManagedGroup;
use super::kind::Kind;
use super::member::{HeldUnits, Member, Progress, Units};
use super::schema::Part;
use crate::group::turn::Context;

impl ManagedGroup {
    /// Takes the next step for a member that has `known_epoch` and works on `owned`. Returns whether its
    /// assignment has changed. `is_changed` says that its target may have changed within the epoch.
    pub(super) fn reconcile(
        &mut self,
        context: &mut Context<'_>,
        id: &str,
        known_epoch: i32,
        owned: Option<&Units>,
        is_changed: bool,
    ) -> bool {
        let Some(member) = self.roster.get(id) else { return false };
        if (member.has_reached(self.target_epoch) && !is_changed)
            || self.may_own(owned, &member.progress.revoking)
        {
            return false;
        }

        let next = self.next_progress(member, owned);
        if next == member.progress {
            return false;
        }

        let is_reassigned = !next.assigned.keys().eq(member.progress.assigned.keys());
        self.advance(context, id, Progress { previous_epoch: known_epoch, ..next });
        is_reassigned
    }

    /// Whether the group has to assume that a member still works on one of `units`.
    fn may_own(&self, owned: Option<&Units>, units: &HeldUnits) -> bool {
        self.kind != Kind::Share
            && units.keys().any(|unit| owned.is_none_or(|owned| owned.contains(unit)))
    }

    /// Computes a member's next step. While it may still own units outside of its target, it has to revoke them. After that it
    /// enters the target epoch, and gets those units of its target that no other member holds.
    fn next_progress(&self, member: &Member, owned: Option<&Units>) -> Progress {
        let Progress { epoch, previous_epoch, .. } = member.progress;
        let held = member.progress.assigned.clone().into_iter();
        let (mut assigned, revoking): (HeldUnits, HeldUnits) =
            held.partition(|(unit, _)| member.target.contains(unit));
        if self.may_own(owned, &revoking) {
            return Progress { epoch, previous_epoch, assigned, revoking, is_waiting: false };
        }

        let epoch = self.target_epoch;
        for unit in &member.target {
            if !assigned.contains_key(unit) && self.roster.is_free(member, unit) {
                assigned
                    .insert(unit.clone(), if self.kind.commits(&unit.source) { epoch } else { 0 });
            }
        }

        let is_waiting = assigned.len() < member.target.len();
        Progress { epoch, previous_epoch, assigned, revoking: HeldUnits::new(), is_waiting }
    }

    /// Stores a member's progress.
    pub(super) fn advance(&mut self, context: &mut Context<'_>, id: &str, progress: Progress) {
        // Cancel the rebalance timeout first, so that each revocation gets the whole of it.
        for is_awaited in [false, !progress.revoking.is_empty()] {
            self.await_member(context, id, is_awaited);
        }
        if let Some(member) =
            self.roster.get(id).filter(|m| m.progress.assigned != progress.assigned)
        {
            self.streams.outdate_endpoints(&member.profile);
        }
        self.roster.set_progress(id, progress);
        let record = self.roster.get(id).map(|member| self.member_record(Part::Progress, member));
        context.effects.records.extend(record);
    }
}
