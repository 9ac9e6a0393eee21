//! Makes the members of a classic group rejoin after a recovery has discarded records of one of
//! their partitions.
//!
//! A running consumer that does not check leader epochs (KIP-320) would continue at its old offset,
//! and skip the new records below it. A consumer that rejoins fetches the committed offset, which
//! the driver corrects. Managed groups need none of this, because all their clients check leader
//! epochs.

use records::LeaderEpoch;

use super::Group;
use super::context::Context;
use crate::managed::cluster::Topics;
use crate::request::LeavingMember;

impl Group {
    /// Removes all members if an unclean election (a recovery) may have lost records below a
    /// committed offset of a subscribed topic. The members then rejoin and fetch the corrected
    /// offset.
    ///
    /// This happens once for each recovery. It must run before a request can correct or replace
    /// that offset.
    pub(crate) fn evict_members_after_recovery(
        &mut self,
        context: &mut Context<'_>,
        topics: &dyn Topics,
    ) {
        let seen_version = self
            .seen_recoveries
            .topics_version
            .replace(topics.version());
        if seen_version == Some(topics.version()) {
            return;
        }

        let mut epoch_sum = 0;
        let mut is_outdated = false;
        for (topic, partition, offset) in self.offsets.iter() {
            let recovery_epoch = topics.last_recovery_epoch(topic, partition);
            epoch_sum += i64::from(recovery_epoch.0);
            // The offset is outdated if it was committed under a leader epoch before the recovery.
            // An unknown epoch (-1) counts as zero, which is also the recovery epoch of a partition
            // that has had none.
            is_outdated |= offset.commit_leader_epoch.max(LeaderEpoch::ZERO) < recovery_epoch
                && self.is_subscribed(topic);
        }

        // The sum of the recovery epochs changes with each new recovery.
        let previous_epoch_sum = std::mem::replace(&mut self.seen_recoveries.epoch_sum, epoch_sum);
        if previous_epoch_sum != epoch_sum && is_outdated {
            let ids = self.members.keys().map(ToString::to_string);
            let leaving = ids.map(|member_id| LeavingMember {
                member_id,
                instance_id: None,
            });
            self.leave(context, leaving.collect());
        }
    }
}
